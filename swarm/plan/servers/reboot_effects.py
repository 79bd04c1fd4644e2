"""Predicts what the reboot of a node does to the services, and decides when the node is ready for it. Pure.

The input is the JSON that a server's own `swarm` command prints, which may be the last release's. The leader applies the
rules of `plan/volumes/reboots.py`; this module tells the user about them, and refuses where they cannot prevent a loss.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from attrs import field

from swarm.classes import frozen
from swarm.model.objects import UNLIMITED_LEASE_S
from swarm.model.readiness import MemberObstacle
from swarm.model.specs import (
    ContainerSpec,
    Global,
    Members,
    Mount,
    Port,
    Replicated,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType, RestartCondition, TaskState
from swarm.plan.volumes.local_state import LocalStateKind, list_local_state
from swarm.plan.volumes.reboots import can_leave_before_reboot

_UNSETTLED_UPDATE_STATES = ("updating", "paused", "rollback_started", "rollback_paused")
_TRACKED_KINDS = frozenset({LocalStateKind.NAMED_VOLUME, LocalStateKind.EXTERNAL_VOLUME})


@frozen
class TaskFacts:
    """A task, with the traits of its service."""

    name: str
    service: str
    node_id: str = ""
    state: TaskState = TaskState.RUNNING
    is_wanted: bool = True
    """Whether the task has not been asked to stop."""
    is_job: bool = False
    """Whether the task ends by itself: it belongs to a job, or is a one-off task."""
    is_global: bool = False
    can_leave: bool = False
    restarts: bool = True
    at_most_one: bool = False
    lease_s: float | None = field(default=None, kw_only=True)
    """The duration of the task's lease, which may be `UNLIMITED_LEASE_S`, or None if the task has no lease terms."""
    is_withdrawn: bool = field(default=False, kw_only=True)
    """Whether it gets no traffic, because it is unhealthy or its node is shutting down."""
    is_stuck: bool = False
    """Whether the leader has found no way to move the task."""
    is_unsettled: bool = False
    """Whether its service keeps failing or has an unfinished update, so that the task may not do what is expected."""
    created_at: float = 0.0
    revision: int = 0
    replace_after_s: float | None = None
    has_volume: bool = False
    """Whether it mounts a named volume, which keeps its successors on the node."""
    has_untracked_state: bool = False
    is_member: bool = False

    @property
    def is_running(self) -> bool:
        return self.state in (TaskState.STARTING, TaskState.RUNNING)

    @property
    def gets_traffic(self) -> bool:
        return self.state is TaskState.RUNNING and not self.is_withdrawn


@frozen
class DrainForecast:
    """What a drain of the node would do, from `swarm node drain --plan`."""

    unplaced: tuple[tuple[str, str], ...] = ()
    """The name of each task that fits on no other node, with the reason."""
    abandoned: tuple[str, ...] = ()
    """The data that tasks would start without on another node."""
    volumes: tuple[str, ...] = ()
    """The volumes that would move."""
    member_obstacles: tuple[MemberObstacle, ...] = ()


@frozen
class RebootPolicy:
    """The flags and the cluster's state that decide what a node's reboot does."""

    drains: bool = False
    availability: str = "active"
    """The availability that the user has chosen for the node."""
    is_supported: bool = True
    """Whether all managers know `swarm.reboot`."""
    loses_quorum: bool = False
    ignored_services: tuple[str, ...] = ()


@frozen
class RebootEffects:
    """The names of the services, jobs and volumes that the reboot of a node affects."""

    moved: tuple[str, ...] = ()
    """The services whose tasks move to other nodes first."""
    moved_volumes: tuple[str, ...] = ()
    jobs: tuple[str, ...] = ()
    down: tuple[str, ...] = ()
    """The services that have no task until the node returns."""
    ended: tuple[str, ...] = ()
    """The services whose tasks on the node do not start again by themselves."""
    member_waits: tuple[str, ...] = ()
    """The reasons why the node's members cannot stop yet."""


def parse_tasks(services: Any, tasks: Any) -> tuple[TaskFacts, ...]:
    """Parse the output of `swarm svc ls` and `swarm task ls`."""
    by_id = {view["service"]["id"]: view for view in services}
    return tuple(_parse_task(view, by_id[id]) for view in tasks if (id := view["task"]["service_id"]) in by_id)


