"""What `/metrics` says, from a node's own numbers. Pure.

Names follow Prometheus' conventions: `swarm_`, the part, what is counted, the unit. Only the leader knows the cluster, so
that a sum over all nodes counts it once. `docs/monitoring.md` explains the families.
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
    by_label,
    counter,
    gauge,
    histogram,
    label,
    labelled,
)
from swarm.model.cron.runs import RunState
from swarm.model.ids import Instant, ServiceId
from swarm.model.states import HALTED, UNDER_WAY, NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.progress.tally import ServiceTally, Tally
from swarm.plan.usage import Usages
from swarm.plan.volumes.readiness import find_problem
from swarm.plan.volumes.replica_health import assess_replicas
from swarm.ports.system.own_usage import Usage
from swarm.wire.messages.node import NodeStatusView

SERVICES_MAX = 1_000
"""Services with samples of their own. The others are added up as `OTHERS`, which cannot be a service's name."""
OTHERS = "(others)"
SECONDS = "seconds"
BYTES = "bytes"


JOBS_MAX = 1_000
"""Jobs with samples of their own."""
VOLUMES_MAX = 1_000
"""Replicated volumes with samples of their own, and as many blocked ones."""


def of_node(
    status: NodeStatusView, why_not_ready: str, usage: Usage, queues: Mapping[str, int], delay: Histogram
) -> Iterator[MetricFamily]:
    """Metrics of every node."""
    about = {"version": swarm.__version__, "node": status.hostname, "node_id": status.node_id, "role": status.role}
    labels = ",".join([label(name, value) for name, value in about.items()])
    yield MetricFamily("swarm_node", INFO, "This node.", (("_info", labels, 1),))
    yield gauge("swarm_node_ready", "Whether this node is ready, as /ready says.", not why_not_ready)
    yield gauge("swarm_node_tasks_running", "Tasks that run on this node.", status.tasks_running)
    yield gauge(
        "swarm_certificate_expiry_timestamp_seconds",
        "When this node's certificate expires, in seconds since 1970.",
        status.certificate_expires_at,
        SECONDS,
    )
    yield histogram("swarm_loop_delay_seconds", "How late the daemon's event loop woke a timer.", delay)
    yield by_label(
        GAUGE, "swarm_actor_queue_messages", "Messages that wait for a part of the daemon.", "actor", queues.items()
    )
    yield gauge("swarm_state_free_bytes", "Free space on the disk with the state directory.", usage.free_bytes, BYTES)
    yield counter("process_cpu_seconds", "Processor time that the daemon has used.", usage.cpu_s, SECONDS)
    yield gauge("process_resident_memory_bytes", "Memory that the daemon uses.", usage.resident_bytes, BYTES)
    yield gauge("process_open_fds", "Open files and connections of the daemon.", usage.open_files)
    yield gauge("process_max_fds", "Limit of the daemon's open files and connections.", usage.open_files_max)
    yield gauge(
        "process_start_time_seconds", "When the daemon started, in seconds since 1970.", usage.started_at, SECONDS
    )


def of_images(pulled: int, failed: int) -> Iterator[MetricFamily]:
    """The images of a node that runs containers."""
    yield counter("swarm_images_pulled", "Images that this node has pulled.", pulled)
    yield counter("swarm_image_pull_failures", "Pulls of images that have failed.", failed)


def of_manager(status: NodeStatusView, meters: Meters, usage: Usage) -> Iterator[MetricFamily]:
    """Metrics of a manager's Raft member."""
    yield gauge("swarm_raft_is_leader", "Whether this manager leads.", status.leader == status.node_id)
    yield gauge("swarm_raft_has_leader", "Whether this manager knows a leader.", bool(status.leader))
    yield gauge("swarm_raft_term", "The term of the last election that this manager knows.", status.term)
    yield counter(
        "swarm_raft_leader_changes", "Changes of the leader that this manager has seen.", meters.leader_changes
    )
    yield gauge("swarm_raft_last_index", "The last entry in this manager's log.", status.last_index)
    yield gauge(
        "swarm_raft_commit_index", "The last entry that this manager knows to be committed.", status.commit_index
    )
    yield gauge("swarm_raft_applied_index", "The last entry that this manager has applied.", status.applied_index)
    yield histogram(
        "swarm_raft_flush_duration_seconds", "Time of a write of the log until it is durable.", meters.flush
    )
    yield histogram(
        "swarm_raft_commit_duration_seconds",
        "Time from a proposal until a majority has it on disk.",
        meters.commit,
    )
    yield gauge("swarm_raft_log_bytes", "Size of the log on disk, with its snapshots.", usage.log_bytes, BYTES)
    others = [member for member in status.members if member.node_id != status.node_id]
    yield by_label(
        GAUGE,
        "swarm_raft_peer_reachable",
        "Whether this manager reaches another one.",
        "peer",
        ((member.address, member.reachable) for member in others),
    )
    if status.leader == status.node_id:
        yield by_label(
            GAUGE,
            "swarm_raft_peer_lag_entries",
            "Entries of the log that another manager does not have yet.",
            "peer",
            ((member.address, max(0, status.last_index - member.match_index)) for member in others),
            "entries",
        )


