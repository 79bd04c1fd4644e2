"""The `control` actor: handles all operator requests except those handled by the `files`, `roots` and `tokens` actors.

Node requests are in `nodes_api.py`, volume requests in `volumes_api.py`, cluster requests in `cluster/cluster_api.py`,
and all others here. Pure functions decide what a request changes (one module per subject) and build the reply
(`views.py`). `requests.py` performs the reads and commits.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from attrs import evolve

from swarm.actors.control import views
from swarm.actors.control.anonymous_volumes_api import AnonymousVolumesApi
from swarm.actors.control.cluster.cluster_api import ClusterApi
from swarm.actors.control.compose_imports_api import ComposeImportsApi
from swarm.actors.control.host_checks import locate_new_paths
from swarm.actors.control.losses_api import LossesApi
from swarm.actors.control.nodes_api import NodesApi
from swarm.actors.control.one_off_api import OneOffApi
from swarm.actors.control.requests import QuotaApiActor, ReplyBuilder
from swarm.actors.control.routes_api import RoutesApi
from swarm.actors.control.services.why import add_scaling_notes, explain_service_tasks
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.streams.event_watch import follow_events
from swarm.actors.control.streams.overview import follow_cluster
from swarm.actors.control.streams.progress import follow_service
from swarm.actors.control.user_replies import restore_hidden_fields
from swarm.actors.control.volume_imports_api import VolumeImportsApi
from swarm.actors.control.volumes_api import VolumesApi
from swarm.actors.control.what_if import WhatIfApi
from swarm.actors.render_fallback import render_or_fall_back
from swarm.executors import template
from swarm.model.changes import Create, Transaction, Update
from swarm.model.error_causes import ErrorCause
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.hidden import HIDDEN_REGISTRY_AUTH, UNCHANGED_REGISTRY_AUTH, get_registry_auth, replace_registry_auth
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import ExecRecord, Network, Revision, Service, Task
from swarm.model.reports.losses import DataLoss, describe_override
from swarm.model.reports.progress import ServiceProgress
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.update_order import restore_automatic_order
from swarm.model.users import USER_PREFIX, User, UserRole
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.backups.groups import list_covered_volumes, preview_ended_backups, warn_about_ended_backups
from swarm.plan.losses.mounts import list_mount_losses
from swarm.plan.ownership import resolve_user
from swarm.plan.progress.counts import is_failing_repeatedly
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.lookup import find_node, find_service, find_task
from swarm.plan.requests.route_inheritance import warn_about_shared_rules
from swarm.plan.requests.routes import restore_route_options, warn_about_routes
from swarm.plan.requests.secrets import build_version_guards
from swarm.plan.requests.service_specs import normalize_service_spec
from swarm.plan.services.restart_revisions import mark_restart
from swarm.plan.what_if.service_preview import preview_service_change
from swarm.runtime.actor import handles
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import control as api
from swarm.wire.messages import networks as networks_api
from swarm.wire.messages.cron_runs import StartJobRun, StartJobRunResult
from swarm.wire.messages.events import EventBatch, FollowEvents
from swarm.wire.messages.exec import RecordExec
from swarm.wire.messages.names import GetNames
from swarm.wire.messages.overview import ClusterChanges, WatchCluster

CREDENTIALS_DROPPED_WARNING = (
    "the service no longer has registry credentials: stored credentials cannot be reused for another "
    "registry or service; use --with-registry-auth to set new ones"
)


def prepare_service_spec(
    view: StoreView, requested_spec: ServiceSpec, current_service: Service | None = None
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Validate and normalize a service spec, including its template placeholders. See `normalize_service_spec`."""
    return normalize_service_spec(view, requested_spec, current_service, check_templates=template.validate_templates)


def find_user(view: StoreView, author: str) -> User:
    """Return the user that a revision's `author` string refers to. An operator who is logged in on a node is treated as
    an admin. A user who has been removed is treated as a viewer.
    """
    if not author.startswith(USER_PREFIX):
        return User(author, UserRole.ADMIN)
    name, users = author.removeprefix(USER_PREFIX), view.cluster.people if view.cluster is not None else ()
    return resolve_user(view, next((user for user in users if user.name == name), User(name)))


