"""Predicts where the tasks of a validated stack would be placed, by running the real planners on a copy. Pure.

Dependencies are left out, because they only delay a task. Jobs are not simulated: a simulated job never ends, so it would
hold resources that a real one gives back. For a job, and for a stack that is too large to simulate, the forecast only
says whether any node could run one task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.host_paths import ENGINE_SOCKET_PATHS, get_host_path, list_created_paths
from swarm.model.ids import IdGenerator, Instant, NodeId, ServiceId, Slot
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node, Revision, Service, StoreObject, Task
from swarm.model.reports.host_checks import PathFacts
from swarm.model.specs import ContainerSpec, Global, GlobalJob, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.stacks import ReleaseStep, StackDeclaration
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import count_concurrent_tasks
from swarm.model.volumes.mounts import is_data_path
from swarm.plan.nodes.fencing import describe_fence_wait
from swarm.plan.nodes.host_paths import apply_path_facts
from swarm.plan.nodes.numbers import NodeNumbersPlanner
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.scheduler.filters import is_ready
from swarm.plan.scheduler.planner import Scheduler
from swarm.plan.scheduler.requirements import build_placement_demand
from swarm.plan.services.global_services import GlobalPlanner
from swarm.plan.services.replicated import ReplicatedPlanner
from swarm.plan.slices import Slices
from swarm.plan.stacks.prepare import predict_pulling_nodes
from swarm.plan.stacks.steps import only_creates_services
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.placement import compute_volume_affinity
from swarm.plan.volumes.ties import TieFinder, TieStrength
from swarm.plan.what_if.dry_run import DryRun
from swarm.plan.what_if.service_preview import simulate_until_converged

FORECAST_PLANNERS = (NodeNumbersPlanner, ReplicatedPlanner, GlobalPlanner, Scheduler, StartOrderPlanner)
SIMULATED_TASKS_MAX = 200
"""The largest number of a stack's tasks that are simulated. Each step of a rolling update takes about ten rounds."""
COPIED_TASKS_MAX = 10_000
"""The largest number of other stacks' tasks that are copied for a simulation."""


@frozen
class ServiceForecast:
    """The predicted placement of a service that needs new tasks."""

    service: Service
    is_changed: bool
    """Whether the deploy changes the service. Otherwise, it lacks tasks already."""
    is_simulated: bool
    data_nodes: frozenset[NodeId] | None
    """The nodes to which existing data restricts the first task, or None if it may run anywhere."""
    placed: tuple[Task, ...] = ()
    unplaced: tuple[Task, ...] = ()
    already_unplaced: int = 0
    """The number of tasks for which the scheduler finds no node before the deploy."""
    running_nodes: frozenset[NodeId] = frozenset()
    """The nodes that run one of its tasks before the deploy."""
    image_nodes: frozenset[NodeId] = frozenset()
    """The nodes that must get its new image: the one where the release pulls it, and those to which a task is tied."""
    warnings: tuple[str, ...] = ()
    """The warnings about replicas that cannot start until a node is fenced. If the service would converge without the
    replicas for which only a down node has room, the warnings about those instead. Neither kind is in `unplaced`.
    """


@frozen
class StackForecast:
    """The state after the simulation, and the services that need new tasks."""

    view: StoreView
    services: tuple[ServiceForecast, ...] = ()


