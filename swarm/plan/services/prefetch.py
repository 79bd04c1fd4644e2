"""Asks nodes to pull an image in advance, and reads their answers. Pure. See `model/prefetch.py`."""

from __future__ import annotations

from collections import Counter

from swarm.model.changes import Advance
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task
from swarm.model.prefetch import PrefetchRequest, PrefetchResult, PrefetchState
from swarm.model.specs import ContainerSpec, Global, GlobalJob, ServiceSpec
from swarm.model.states import MountType, NodeState
from swarm.model.store.view import StoreView
from swarm.plan.scheduler.capacity import NodeCapacity
from swarm.plan.scheduler.filters import find_capacity_failure, find_static_failure, has_required_platform
from swarm.plan.scheduler.requirements import NodeRequirements, build_placement_demand, build_requirements

_NO_SPACE_ERROR = "no space left on device"
"""The text of ENOSPC, which the Docker Engine includes in the error of a pull."""


def can_prefetch(view: StoreView, task: Task, spec: ServiceSpec) -> bool:
    """Return True if the node of `task` can be asked to pull the image of `spec`."""
    return (
        isinstance(spec.task.runtime, ContainerSpec)
        and is_node_able_to_prefetch(
            view, task, build_requirements(spec, view.networks, view.images, view.files, view.gpus)
        )
        and view.versions.supports(Feature.PREFETCH)
    )


def is_node_able_to_prefetch(view: StoreView, task: Task, requirements: NodeRequirements) -> bool:
    """Return True if the task is running on a node that supports prefetching, can answer, and is meant to run the image.

    A failed pull on a node of another platform, or on one that the constraints exclude, would prove nothing. A
    DISCONNECTED node qualifies: its tasks keep serving while its daemon restarts, and it soon returns or is declared DOWN.
    """
    node = view.node(task.node_id) if task.is_up else None
    return (
        node is not None
        and node.status.state is not NodeState.DOWN
        and node.description.version >= Feature.PREFETCH
        and _has_runtime(view, task, node, requirements.runtime)
        and requirements.matcher.matches(node)
        and has_required_platform(requirements, node)
    )


def _has_runtime(view: StoreView, task: Task, node: Node, runtime: str) -> bool:
    """Return True if the runtime is available on the node that runs `task`."""
    if runtime in node.description.executors:
        return True
    # A node with a full disk reports no executors so that it gets no new tasks, but it still runs the old ones.
    spec = view.spec_of(task)
    return spec is not None and spec.task.runtime_kind == runtime and runtime not in node.description.silent


def request_prefetch(task: Task, spec: ServiceSpec, request_id: str) -> Advance:
    """Return the change that asks the node of `task` to pull the image of `spec`."""
    runtime = spec.task.runtime
    assert isinstance(runtime, ContainerSpec), "only containers have images"
    return Advance(task.id, prefetch=PrefetchRequest(request_id, runtime.image, runtime.registry_auth))


def get_prefetch_result(view: StoreView, task: Task, spec: ServiceSpec, request_id: str) -> PrefetchResult | None:
    """Return the state of the task's request with this ID for the image of `spec`, or None if it has no such request.

    A pull that ran out of disk space counts as successful if the image is not needed on that node. That failure
    says nothing about the image, so it must not stop an update or a release.
    """
    result = _get_reported_result(task, request_id)
    if _is_out_of_space(result) and _can_skip_node(view, task, spec, request_id):
        return PrefetchResult(request_id, PrefetchState.PULLED)
    return result


def _is_out_of_space(result: PrefetchResult | None) -> bool:
    return result is not None and result.state is PrefetchState.FAILED and _NO_SPACE_ERROR in result.error.lower()


def _can_skip_node(view: StoreView, task: Task, spec: ServiceSpec, request_id: str) -> bool:
    """Return True if the task's node accepts no new tasks, and `spec` can be rolled out without that node."""
    node, runtime = view.node(task.node_id), spec.task.runtime
    if node is None or node.description.executors:
        return False
    service = view.get_service_by_name(spec.name)
    if service is None or service.id != task.service_id:
        return True  # a release may send its request through a task of another service, which `spec` does not replace
    if isinstance(spec.mode, Global | GlobalJob):
        return False
    if isinstance(runtime, ContainerSpec) and any(mount.type is MountType.VOLUME for mount in runtime.mounts):
        return False  # the volume's data may be on this node only
    # An update may replace several tasks at once, and their successors must not count on the same free capacity.
    live = [it for it in view.tasks_of_service(service.id) if it.is_live]
    moving = sum(it.id != task.id and _is_out_of_space(_get_reported_result(it, request_id)) for it in live)
    return _has_capacity_for(view, spec, moving + 1, Counter(it.node_id for it in live))


def _has_capacity_for(view: StoreView, spec: ServiceSpec, count: int, replicas: Counter[NodeId]) -> bool:
    """Return True if `count` more tasks of `spec` fit in the cluster. `replicas` counts the service's tasks by node."""
    demand = build_placement_demand(spec, view.networks, view.images, view.files, view.gpus)
    for node in view.nodes():
        if find_static_failure(demand.need, node) is not None:
            continue
        capacity, placed = NodeCapacity(0, node, view.get_node_usage(node.id)), 0
        while find_capacity_failure(demand, capacity, replicas[node.id] + placed) is None:
            capacity.claim(demand.need, demand.ports)
            placed += 1
            if placed == count:
                return True
        count -= placed
    return False


def _get_reported_result(task: Task, request_id: str) -> PrefetchResult | None:
    if task.prefetch is None or task.prefetch.id != request_id:
        return None
    result = task.status.prefetch
    return result if result is not None and result.id == request_id else PrefetchResult(request_id)


def find_unanswered_request(task: Task) -> PrefetchRequest | None:
    """Return the running task's request if its node has reported neither success nor failure yet."""
    result = None if task.prefetch is None or not task.is_up else _get_reported_result(task, task.prefetch.id)
    return task.prefetch if result is not None and result.state is PrefetchState.PULLING else None