def _parse_task(view: Mapping[str, Any], service_view: Mapping[str, Any]) -> TaskFacts:
    task, service = view["task"], service_view["service"]
    mode, spec = service["spec"]["mode"]["type"], _parse_spec(service["spec"])
    is_job = mode.endswith("-job") or bool(task.get("one_off"))
    is_updating = (service["update_status"] or {}).get("state") in _UNSETTLED_UPDATE_STATES
    kinds = {state.kind for state in list_local_state(spec)}
    return TaskFacts(
        name=view["name"],
        service=spec.name,
        node_id=task["node_id"],
        state=TaskState[task["status"]["state"].upper()],
        is_wanted=TaskState[task["desired"].upper()] <= TaskState.COMPLETE,
        is_job=is_job,
        is_global=mode == "global",
        can_leave=not is_job and can_leave_before_reboot(spec) and not task["status"]["image_volumes"],
        restarts=spec.task.restart.condition is not RestartCondition.NONE,
        at_most_one=service["spec"]["at_most_one"],
        lease_s=(task.get("lease") or {}).get("duration_s"),
        is_withdrawn=bool(task["status"].get("is_withdrawn")),
        is_stuck=(task["reason"] or {}).get("code") == "waiting",
        is_unsettled=is_updating or service_view["keeps_failing"],
        created_at=task["created_at"],
        revision=task["revision"],
        replace_after_s=service["spec"]["replace_after_s"],
        has_volume=bool(kinds & _TRACKED_KINDS),
        has_untracked_state=bool(kinds - _TRACKED_KINDS or task["status"]["image_volumes"]),
        is_member=spec.members is not None,
    )


def _parse_spec(spec: Mapping[str, Any]) -> ServiceSpec:
    """Return a spec with the fields that `can_leave_before_reboot` reads."""
    mounts = tuple(
        Mount(
            mount["target"],
            mount["source"],
            type=MountType[mount["type"].upper()],
            read_only=mount["read_only"],
            driver=mount["driver"],
            driver_options=mount["driver_options"],
            options=tuple(mount["options"]),
        )
        for mount in spec["task"]["runtime"].get("mounts", ())
    )
    condition = RestartCondition[spec["task"]["restart"]["condition"].upper().replace("-", "_")]
    return ServiceSpec(
        spec["name"],
        TaskSpec(ContainerSpec("", mounts=mounts), restart=RestartPolicy(condition)),
        Replicated() if spec["mode"]["type"] == "replicated" else Global(),
        ports=tuple(Port(port["target"], address=port.get("address", "")) for port in spec["ports"]),
        members=None if spec.get("members") is None else Members(),
    )


def parse_drain_forecast(document: Any) -> DrainForecast:
    """Parse the output of `swarm node drain --plan`."""
    tasks = document["tasks"]
    return DrainForecast(
        unplaced=tuple((task["name"], task["text"]) for task in tasks if not task["to"]),
        abandoned=tuple(f"the {state} of {task['name']}" for task in tasks for state in task["left_behind"]),
        volumes=tuple(move["volume"] for move in document["moves"] if move["to"]),
        member_obstacles=tuple(
            MemberObstacle(it["service"], it["text"], it["is_lasting"]) for it in document.get("member_obstacles", ())
        ),
    )


def list_failover_volumes(views: Any, node_id: str) -> list[str]:
    """Return the node's volumes in `swarm volume ls` that have `--on-loss copy`."""
    return [
        volume["name"]
        for volume in (view["volume"] for view in views)
        if volume["copies"]["rule"]["on_loss"] == "copy" and any(home["node_id"] == node_id for home in volume["homes"])
    ]


def predict_effects(
    tasks: Sequence[TaskFacts], node_id: str, drain: DrainForecast, policy: RebootPolicy
) -> RebootEffects:
    """Return what the reboot of a node does to the tasks where they are now."""
    running = [task for task in tasks if task.is_running and task.is_wanted]
    local = [task for task in running if task.node_id == node_id and not task.is_job]
    moving = [task for task in local if _moves(task, drain, policy)]
    staying = [task for task in local if task not in moving]
    serving = [task for task in running if not task.is_job and task not in staying]
    # Without a quorum, no lease is renewed.
    leased = [
        task for task in serving if task.at_most_one and task.lease_s != UNLIMITED_LEASE_S and policy.loses_quorum
    ]
    available = {task.service for task in serving if task not in leased and task.gets_traffic}
    ended = _name_services(
        it for it in staying if not it.restarts or (it.is_global and policy.availability != "active")
    )
    return RebootEffects(
        moved=_name_services(moving),
        moved_volumes=drain.volumes if policy.drains else (),
        jobs=_name_services(task for task in running if task.node_id == node_id and task.is_job),
        down=_name_services(
            it for it in (*staying, *leased) if it.service not in available and it.service not in ended
        ),
        ended=ended,
        member_waits=tuple(it.text for it in list_member_obstacles(drain, policy)),
    )


def list_member_obstacles(drain: DrainForecast, policy: RebootPolicy) -> list[MemberObstacle]:
    """Return the reasons not to stop the node's members, except for the services that the user has chosen to ignore."""
    return [it for it in drain.member_obstacles if it.service not in policy.ignored_services]


def format_member_remedy(obstacle: MemberObstacle) -> str:
    name = obstacle.service
    return f"see `swarm svc why {name}`; if the service may be down, add `--ignore-service {name}`"