def of_leader(view: StoreView, tally: Tally, meters: Meters, set_aside: int) -> Iterator[MetricFamily]:
    """Metrics of the whole cluster, which only its leader has."""
    yield from _of_parts(meters)
    objects = {
        "node": len(view.nodes()),
        "service": len(view.services()),
        "task": len(view.tasks()),
        "network": len(view.networks.all()),
    }
    yield by_label(GAUGE, "swarm_store_objects", "Objects in the store.", "kind", objects.items())
    yield by_label(
        COUNTER,
        "swarm_store_changes",
        "Changed objects, since counting began.",
        "kind",
        sorted(tally.changes.items()),
    )
    yield gauge("swarm_services_set_aside", "Services and tasks that the planners skip because of a bug.", set_aside)
    nodes = Counter(node.status.state for node in view.nodes())
    yield by_label(
        GAUGE, "swarm_nodes", "Nodes, by state.", "state", ((state.name.lower(), nodes[state]) for state in NodeState)
    )
    yield from _of_services(tally, tally.lost(view))
    yield from of_runs(view)


def of_usage(view: StoreView, usages: Usages) -> Iterator[MetricFamily]:
    """What services use, as far as somebody wants to know: those that scale by it, and those that are looked at."""
    cpus, memory = Counter[str](), Counter[str]()
    for id, known in usages.tasks.items():
        task = view.task(id)
        service = None if task is None else view.service(task.service_id)
        if service is not None and (service.spec.name in cpus or len(cpus) < SERVICES_MAX):
            cpus[service.spec.name] += known.usage.cpus  # type: ignore[assignment]  # a Counter adds any numbers
            memory[service.spec.name] += known.usage.memory_bytes
    yield by_label(GAUGE, "swarm_service_cpu_cores", "Cores that a measured service uses.", "service", cpus.items())
    yield by_label(
        GAUGE, "swarm_service_memory_bytes", "Memory that a measured service uses.", "service", memory.items(), BYTES
    )


def _of_parts(meters: Meters) -> Iterator[MetricFamily]:
    dispatcher, planners = meters.dispatcher, sorted(meters.planners.items())
    yield gauge("swarm_dispatcher_sessions", "Nodes that are connected.", dispatcher.sessions)
    yield counter("swarm_dispatcher_heartbeats", "Heartbeats of nodes.", dispatcher.heartbeats)
    yield counter(
        "swarm_dispatcher_late_heartbeats", "Heartbeats that came more than half a period late.", dispatcher.late
    )
    yield counter("swarm_dispatcher_lost_nodes", "Nodes that went down because they were silent.", dispatcher.lost)
    yield by_label(
        COUNTER, "swarm_planner_plans", "Plans made.", "planner", ((name, meter.plans) for name, meter in planners)
    )
    yield by_label(
        COUNTER,
        "swarm_planner_busy_seconds",
        "Time spent planning.",
        "planner",
        ((name, meter.busy_s) for name, meter in planners),
        SECONDS,
    )
    yield by_label(
        GAUGE,
        "swarm_planner_backlog",
        "Objects that wait to be planned.",
        "planner",
        ((name, meter.backlog) for name, meter in planners),
    )


