"""Builds the metric families for `/metrics` from a node's measurements. Pure.

Names follow the Prometheus conventions: `swarm_`, the subsystem, what is measured, and the unit. Only the leader
reports cluster-wide metrics, so that a sum over all nodes counts them once. `docs/reference/conditions.md` describes the
families.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice

import swarm
from swarm.actors.meters import Histogram, Meters
from swarm.actors.web.exposition import (
    COUNTER,
    GAUGE,
    INFO,
    MetricFamily,
    format_label,
    make_counter,
    make_family_by_label,
    make_gauge,
    make_histogram,
    make_labeled_family,
)
from swarm.model.cron.runs import RunState
from swarm.model.ids import Instant, ServiceId
from swarm.model.specs import DiskSpace
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.conditions.disks import lacks_space
from swarm.plan.progress.tally import ServiceTally, TaskTally
from swarm.plan.usage import UsageTracker
from swarm.plan.volumes.directories import find_conflicts
from swarm.ports.system.own_usage import DaemonUsage
from swarm.wire.messages.node import NodeStatusView

REPORTED_SERVICES_MAX = 1_000
"""The maximum number of services that are reported individually. The remaining services are summed under the label
`OTHER_SERVICES_LABEL`, which is not a valid service name.
"""
OTHER_SERVICES_LABEL = "(others)"
SECONDS_UNIT = "seconds"
BYTES_UNIT = "bytes"


REPORTED_JOBS_MAX = 1_000
"""The maximum number of jobs that are reported individually in the metrics."""
REPORTED_VOLUMES_MAX = 1_000
"""The maximum number of replicated volumes that are reported individually in the metrics. The same limit applies to
volumes with diverged data.
"""


def collect_node_metrics(
    status: NodeStatusView, not_ready_reason: str, usage: DaemonUsage, queues: Mapping[str, int], delay: Histogram
) -> Iterator[MetricFamily]:
    """Yield the metrics that every node reports."""
    about = {"version": swarm.__version__, "node": status.hostname, "node_id": status.node_id, "role": status.role}
    labels = ",".join([format_label(name, value) for name, value in about.items()])
    yield MetricFamily("swarm_node", INFO, "Information about this node.", (("_info", labels, 1),))
    yield make_gauge("swarm_node_ready", "Whether this node is ready, as reported by /ready.", not not_ready_reason)
    yield make_gauge("swarm_node_tasks_running", "Number of tasks running on this node.", status.tasks_running)
    yield make_gauge(
        "swarm_certificate_expiry_timestamp_seconds",
        "Expiry time of this node's certificate, in seconds since the Unix epoch.",
        status.certificate_expires_at,
        SECONDS_UNIT,
    )
    yield make_histogram("swarm_loop_delay_seconds", "Timer latency of the daemon's event loop.", delay)
    yield make_family_by_label(
        GAUGE,
        "swarm_actor_queue_messages",
        "Number of messages queued for each actor in the daemon.",
        "actor",
        queues.items(),
    )
    yield make_gauge(
        "swarm_state_free_bytes", "Free space on the disk that holds the state directory.", usage.free_bytes, BYTES_UNIT
    )
    is_low = lacks_space(DiskSpace("", usage.size_bytes, usage.free_bytes))
    yield make_gauge("swarm_state_disk_low", "Whether the disk that holds the state directory is nearly full.", is_low)
    yield make_counter("process_cpu_seconds", "CPU time used by the daemon.", usage.cpu_s, SECONDS_UNIT)
    yield make_gauge(
        "process_resident_memory_bytes", "Resident memory used by the daemon.", usage.resident_bytes, BYTES_UNIT
    )
    yield make_gauge("process_open_fds", "Number of file descriptors that the daemon has open.", usage.open_files)
    yield make_gauge(
        "process_max_fds", "Maximum number of file descriptors that the daemon may open.", usage.open_files_max
    )
    yield make_gauge(
        "process_start_time_seconds",
        "Start time of the daemon, in seconds since the Unix epoch.",
        usage.started_at,
        SECONDS_UNIT,
    )


def collect_image_metrics(pull_count: int, failure_count: int) -> Iterator[MetricFamily]:
    """Yield the image pull metrics of a node that runs containers."""
    yield make_counter("swarm_images_pulled", "Number of images pulled by this node.", pull_count)
    yield make_counter("swarm_image_pull_failures", "Number of failed image pulls.", failure_count)


def collect_manager_metrics(status: NodeStatusView, meters: Meters, usage: DaemonUsage) -> Iterator[MetricFamily]:
    """Yield the metrics of a manager's Raft member."""
    yield make_gauge("swarm_raft_is_leader", "Whether this manager is the leader.", status.leader == status.node_id)
    yield make_gauge("swarm_raft_has_leader", "Whether this manager knows of a leader.", bool(status.leader))
    yield make_gauge("swarm_raft_term", "Current Raft term of this manager.", status.term)
    yield make_counter(
        "swarm_raft_leader_changes", "Number of leader changes that this manager has seen.", meters.leader_changes
    )
    yield make_gauge("swarm_raft_last_index", "Index of the last entry in this manager's Raft log.", status.last_index)
    yield make_gauge(
        "swarm_raft_commit_index",
        "Index of the last entry that this manager knows to be committed.",
        status.commit_index,
    )
    yield make_gauge(
        "swarm_raft_applied_index", "Index of the last entry that this manager has applied.", status.applied_index
    )
    yield make_histogram(
        "swarm_raft_flush_duration_seconds", "Time until a write to the Raft log is durable.", meters.flush
    )
    yield make_histogram(
        "swarm_raft_commit_duration_seconds",
        "Time from a proposal until a majority of managers have written the entry to disk.",
        meters.commit,
    )
    yield make_gauge(
        "swarm_raft_log_bytes", "Size of the Raft log on disk, including snapshots.", usage.log_bytes, BYTES_UNIT
    )
    others = [member for member in status.members if member.node_id != status.node_id]
    yield make_family_by_label(
        GAUGE,
        "swarm_raft_peer_reachable",
        "Whether this manager can reach another manager.",
        "peer",
        ((member.address, member.reachable) for member in others),
    )
    if status.leader == status.node_id:
        yield make_family_by_label(
            GAUGE,
            "swarm_raft_peer_lag_entries",
            "Number of Raft log entries that another manager does not have yet.",
            "peer",
            ((member.address, max(0, status.last_index - member.match_index)) for member in others),
            "entries",
        )


