"""Authorizes the changes in a transaction, whichever request produced them. Pure.

`user_permissions.py` checks a message before it reaches an actor. That is not enough for services: a rollback or new content
for a config creates revisions that no message contains, and a name may resolve to another service by the time the
transaction is built. So every write passes here, with the view that it was decided on. Dry runs do, too.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Group, Kind, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import ClusterFile, Revision, Service, Volume, name_key
from swarm.model.specs import ServiceSpec, TaskSpec
from swarm.model.store.view import StoreView
from swarm.model.users import MARK, Access, Person, owns
from swarm.model.versions import ACCESS_CONTROL
from swarm.model.volumes.replicas import CopyRule
from swarm.plan.access.requirements import describe_image_refusal
from swarm.plan.access.revisions import choose_confinement, find_refusals, find_root_access
from swarm.plan.access.volumes import find_linked_foreign_volume, find_newly_replicated_volume
from swarm.plan.quotas import describe_excess, find_unstated_resources
from swarm.plan.requests.in_use import present_users
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.refusals import LOGGED_OUT, refuse_requirements, require_own
from swarm.plan.requests.transactions import older_managers


def find_author(view: StoreView, author: NodeId) -> Person | None:
    """Return the user who made a request, or None for an operator on a node. Raises DENIED if the user was removed."""
    if not author.startswith(MARK):
        return None
    for person in () if view.cluster is None else view.cluster.people:
        if person.name == author.removeprefix(MARK):
            return person
    raise SwarmError(ErrorCode.DENIED, LOGGED_OUT)


def authorize_changes(view: StoreView, group: Group, author: NodeId) -> Group:
    """Return the transaction with the confinement of each new revision. Raises DENIED if the author may not commit it."""
    person = find_author(view, author)
    revisions = [one.object for one in group if isinstance(one, Create) and isinstance(one.object, Revision)]
    if person is not None and person.access is not Access.ADMIN:
        _check_objects(view, person, group)
        for revision in revisions:
            _check_revision(view, person, revision)
    specs = {revision.service_id: _confine(view, person, revision) for revision in revisions}

    def replace_spec(change: Change) -> Change:
        match change:
            case Create(object=Revision(service_id=id) | Service(id=id)) | Update(object=Service(id=id)) if id in specs:
                assert isinstance(change.object, Revision | Service)
                return evolve(change, object=evolve(change.object, spec=specs[id]))
        return change

    return tuple(map(replace_spec, group)) if specs else group


def _find_current_spec(view: StoreView, id: ServiceId) -> ServiceSpec | None:
    service = view.service(id)
    return None if service is None else service.spec


def _confine(view: StoreView, person: Person | None, revision: Revision) -> ServiceSpec:
    confinement = choose_confinement(view, person, revision.spec, _find_current_spec(view, revision.service_id))
    if confinement is not None and older_managers(view, ACCESS_CONTROL):
        confinement = None  # an older manager would drop the field, and its copy of the store would differ
    return revision.spec if confinement == revision.spec.confinement else evolve(revision.spec, confinement=confinement)


def _check_objects(view: StoreView, person: Person, group: Group) -> None:
    # `still_newest` creates and deletes a file version to detect a concurrent update. That changes nothing.
    deleted_files = {change.id for change in group if isinstance(change, Delete) and change.kind is Kind.FILE}
    for change in group:
        if isinstance(change, Create) and isinstance(change.object, ClusterFile):
            if change.object.id not in deleted_files:
                _check_new_content(view, person, change.object)
        elif isinstance(change, Create | Update) and isinstance(change.object, Service):
            require_own(person, change.object.spec.name)
        elif isinstance(change, Create | Update) and isinstance(change.object, Volume):
            _check_replication(view, person, change.object)
        elif isinstance(change, Delete) and change.kind is Kind.SERVICE:
            require_own(person, find_service(view, change.id).spec.name)


def _check_new_content(view: StoreView, person: Person, file: ClusterFile) -> None:
    """Check every service that uses the file, also jobs and others that get the content only later."""
    newest, key = view.files.newest(file.kind, file.name), name_key(file.kind, file.name)
    if newest is None or (newest.data, newest.template, newest.driver) == (file.data, file.template, file.driver):
        return

    def uses_file(task: TaskSpec) -> bool:
        return any(name_key(use.kind, use.name) == key for use in task.files)

    action = f"change {file.kind.value} {file.name}, because service"
    for service in present_users(view, view.files.revisions(file.kind, file.name), uses_file):
        name = service.spec.name
        if not owns(person, name):
            hint = f"an admin can change it, or give {name} a {file.kind.value} of its own"
            text = f"{person.name} may not {action} {name} of another stack uses it"
            raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})
        refuse_requirements(person, find_root_access(view, person, service.spec), f"{action} {name} uses it and has")


def _check_replication(view: StoreView, person: Person, volume: Volume) -> None:
    stored = view.volumes.named(volume.name)
    if volume.copies.rule != (CopyRule() if stored is None else stored.copies.rule):
        _refuse_replication(person, find_linked_foreign_volume(view, person, [volume.name]))


def _refuse_replication(person: Person, foreign: str) -> None:
    if foreign:
        text = (
            f"{person.name} may not make this change: it would change the copies of volume {foreign} of another stack"
        )
        raise SwarmError(
            ErrorCode.DENIED, text, {"hint": "volumes that one service mounts share their rules; ask an admin"}
        )


def _check_revision(view: StoreView, person: Person, revision: Revision) -> None:
    spec, former = revision.spec, _find_current_spec(view, revision.service_id)
    refuse_requirements(person, find_refusals(view, person, spec, former), service=spec.name)
    if refusal := describe_image_refusal(view, person, spec, former):
        hint = f"an admin can set it with swarm svc update {spec.name} --image, and later deploys may keep it"
        raise SwarmError(ErrorCode.DENIED, f"{person.name} may not use --image: {refusal}", {"hint": hint})
    _refuse_replication(person, find_newly_replicated_volume(view, person, revision.service_id, spec, former))
    _check_quota(view, person, spec, former)


def _check_quota(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> None:
    raise_quota = f"an admin changes the quota with swarm user update {person.name} --quota"
    if unstated := find_unstated_resources(view, person, spec, former):
        text = f"{person.name} has a quota for {' and '.join(unstated)}, so service {spec.name} needs a limit"
        flags = " ".join(f"--limit-{resource} AMOUNT" for resource in unstated)
        hint = f"add {flags}, or deploy.resources.limits in a Compose file; {raise_quota}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})
    if excess := [*describe_excess(view, person, spec, former)]:
        text = f"with service {spec.name}, the stacks of {person.name} would use {'; '.join(excess)}"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": f"scale down or remove other services; {raise_quota}"})
