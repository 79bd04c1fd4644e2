"""Authorizes the changes in a transaction, regardless of which request produced them. Pure.

`permissions.py` checks a message before it reaches an actor. That is not enough for services: a rollback or a config
update creates revisions that appear in no message, and a name may resolve to another service by the time the
transaction is built. Every write, including a dry run, is therefore checked here against the view it was computed from.
"""

from __future__ import annotations

from collections.abc import Sequence

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.cluster_files import list_used_files
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeId, ServiceId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Revision, Service, Task, Volume, make_name_key
from swarm.model.shipped_files import SERVICE_BYTES_MAX
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import Release, ReleasePhase, Stack
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, owns_name, owns_stack
from swarm.model.volumes.replicas import ReplicationPolicy
from swarm.plan.access.backups import authorize_policy_change
from swarm.plan.access.requirements import describe_image_refusal
from swarm.plan.access.revisions import choose_confinement, find_refused_requirements, find_root_access
from swarm.plan.access.volumes import find_linked_foreign_volume, find_newly_replicated_volume
from swarm.plan.ingress.conflicts import DepartingRoutes
from swarm.plan.ownership import resolve_user
from swarm.plan.quotas import (
    describe_file_quota_excess,
    describe_history_quota_excess,
    describe_quota_excess,
    find_missing_limits,
)
from swarm.plan.requests.in_use import find_current_consumers
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.refusals import (
    LOGIN_REVOKED_MESSAGE,
    refuse_requirements,
    require_name_ownership,
    suggest_quota_change,
)
from swarm.plan.requests.routes import admit_routes


def find_author(view: StoreView, author: NodeId) -> User | None:
    """Return the user who made a request, or None for an operator on a node. Raises DENIED if the user was removed."""
    if not author.startswith(USER_PREFIX):
        return None
    for user in () if view.cluster is None else view.cluster.people:
        if user.name == author.removeprefix(USER_PREFIX):
            return resolve_user(view, user)
    raise SwarmError(ErrorCode.DENIED, LOGIN_REVOKED_MESSAGE)


def authorize_changes(
    view: StoreView,
    transaction: Transaction,
    author: NodeId,
    departing_routes: DepartingRoutes = (),
    release: Release | None = None,
) -> Transaction:
    """Return the transaction with confinement set on each new revision, after `admit_routes` has checked its routes.

    `departing_routes` holds the routes that the same stack release removes, which cause no conflicts. `release`
    is the release of which the transaction is a step. Raises DENIED if the author may not commit the transaction, and
    EXISTS if its routes conflict with those of another service.
    """
    user = find_author(view, author)
    revisions = [
        change.object for change in transaction if isinstance(change, Create) and isinstance(change.object, Revision)
    ]
    if user is not None and user.access is not UserRole.ADMIN:
        _authorize_object_changes(view, user, transaction)
        for revision in revisions:
            _authorize_revision(view, user, revision)
        _check_file_quota(view, user, revisions, _list_new_files(transaction), release)
    specs = {revision.service_id: _apply_confinement(view, user, revision) for revision in revisions}

    def replace_spec(change: Change) -> Change:
        match change:
            case Create(object=Revision(service_id=id) | Service(id=id)) | Update(object=Service(id=id)) if id in specs:
                assert isinstance(change.object, Revision | Service)
                return evolve(change, object=evolve(change.object, spec=specs[id]))
        return change

    return admit_routes(view, tuple(map(replace_spec, transaction)), user, departing_routes) if specs else transaction


def add_quota_guards(view: StoreView, transaction: Transaction, author: NodeId) -> Transaction:
    """Return the transaction, extended so that it conflicts with concurrent release steps that use the same quota.

    The store detects conflicts by object, so two changes could each fit a quota and exceed it together. Every release
    step updates its stack. A change that updates the stack too is therefore checked again if a step commits first, and
    vice versa.
    """
    user = find_author(view, author)
    written = [change.object for change in transaction if isinstance(change, Create | Update)]
    if user is None or user.quota is None:
        return transaction
    if not any(isinstance(it, Revision | Task) for it in written) and not _list_new_files(transaction):
        return transaction
    guarded = {it.name for it in written if isinstance(it, Stack)}
    busy = [stack for stack in view.stacks.all() if view.stacks.get_running_release(stack.name) is not None]
    return (*transaction, *(Update(it) for it in busy if it.name not in guarded and owns_stack(user, it.name)))


def _find_current_spec(view: StoreView, id: ServiceId) -> ServiceSpec | None:
    service = view.service(id)
    return None if service is None else service.spec


def _apply_confinement(view: StoreView, user: User | None, revision: Revision) -> ServiceSpec:
    confinement = choose_confinement(view, user, revision.spec, _find_current_spec(view, revision.service_id))
    if confinement is not None and not view.versions.supports(Feature.ACCESS_CONTROL):
        confinement = None  # an older manager would drop the field, and its copy of the store would differ
    return revision.spec if confinement == revision.spec.confinement else evolve(revision.spec, confinement=confinement)


def _list_new_files(transaction: Transaction) -> list[ClusterFile]:
    # `build_version_guards` creates and deletes a file version to detect a concurrent update. That changes nothing.
    deleted_files = {change.id for change in transaction if isinstance(change, Delete) and change.kind is Kind.FILE}
    created = [change.object for change in transaction if isinstance(change, Create)]
    return [it for it in created if isinstance(it, ClusterFile) and it.id not in deleted_files]