def forecast_stack(
    view: StoreView,
    scratch: StoreView,
    names: Collection[str],
    steps: Sequence[ReleaseStep],
    facts: Mapping[NodeId, PathFacts],
    now: Instant,
    ids: IdGenerator,
) -> Slices[StackForecast]:
    """Predict the placement of the services `names`, after a deploy with these steps.

    `view` is the real state, `scratch` is the copy on which the deploy was validated, and `facts` has the nodes' latest
    replies about their paths.
    """
    changed = {step.name for step in steps if step.kind == "service"}
    services = [*filter(None, map(scratch.get_service_by_name, names))]
    starting = [it for it in services if _needs_tasks(view, it, is_changed=it.spec.name in changed)]
    if not starting:
        return StackForecast(scratch)
    has_neighbors = any(_depends_on_other_stacks(scratch, service.spec) for service in starting)
    size = sum(_count_tasks(scratch, service.spec) for service in starting)
    can_simulate = size <= SIMULATED_TASKS_MAX and not (has_neighbors and len(view.tasks()) > COPIED_TASKS_MAX)
    nodes = _assume_paths(scratch, [service.spec for service in services], facts)
    objects = _iter_objects(view, scratch, {it.id for it in services}, nodes, has_neighbors and can_simulate)
    store = yield from build_store_copy(list(objects), scratch.version)
    data_nodes = {service.id: find_data_nodes(store, service, Slot(1)) for service in starting}
    image_nodes = {} if only_creates_services(steps) else _find_image_nodes(view, store, starting)
    simulated = {service.id for service in starting if can_simulate and not is_job(service.spec)}
    planners = FORECAST_PLANNERS if can_simulate else (NodeNumbersPlanner,)
    dry_run = DryRun(store, [planner() for planner in planners], now, ids, quarantines=True)
    yield from simulate_until_converged(dry_run, sorted(simulated), list(store.tasks()) if can_simulate else ())
    forecasts = []
    for service in starting:
        forecast = ServiceForecast(service, service.spec.name in changed, False, data_nodes[service.id])
        forecast = evolve(forecast, image_nodes=image_nodes.get(service.id, frozenset()))
        if service.id in simulated:
            forecast = _add_tasks(view, store, forecast)
        if forecast.unplaced and isinstance(service.spec.mode, Replicated):
            progress = yield from compute_service_progress(store, service.id, dry_run.now)
            if progress.converged:
                forecast = evolve(forecast, unplaced=(), warnings=progress.notes)
        forecasts.append(forecast)
    return StackForecast(store, tuple(forecasts))


def _needs_tasks(view: StoreView, service: Service, *, is_changed: bool) -> bool:
    spec, old = service.spec, view.service(service.id)
    if spec.mode in (Replicated(0), ReplicatedJob(0, 0)):
        return False
    if old is None or (is_changed and (is_job(spec) or old.spec.mode != spec.mode)):
        return True
    is_incomplete = any(
        task.is_live and task.status.state < TaskState.RUNNING for task in view.tasks_of_service(old.id)
    )
    return is_incomplete or not can_keep_tasks(old.spec, spec)


def _count_tasks(view: StoreView, spec: ServiceSpec) -> int:
    return len(view.nodes()) if isinstance(spec.mode, Global | GlobalJob) else count_concurrent_tasks(spec)


def _depends_on_other_stacks(view: StoreView, spec: ServiceSpec) -> bool:
    """Return whether the tasks of other stacks can affect whether a task of this spec is placed."""
    demand, container = build_placement_demand(spec, view.networks), spec.task.runtime
    shares = type(container) is ContainerSpec and bool(container.mounts or container.isolation.sidecar_target)
    return demand.need.reserves or bool(demand.ports) or shares


def _assume_paths(
    view: StoreView, specs: Collection[ServiceSpec], facts: Mapping[NodeId, PathFacts]
) -> dict[NodeId, Node]:
    """Return the nodes with their latest paths. A path that the stack itself may create counts as unknown."""
    nodes = {node.id: node for node in (*view.nodes(), *apply_path_facts(view, facts, specs))}
    missing = {path for node in nodes.values() for path in node.missing_paths}
    lasting = {path for path in missing if not any(may_create_path(spec, path, specs) for spec in specs)}
    return {
        id: evolve(node, missing_paths=tuple([path for path in node.missing_paths if path in lasting]))
        for id, node in nodes.items()
    }


def may_create_path(spec: ServiceSpec, path: str, specs: Collection[ServiceSpec]) -> bool:
    """Return whether starting a service may create a path on its node.

    A service that can write to a system directory, or to all of the host, counts only if another one waits for it.
    A process, a privileged container and one with the Docker socket can write anywhere.
    """
    container = spec.task.runtime
    is_awaited = any(dependency.service == spec.name for other in specs for dependency in other.after)
    if type(container) is not ContainerSpec:
        return is_awaited
    if any(f"{created}/".startswith(f"{path}/") for created in list_created_paths(spec)):
        return True
    if any(get_host_path(mount) == path for mount in container.mounts):
        return False  # it cannot start without the path
    writable = filter(None, [get_host_path(mount) for mount in container.mounts if not mount.read_only])
    parents = [parent for parent in writable if path.startswith(f"{parent.rstrip('/')}/")]
    has_root = container.isolation.privileged or any(mount.source in ENGINE_SOCKET_PATHS for mount in container.mounts)
    return any(map(is_data_path, parents)) or (is_awaited and (bool(parents) or has_root))


