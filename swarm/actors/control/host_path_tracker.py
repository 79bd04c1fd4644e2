"""The `host-paths` actor on the leader: keeps the nodes' records of the sources of bind mounts up to date.

Files appear and vanish without an event, so the actor polls. It asks for a path when a service begins to need it, when
a node has changed, while a node lacks it, and more often while a task that needs it cannot start. A cluster without bind
mounts causes no work. `plan/nodes/host_paths.py` decides what is stored, and `plan/scheduler/missing_paths.py` when an
update has failed for lack of a path.
"""

from __future__ import annotations

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.control.host_checks import fetch_path_facts, propose_path_records, store_path_facts
from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.changes import Kind
from swarm.model.features import Feature
from swarm.model.host_paths import list_required_paths
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Node, Service
from swarm.model.reports.host_checks import CHECKED_PATHS_MAX
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.plan.nodes import host_paths
from swarm.plan.scheduler.missing_paths import list_waiting_steps, reject_steps_without_paths
from swarm.runtime.actor import Actor, handles
from swarm.runtime.turn import Turn

STORE_WATCH_WINDOW = 256
POLL_INTERVAL_S = 3.0
"""Seconds between two requests for the paths of a task that cannot start."""
POLLS_PER_REVIEW = 5
"""The number of polls after which all missing paths are asked for again, and unused records are dropped."""


class HostPathTracker(Actor):
    """The actor that writes `Node.missing_paths` and `Node.present_paths`, while this manager leads in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._manager, self._term = manager, term
        self._specs: dict[ServiceId, ServiceSpec] = {}
        """The specs of the services that need paths."""
        self._answered: dict[NodeId, set[str]] = {}
        """The paths about which each node has given this leader an answer."""
        self._unused: set[str] = set()
        """The recorded paths that no service needed at the last review."""
        self._changed = trio.Event()

    async def on_start(self) -> None:
        watch = WatchStore(frozenset({Kind.SERVICE, Kind.NODE}))
        self.keep_subscribed(self._manager.store, watch, window=STORE_WATCH_WINDOW)
        self.job(self._poll)

    @handles(Committed)
    def handle_committed(self, message: Committed, turn: Turn[None]) -> None:
        if message.is_initial:
            services = message.view.services()
            self._specs = {it.id: it.spec for it in services if host_paths.list_checked_paths([it.spec])}
            self._changed.set()
        for event in message.events:
            subject = event.object
            if isinstance(subject, Service):
                self._specs.pop(subject.id, None)
                if event.after is not None and host_paths.list_checked_paths([subject.spec]):
                    self._specs[subject.id] = subject.spec
                    self._changed.set()
            elif isinstance(subject, Node):
                if event.after is None or event.alters(Node, lambda node: (node.status.state, node.spec.availability)):
                    self._answered.pop(subject.id, None)
                if subject.missing_paths or subject.present_paths:
                    self._changed.set()

    async def _poll(self) -> None:
        polls = 0
        while True:
            view = self._manager.view()
            if not self._specs and not host_paths.list_recorded_paths(view):
                self._answered.clear()
                self._changed = trio.Event()
                await self._changed.wait()
                continue
            polls += 1
            if view.versions.supports(Feature.HOST_CHECKS):
                await self._ask_nodes(view, is_review=polls % POLLS_PER_REVIEW == 0)
            if polls % POLLS_PER_REVIEW == 0:
                await self._drop_unused_records(self._manager.view())
            await trio.sleep(POLL_INTERVAL_S)

    async def _ask_nodes(self, view: StoreView, *, is_review: bool) -> None:
        specs, now = [*self._specs.values()], self._manager.clock.now()
        wanted = set(host_paths.list_checked_paths(specs))
        stuck = {id: spec for id, spec in self._specs.items() if host_paths.has_stuck_task(view, id, now)}
        urgent, due = set(host_paths.list_checked_paths(stuck.values())), dict[NodeId, list[str]]()
        steps = [*list_waiting_steps(view, stuck)]
        for node in host_paths.list_tracked_nodes(view):
            answered = self._answered[node.id] = self._answered.get(node.id, set()) & wanted
            paths = (wanted - answered) | urgent | (wanted.intersection(node.missing_paths) if is_review else set())
            due[node.id] = sorted(paths)[:CHECKED_PATHS_MAX]
        facts = await fetch_path_facts(self._manager, due)
        await store_path_facts(self._manager, facts, specs, self._term)
        # An answer that has not been stored, because its node changed in the meantime, is asked for again.
        unstored = host_paths.list_outdated_nodes(self._manager.view(), facts, specs)
        for id, reply in facts.items():
            if id in unstored:
                self._answered.pop(id, None)
            elif id in self._answered:
                self._answered[id].update(reply.present, reply.missing)
        required = {path for spec in stuck.values() for path in list_required_paths(spec)}
        drops = host_paths.drop_unconfirmed_paths(self._manager.view(), facts, required)
        await propose_path_records(self._manager, drops, self._term)
        if drops:
            self._answered = {id: paths - required for id, paths in self._answered.items()}
        elif not unstored:
            rejections = reject_steps_without_paths(self._manager.view(), steps, facts, self._manager.clock.now())
            await propose_path_records(self._manager, rejections, self._term)

    async def _drop_unused_records(self, view: StoreView) -> None:
        """Drop what was unused at two reviews. A deploy stores its paths before its release creates the services."""
        unused = host_paths.list_recorded_paths(view) - set(host_paths.list_checked_paths(self._specs.values()))
        if unused and any(view.stacks.get_running_release(stack.name) for stack in view.stacks.all()):
            unused = set()
        expired, self._unused = unused & self._unused, unused
        await propose_path_records(self._manager, host_paths.drop_path_records(view, expired), self._term)
