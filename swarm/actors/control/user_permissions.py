"""Enforces the permissions that messages declare with `@allow`, and the restrictions of their fields. Pure.

The router calls `authorize_message` before a user's message reaches an actor, on the manager that answers the message.
`plan/requests/authorization.py` checks the resulting revisions, and `user_replies.py` filters the reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, TypeAlias

from swarm.actors.control.user_replies import filter_reply, restore_hidden_fields
from swarm.ca.identity import Peer
from swarm.model.access.field_rules import (
    NESTED_FIELDS_RULE,
    UNRESTRICTED_RULE,
    AccessContext,
    AllowList,
    FieldRule,
    FieldRuleKind,
    require_own_names,
    require_privilege,
)
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.access.table import LABELS_RULE, SPEC_FIELD_RULES
from swarm.model.restrictions import Restriction
from swarm.model.rules.limits import find_length_problems
from swarm.model.specs import ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.text.quote import truncate_input
from swarm.model.users import User, UserRole
from swarm.model.visibility import read_marks
from swarm.model.volumes.archives import VolumeArchiveSpec
from swarm.plan.access.backups import require_own_group, require_own_operation
from swarm.plan.access.requirements import (
    build_access_context,
    drop_permitted_requirements,
    find_new_requirements,
    is_registry_login_revoked,
    list_running_specs,
)
from swarm.plan.access.revisions import find_root_access
from swarm.plan.access.tokens import require_valid_token
from swarm.plan.images.access import list_shared_names, make_image_name_test
from swarm.plan.images.uploads import require_own_image_name
from swarm.plan.ownership import resolve_user
from swarm.plan.requests.anonymous_volumes import authorize_anonymous_volume
from swarm.plan.requests.lookup import find_service, find_task
from swarm.plan.requests.refusals import (
    LOGIN_REVOKED_MESSAGE,
    refuse_requirements,
    require_name_ownership,
    require_stack_ownership,
)
from swarm.plan.requests.volume_archives import authorize_archive
from swarm.plan.user_logins import is_login_revoked
from swarm.plan.volumes.directories import format_directory_id
from swarm.plan.volumes.replacements import find_data_before_restore
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages import (
    backup_jobs,
    backups,
    control,
    data_mounts,
    exec,
    image_uploads,
    images,
    networks,
    one_off,
    secrets,
    volumes,
)
from swarm.wire.messages.users import CreateAccessToken, RevokeAccessTokens
from swarm.wire.permissions import Check, get_rule

PermissionCheck: TypeAlias = Callable[[StoreView, User, Any], None]
"""A function that raises DENIED if a message refers to something that the user does not own."""


# --- fields of requests ------------------------------------------------------------------------------------------------
def _check_subnet(request: networks.CreateNetwork, subnet: str, context: AccessContext) -> Iterator[Requirement]:
    """Allow only subnets from the cluster's address pools.

    Every node gets a route to the subnet, so any other subnet could make real hosts unreachable.
    """
    if not context.is_pool_subnet(subnet):
        text = (
            f"--subnet {truncate_input(subnet)}, which is not a /16 or smaller in the cluster's address pools "
            "(omit --subnet to have one allocated)"
        )
        yield Requirement("--subnet", text, Privilege.NODE_NETWORK)


def _check_engine_connection(
    request: exec.RunExec, exec_target: object, context: AccessContext
) -> Iterator[Requirement]:
    if isinstance(exec_target, exec.EngineConnection):
        yield Requirement("the engine", "a connection to the engine", Privilege.PRIVILEGED)
    else:
        yield from REQUEST_ALLOW_LIST.find_requirements(exec_target, context)


# A secret driver returns content by name and labels, so whoever chooses those can read what belongs to others.
_SECRET_DRIVER_RULE = require_privilege("--driver", Privilege.STORAGE)
RESTRICTION_RULES: Mapping[Restriction, FieldRule] = {
    Restriction.NONE: UNRESTRICTED_RULE,
    Restriction.NESTED: NESTED_FIELDS_RULE,
    Restriction.OWN_VOLUME: require_own_names("NAME", "volume"),
    Restriction.OWN_SERVICE: require_own_names("NAME", "service"),
    Restriction.OWN_NETWORK: require_own_names("NAME", "network"),
    Restriction.OWN_FILE: require_own_names("NAME", "the name"),
    Restriction.LABELS: LABELS_RULE,
    Restriction.POOL_SUBNET: FieldRule(FieldRuleKind.LISTED_VALUES, _check_subnet),
    Restriction.NO_SUBNET: require_privilege("--subnet", Privilege.NODE_NETWORK),
    Restriction.NO_SECRET_DRIVER: _SECRET_DRIVER_RULE,
    Restriction.NOT_PRIVILEGED: require_privilege("--privileged", Privilege.PRIVILEGED),
    Restriction.EXEC_OPERATION: FieldRule(FieldRuleKind.NESTED, _check_engine_connection),
    Restriction.STACK_DECLARATION: FieldRule(FieldRuleKind.NESTED),
}


def _read_field_rules(cls: type) -> Mapping[str, FieldRule]:
    return {name: RESTRICTION_RULES[mark] for name, mark in read_marks(cls, Restriction).items()}


REQUEST_ALLOW_LIST = AllowList(SPEC_FIELD_RULES, _read_field_rules)
"""The allow-list for the fields of each request that a deployer may send."""


# --- objects that requests refer to ------------------------------------------------------------------------------------


def _check_service_owner(view: StoreView, user: User, message: Any) -> None:
    require_name_ownership(user, find_service(view, message.who).spec.name)


def _check_rollback(view: StoreView, user: User, message: control.RollbackService) -> None:
    service = find_service(view, message.who)
    require_name_ownership(user, service.spec.name)
    number = service.previous if message.to_revision is None else message.to_revision
    target = None if number is None else view.revision(service.id, number)
    if user.access is UserRole.DEPLOYER and target and is_registry_login_revoked(view, service.spec.name, target.spec):
        text = f"{user.name} may not roll back to revision {number}: it has a registry login that was removed since"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "update the service to that image instead, or ask an admin"})


def _check_stack_owner(view: StoreView, user: User, message: Any) -> None:
    require_stack_ownership(user, getattr(message, "declaration", message).name)


def _check_task_owner(view: StoreView, user: User, message: one_off.RemoveOneOffTask) -> None:
    require_name_ownership(user, find_service(view, find_task(view, message.who).service_id).spec.name)


def _check_new_service(view: StoreView, user: User, message: control.CreateService) -> None:
    _check_spec(view, user, message.spec, None)


def _check_changed_service(view: StoreView, user: User, message: control.UpdateService) -> None:
    former = find_service(view, message.id).spec
    require_name_ownership(user, former.name)
    _check_spec(view, user, message.spec, former)


def _check_spec(view: StoreView, user: User, spec: ServiceSpec, current_spec: ServiceSpec | None) -> None:
    """Check that the user may deploy this spec.

    This check runs before validation, because a validation error could reveal whether another stack's secret exists.
    """
    require_name_ownership(user, spec.name)
    if any(find_length_problems(spec, current_spec)):
        return  # validation refuses an oversized spec before it looks at anything else
    complete = spec if current_spec is None else restore_hidden_fields(user, spec, current_spec)
    refuse_requirements(user, find_new_requirements(view, user, complete, current_spec), service=spec.name)


def _check_file_update(view: StoreView, user: User, message: secrets.UpdateFile) -> None:
    former = view.files.get_latest(message.kind, message.name)
    if driver := message.driver or (former is not None and former.driver):
        refuse_requirements(
            user, drop_permitted_requirements(user, _SECRET_DRIVER_RULE.check(message, driver, AccessContext()))
        )


def _check_secret_read_access(view: StoreView, user: User, message: secrets.InspectFile) -> None:
    if message.kind is FileKind.SECRET:
        require_name_ownership(user, message.name, "read secret")


def _check_own_user(view: StoreView, user: User, message: CreateAccessToken | RevokeAccessTokens) -> None:
    if message.name != user.name:
        require_role(user, UserRole.ADMIN, "managing the tokens of another user")


def _check_image_upload(view: StoreView, user: User, message: image_uploads.UploadImage) -> None:
    require_own_image_name(view, user, message.name)


def _check_image_owner(view: StoreView, user: User, message: images.SpreadImage) -> None:
    is_own_name = make_image_name_test(view, user)
    if not any(is_own_name(shared.name) for shared in list_shared_names(view, message.digest)):
        text = (
            f"{user.name} may not distribute image {truncate_input(message.digest)}: it belongs to none of their stacks"
        )
        raise SwarmError(ErrorCode.DENIED, text)


def _check_backup_group(view: StoreView, user: User, message: backups.BackUpVolume) -> None:
    require_own_group(view, user, message.name, "back up")


def _check_restore_undo(view: StoreView, user: User, message: volumes.PromoteDirectory) -> None:
    """Allow only the promotion that undoes a restore in place, since a deployer may restore but not move a volume."""
    volume = view.volumes.get_by_name(message.name)
    old = None if volume is None or message.is_empty else find_data_before_restore(volume)
    if not (volume and old and old.node_id in volume.nodes and format_directory_id(view, old) == message.directory):
        require_role(user, UserRole.ADMIN, "a promotion that does not undo a restore on the same node")
    require_own_group(view, user, message.name, "undo the restore of")


def _check_operation_owner(view: StoreView, user: User, message: backup_jobs.FollowBackupOperation) -> None:
    require_own_operation(view, user, message.operation_id)


def _check_anonymous_volume(view: StoreView, user: User, message: data_mounts.PruneAnonymousVolume) -> None:
    authorize_anonymous_volume(view, user, message.name)


def _check_exec(view: StoreView, user: User, message: exec.RunExec) -> None:
    """Check that the user may run exec processes in the service. Every revision that still has running tasks is
    checked, since an old task may have more privileges than the current spec.
    """
    if isinstance(operation := getattr(message, "wanted", None), VolumeArchiveSpec):
        authorize_archive(view, user, message.who, operation.action, operation.node)
        return
    try:
        service = find_service(view, message.who)
    except SwarmError:
        owner = view.service(find_task(view, message.who).service_id)
        if owner is None:
            raise
        service = owner
    name = service.spec.name
    # A forwarded port reaches what an exec process could reach: the host's ports, if the task shares its network.
    action = (
        "forward ports of" if isinstance(getattr(message, "wanted", None), exec.PortConnection) else "run programs in"
    )
    require_name_ownership(user, name, action)
    for spec in list_running_specs(view, service):
        refuse_requirements(user, find_root_access(view, user, spec), f"{action} {name}, whose tasks have")
        if revoked := find_new_requirements(view, user, spec, service.spec):
            text = f"{user.name} may not {action} {name} while its old tasks still have {revoked[0].option}"
            raise SwarmError(
                ErrorCode.DENIED, text, {"hint": f"check the update's progress with `swarm svc ps {name}`"}
            )


CHECKS: Mapping[Check, PermissionCheck] = {
    Check.SERVICE_OWNER: _check_service_owner,
    Check.TASK_OWNER: _check_task_owner,
    Check.STACK_OWNER: _check_stack_owner,
    Check.IMAGE_OWNER: _check_image_owner,
    Check.OPERATION_OWNER: _check_operation_owner,
    Check.OWN_USER: _check_own_user,
    Check.NEW_SERVICE: _check_new_service,
    Check.CHANGED_SERVICE: _check_changed_service,
    Check.ROLLBACK: _check_rollback,
    Check.EXEC: _check_exec,
    Check.FILE_UPDATE: _check_file_update,
    Check.SECRET_READ_ACCESS: _check_secret_read_access,
    Check.IMAGE_UPLOAD: _check_image_upload,
    Check.BACKUP_GROUP: _check_backup_group,
    Check.RESTORE_UNDO: _check_restore_undo,
    Check.ANONYMOUS_VOLUME: _check_anonymous_volume,
}


# --- authorization ----------------------------------------------------------------------------------------------------
def authorize_message(view: StoreView, user: User, message: Any) -> None:
    """Raise DENIED unless the user may send this message."""
    rule = get_rule(type(message))
    require_role(user, rule.access)
    if user.access is UserRole.ADMIN:
        return
    if rule.access is UserRole.DEPLOYER:
        required = REQUEST_ALLOW_LIST.find_requirements(message, build_access_context(view, user))
        refuse_requirements(user, drop_permitted_requirements(user, required))
    if rule.check is not None:
        CHECKS[rule.check](view, user, message)


def refuse_credential_request(peer: Peer, message_type: type) -> None:
    """Raise DENIED if the peer uses an access token, and this kind of message issues or reveals a credential."""
    if peer.token_id and get_rule(message_type).gives_credential:
        text = "an access token cannot be used to add or change users or backup targets, or to obtain tokens, keys or backups"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": "run the command from a login, or on a manager"})


def require_role(user: User, role: UserRole, action: str = "this") -> None:
    """Raise DENIED unless the user has at least this role."""
    if user.access < role:
        text = f"{user.name} is {format_role(user.access)}, but {action} requires {format_role(role)}"
        hint = f"an admin can change the role with `swarm user update {user.name} --role {role.name.lower()}`"
        raise SwarmError(ErrorCode.DENIED, text, {"hint": hint})


def format_role(role: UserRole) -> str:
    """Return the role's name with its indefinite article, such as `an admin` or `a viewer`."""
    return f"{'an' if role is UserRole.ADMIN else 'a'} {role.name.lower()}"


