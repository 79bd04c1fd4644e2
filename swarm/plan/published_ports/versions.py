"""Decides which task gets a connection when a proxy asks for a particular version of a service. Pure.

A page refers to scripts that only its own version has. So while two versions serve, the proxy repeats a GET that got
status 404, first with `TaskChoice.CURRENT` and then with `OUTDATED`. A task that has been told to stop serves no more
pages, but can be chosen until its stop delay ends, because browsers may still be loading the scripts of its last pages.

Each choice leads to a single task, because few requests make a choice. As with other connections, a node without a
suitable task selects only another node, which then selects one of its own tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet

from swarm.classes import frozen
from swarm.model.addresses.published_ports import TaskChoice, get_mesh_address, has_mesh_address
from swarm.model.canonical_form import canonicalize_for_running_tasks
from swarm.model.ids import NodeNumber
from swarm.model.labels import parse_stop_delay_s
from swarm.model.objects import Service, Task
from swarm.model.published_ports import list_hidden_ports
from swarm.model.specs import ServiceSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.published_ports.elements import NftElement, NftMap, list_local_destinations
from swarm.plan.published_ports.entries import Backend, PortKey
from swarm.plan.services.context import strip_registry_auth


def list_current_revisions(view: StoreView, service: Service) -> tuple[int, ...]:
    """Return the revisions whose tasks run the same program, with the same files, as the service's current spec.

    Tasks that differ only in their revision, as they do after scaling, are one version.
    """
    current = _extract_version(service.spec)
    return tuple([it.number for it in view.revisions_of(service.id) if _extract_version(it.spec) == current])


def _extract_version(spec: ServiceSpec) -> object:
    task = strip_registry_auth(canonicalize_for_running_tasks(spec).task)
    return task.runtime, task.files


def is_stopping_gracefully(view: StoreView, task: Task) -> bool:
    """Return True if the task is routed and has been told to stop, and its node will wait before the stop signal."""
    if (
        task.is_live
        or task.status.state is not TaskState.RUNNING
        or task.status.is_withdrawn
        or task.one_off is not None
    ):
        return False
    spec, node = view.spec_of(task), view.node(task.node_id)
    if spec is None or not list_hidden_ports(spec) or node is None or node.status.state is NodeState.DOWN:
        return False
    try:
        return parse_stop_delay_s(spec.labels) != 0
    except ValueError:  # the node then uses the default
        return True


@frozen
class PortTasks:
    """The tasks behind a hidden port, on reachable nodes."""

    port: PortKey
    running: Sequence[Backend]
    stopping: Sequence[Backend]
    current_revisions: Collection[int]
    """The revisions that count as the service's current version. Empty if the leader is too old to send them."""

    def list_candidates(self) -> dict[TaskChoice, list[Backend]]:
        """Return the tasks that each applicable choice may reach, the preferred ones first.

        Unready tasks come last. A node never chooses an unready local task, but it may choose an unready remote one,
        because that task's node may already know that it is ready.
        """
        ready = [it for it in self.running if self.port[1] not in it.unready]
        unready = [it for it in self.running if self.port[1] in it.unready]
        stopping = [it for it in self.stopping if self.port[1] not in it.unready]
        candidates = {} if ready else {TaskChoice.LAST: stopping}
        if self.is_mixed:
            for choice in (TaskChoice.CURRENT, TaskChoice.OUTDATED):
                candidates[choice] = [it for it in (*ready, *stopping, *unready) if self._classify(it) is choice]
        return candidates

    @property
    def is_mixed(self) -> bool:
        """Whether there are tasks of the current version and of another one. Tasks count before they are ready, so that
        the proxies know of a version before it has served a page.
        """
        return len({self._classify(it) for it in (*self.running, *self.stopping)}) > 1

    def _classify(self, backend: Backend) -> TaskChoice:
        return TaskChoice.CURRENT if backend.revision in self.current_revisions else TaskChoice.OUTDATED


def build_choice_elements(
    local_number: NodeNumber, tasks: PortTasks, local_nodes: AbstractSet[NodeNumber]
) -> Mapping[NftElement, str]:
    """Return the map element of each choice that has a task. `local_nodes` holds the nodes on this host."""
    protocol, number = tasks.port
    elements: dict[NftElement, str] = {}
    for choice, backends in tasks.list_candidates().items():
        ready = [it for it in backends if number not in it.unready]
        local = list_local_destinations(local_number, tasks.port, ready, local_nodes)
        remote = [
            f"{get_mesh_address(it.node, local_number)} . {number}"
            for it in backends
            if it.node not in local_nodes and has_mesh_address(it.node) and has_mesh_address(local_number)
        ]
        if destinations := local or remote:
            mark = choice.get_mark(is_local=bool(local))
            elements[NftMap.CHOICES, f"{protocol.value} . {number} . {mark:#x}"] = destinations[0]
    return elements