def collect_cluster_metrics(
    view: StoreView, tally: TaskTally, meters: Meters, quarantined_count: int
) -> Iterator[MetricFamily]:
    """Yield the cluster-wide metrics, which only the leader reports."""
    yield from _collect_component_metrics(meters)
    objects = {
        "node": len(view.nodes()),
        "service": len(view.services()),
        "task": len(view.tasks()),
        "network": len(view.networks.all()),
    }
    yield make_family_by_label(GAUGE, "swarm_store_objects", "Objects in the store.", "kind", objects.items())
    yield make_family_by_label(
        COUNTER,
        "swarm_store_changes",
        "Number of object changes since counting started.",
        "kind",
        sorted(tally.changes.items()),
    )
    yield make_gauge(
        "swarm_services_set_aside",
        "Number of services and tasks that the planners have quarantined because of a bug.",
        quarantined_count,
    )
    nodes = Counter(node.status.state for node in view.nodes())
    yield make_family_by_label(
        GAUGE, "swarm_nodes", "Nodes, by state.", "state", ((state.name.lower(), nodes[state]) for state in NodeState)
    )
    yield from _collect_service_metrics(tally, tally.count_lost_tasks(view))
    yield from collect_job_metrics(view)


def collect_usage_metrics(view: StoreView, usages: UsageTracker) -> Iterator[MetricFamily]:
    """Yield the CPU and memory usage of the services that are being measured: those that autoscale or are being watched."""
    cpus, memory = Counter[str](), Counter[str]()
    for id, sample in usages.tasks.items():
        task = view.task(id)
        service = None if task is None else view.service(task.service_id)
        if service is not None and (service.spec.name in cpus or len(cpus) < REPORTED_SERVICES_MAX):
            cpus[service.spec.name] += sample.usage.cpus  # type: ignore[assignment]  # a Counter adds any numbers
            memory[service.spec.name] += sample.usage.memory_bytes
    yield make_family_by_label(
        GAUGE,
        "swarm_service_cpu_cores",
        "CPU cores used by each service whose resource usage is being collected.",
        "service",
        cpus.items(),
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_service_memory_bytes",
        "Memory used by each service whose resource usage is being collected.",
        "service",
        memory.items(),
        BYTES_UNIT,
    )


def _collect_component_metrics(meters: Meters) -> Iterator[MetricFamily]:
    dispatcher, planners = meters.dispatcher, sorted(meters.planners.items())
    yield make_gauge("swarm_dispatcher_sessions", "Number of connected nodes.", dispatcher.sessions)
    yield make_counter(
        "swarm_dispatcher_heartbeats", "Number of heartbeats received from nodes.", dispatcher.heartbeats
    )
    yield make_counter(
        "swarm_dispatcher_late_heartbeats",
        "Number of heartbeats that arrived more than half a period late.",
        dispatcher.late,
    )
    yield make_counter(
        "swarm_dispatcher_lost_nodes", "Number of nodes marked down because of missed heartbeats.", dispatcher.lost
    )
    yield make_family_by_label(
        COUNTER,
        "swarm_planner_plans",
        "Number of plans computed.",
        "planner",
        ((name, meter.plans) for name, meter in planners),
    )
    yield make_family_by_label(
        COUNTER,
        "swarm_planner_busy_seconds",
        "Time spent planning.",
        "planner",
        ((name, meter.busy_s) for name, meter in planners),
        SECONDS_UNIT,
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_planner_backlog",
        "Number of objects waiting to be planned.",
        "planner",
        ((name, meter.backlog) for name, meter in planners),
    )