def _iter_objects(
    view: StoreView, scratch: StoreView, members: Collection[ServiceId], nodes: Mapping[NodeId, Node], has_others: bool
) -> Iterator[StoreObject]:
    """Yield the state to simulate. Without `has_others`, it has no services but `members`."""

    def is_kept(id: ServiceId) -> bool:
        return id in members or (has_others and scratch.service(id) is not None)

    for stored in scratch.dump():
        if isinstance(stored, Node):
            yield nodes[stored.id]
        elif isinstance(stored, Service | Revision):
            id = stored.id if isinstance(stored, Service) else stored.service_id
            if is_kept(id):
                yield evolve(stored, spec=evolve(stored.spec, after=())) if stored.spec.after else stored
        elif not isinstance(stored, Task):
            yield stored
    services = scratch.services() if has_others else filter(None, map(scratch.service, members))
    for service in services:
        source = scratch if service.id in members else view
        # The real state may be newer than the copy, and a running job ends by itself.
        for task in source.tasks_of_service(service.id):
            if scratch.spec_of(task) is not None and not (is_job(service.spec) and task.is_on_node):
                yield task


def _find_image_nodes(
    view: StoreView, store: StoreView, services: Sequence[Service]
) -> dict[ServiceId, frozenset[NodeId]]:
    """Return the `image_nodes` of the services whose image changes. `store` is the copy before the simulation."""
    stack = services[0].spec.labels.get(STACK_LABEL, "")
    pulling = predict_pulling_nodes(view, StackDeclaration(stack, services=tuple([it.spec for it in services])))
    found = {}
    for service in services:
        image, mode, old = get_image(service.spec), service.spec.mode, view.service(service.id)
        if old is not None and get_image(old.spec) == image:
            continue
        nodes = {pulling[image]} if image in pulling else set()
        running = [task for task in view.tasks_of_service(service.id) if task.is_up]
        if isinstance(mode, Replicated) and len(running) <= min(mode.replicas, SIMULATED_TASKS_MAX):  # all of them stay
            ties = filter(None, (find_data_nodes(store, service, task.slot) for task in running))
            nodes.update(*(tied for tied in ties if len(tied) == 1))
        found[service.id] = frozenset(nodes)
    return found


def find_data_nodes(view: StoreView, service: Service, slot: Slot) -> frozenset[NodeId] | None:
    """Return the nodes to which existing data restricts a slot, or None if it may run anywhere."""
    if not isinstance(service.spec.mode, Replicated):
        return None
    if (volumes := compute_volume_affinity(view, service, service.spec, slot, {})) is not None:
        return volumes.nodes
    ties = TieFinder(view, service.spec, service.id).list_ties(slot)
    return frozenset({tie.node_id for tie in ties if tie.strength > TieStrength.PREFERRED}) or None


def _add_tasks(view: StoreView, store: Store, forecast: ServiceForecast) -> ServiceForecast:
    placed, unplaced = [], []
    for task in store.tasks_of_service(forecast.service.id):
        real = view.task(task.id)
        if not task.is_live or (real is not None and real.status.state >= TaskState.RUNNING):
            continue
        if task.status.state > TaskState.PENDING:
            placed.append(task)
        elif _is_unplaced(store, task):
            unplaced.append(task)
    before = view.tasks_of_service(forecast.service.id)
    return evolve(
        forecast,
        is_simulated=True,
        placed=tuple(placed),
        unplaced=tuple(unplaced),
        already_unplaced=sum(_is_unplaced(view, task) and bool(task.status.error) for task in before),
        running_nodes=frozenset({task.node_id for task in before if task.is_up}),
        warnings=tuple(filter(None, (describe_fence_wait(store, task) for task in placed))),
    )


def _is_unplaced(view: StoreView, task: Task) -> bool:
    """Return whether a task waits for the scheduler. A global service does not wait for a node that is unavailable."""
    node = view.node(task.node_id)
    return task.is_live and task.status.state <= TaskState.PENDING and (node is None or is_ready(node))
