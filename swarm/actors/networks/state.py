"""What the actor `networks` keeps: its part of each network, the tasks that wait for one, and the record on disk."""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio
from attrs import define

from swarm.actors.networks.messages import JoinNetworks
from swarm.executors.base import ExecutorError
from swarm.model.addresses.subnets import NetworkPlace
from swarm.plan.networks.names import NameTable, NetworkPeer
from swarm.ports.storage.task_store import TaskStore
from swarm.runtime import ErrorCode, Later, SwarmError
from swarm.runtime.reconciler import Reconciler

log = logging.getLogger("swarm.networks")


@define(eq=False)
class Part:
    """This node's part of a network."""

    reconciler: Reconciler[None, ExecutorError]
    place: NetworkPlace | None = None
    """None when no task needs it any longer, so that it has to be removed."""
    applied: NetworkPlace | None = None
    """What the present operation connects, or the last one."""
    peers: frozenset[NetworkPeer] = frozenset()
    """With host names or addresses, since a manager may be known by a name. A name that does not resolve now is looked
    up again later."""
    is_connected: bool = False
    is_refused: bool = False
    """The error was not temporary, so tasks should run elsewhere. The attempt is repeated all the same."""
    leaving: trio.CancelScope | None = None
    """The timer that runs while no task is on the network."""
    serving: trio.CancelScope | None = None
    is_served: bool = False
    """It was connected once. Its packet tables follow from then on, also while the engine does not answer."""

    def obstacle(self, name: str) -> SwarmError | None:
        """Why this node is not connected to the network; None during the first attempt."""
        problem = self.reconciler.problem
        if problem and self.is_refused:
            return SwarmError(ErrorCode.PRECONDITION, f"this node cannot join network {name}: {problem}")
        if problem:
            return SwarmError(ErrorCode.UNAVAILABLE, f"waiting for network {name}: {problem}")
        return None


class Joins:
    """Requests of tasks that wait until this node is connected to all of their networks."""

    def __init__(self, find: Callable[[str], NetworkPlace | SwarmError | None]) -> None:
        """`find` gives this node's part of a network, or what prevents it; None while it is being connected."""
        self._find = find
        self._waiting: dict[Later[tuple[NetworkPlace, ...]], JoinNetworks] = {}

    def add(self, request: JoinNetworks, later: Later[tuple[NetworkPlace, ...]]) -> None:
        """Answer now, or when `settle` finds the node connected."""
        self._waiting[later] = request
        later.on_cancel(lambda: self._waiting.pop(later, None))
        self.settle()

    def settle(self) -> None:
        """Answer requests whose networks are all connected, and those with a problem that the caller does not know
        yet."""
        for later, request in tuple(self._waiting.items()):
            found = [self._find(name) for name in request.names]
            places = tuple(place for place in found if isinstance(place, NetworkPlace))
            error = next((error for error in found if isinstance(error, SwarmError)), None)
            if len(places) < len(found) and (error is None or error.text == request.said):
                continue
            del self._waiting[later]
            if error is None:
                later.answer(places)
            else:
                later.fail(error)


class NetworkRecord:
    """Writes the networks of `table` that have changed. `plan_save` has `save_as_planned` called in a while. Changes are
    gathered, since each task that comes or goes makes one."""

    def __init__(self, table: NameTable, store: TaskStore, plan_save: Callable[[], object]) -> None:
        self._table = table
        self._store = store
        self._plan_save = plan_save
        self._is_planned = False
        self._unsaved: dict[str, None] = {}
        """Names of networks whose changes are not on disk, including removed ones."""

    def changed(self, name: str) -> None:
        self._unsaved[name] = None
        if not self._is_planned:
            self._is_planned = True
            self._plan_save()

    async def save_as_planned(self) -> None:
        """Write the gathered changes, or try again later if the disk is full."""
        self._is_planned = False
        await self.save()

    async def save(self) -> None:
        """Write the gathered changes now."""
        names, self._unsaved = self._unsaved, {}
        known = {name: self._table.get(name) for name in names}
        if not known:
            return
        try:
            await self._store.record_networks(
                [one.whole() for one in known.values() if one is not None],
                [name for name, one in known.items() if one is None],
            )
        except SwarmError as error:
            log.debug("could not save names to disk: %s", error.text)
            for name in names:
                self.changed(name)


def cancel(scope: trio.CancelScope | None) -> None:
    """End a job that may not run."""
    if scope is not None:
        scope.cancel()