def _collect_service_metrics(tally: TaskTally, lost_task_counts: Mapping[ServiceId, int]) -> Iterator[MetricFamily]:
    rows = [
        (format_label("service", service.name), service, lost)
        for service, lost in _select_reported_services(tally.services, lost_task_counts)
    ]
    states = {int(state): format_label("state", state.name.lower()) for state in TaskState}
    yield make_labeled_family(
        GAUGE,
        "swarm_tasks",
        "Tasks by service and observed state, including retained history.",
        [
            (f"{name},{states[state]}", number)
            for name, service, _ in rows
            for state, number in service.states.items()
            if number
        ],
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_service_tasks_desired",
        "Number of tasks that should be running.",
        [(name, service.desired) for name, service, _ in rows],
    )
    yield make_labeled_family(
        GAUGE,
        "swarm_service_tasks_running",
        "Number of healthy tasks running on nodes that are not down.",
        [(name, max(0, service.running - lost)) for name, service, lost in rows],
    )
    yield make_labeled_family(
        COUNTER,
        "swarm_service_task_failures",
        "Number of tasks that failed, were rejected or were lost since counting started.",
        [(name, service.failures) for name, service, _ in rows],
    )
    updates = Counter(service.update for service in tally.services.values())
    yield make_family_by_label(
        GAUGE,
        "swarm_service_updates",
        "Number of services whose update is in progress or paused.",
        "state",
        ((state.name.lower(), updates[state]) for state in (*ACTIVE_UPDATE_STATES, *PAUSED_UPDATE_STATES)),
    )


def _select_reported_services(
    services: Mapping[ServiceId, ServiceTally], lost_task_counts: Mapping[ServiceId, int]
) -> list[tuple[ServiceTally, int]]:
    """Return the services to report individually, each with its number of lost tasks. A final entry holds the total for
    all remaining services.
    """
    selected: list[tuple[ServiceTally, int]] = []
    others, others_lost = ServiceTally(OTHER_SERVICES_LABEL, replicas=0), 0
    for id, service in services.items():
        if service.name and len(selected) < REPORTED_SERVICES_MAX:
            selected.append((service, lost_task_counts.get(id, 0)))
            continue
        for state, number in service.states.items():
            others.states[state] = others.states.get(state, 0) + number
        others.replicas = (others.replicas or 0) + (service.desired if service.name else 0)
        others.running += service.running if service.name else 0
        others.failures += service.failures
        others_lost += lost_task_counts.get(id, 0) if service.name else 0
    is_needed = others.replicas or others.failures or any(others.states.values())
    return [*selected, (others, others_lost)] if is_needed else selected


def collect_job_metrics(view: StoreView) -> Iterator[MetricFamily]:
    """Yield the result and end time of each job's last finished run."""
    jobs = (service for service in view.services() if service.runs)
    last_runs = {}
    for job in islice(jobs, REPORTED_JOBS_MAX):
        over = [run for run in job.runs if run.state in (RunState.COMPLETED, RunState.FAILED)]
        if over:
            last_runs[job.spec.name] = over[-1]
    yield make_family_by_label(
        GAUGE,
        "swarm_job_last_run_success",
        "Whether a job's last finished run succeeded.",
        "service",
        ((name, run.state is RunState.COMPLETED) for name, run in last_runs.items()),
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_job_last_run_timestamp_seconds",
        "End time of a job's last finished run, in seconds since the Unix epoch.",
        "service",
        ((name, run.ended_at) for name, run in last_runs.items()),
        "seconds",
    )


def collect_volume_metrics(view: StoreView, now: Instant) -> Iterator[MetricFamily]:
    """Yield the metrics of replicated volumes and of volumes with diverged data."""
    # Workers do not load the volume planners. On a manager, `manager_code.py` has loaded them.
    from swarm.plan.volumes.replica_health import assess_replicas

    volumes = [volume for volume in view.volumes.all() if not volume.is_unlisted]
    replicated = list(
        islice(
            ((volume.name, health) for volume in volumes if (health := assess_replicas(view, volume))),
            REPORTED_VOLUMES_MAX,
        )
    )
    diverged = islice((volume.name for volume in volumes if find_conflicts(volume)), REPORTED_VOLUMES_MAX)
    yield make_family_by_label(
        GAUGE,
        "swarm_volume_replicas_desired",
        "Replicas that a volume should have on other nodes.",
        "volume",
        ((name, health.rule.count) for name, health in replicated),
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_volume_replicas_available",
        "Replicas of a volume on nodes that are not down.",
        "volume",
        ((name, len(health.available)) for name, health in replicated),
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_volume_replica_age_seconds",
        "Age of the newest available replica of a volume. Absent while there is none.",
        "volume",
        ((name, max(0.0, now - health.available[0].at)) for name, health in replicated if health.available),
        SECONDS_UNIT,
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_volume_replication_interval_seconds",
        "Configured time between two replication rounds of a volume.",
        "volume",
        ((name, health.rule.every_s) for name, health in replicated),
        SECONDS_UNIT,
    )
    yield make_family_by_label(
        GAUGE,
        "swarm_volume_conflict",
        "1 for each blocked volume that has diverged data on several nodes.",
        "volume",
        ((name, 1) for name in diverged),
    )