def _moves(task: TaskFacts, drain: DrainForecast, policy: RebootPolicy) -> bool:
    may_move = task.restarts and not task.is_global if policy.drains else task.can_leave and policy.is_supported
    return may_move and task.name not in dict(drain.unplaced)


def _name_services(tasks: Iterable[TaskFacts]) -> tuple[str, ...]:
    return tuple(sorted({task.service for task in tasks}))


def list_loss_obstacles(
    name: str, local: Sequence[TaskFacts], drain: DrainForecast, failover_volumes: Sequence[str], policy: RebootPolicy
) -> list[tuple[str, str]]:
    """Return each loss that the reboot of a node would cause, with its remedy. `local` are the node's tasks."""
    replicas = [
        it for it in local if it.is_running and it.is_wanted and it.restarts and not (it.is_job or it.is_global)
    ]
    if policy.drains:
        names = {task.name for task in replicas}
        remedy = "leave out --drain, so that it stays on its node"
        return [
            *((f"draining {name} would abandon {data}", remedy) for data in drain.abandoned),
            *((f"{task} cannot leave {name}: {reason}", remedy) for task, reason in drain.unplaced if task in names),
        ]
    obstacles = [(it.text, format_member_remedy(it)) for it in list_member_obstacles(drain, policy) if it.is_lasting]
    if not policy.is_supported:
        remedy = "run `swarm cluster upgrade` first: managers of the last release cannot tell a reboot from a failure"
        risks = [f"volume {volume} could fail over to an older copy" for volume in failover_volumes]
        risks += [f"{data} would be abandoned" for data in drain.abandoned]
        obstacles += [(f"while {name} reboots, {risk}", remedy) for risk in risks]
    stranded = _name_services(task for task in replicas if not task.can_leave or task.name in dict(drain.unplaced))
    if stranded and policy.availability != "active":
        state = "paused" if policy.availability == "pause" else "drained"
        text = f"{name} is {state}, so these services would not start there again: {', '.join(stranded)}"
        obstacles.append((text, "run `swarm node activate` first, or scale the services to 0"))
    return obstacles


def list_unfinished_departures(local: Iterable[TaskFacts], *, moves_tasks: bool, waits_for_jobs: bool) -> list[str]:
    """Describe what must still happen on a paused node before it reboots. `local` includes the tasks that are stopping."""
    waits = []
    for task in local:
        if not task.is_running:
            continue
        if not task.is_wanted:
            waits.append(f"{task.name} is stopping")
        elif task.is_job and waits_for_jobs:
            waits.append(f"job {task.name} is running")
        elif moves_tasks and task.can_leave and not task.is_stuck:
            waits.append(f"{task.name} has no replacement yet")
    return waits


def list_stranded_services(tasks: Iterable[TaskFacts], node_id: str, services: Collection[str]) -> list[str]:
    """Return the `services` that run on this node and have no task on another node that gets traffic."""
    serving = [task for task in tasks if task.is_running and task.is_wanted and not task.is_job]
    elsewhere = {task.service for task in serving if task.node_id != node_id and task.gets_traffic}
    local = _name_services(task for task in serving if task.node_id == node_id)
    return [name for name in local if name in services and name not in elsewhere]


def list_unfinished_returns(
    tasks: Iterable[TaskFacts], history: Iterable[TaskFacts], node_id: str, since: float
) -> list[str]:
    """Describe the tasks that the reboot has interrupted, and that have yet to start on their node again.

    `history` are all tasks that the node has had. Until the list is empty, `swarm.reboot` keeps the tasks with their data.
    """
    slots = {task.name for task in history if not task.can_leave}
    return [
        f"{task.name} has not started"
        for task in tasks
        if task.is_wanted and task.created_at >= since and task.state < TaskState.RUNNING
        if not (task.is_job or task.is_unsettled) and task.name in slots and task.node_id in ("", node_id)
    ]


def describe_effects(effects: RebootEffects, *, waits_for_jobs: bool) -> list[str]:
    """Return the lines of the plan for one node."""
    groups = {
        "waits for jobs" if waits_for_jobs else "interrupts jobs": effects.jobs,
        "waits first": effects.member_waits,
        "moves away first": (*effects.moved, *(f"volume {name}" for name in effects.moved_volumes)),
        "down meanwhile": effects.down,
        "stops, and does not start again": effects.ended,
    }
    return [f"{label}: {', '.join(names)}" for label, names in groups.items() if names]


def describe_outages(name: str, effects: RebootEffects, *, waits_for_jobs: bool) -> list[str]:
    """Return the effects that a user on a terminal must confirm."""
    groups = {
        f"down while {name} reboots": effects.down,
        f"briefly down while they move off {name}": tuple(f"the users of volume {it}" for it in effects.moved_volumes),
        f"stopped on {name}, and not started again": effects.ended,
        f"interrupted on {name}": () if waits_for_jobs else effects.jobs,
    }
    return [f"{label}: {', '.join(names)}" for label, names in groups.items() if names]
