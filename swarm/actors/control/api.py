"""The actor `control`: answers operators' requests, except those that `files`, `roots` and `tokens` answer.

Requests about nodes are in `nodes_api.py`, those about volumes in `volumes_api.py`, those about the cluster in
`cluster/cluster_api.py`, and all others here. Pure functions decide what a request changes (in one module per subject)
and shows (`views.py`). `requests.py` reads and commits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control import views
from swarm.actors.control.cluster.cluster_api import ClusterApi
from swarm.actors.control.nodes_api import NodesApi
from swarm.actors.control.requests import Read
from swarm.actors.control.services.why import service_why, with_scaling
from swarm.actors.control.slices import in_slices
from swarm.actors.control.streams.event_watch import follow_events
from swarm.actors.control.streams.overview import follow_cluster
from swarm.actors.control.streams.progress import follow_service
from swarm.actors.control.user_replies import restore_hidden
from swarm.actors.control.volumes_api import VolumesApi
from swarm.actors.control.what_if import ForesightApi
from swarm.actors.render_fallback import shown
from swarm.executors import template
from swarm.model.canonical_form import as_stored
from swarm.model.changes import Create, Group, Update
from swarm.model.hidden import HIDDEN_LOGIN, SAME_LOGIN, get_login, replace_login
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Network, ProgramNote, Revision, Service
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import MARK, Access, Person
from swarm.plan.progress.counts import keeps_failing
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import services as writes
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.csi_volumes import with_driver_volumes
from swarm.plan.requests.endpoints import with_endpoint_mode
from swarm.plan.requests.lookup import find_node, find_service, find_task
from swarm.plan.requests.published_ports import with_modes, with_ports
from swarm.plan.requests.secrets import still_newest, with_versions
from swarm.plan.what_if.service_preview import preview_slices
from swarm.runtime.actor import on
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api
from swarm.wire.messages import networks as networks_api
from swarm.wire.messages.cron_runs import RunStarted, StartRun
from swarm.wire.messages.events import EventsSeen, FollowEvents
from swarm.wire.messages.exec import NoteProgram
from swarm.wire.messages.names import GetNames
from swarm.wire.messages.overview import ClusterChanges, WatchCluster

T = TypeVar("T")

LOGIN_DROPPED = (
    "the service has no registry login now: a stored login is only sent to the registry that it was set for; "
    "--with-registry-auth sets a new one"
)


def accepted(view: StoreView, asked: ServiceSpec, former: Service | None = None) -> tuple[ServiceSpec, tuple[str, ...]]:
    """The spec as it will be stored, and warnings for the operator. `former` is the service that it changes.

    Commands, Compose files, Docker's API and imports all pass here, each with spellings of its own.
    """
    settled = with_driver_volumes(view, with_modes(view, asked, former))
    warnings = writes.check_spec(view, settled, None if former is None else former.spec, check_templates=template.check)
    spec, more = with_endpoint_mode(view, network_requests.with_networks(view, with_versions(view, settled)))
    spec = with_ports(view, spec, None if former is None else former.id)
    return spec if former is None else as_stored(spec, former.spec), warnings + more


def find_user(view: StoreView, author: str) -> Person:
    """Return the user behind an author. An operator on a node counts as an admin, and a removed user as a viewer."""
    if not author.startswith(MARK):
        return Person(author, Access.ADMIN)
    name, people = author.removeprefix(MARK), view.cluster.people if view.cluster is not None else ()
    return next((person for person in people if person.name == name), Person(name))


def accept_request(
    view: StoreView, author: str, request: api.CreateService | api.UpdateService, former: Service | None = None
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Like `accepted`, but first restore the parts of `former` that were hidden from the author."""
    restored = asked = request.spec
    if former is not None:
        history = (revision.spec for revision in view.revisions_of(former.id))
        restored = restore_hidden(find_user(view, author), asked, former.spec, history)
    elif get_login(asked) in (HIDDEN_LOGIN, SAME_LOGIN):  # the spec was copied from another service
        restored = replace_login(asked, "")
    spec, warnings = accepted(view, restored, former)
    return spec, (*warnings, LOGIN_DROPPED) if get_login(asked) and not get_login(restored) else warnings


