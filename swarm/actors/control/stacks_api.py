"""The `stacks` actor: validates deploys and rollbacks, starts their releases, and reports on them.

`plan/stacks/validation.py` decides, and the `releases` planner carries a release out. This module supplies the checks
that live in higher layers, and commits.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial

import trio
from attrs import define, evolve, field

from swarm.actors.context import ManagerContext
from swarm.actors.control.api import find_user
from swarm.actors.control.host_checks import fetch_path_facts, fetch_source_facts, store_path_facts
from swarm.actors.control.new_directories import create_directories, request_directories
from swarm.actors.control.path_copies import check_path_copy
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, WRITE_ATTEMPTS_MAX, OperatorApiActor
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.stack_blockers import add_blockers
from swarm.actors.control.streams.file_comparisons import wait_for_file_comparisons
from swarm.actors.control.streams.progress import stream_progress
from swarm.actors.control.user_permissions import authorize_message
from swarm.actors.control.user_replies import restore_hidden_fields
from swarm.actors.store.messages import ProposeChanges
from swarm.executors import template
from swarm.model.changes import Create, Kind, Transaction
from swarm.model.events import Event
from swarm.model.objects import Service
from swarm.model.reports.blockers import BlockerPolicy
from swarm.model.reports.host_checks import CHECKED_PATHS_MAX, PathLocations
from swarm.model.specs import ServiceSpec
from swarm.model.stack_fragments import join_fragments, measure_declaration
from swarm.model.stacks import (
    CopyCheck,
    PathHistory,
    Release,
    ReleaseKind,
    ReleaseStep,
    Stack,
    StackDeclaration,
    StackPart,
)
from swarm.model.store.node_names import format_author_name
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.model.users import UserRole
from swarm.plan.blockers import directories
from swarm.plan.nodes import host_paths
from swarm.plan.requests.transactions import check_manager_versions, find_commit_error
from swarm.plan.slices import Slices
from swarm.plan.stacks import history, path_records, validation
from swarm.plan.stacks.declarations import STACK_BYTES_MAX, STACK_OBJECTS_MAX
from swarm.plan.stacks.monitor import ReleaseMonitor, ReleaseStatus
from swarm.plan.stacks.progress import build_release_progress
from swarm.plan.stacks.rollback import make_missing_stack_error
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.messages import stacks as api
from swarm.wire.messages.host_checks import LocatePaths

HOST_CHECKS_TIMEOUT_S = 20.0
"""Seconds after which a deploy goes on without its checks of the nodes, because a command waits only for 30 seconds."""
UPLOADS_MAX = 4
"""The maximum number of large declarations that are held in memory. Each author may have one at a time."""
UPLOAD_TTL_S = 60.0
"""Seconds without a further fragment after which an upload is abandoned."""
RELEASE_TIMEOUT_MAX_S = 7 * 86400.0
"""The longest time for which a release waits for a stalled service."""


@define
class _Upload:
    """The fragments of a large declaration that have arrived."""

    id: str
    expires_at: float = 0.0
    fragments: list[StackDeclaration] = field(factory=list)
    size_bytes: int = 0


class StacksApi(OperatorApiActor):
    """The stack API actor. Handles the messages in `swarm/wire/messages/stacks.py`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._uploads: dict[str, _Upload] = {}
        """The uploads by author and stack."""

    # --- deploy and rollback ---------------------------------------------------------------------------------------
    @handles(api.DeployStack)
    def deploy(self, request: api.DeployStack, turn: Turn[api.DeployResult]) -> None:
        author, declaration = self._get_author(turn), request.declaration
        if request.upload:
            fragments = self._extend_upload(author, request.upload, declaration).fragments
            del self._uploads[f"{author} {declaration.name}"]
            declaration = join_fragments(declaration.name, fragments)
        checks = validation.RequestChecks(
            template.validate_templates,
            partial(self._restore_hidden_fields, author),
            partial(_authorize_step, author),
            offers_choice=request.allows_any_data is not None,
        )

        def propose(scratch: Store, draft: Release) -> Slices[validation.Proposal]:
            if not request.supports_routes:
                _refuse_route_removal(self._local_view(), declaration)
            return validation.propose_deploy(scratch, draft, declaration, request.prune, checks, self._manager.entropy)

        draft = Release(declaration.name, 0, ReleaseKind.DEPLOY, author, on_failure=request.on_failure)
        self.answer_in_job(turn, self._start_release, draft, evolve(request, declaration=declaration), propose)

    @handles(api.RollbackStack)
    def roll_back(self, request: api.RollbackStack, turn: Turn[api.DeployResult]) -> None:
        author = self._get_author(turn)
        checks = validation.RequestChecks(
            authorize_step=partial(_authorize_restoring_step, author), offers_choice=request.allows_any_data is not None
        )

        def propose(scratch: Store, draft: Release) -> Slices[validation.Proposal]:
            return validation.propose_rollback(scratch, draft, request.to_release, checks, self._manager.entropy)

        draft = Release(request.name, 0, ReleaseKind.ROLLBACK, author)
        self.answer_in_job(turn, self._start_release, draft, request, propose)

    def _restore_hidden_fields(self, author: str, spec: ServiceSpec, service: Service) -> ServiceSpec:
        view = self._local_view()
        earlier = (revision.spec for revision in view.revisions_of(service.id))
        return restore_hidden_fields(find_user(view, author), spec, service.spec, earlier)

    async def _start_release(
        self,
        draft: Release,
        request: api.DeployStack | api.RollbackStack,
        propose: Callable[[Store, Release], Slices[validation.Proposal]],
    ) -> api.DeployResult:
        """Validate a request and commit its release. Start over if the stack's history changes in between."""
        if math.isnan(request.timeout_s) or request.timeout_s < 0:
            raise SwarmError(ErrorCode.INVALID, "the timeout must not be negative")
        name, ids = draft.stack, self._manager.entropy
        draft = evolve(draft, message=request.message, timeout_s=min(request.timeout_s, RELEASE_TIMEOUT_MAX_S))
        draft = evolve(draft, allows_any_data=bool(request.allows_any_data))
        deadline_s = trio.current_time() + HOST_CHECKS_TIMEOUT_S
        for _ in range(WRITE_ATTEMPTS_MAX):
            view, now = await self._read_latest_view(), self._clock.now()
            check_manager_versions(view, (Create(Stack(name)),))
            seen = view.stacks.get(name), view.stacks.get_latest_release(name)  # the stack records each applied step
            scratch = await run_in_slices(validation.copy_store(view, name, draft.author))
            proposal = await run_in_slices(propose(scratch, evolve(draft, created_at=now)))
            if isinstance(request, api.DeployStack) and not proposal.result.problems:
                with trio.move_on_at(deadline_s) as checks:
                    proposal = await self._check_hosts(request, draft, scratch, proposal)
                if checks.cancelled_caught and request.on_blockers is not BlockerPolicy.IGNORE:
                    warnings = (*proposal.result.warnings, "the search for blockers took too long, and was skipped")
                    proposal = evolve(proposal, result=evolve(proposal.result, warnings=warnings))
            if request.plan_only:
                return evolve(proposal.result, release=0)
            view = self._local_view()
            if (view.stacks.get(name), view.stacks.get_latest_release(name)) != seen:
                continue
            if proposal.release is None:
                if isinstance(request, api.DeployStack) and not proposal.result.problems:
                    user = find_user(view, draft.author)
                    if records := path_records.propose_records(view, request.declaration, user, starts_release=False):
                        await self._commit_unaudited((records,))
                return proposal.result
            if entry := validation.catch_up_history(view, name, draft.kind, now, ids):
                await self._commit_unaudited(entry)
            elif await self._commit_staged(validation.start_release(view, proposal, ids)):
                return proposal.result
        raise SwarmError(ErrorCode.OUT_OF_DATE, f"stack {name} keeps being changed by others; try again later")

    async def _check_hosts(
        self, request: api.DeployStack, draft: Release, scratch: Store, proposal: validation.Proposal
    ) -> validation.Proposal:
        """Check whether the nodes can run a validated deploy, and withdraw its release if a blocker stops it. Otherwise
        create its missing directories, and record which nodes have its bind mounts, so that its first tasks are placed
        there.
        """
        result, specs = proposal.result, request.declaration.services
        may_ask = host_paths.may_bind(find_user(scratch, draft.author))
        facts = await fetch_source_facts(self._manager, specs) if may_ask else {}
        planned = directories.plan_directories(self._local_view(), scratch, specs, request.creatable_paths, facts)
        new = await request_directories(self._manager, planned, is_dry_run=True)
        facts = directories.assume_directories(facts, new.paths)
        if request.on_blockers is not BlockerPolicy.IGNORE:
            result = await add_blockers(self._manager, scratch, request, result, facts)
            blockers = [directories.explain_refusal(blocker, specs, new.refusals) for blocker in result.blockers]
            result = evolve(result, blockers=tuple(blockers))
        if problems := validation.list_refusals(
            draft, result.losses, offers_choice=request.allows_any_data is not None
        ):
            return validation.Proposal(evolve(result, problems=tuple(problems), release=0))
        if request.on_blockers is BlockerPolicy.REFUSE and any(blocker.stops_deploy for blocker in result.blockers):
            return validation.Proposal(evolve(result, release=0))
        if not request.plan_only:
            await create_directories(self._manager, new)
            await store_path_facts(self._manager, facts, specs)
        notes = (*result.notes, *new.describe(scratch, is_plan=request.plan_only))
        return evolve(proposal, result=evolve(result, notes=notes))

    async def _commit_staged(self, transactions: tuple[Transaction, ...]) -> bool:
        """Commit the staged parts and then the switch. Return False if the stack has changed in the meantime."""
        *staged, switch = transactions
        if await self._commit_unaudited(tuple(staged)) and await self._commit(switch) is None:
            return True
        parts = [change.object for (change,) in staged if isinstance(change, Create)]
        if deletions := history.delete_parts(part.id for part in parts if isinstance(part, StackPart)):
            await self._commit_unaudited((deletions,))
        return False

    async def _commit_unaudited(self, transactions: tuple[Transaction, ...]) -> bool:
        """Commit bookkeeping that the request's audit record does not describe. Return True if all of it was applied."""
        results = await self._store.ask(ProposeChanges(transactions, audit=None), timeout_s=COMMIT_TIMEOUT_S)
        return find_commit_error(results) is None

    @handles(LocatePaths)
    def locate_paths(self, request: LocatePaths, turn: Turn[PathLocations]) -> None:
        author, paths = self._get_author(turn), request.paths
        if len(paths) > CHECKED_PATHS_MAX or not all(path.startswith("/") for path in paths):
            raise SwarmError(ErrorCode.INVALID, f"specify at most {CHECKED_PATHS_MAX} paths, all of them absolute")

        async def locate() -> PathLocations:
            view = await self._read_latest_view()
            if not host_paths.may_bind(find_user(view, author)):
                return PathLocations(may_bind=False)
            nodes = filter(host_paths.can_check_host, host_paths.list_binding_nodes(view))
            facts = await fetch_path_facts(self._manager, {node.id: paths for node in nodes})
            return PathLocations(True, host_paths.locate_paths(self._local_view(), paths, facts))

        self.answer_in_job(turn, locate)

    @handles(api.ListPathRecords)
    def list_path_records(self, request: api.ListPathRecords, turn: Turn[PathHistory]) -> None:
        self._serve_read(turn, False, lambda view: path_records.read_path_history(view, request.name))

    @handles(api.CheckPathCopy)
    def check_copy(self, request: api.CheckPathCopy, turn: Turn[CopyCheck]) -> None:
        author = self._get_author(turn)
        if not request.source.startswith("/"):
            raise SwarmError(ErrorCode.INVALID, "specify an absolute path")

        async def check() -> CopyCheck:
            view = await self._read_latest_view()
            return await check_path_copy(self._manager, view, find_user(view, author), request)

        self.answer_in_job(turn, check)

    # --- large declarations ----------------------------------------------------------------------------------------
    @handles(api.UploadStackFragment)
    def upload(self, request: api.UploadStackFragment, turn: Turn[api.StackUpload]) -> api.StackUpload:
        author, name = self._get_author(turn), request.declaration.name
        id = request.upload or self._manager.entropy.new()
        if not request.upload:
            self._drop_expired_uploads()
            key = f"{author} {name}"
            is_own = [other.startswith(f"{author} ") for other in self._uploads if other != key]
            if len(is_own) >= UPLOADS_MAX or sum(is_own) >= UPLOADS_MAX // 2:
                text = "too many large stacks are being deployed at once; try again in a minute"
                raise SwarmError(ErrorCode.UNAVAILABLE, text)
            self._uploads[key] = _Upload(id)
            self.call_later(UPLOAD_TTL_S, self._drop_expired_uploads)
        return api.StackUpload(self._extend_upload(author, id, request.declaration).id)

    def _extend_upload(self, author: str, id: str, fragment: StackDeclaration) -> _Upload:
        key = f"{author} {fragment.name}"
        upload = self._uploads.get(key)
        if upload is None or upload.id != id:
            text = f"the upload of stack {fragment.name} was interrupted by a leader change or by another deploy"
            raise SwarmError(ErrorCode.NOT_FOUND, text, {"hint": "nothing was changed; deploy again"})
        upload.fragments.append(fragment)
        upload.size_bytes += measure_declaration(fragment)
        upload.expires_at = trio.current_time() + UPLOAD_TTL_S
        if upload.size_bytes > STACK_BYTES_MAX or len(upload.fragments) > STACK_OBJECTS_MAX:
            del self._uploads[key]
            text = (
                f"stack {fragment.name} is larger than {STACK_BYTES_MAX >> 20} MiB, including its secrets and configs"
            )
            raise SwarmError(
                ErrorCode.INVALID, text, {"hint": "create large configs separately, and mark them external"}
            )
        return upload

    def _drop_expired_uploads(self) -> None:
        now = trio.current_time()
        self._uploads = {key: upload for key, upload in self._uploads.items() if upload.expires_at > now}

    # --- removal and history ---------------------------------------------------------------------------------------
    @handles(api.RemoveStack)
    def remove(self, request: api.RemoveStack, turn: Turn[api.RemoveStackResult]) -> None:
        def decide(view: StoreView) -> tuple[api.RemoveStackResult, Transaction]:
            result = api.RemoveStackResult(view.stacks.get_latest_release(request.name) is not None)
            if request.keeps_history:
                cancellation = history.cancel_release(view, request.name, "the stack was removed", self._clock.now())
                return result, (*cancellation, *path_records.record_older_secrets(view, request.name))
            return result, history.delete_stack(view, request.name)

        self._write_and_return(turn, decide)

    @handles(api.ListReleases)
    def list_releases(self, request: api.ListReleases, turn: Turn[tuple[api.ReleaseView, ...]]) -> None:
        def build_reply(view: StoreView) -> tuple[api.ReleaseView, ...]:
            unrecorded = history.find_unrecorded_entry(view, request.name, self._clock.now())
            releases = [*view.stacks.list_releases(request.name), *filter(None, [unrecorded])]
            if not releases:
                raise make_missing_stack_error(request.name)
            return tuple(
                [
                    api.ReleaseView(
                        evolve(release, parts=()), release.author and format_author_name(view, release.author)
                    )
                    for release in reversed(releases)
                ]
            )

        self._serve_read(turn, False, build_reply)

    @handles(api.WatchRelease)
    def watch_release(self, request: api.WatchRelease, turn: StreamTurn[api.ReleaseProgress]) -> None:
        self._stream_in_job(turn, self._follow_release, request, turn.sink)

    async def _follow_release(self, request: api.WatchRelease, sink: Sink[api.ReleaseProgress]) -> None:
        monitor = ReleaseMonitor()

        def is_relevant(event: Event) -> bool:
            return event.kind in (Kind.STACK, Kind.RELEASE)  # everything else is picked up by the periodic check

        async def describe(view: StoreView) -> api.ReleaseProgress:
            if (latest := view.stacks.get_release(request.name, request.number)) and not latest.is_running:
                await wait_for_file_comparisons(view, view.stacks.list_services(request.name))
            monitor.mark_changed()
            while True:
                stack, release = view.stacks.get(request.name), view.stacks.get_release(request.name, request.number)
                if stack is None or release is None:
                    raise SwarmError(
                        ErrorCode.NOT_FOUND, f"release {request.number} of stack {request.name} no longer exists"
                    )
                is_latest = stack.release == release.number
                status = monitor.poll(view, stack, release, self._clock.now()) if is_latest else ReleaseStatus()
                if status is not None:
                    return build_release_progress(view, release, status)
                await trio.lowlevel.checkpoint()

        await stream_progress(
            self._store, self._clock, sink, is_relevant, describe, lambda progress: not progress.release.is_running
        )