def _authorize_object_changes(view: StoreView, user: User, transaction: Transaction) -> None:
    for file in _list_new_files(transaction):
        _authorize_file_content_change(view, user, file)
    for change in transaction:
        if isinstance(change, Create | Update) and isinstance(change.object, Service):
            require_name_ownership(user, change.object.spec.name)
        elif isinstance(change, Create | Update) and isinstance(change.object, Volume):
            _authorize_replication_change(view, user, change.object)
            authorize_policy_change(view, user, change.object)
        elif isinstance(change, Delete) and change.kind is Kind.SERVICE:
            require_name_ownership(user, find_service(view, change.id).spec.name)


def _authorize_file_content_change(view: StoreView, user: User, file: ClusterFile) -> None:
    """Check that the user may change every service that uses the secret or config.

    This includes services that receive the new content only later, such as jobs.
    """
    newest, key = view.files.get_latest(file.kind, file.name), make_name_key(file.kind, file.name)
    if newest is None or (newest.data, newest.template, newest.driver) == (file.data, file.template, file.driver):
        return

    def uses_file(spec: ServiceSpec) -> bool:
        return any(make_name_key(use.kind, use.name) == key for use in list_used_files(spec))

    action = f"change {file.kind.value} {file.name}, because service"
    for service in find_current_consumers(view, view.files.find_name_consumers(file.kind, file.name), uses_file):
        name = service.spec.name
        if not owns_name(user, name):
            hint = f"ask an admin to make the change, or to give service {name} its own {file.kind.value}"
            text = f"{user.name} may not {action} {name} uses it and belongs to another stack"
            raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})
        refuse_requirements(user, find_root_access(view, user, service.spec), f"{action} {name} uses it and has")


def _authorize_replication_change(view: StoreView, user: User, volume: Volume) -> None:
    stored = view.volumes.get_by_name(volume.name)
    if volume.copies.rule != (ReplicationPolicy() if stored is None else stored.copies.rule):
        _refuse_replication(user, find_linked_foreign_volume(view, user, [volume.name]))


def _refuse_replication(user: User, foreign_volume: str) -> None:
    if foreign_volume:
        text = (
            f"{user.name} may not make this change: the change would affect the copies or backups of volume "
            f"{foreign_volume} of another stack"
        )
        raise SwarmError(
            ErrorCode.DENIED,
            text,
            {"hint": "volumes mounted by the same service share their copy and backup settings; ask an admin"},
        )


def _authorize_revision(view: StoreView, user: User, revision: Revision) -> None:
    spec, former = revision.spec, _find_current_spec(view, revision.service_id)
    refuse_requirements(user, find_refused_requirements(view, user, spec, former), service=spec.name)
    if refusal := describe_image_refusal(view, user, spec, former):
        hint = (
            f"an admin can set the image with `swarm svc update {spec.name} --image`; "
            "you may then keep that image in later deploys"
        )
        raise SwarmError(ErrorCode.DENIED, f"{user.name} may not use --image: {refusal}", {"hint": hint})
    _refuse_replication(user, find_newly_replicated_volume(view, user, revision.service_id, spec, former))
    _check_quota(view, user, spec, former)


def _check_quota(view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None) -> None:
    quota_hint = suggest_quota_change(user)
    if missing_limits := find_missing_limits(view, user, spec, old_spec):
        text = f"{user.name} has a quota for {' and '.join(missing_limits)}, so service {spec.name} must set a resource limit"
        flags = " ".join(f"--limit-{resource} AMOUNT" for resource in missing_limits)
        hint = f"add {'deploy.resources.limits' if STACK_LABEL in spec.labels else flags}; {quota_hint}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})
    if excess := [*describe_quota_excess(view, user, spec, old_spec)]:
        text = f"with service {spec.name}, the stacks of {user.name} would use {'; '.join(excess)}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": f"scale down or remove other services; {quota_hint}"})


def _check_file_quota(
    view: StoreView, user: User, revisions: Sequence[Revision], files: Sequence[ClusterFile], release: Release | None
) -> None:
    if release is not None and release.phase is ReleasePhase.ROLLBACK:
        return  # an automatic rollback returns to what ran a moment ago, and refusing it would keep the failed version
    is_rollback = (release is not None and release.is_restoring) or any(it.rollback is not None for it in revisions)
    specs = [(revision.spec, _find_current_spec(view, revision.service_id)) for revision in revisions]
    if not is_rollback and (excess := describe_history_quota_excess(view, user, files)):
        hint = (
            f"remove unused secrets or configs, which deletes their earlier versions too; {suggest_quota_change(user)}"
        )
    elif excess := describe_file_quota_excess(view, user, specs, files, is_rollback=is_rollback):
        # A release stores its files before it changes any service, so it cannot make room for them itself.
        hint = (
            "first scale down, lower a limit with `swarm svc update NAME --limit-memory AMOUNT`, or remove services, "
            f"secrets or configs; {suggest_quota_change(user)}"
        )
        used = (view.files.resolve_reference(use) for revision in revisions for use in revision.spec.task.files)
        if any(file is not None and file.unpacked_bytes == SERVICE_BYTES_MAX for file in used):
            hint = (
                "files that an older command has shipped count as the maximum: upgrade the command and deploy a change "
                f"to them, or {hint}"
            )
    else:
        return
    subject = f"{files[0].kind.value} {files[0].name}" if files else f"service {revisions[0].spec.name}"
    raise SwarmError(ErrorCode.DENIED, f"with {subject}, the stacks of {user.name} would use {excess}", {"hint": hint})