def authenticate_peer(view: StoreView, peer: Peer, now: float = 0.0) -> User:
    """Return the current user record for a peer. Raises DENIED if the user was removed, the login or access token was
    revoked, or the token has expired by `now`.
    """
    users = view.cluster.people if view.cluster is not None else ()
    user = next((user for user in users if user.name == peer.node_id), None)
    if peer.token_id:  # the stored token decides, not the dates of the certificate
        require_valid_token(user, peer.token_id, now)
    if user is None or (
        not peer.token_id and peer.valid_from and is_login_revoked(user, peer.credential, peer.valid_from)
    ):
        raise SwarmError(ErrorCode.DENIED, LOGIN_REVOKED_MESSAGE)
    return resolve_user(view, user)


class PermissionGate:
    """The implementation of `router.UserAuthorizer` that authorizes every message from a user."""

    def __init__(
        self,
        get_view: Callable[[], StoreView],
        get_time: Callable[[], float] = lambda: 0.0,
        record_use: Callable[[User, Peer], None] = lambda user, peer: None,
    ) -> None:
        self._view = get_view
        self._get_time = get_time
        self._record_use = record_use

    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        """Authorize the message, and return the function that filters its replies. Raises DENIED."""
        view = self._view()
        user = authenticate_peer(view, peer, self._get_time())
        self._record_use(user, peer)
        refuse_credential_request(peer, type(message))
        authorize_message(view, user, message)
        return partial(filter_reply, user, message)