def _of_services(tally: Tally, lost: Mapping[ServiceId, int]) -> Iterator[MetricFamily]:
    shown = [(label("service", one.name), one, gone) for one, gone in _shown(tally.services, lost)]
    states = {int(state): label("state", state.name.lower()) for state in TaskState}
    yield labelled(
        GAUGE,
        "swarm_tasks",
        "Tasks by service and observed state, including the kept history.",
        [
            (f"{name},{states[state]}", number)
            for name, one, _ in shown
            for state, number in one.states.items()
            if number
        ],
    )
    yield labelled(
        GAUGE, "swarm_service_tasks_desired", "Tasks that should run.", [(name, one.desired) for name, one, _ in shown]
    )
    yield labelled(
        GAUGE,
        "swarm_service_tasks_running",
        "Tasks that run on machines that are not down.",
        [(name, max(0, one.running - gone)) for name, one, gone in shown],
    )
    yield labelled(
        COUNTER,
        "swarm_service_task_failures",
        "Tasks that failed, were refused or lost, since counting began.",
        [(name, one.failures) for name, one, _ in shown],
    )
    updates = Counter(one.update for one in tally.services.values())
    yield by_label(
        GAUGE,
        "swarm_service_updates",
        "Services whose update is under way or paused.",
        "state",
        ((state.name.lower(), updates[state]) for state in (*UNDER_WAY, *HALTED)),
    )
    yield labelled(
        GAUGE,
        "swarm_service_update_paused",
        "1 for each service whose update or rollback is paused.",
        [(name, 1) for name, one, _ in shown if one.update in HALTED],
    )


def _shown(services: Mapping[ServiceId, ServiceTally], lost: Mapping[ServiceId, int]) -> list[tuple[ServiceTally, int]]:
    """The services with samples of their own, each with its lost tasks. The last one stands for the others."""
    shown: list[tuple[ServiceTally, int]] = []
    others, others_lost = ServiceTally(OTHERS, replicas=0), 0
    for id, one in services.items():
        if one.name and len(shown) < SERVICES_MAX:
            shown.append((one, lost.get(id, 0)))
            continue
        for state, number in one.states.items():
            others.states[state] = others.states.get(state, 0) + number
        others.replicas = (others.replicas or 0) + (one.desired if one.name else 0)
        others.running += one.running if one.name else 0
        others.failures += one.failures
        others_lost += lost.get(id, 0) if one.name else 0
    is_needed = others.replicas or others.failures or any(others.states.values())
    return [*shown, (others, others_lost)] if is_needed else shown


def of_runs(view: StoreView) -> Iterator[MetricFamily]:
    """The last run of each job that is over."""
    jobs = (service for service in view.services() if service.runs)
    found = {}
    for job in islice(jobs, JOBS_MAX):
        over = [run for run in job.runs if run.state in (RunState.COMPLETED, RunState.FAILED)]
        if over:
            found[job.spec.name] = over[-1]
    yield by_label(
        GAUGE,
        "swarm_job_last_run_success",
        "Whether the last run of a job that is over has completed.",
        "service",
        ((name, run.state is RunState.COMPLETED) for name, run in found.items()),
    )
    yield by_label(
        GAUGE,
        "swarm_job_last_run_timestamp_seconds",
        "When it ended, in seconds since 1970.",
        "service",
        ((name, run.ended_at) for name, run in found.items()),
        "seconds",
    )


def collect_volume_metrics(view: StoreView, now: Instant) -> Iterator[MetricFamily]:
    """Yield the state of replicated volumes, and the volumes with which no task may start."""
    volumes = [volume for volume in view.volumes.all() if not volume.is_unlisted]
    replicated = list(
        islice(((it.name, health) for it in volumes if (health := assess_replicas(view, it))), VOLUMES_MAX)
    )
    blocked = list(islice(((it.name, problem) for it in volumes if (problem := find_problem(view, it))), VOLUMES_MAX))
    yield by_label(
        GAUGE,
        "swarm_volume_replicas_desired",
        "Replicas that a volume should have on other nodes.",
        "volume",
        ((name, health.rule.count) for name, health in replicated),
    )
    yield by_label(
        GAUGE,
        "swarm_volume_replicas_available",
        "Replicas of a volume on nodes that are not down.",
        "volume",
        ((name, len(health.available)) for name, health in replicated),
    )
    yield by_label(
        GAUGE,
        "swarm_volume_replica_age_seconds",
        "Age of the newest available replica of a volume. Absent while there is none.",
        "volume",
        ((name, max(0.0, now - health.available[0].at)) for name, health in replicated if health.available),
        SECONDS,
    )
    yield by_label(
        GAUGE,
        "swarm_volume_replication_interval_seconds",
        "Configured time between two replicas of a volume.",
        "volume",
        ((name, health.rule.every_s) for name, health in replicated),
        SECONDS,
    )
    yield by_label(
        GAUGE,
        "swarm_volume_blocked",
        "1 for each volume with which no task may start, because its data is missing, outdated or unconfirmed.",
        "volume",
        ((name, 1) for name, _ in blocked),
    )
    yield by_label(
        GAUGE,
        "swarm_volume_conflict",
        "1 for each blocked volume that has diverged data on several nodes.",
        "volume",
        ((name, 1) for name, problem in blocked if problem.is_conflict),
    )