def prepare_requested_spec(
    view: StoreView, author: str, request: api.CreateService | api.UpdateService, current_service: Service | None = None
) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Prepare the request's service spec with `prepare_service_spec`. First restore any parts of `current_service` that
    were hidden from the request's author.
    """
    restored = requested_spec = request.spec
    if current_service is not None:
        if isinstance(request, api.UpdateService) and not (request.supports_routes or requested_spec.routes):
            # An older client drops the routes when it reads the spec, so their absence is not a request to remove them.
            requested_spec = evolve(requested_spec, routes=current_service.spec.routes)
        history = (revision.spec for revision in view.revisions_of(current_service.id))
        restored = restore_hidden_fields(find_user(view, author), requested_spec, current_service.spec, history)
        if isinstance(request, api.UpdateService) and not request.supports_route_options:
            restored = restore_route_options(restored, current_service.spec)
            restored = restore_automatic_order(restored, current_service.spec)
            restored = evolve(restored, may_complete=current_service.spec.may_complete)
    elif get_registry_auth(requested_spec) in (
        HIDDEN_REGISTRY_AUTH,
        UNCHANGED_REGISTRY_AUTH,
    ):  # the spec was copied from another service
        restored = replace_registry_auth(requested_spec, "")
    spec, warnings = prepare_service_spec(view, restored, current_service)
    warnings = (*warnings, *warn_about_shared_rules(view, spec))
    return spec, (*warnings, CREDENTIALS_DROPPED_WARNING) if get_registry_auth(
        requested_spec
    ) and not get_registry_auth(restored) else warnings


_ServiceWrite = api.CreateService | api.UpdateService | api.RollbackService


def _get_data_choice(request: _ServiceWrite) -> DataChoice:
    if request.allows_any_data:
        return DataChoice.ANY
    return DataChoice.RETURN if isinstance(request, api.RollbackService) else DataChoice.KEEP


def _check_losses(
    view: StoreView, request: _ServiceWrite, spec: ServiceSpec, changes: Transaction, author: NodeId
) -> tuple[DataLoss, ...]:
    """Return the data losses that storing `spec` would cause.

    Raises PRECONDITION if a loss is refused and the request does not set `allows_any_data`.
    """
    is_rollback = isinstance(request, api.RollbackService)
    losses = list_mount_losses(view, [spec], user=find_user(view, author), is_rollback=is_rollback)
    if not request.allows_any_data and (refused := [loss.text for loss in losses if loss.is_refused]):
        authorize_changes(view, changes, author)  # the error may name directories that the author must not see
        hint = describe_override(offers_choice=request.allows_any_data is not None)
        raise SwarmError(ErrorCode.PRECONDITION, refused[0], {"hint": hint, **ErrorCause.DATABASE_LOSS.details})
    return losses


def _prepare_revision_reply(
    before: StoreView, id: str, losses: tuple[DataLoss, ...], warnings: tuple[str, ...]
) -> ReplyBuilder[api.ServiceWriteResult]:
    """Return the reply builder for an update or a rollback. It adds the losses, and the backups that have ended."""
    covered = list_covered_volumes(before, find_service(before, id))
    return lambda after: _add_losses(
        api.ServiceWriteResult(find_service(after, id), (*warnings, *warn_about_ended_backups(after, covered))), losses
    )


def _add_losses(result: api.ServiceWriteResult, losses: tuple[DataLoss, ...]) -> api.ServiceWriteResult:
    return evolve(result, warnings=(*result.warnings, *(loss.text for loss in losses)), losses=losses)


class ControlApi(
    NodesApi,
    ClusterApi,
    WhatIfApi,
    LossesApi,
    OneOffApi,
    RoutesApi,
    VolumesApi,
    AnonymousVolumesApi,
    VolumeImportsApi,
    ComposeImportsApi,
    QuotaApiActor,
):
    """The control API actor. Handles the messages in `swarm/wire/messages/control.py`."""

    # --- services --------------------------------------------------------------------------------------------------
    @handles(api.CreateService)
    def create_service(self, request: api.CreateService, turn: Turn[api.ServiceWriteResult]) -> None:
        """Create a service, or only return the plan if this is a dry run."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.ServiceWriteResult]]:
            spec, warnings = prepare_requested_spec(view, self._get_author(turn), request)
            author, now, choice = self._get_author(turn), self._clock.now(), _get_data_choice(request)
            id, group = service_requests.create_service(
                view, spec, author, now, self._manager.entropy, request.message, data_choice=choice
            )
            group = (*build_version_guards(view, request.spec), *group)
            losses = _check_losses(view, request, spec, group, author)
            return group, lambda after: _add_losses(api.ServiceWriteResult(find_service(after, id), warnings), losses)

        if request.plan_only:
            self._handle_dry_run(turn, request)
        else:
            self._serve_write(turn, decide, partial(self._locate_paths, turn, request.spec))

    @handles(api.UpdateService)
    def update_service(self, request: api.UpdateService, turn: Turn[api.ServiceWriteResult]) -> None:
        """Store the spec as the service's next revision, or only return the plan if this is a dry run."""

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.ServiceWriteResult]]:
            spec, warnings = prepare_requested_spec(
                view, self._get_author(turn), request, find_service(view, request.id)
            )
            author, now, choice = self._get_author(turn), self._clock.now(), _get_data_choice(request)
            group = service_requests.update_service(
                view, request.id, request.version, spec, author, now, request.message, data_choice=choice
            )
            if request.is_restart:
                note = service_requests.format_revision_note("restarted", request.message)
                group = mark_restart(view, find_service(view, request.id), group, note)
            group = (*build_version_guards(view, request.spec), *group)
            losses = _check_losses(view, request, spec, group, author)
            return group, _prepare_revision_reply(view, request.id, losses, warnings)

        if request.plan_only:
            self._handle_dry_run(turn, request)
        else:
            self._serve_write(turn, decide, partial(self._locate_paths, turn, request.spec))

    async def _locate_paths(self, turn: Turn[api.ServiceWriteResult], spec: ServiceSpec) -> None:
        await locate_new_paths(self._manager, find_user(self._local_view(), self._get_author(turn)), spec)

    def _handle_dry_run(
        self, turn: Turn[api.ServiceWriteResult], request: api.CreateService | api.UpdateService
    ) -> None:
        """Perform a dry run: validate the request like a real write, then simulate it incrementally on a copy of the state."""
        update = request if isinstance(request, api.UpdateService) else None

        async def build_reply() -> api.ServiceWriteResult:
            view = await self._read_latest_view()
            former = None if update is None else find_service(view, update.id)
            (spec, warnings), now = (
                prepare_requested_spec(view, self._get_author(turn), request, former),
                self._clock.now(),
            )
            if update is None:
                _, group = service_requests.create_service(view, spec, NodeId(""), now, self._manager.entropy)
                service = Service(ServiceId(""), spec)
            else:
                group = service_requests.update_service(view, update.id, update.version, spec, NodeId(""), now)
                service = find_service(view, update.id)
            # The transaction is never committed. It is built only so that a dry run fails wherever the real write would.
            authorize_changes(view, group, self._get_author(turn))
            losses = _check_losses(view, request, spec, group, self._get_author(turn))
            slices = preview_service_change(view.dump(), view.version, spec, now, self._manager.entropy)
            if former is not None and (covered := list_covered_volumes(view, former)):
                warnings += (*await run_in_slices(preview_ended_backups(view.dump(), view.version, group, covered)),)
            return _add_losses(views.build_dry_run_reply(service, warnings, await run_in_slices(slices)), losses)

        self.answer_in_job(turn, build_reply)

    @handles(api.RollbackService)
    def rollback_service(self, request: api.RollbackService, turn: Turn[api.ServiceWriteResult]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[api.ServiceWriteResult]]:
            author, now, choice = self._get_author(turn), self._clock.now(), _get_data_choice(request)
            id, group = service_requests.rollback_service(
                view, request.who, request.to_revision, author, now, request.message, data_choice=choice
            )
            spec = next(it.object.spec for it in group if isinstance(it, Update) and isinstance(it.object, Service))
            _, kept_rules = service_requests.build_restored_spec(view, find_service(view, id), request.to_revision)
            warnings = (*kept_rules, *warn_about_routes(view, spec), *warn_about_shared_rules(view, spec))
            losses = _check_losses(view, request, spec, group, author)
            return group, _prepare_revision_reply(view, id, losses, warnings)

        self._serve_write(turn, decide)

    @handles(api.RemoveService)
    def remove_service(self, request: api.RemoveService, turn: Turn[Service]) -> None:
        self._write_and_return(turn, lambda view: service_requests.remove_service(view, request.who))

    @handles(StartJobRun)
    def start_run(self, request: StartJobRun, turn: Turn[StartJobRunResult]) -> None:
        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[StartJobRunResult]]:
            job, number = service_requests.start_run(view, request.who, self._get_author(turn), self._clock.now())
            return (Update(job),), lambda after: StartJobRunResult(find_service(after, job.id), number)

        self._serve_write(turn, decide)

    @handles(api.ListServices)
    def list_services(self, request: api.ListServices, turn: Turn[tuple[api.ServiceView, ...]]) -> None:
        self._serve_read(turn, request.stale, self._build_service_views)

    def _build_service_views(self, view: StoreView) -> tuple[api.ServiceView, ...]:
        return tuple(
            render_or_fall_back(
                service.id,
                partial(self._build_service_view, view, service),
                partial(views.build_fallback_service_view, service),
            )
            for service in view.services()
        )

    def _build_service_view(self, view: StoreView, service: Service) -> api.ServiceView:
        is_failing = is_failing_repeatedly(view, service, self._clock.now())
        built = views.build_service_view(
            view, service, self._manager.aside.describe_reason(service.id), keeps_failing=is_failing
        )
        return evolve(built, is_outdated=True) if self._manager.meters.dispatcher.is_stalled else built

    @handles(api.GetService)
    def get_service(self, request: api.GetService, turn: Turn[api.ServiceView]) -> None:
        self._serve_read(
            turn, request.stale, lambda view: self._build_service_view(view, find_service(view, request.who))
        )

    @handles(api.ListRevisions)
    def list_revisions(self, request: api.ListRevisions, turn: Turn[tuple[Revision, ...]]) -> None:
        """List a service's revisions, newest first."""
        self._serve_read(
            turn, False, lambda view: tuple(reversed([*view.revisions_of(find_service(view, request.who).id)]))
        )

    @handles(api.ExplainService)
    def explain_service(self, request: api.ExplainService, turn: Turn[api.ServiceExplanation]) -> None:

        async def build_reply() -> api.ServiceExplanation:
            view = await self._read_latest_view()
            service = find_service(view, request.who)
            explanation = explain_service_tasks(
                view, service, self._clock.now(), self._manager.aside.describe_reason(service.id)
            )
            explanation = add_scaling_notes(explanation, view, service, self._manager.usages, self._clock.monotonic())
            routes = await run_in_slices(self._make_route_assessor(view).assess_services([service]))
            return evolve(explanation, routes=tuple(routes))

        self.answer_in_job(turn, build_reply)

    @handles(api.WatchService)
    def watch_service(self, request: api.WatchService, turn: StreamTurn[ServiceProgress]) -> None:
        self._stream_in_job(
            turn, follow_service, self._store, request, self._clock, turn.sink, self._manager.aside.describe_reason
        )

    @handles(GetNames)
    def get_names(self, request: GetNames, turn: Turn[tuple[str, ...]]) -> None:
        self._serve_read(turn, request.stale, lambda view: views.list_names(view, request.what))

    # --- tasks -----------------------------------------------------------------------------------------------------
    @handles(api.ListTasks)
    def list_tasks(self, request: api.ListTasks, turn: Turn[tuple[api.TaskView, ...]]) -> None:
        """List tasks, optionally filtered by service, by node, or both."""

        def build_reply(view: StoreView) -> tuple[api.TaskView, ...]:
            node = find_node(view, request.node) if request.node else None
            if request.service:
                id = find_service(view, request.service).id
                tasks: Collection[Task] = (*view.tasks_of_service(id), *view.one_off_tasks_of(id))
                if node is not None:
                    tasks = [task for task in tasks if task.node_id == node.id]
            else:
                tasks = view.tasks_of_node(node.id) if node is not None else view.tasks()
            selected = (task for task in tasks if request.all or task.is_live)
            return views.build_task_views(view, selected, self._manager.aside.describe_reason)

        self._serve_read(turn, request.stale, build_reply)

    @handles(api.GetTask)
    def get_task(self, request: api.GetTask, turn: Turn[api.TaskView]) -> None:
        self._serve_read(turn, False, lambda view: views.build_task_view(view, find_task(view, request.who)))

    @handles(RecordExec)
    def record_exec(self, request: RecordExec, turn: Turn[None]) -> None:
        """Record that an operator ran an exec process in a task, which produces an event. Do nothing if the task is gone."""

        def decide(view: StoreView) -> Transaction:
            task = view.task(request.task_id)
            if task is None:
                return ()
            author = NodeId(f"{USER_PREFIX}{request.person}") if request.person else self._get_author(turn)
            return (Update(evolve(task, last_program=ExecRecord(self._clock.now(), author, request.text))),)

        self._write_then_read(turn, decide, lambda after: None)

    @handles(FollowEvents)
    def follow_events(self, request: FollowEvents, turn: StreamTurn[EventBatch]) -> None:
        self._stream_in_job(turn, follow_events, self._store, self._manager.journal, request, self._clock, turn.sink)

    # --- networks --------------------------------------------------------------------------------------------------
    @handles(networks_api.CreateNetwork)
    def create_network(self, request: networks_api.CreateNetwork, turn: Turn[networks_api.CreateNetworkResult]) -> None:

        def decide(view: StoreView) -> tuple[Transaction, ReplyBuilder[networks_api.CreateNetworkResult]]:
            network, warnings = network_requests.build_network(view, request, self._clock.now())
            return (Create(network),), lambda after: networks_api.CreateNetworkResult(
                network_requests.find_network(after, network.name), warnings
            )

        self._serve_write(turn, decide)

    @handles(networks_api.RemoveNetworks)
    def remove_networks(self, request: networks_api.RemoveNetworks, turn: Turn[tuple[Network, ...]]) -> None:
        self._write_and_return(turn, lambda view: network_requests.remove_networks(view, request.names))

    @handles(networks_api.ListNetworks)
    def list_networks(
        self, request: networks_api.ListNetworks, turn: Turn[tuple[networks_api.NetworkView, ...]]
    ) -> None:
        self._serve_read(
            turn, request.stale, lambda view: network_requests.list_network_views(view, render_or_fall_back)
        )

    @handles(networks_api.InspectNetwork)
    def inspect_network(self, request: networks_api.InspectNetwork, turn: Turn[networks_api.NetworkDetails]) -> None:
        self._serve_read(turn, False, lambda view: network_requests.build_network_details(view, request.name))

    # --- cluster ---------------------------------------------------------------------------------------------------
    @handles(WatchCluster)
    def watch_cluster(self, request: WatchCluster, turn: StreamTurn[ClusterChanges]) -> None:
        """Stream the nodes, services and tasks, and their changes."""
        journal, quarantine, usages = self._manager.journal, self._manager.aside, self._manager.usages
        self._stream_in_job(
            turn, follow_cluster, self._store, self._raft, journal, self._clock, turn.sink, quarantine, usages
        )