def _refuse_route_removal(view: StoreView, declaration: StackDeclaration) -> None:
    """Raise PRECONDITION if the deploy would remove routes only because its client is too old to read `x-routes`."""
    if any(spec.routes for spec in declaration.services):
        return
    for spec in declaration.services:
        service = view.get_service_by_name(spec.name)
        if service is not None and service.spec.routes:
            raise SwarmError(
                ErrorCode.PRECONDITION,
                f"service {spec.name} has routes, which this version of the swarm command would remove",
                {"hint": "upgrade swarm on the machine where you run the command"},
            )


def _authorize_step(author: str, view: StoreView, step: ReleaseStep, declaration: StackDeclaration) -> None:
    """Raise DENIED unless the author may send the single request that the step stands for."""
    user = find_user(view, author)
    if user.access is not UserRole.ADMIN:
        request = api.build_step_request(step, declaration, view.get_service_by_name(step.name))
        if request is not None:
            authorize_message(view, user, request)


def _authorize_restoring_step(author: str, view: StoreView, step: ReleaseStep, declaration: StackDeclaration) -> None:
    """Raise DENIED unless the author may declare the network, secret or config that a rollback restores.

    As in `svc rollback`, a restored service spec is checked only by `authorize_changes`, because it is a stored spec
    and has fields that a request may not set.
    """
    if step.kind != "service":
        _authorize_step(author, view, step, declaration)