class ControlApi(NodesApi, ClusterApi, ForesightApi, VolumesApi):
    """Serves `swarm/wire/messages/control.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._quota_lock = trio.Lock()

    async def _commit_newest(
        self, decide: Callable[[StoreView], Awaitable[tuple[Group, T]]], author: NodeId | None
    ) -> T:
        """Commit the writes of users with a quota one at a time.

        The store detects conflicts by object, so two new services could each fit the quota and exceed it together.
        """
        has_quota = author is not None and find_user(self._local(), author).quota is not None
        async with self._quota_lock if has_quota else nullcontext():
            return await super()._commit_newest(decide, author)

    # --- services --------------------------------------------------------------------------------------------------
    @on(api.CreateService)
    def create_service(self, request: api.CreateService, turn: Turn[api.ServiceWritten]) -> None:
        """Create a service, or only show the plan."""

        def decide(view: StoreView) -> tuple[Group, Read[api.ServiceWritten]]:
            spec, warnings = accept_request(view, self._author(turn), request)
            id, group = writes.create_service(
                view, spec, self._author(turn), self._clock.now(), self._manager.entropy, request.message
            )
            group = (*still_newest(view, request.spec), *group)
            return group, lambda after: api.ServiceWritten(find_service(after, id), warnings)

        if request.plan_only:
            self._preview(turn, request)
        else:
            self._write(turn, decide)

    @on(api.UpdateService)
    def update_service(self, request: api.UpdateService, turn: Turn[api.ServiceWritten]) -> None:
        """Make this spec the next revision, or only show the plan."""

        def decide(view: StoreView) -> tuple[Group, Read[api.ServiceWritten]]:
            spec, warnings = accept_request(view, self._author(turn), request, find_service(view, request.id))
            group = writes.update_service(
                view, request.id, request.version, spec, self._author(turn), self._clock.now(), request.message
            )
            group = (*still_newest(view, request.spec), *group)
            return group, lambda after: api.ServiceWritten(find_service(after, request.id), warnings)

        if request.plan_only:
            self._preview(turn, request)
        else:
            self._write(turn, decide)

    def _preview(self, turn: Turn[api.ServiceWritten], request: api.CreateService | api.UpdateService) -> None:
        """Refuse what the write would refuse, then simulate the change on a copy of the state, one slice at a time."""
        update = request if isinstance(request, api.UpdateService) else None

        async def answer() -> api.ServiceWritten:
            view = await self._barrier()
            former = None if update is None else find_service(view, update.id)
            (spec, warnings), now = accept_request(view, self._author(turn), request, former), self._clock.now()
            if update is None:
                _, group = writes.create_service(view, spec, NodeId(""), now, self._manager.entropy)
                service = Service(ServiceId(""), spec)
            else:
                group = writes.update_service(view, update.id, update.version, spec, NodeId(""), now)
                service = find_service(view, update.id)
            authorize_changes(view, group, self._author(turn))
            slices = preview_slices(view.dump(), view.version, spec, now, self._manager.entropy)
            return views.planned(service, warnings, await in_slices(slices))

        self.answer_in_job(turn, answer)

    @on(api.RollbackService)
    def rollback_service(self, request: api.RollbackService, turn: Turn[api.ServiceWritten]) -> None:

        def decide(view: StoreView) -> tuple[Group, Read[api.ServiceWritten]]:
            id, group = writes.rollback_service(
                view, request.who, request.to_revision, self._author(turn), self._clock.now(), request.message
            )
            return group, lambda after: api.ServiceWritten(find_service(after, id))

        self._write(turn, decide)

    @on(api.RemoveService)
    def remove_service(self, request: api.RemoveService, turn: Turn[Service]) -> None:
        self._write_and_return(turn, lambda view: writes.remove_service(view, request.who))

    @on(StartRun)
    def start_run(self, request: StartRun, turn: Turn[RunStarted]) -> None:
        def decide(view: StoreView) -> tuple[Group, Read[RunStarted]]:
            job, number = writes.start_run(view, request.who, self._author(turn), self._clock.now())
            return (Update(job),), lambda after: RunStarted(find_service(after, job.id), number)

        self._write(turn, decide)

    @on(api.ListServices)
    def list_services(self, request: api.ListServices, turn: Turn[tuple[api.ServiceView, ...]]) -> None:
        self._read(turn, request.stale, self._service_views)

    def _service_views(self, view: StoreView) -> tuple[api.ServiceView, ...]:
        return tuple(
            shown(one.id, partial(self._service_view, view, one), partial(views.bare_service_view, one))
            for one in view.services()
        )

    def _service_view(self, view: StoreView, service: Service) -> api.ServiceView:
        is_failing = keeps_failing(view, service, self._clock.now())
        return views.service_view(view, service, self._manager.aside.why(service.id), keeps_failing=is_failing)

    @on(api.GetService)
    def get_service(self, request: api.GetService, turn: Turn[api.ServiceView]) -> None:
        self._read(turn, request.stale, lambda view: self._service_view(view, find_service(view, request.who)))

    @on(api.ListRevisions)
    def list_revisions(self, request: api.ListRevisions, turn: Turn[tuple[Revision, ...]]) -> None:
        """List a service's revisions, newest first."""
        self._read(turn, False, lambda view: tuple(reversed([*view.revisions_of(find_service(view, request.who).id)])))

    @on(api.ExplainService)
    def explain_service(self, request: api.ExplainService, turn: Turn[api.ServiceWhy]) -> None:

        def answer(view: StoreView) -> api.ServiceWhy:
            service = find_service(view, request.who)
            why = service_why(view, service, self._clock.now(), self._manager.aside.why(service.id))
            return with_scaling(why, view, service, self._manager.usages)

        self._read(turn, False, answer)

    @on(api.WatchService)
    def watch_service(self, request: api.WatchService, turn: StreamTurn[ServiceProgress]) -> None:
        self._tell_in_job(turn, follow_service, self._store, request, self._clock, turn.sink, self._manager.aside.why)

    @on(GetNames)
    def get_names(self, request: GetNames, turn: Turn[tuple[str, ...]]) -> None:
        self._read(turn, request.stale, lambda view: views.names(view, request.what))

    # --- tasks -----------------------------------------------------------------------------------------------------
    @on(api.ListTasks)
    def list_tasks(self, request: api.ListTasks, turn: Turn[tuple[api.TaskView, ...]]) -> None:
        """List tasks by service, by node, by both, or all."""

        def answer(view: StoreView) -> tuple[api.TaskView, ...]:
            node = find_node(view, request.node) if request.node else None
            if request.service:
                tasks = view.tasks_of_service(find_service(view, request.service).id)
                if node is not None:
                    tasks = [task for task in tasks if task.node_id == node.id]
            else:
                tasks = view.tasks_of_node(node.id) if node is not None else view.tasks()
            wanted = (task for task in tasks if request.all or task.is_live)
            return views.task_views(view, wanted, self._manager.aside.why)

        self._read(turn, request.stale, answer)

    @on(api.GetTask)
    def get_task(self, request: api.GetTask, turn: Turn[api.TaskView]) -> None:
        self._read(turn, False, lambda view: views.task_view(view, find_task(view, request.who)))

    @on(NoteProgram)
    def note_program(self, request: NoteProgram, turn: Turn[None]) -> None:
        """Record a program that an operator runs in a task, which becomes an event. Does nothing if the task is gone."""

        def decide(view: StoreView) -> Group:
            task = view.task(request.task_id)
            if task is None:
                return ()
            author = NodeId(f"{MARK}{request.person}") if request.person else self._author(turn)
            return (Update(evolve(task, last_program=ProgramNote(self._clock.now(), author, request.text))),)

        self._write_then_read(turn, decide, lambda after: None)

    @on(FollowEvents)
    def follow_events(self, request: FollowEvents, turn: StreamTurn[EventsSeen]) -> None:
        self._tell_in_job(turn, follow_events, self._store, self._manager.journal, request, self._clock, turn.sink)

    # --- networks --------------------------------------------------------------------------------------------------
    @on(networks_api.CreateNetwork)
    def create_network(self, request: networks_api.CreateNetwork, turn: Turn[networks_api.NetworkCreated]) -> None:

        def decide(view: StoreView) -> tuple[Group, Read[networks_api.NetworkCreated]]:
            network, warnings = network_requests.new_network(view, request, self._clock.now())
            return (Create(network),), lambda after: networks_api.NetworkCreated(
                network_requests.find_network(after, network.name), warnings
            )

        self._write(turn, decide)

    @on(networks_api.RemoveNetworks)
    def remove_networks(self, request: networks_api.RemoveNetworks, turn: Turn[tuple[Network, ...]]) -> None:
        self._write_and_return(turn, lambda view: network_requests.remove_networks(view, request.names))

    @on(networks_api.ListNetworks)
    def list_networks(
        self, request: networks_api.ListNetworks, turn: Turn[tuple[networks_api.NetworkView, ...]]
    ) -> None:
        self._read(turn, request.stale, lambda view: network_requests.network_views(view, shown))

    @on(networks_api.InspectNetwork)
    def inspect_network(self, request: networks_api.InspectNetwork, turn: Turn[networks_api.NetworkDetails]) -> None:
        self._read(turn, False, lambda view: network_requests.network_details(view, request.name))

    # --- cluster ---------------------------------------------------------------------------------------------------
    @on(WatchCluster)
    def watch_cluster(self, request: WatchCluster, turn: StreamTurn[ClusterChanges]) -> None:
        """Stream the nodes, services and tasks, and their changes."""
        journal, aside, usages = self._manager.journal, self._manager.aside, self._manager.usages
        self._tell_in_job(turn, follow_cluster, self._store, self._raft, journal, self._clock, turn.sink, aside, usages)
