"""Defines the permission rule for each message that a user may send. Pure.

The router calls `authorize_message` before a user's message reaches an actor, on the manager that answers the message.
Only admins may send a message that has no rule. The fields of a deployer's request are checked against the same
allow-list as specs. `plan/requests/authorization.py` checks the resulting revisions, and `user_replies.py` filters the
reply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeAlias

from attrs import fields_dict

from swarm.actors.control.user_replies import filter_reply, restore_hidden_fields
from swarm.ca.identity import Peer
from swarm.classes import frozen
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model.access.field_rules import (
    NESTED_FIELDS_RULE,
    UNRESTRICTED_RULE,
    AccessContext,
    AllowList,
    FieldRule,
    FieldRuleKind,
    allow_fields,
    require_own_names,
    require_privilege,
)
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.access.table import LABELS_RULE, SPEC_FIELD_RULES
from swarm.model.backups.policy import Retention
from swarm.model.one_off import OneOffSpec
from swarm.model.rules.limits import find_length_problems
from swarm.model.specs import ServiceSpec
from swarm.model.specs.networks import NetworkSpec
from swarm.model.stacks import ExternalObject, StackDeclaration, StackFile, VolumeBackup, VolumeCopies
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.text.quote import truncate_input
from swarm.model.users import User, UserRole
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
    alerts,
    backup_jobs,
    backups,
    certificates,
    control,
    cron_runs,
    csi_volumes,
    data_mounts,
    doctor,
    events,
    exec,
    image_uploads,
    images,
    locks,
    losses,
    names,
    networks,
    node,
    one_off,
    overview,
    rebalance,
    roots,
    routes,
    secrets,
    stacks,
    tokens,
    traffic,
    usage,
    volume_restores,
    volumes,
    what_if,
)
from swarm.wire.messages.docker import ConnectDocker
from swarm.wire.messages.users import CreateAccessToken, RenewLogin, RevokeAccessTokens, WhoAmI, WriteUser

PermissionCheck: TypeAlias = Callable[[StoreView, User, Any], None]
"""A function that raises DENIED if a message refers to something that the user does not own."""


@frozen
class PermissionRule:
    """The role required to send a message, and an additional check for non-admins."""

    access: UserRole
    check: PermissionCheck = lambda view, user, message: None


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
_VOLUME_OWNERSHIP_RULE = require_own_names("NAME", "volume")
_FILE_OWNERSHIP_RULE = require_own_names("NAME", "the name")
# `stacks_api.py` authorizes each step of a release as the single request that it stands for, and reports all refusals.
_DECLARATION_RULE = FieldRule(FieldRuleKind.NESTED)
REQUEST_ALLOW_LIST = AllowList({
    **SPEC_FIELD_RULES,
    # The rules below resolve `who` and `id`, and compare a service's `spec` with the one that it replaces.
    control.CreateService: allow_fields("spec plan_only message"),
    control.UpdateService: allow_fields("id version spec plan_only message supports_routes"),
    control.RollbackService: allow_fields("who to_revision message"),
    control.RemoveService: allow_fields("who"),
    losses.PreviewServiceRollback: allow_fields("who to_revision"),
    losses.PreviewServiceRemoval: {"names": require_own_names("NAME", "service")},
    losses.PreviewVolumeRetention: {"name": _VOLUME_OWNERSHIP_RULE, "keep": NESTED_FIELDS_RULE, **allow_fields("target")},
    stacks.DeployStack: {
        "declaration": _DECLARATION_RULE,
        **allow_fields("prune plan_only message on_failure timeout_s upload supports_routes"),
    },
    stacks.UploadStackFragment: {"declaration": _DECLARATION_RULE, "upload": UNRESTRICTED_RULE},
    **{
        cls: dict.fromkeys(fields_dict(cls), _DECLARATION_RULE)
        for cls in (StackDeclaration, StackFile, NetworkSpec, VolumeCopies, VolumeBackup, ExternalObject)
    },
    stacks.RollbackStack: allow_fields("name to_release plan_only message timeout_s"),
    stacks.RemoveStack: allow_fields("name keeps_history"),
    cron_runs.StartJobRun: allow_fields("who"),
    exec.RunExec: {
        "wanted": FieldRule(FieldRuleKind.NESTED, _check_engine_connection),
        **allow_fields("who session inbox"),
    },
    ExecSpec: {
        "privileged": require_privilege("--privileged", Privilege.PRIVILEGED),
        **allow_fields("command has_terminal has_input user dir env rows columns"),
    },
    OneOffSpec: allow_fields("command has_terminal has_input user dir env entrypoint rows columns slot"),
    one_off.RemoveOneOffTask: allow_fields("who"),
    FileCopySpec: allow_fields("path is_written keeps_owners"),
    VolumeArchiveSpec: allow_fields("action path keeps_owners node is_confirmed"),
    exec.FindFile: allow_fields("path"),
    exec.PortConnection: allow_fields("port is_check"),
    exec.EngineConnection: {},
    # `_check_image_upload` checks `name`, and `_check_image_owner` checks `digest`. The manager accepts an `upload_id`
    # only from the user who opened the upload.
    image_uploads.UploadImage: {"platform": NESTED_FIELDS_RULE, **allow_fields("name image_id layers plan_only sends_all")},
    image_uploads.SendLayerChunk: allow_fields("upload_id layer data is_last"),
    image_uploads.CompleteUpload: allow_fields("upload_id config"),
    images.SpreadImage: allow_fields("digest nodes"),
    networks.CreateNetwork: {
        "name": require_own_names("NAME", "network"),
        "labels": LABELS_RULE,
        "subnet": FieldRule(FieldRuleKind.LISTED_VALUES, _check_subnet),
        "subnet_ipv6": require_privilege("--subnet", Privilege.NODE_NETWORK),
        **allow_fields("is_internal mtu is_encrypted is_attachable has_ipv6"),
    },
    networks.RemoveNetworks: {"names": require_own_names("NAME", "network")},
    volumes.SetVolumeReplication: {"name": _VOLUME_OWNERSHIP_RULE, **allow_fields("count every_s on_loss may_create max_age_s")},
    volumes.PromoteDirectory: {"name": _VOLUME_OWNERSHIP_RULE, **allow_fields("directory is_empty token companions")},
    data_mounts.PruneAnonymousVolume: {"name": UNRESTRICTED_RULE, "is_dry_run": UNRESTRICTED_RULE},
    volumes.RemoveVolumes: {"names": _VOLUME_OWNERSHIP_RULE, "force": UNRESTRICTED_RULE},
    # `plan/requests/authorization.py` checks the policy that results.
    backups.SetBackupPolicy: {"name": _VOLUME_OWNERSHIP_RULE, "keep": NESTED_FIELDS_RULE,
                              **allow_fields("target schedule may_create")},
    Retention: allow_fields("last hourly daily weekly monthly yearly"),
    backups.BackUpVolume: {"name": _VOLUME_OWNERSHIP_RULE},
    backups.ListVolumeBackups: {"name": _VOLUME_OWNERSHIP_RULE},
    backup_jobs.FollowBackupOperation: allow_fields("operation_id"),
    # `plan/requests/volume_restores.py` checks the selected backup, its destinations, `node` and `operation_id`.
    volume_restores.RestoreVolume: {"name": _VOLUME_OWNERSHIP_RULE, **allow_fields("at snapshot new_name node is_confirmed")},
    volume_restores.InspectRestore: allow_fields("operation_id"),
    volume_restores.ConfirmRestore: {"name": _VOLUME_OWNERSHIP_RULE, "operation_id": UNRESTRICTED_RULE},
    volume_restores.CancelRestore: {"name": _VOLUME_OWNERSHIP_RULE, "operation_id": UNRESTRICTED_RULE},
    csi_volumes.CreateCsiVolume: {"spec": NESTED_FIELDS_RULE},
    csi_volumes.UpdateCsiVolume: {"name": _VOLUME_OWNERSHIP_RULE, "availability": UNRESTRICTED_RULE},
    secrets.CreateFile: {"name": _FILE_OWNERSHIP_RULE, "labels": LABELS_RULE, "driver": _SECRET_DRIVER_RULE,
                         **allow_fields("kind data template")},
    secrets.UpdateFile: {
        "name": _FILE_OWNERSHIP_RULE,
        "labels": LABELS_RULE,
        # `_check_file_update` checks `driver`
        **allow_fields("kind data labels_removed leave plan_only template driver"),
    },
    secrets.RemoveFiles: {"names": _FILE_OWNERSHIP_RULE, "kind": UNRESTRICTED_RULE},
})  # fmt: skip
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


# --- the rule table ----------------------------------------------------------------------------------------------------
_VIEWER_RULE = PermissionRule(UserRole.VIEWER)
_DEPLOYER_RULE = PermissionRule(UserRole.DEPLOYER)
PERMISSION_RULES: dict[type, PermissionRule] = {
    WhoAmI: _VIEWER_RULE,
    RenewLogin: _VIEWER_RULE,
    CreateAccessToken: PermissionRule(UserRole.VIEWER, _check_own_user),
    RevokeAccessTokens: PermissionRule(UserRole.VIEWER, _check_own_user),
    ConnectDocker: _VIEWER_RULE,
    node.GetNodeStatus: _VIEWER_RULE,
    control.ListServices: _VIEWER_RULE,
    control.GetService: _VIEWER_RULE,
    control.ExplainService: _VIEWER_RULE,
    control.ListRevisions: _VIEWER_RULE,
    control.WatchService: _VIEWER_RULE,
    control.ListTasks: _VIEWER_RULE,
    control.GetTask: _VIEWER_RULE,
    control.ListNodes: _VIEWER_RULE,
    control.GetNode: _VIEWER_RULE,
    control.WatchDrain: _VIEWER_RULE,
    control.GetCluster: _VIEWER_RULE,
    control.FollowLogs: _VIEWER_RULE,
    names.GetNames: _VIEWER_RULE,
    alerts.ListAlerts: _VIEWER_RULE,
    certificates.ListCertificates: _VIEWER_RULE,
    events.FollowEvents: _VIEWER_RULE,
    overview.WatchCluster: _VIEWER_RULE,
    what_if.RunWhatIf: _VIEWER_RULE,
    rebalance.PlanRebalance: _VIEWER_RULE,
    doctor.ExamineCluster: _VIEWER_RULE,
    networks.ListNetworks: _VIEWER_RULE,
    networks.InspectNetwork: _VIEWER_RULE,
    volumes.ListVolumes: _VIEWER_RULE,
    data_mounts.ListAnonymousVolumes: _VIEWER_RULE,
    volumes.InspectVolume: _VIEWER_RULE,
    volumes.ListVolumeDirectories: _VIEWER_RULE,
    backups.ListBackupTargets: _VIEWER_RULE,
    roots.GetRoot: _VIEWER_RULE,
    routes.ListRoutes: _VIEWER_RULE,
    routes.WatchRoutes: _VIEWER_RULE,
    secrets.ListFiles: _VIEWER_RULE,
    secrets.InspectFile: PermissionRule(UserRole.VIEWER, _check_secret_read_access),
    secrets.ReadConfig: _VIEWER_RULE,
    stacks.ListReleases: _VIEWER_RULE,
    stacks.WatchRelease: _VIEWER_RULE,
    images.ListImages: _VIEWER_RULE,
    images.LookUpImage: _VIEWER_RULE,
    usage.GetUsage: _VIEWER_RULE,
    traffic.GetTraffic: _VIEWER_RULE,
    traffic.GetAccessLog: _VIEWER_RULE,
    data_mounts.PruneAnonymousVolume: PermissionRule(UserRole.DEPLOYER, _check_anonymous_volume),
    control.CreateService: PermissionRule(UserRole.DEPLOYER, _check_new_service),
    control.UpdateService: PermissionRule(UserRole.DEPLOYER, _check_changed_service),
    control.RollbackService: PermissionRule(UserRole.DEPLOYER, _check_rollback),
    control.RemoveService: PermissionRule(UserRole.DEPLOYER, _check_service_owner),
    losses.PreviewServiceRollback: PermissionRule(UserRole.DEPLOYER, _check_service_owner),
    losses.PreviewServiceRemoval: _DEPLOYER_RULE,
    losses.PreviewVolumeRetention: _DEPLOYER_RULE,
    stacks.DeployStack: PermissionRule(UserRole.DEPLOYER, _check_stack_owner),
    stacks.UploadStackFragment: PermissionRule(UserRole.DEPLOYER, _check_stack_owner),
    stacks.RollbackStack: PermissionRule(UserRole.DEPLOYER, _check_stack_owner),
    stacks.RemoveStack: PermissionRule(UserRole.DEPLOYER, _check_stack_owner),
    cron_runs.StartJobRun: PermissionRule(UserRole.DEPLOYER, _check_service_owner),
    exec.RunExec: PermissionRule(UserRole.DEPLOYER, _check_exec),
    image_uploads.UploadImage: PermissionRule(UserRole.DEPLOYER, _check_image_upload),
    image_uploads.SendLayerChunk: _DEPLOYER_RULE,
    image_uploads.CompleteUpload: _DEPLOYER_RULE,
    images.SpreadImage: PermissionRule(UserRole.DEPLOYER, _check_image_owner),
    one_off.RemoveOneOffTask: PermissionRule(UserRole.DEPLOYER, _check_task_owner),
    networks.CreateNetwork: _DEPLOYER_RULE,
    networks.RemoveNetworks: _DEPLOYER_RULE,
    volumes.SetVolumeReplication: _DEPLOYER_RULE,
    csi_volumes.CreateCsiVolume: _DEPLOYER_RULE,
    csi_volumes.UpdateCsiVolume: _DEPLOYER_RULE,
    volumes.PromoteDirectory: PermissionRule(UserRole.DEPLOYER, _check_restore_undo),
    losses.PreviewPromotion: _VIEWER_RULE,
    volumes.RemoveVolumes: _DEPLOYER_RULE,
    backups.SetBackupPolicy: _DEPLOYER_RULE,
    backups.BackUpVolume: PermissionRule(UserRole.DEPLOYER, _check_backup_group),
    backups.ListVolumeBackups: _DEPLOYER_RULE,
    backup_jobs.FollowBackupOperation: PermissionRule(UserRole.DEPLOYER, _check_operation_owner),
    volume_restores.RestoreVolume: _DEPLOYER_RULE,
    volume_restores.InspectRestore: _DEPLOYER_RULE,
    volume_restores.ConfirmRestore: _DEPLOYER_RULE,
    volume_restores.CancelRestore: _DEPLOYER_RULE,
    secrets.CreateFile: _DEPLOYER_RULE,
    secrets.UpdateFile: PermissionRule(UserRole.DEPLOYER, _check_file_update),
    secrets.RemoveFiles: _DEPLOYER_RULE,
}
_ADMIN_RULE = PermissionRule(UserRole.ADMIN)
CREDENTIAL_REQUESTS = frozenset({
    RenewLogin, CreateAccessToken, WriteUser, control.GetToken, tokens.CreateToken, locks.GetUnlockKey,
    control.TakeBackup, roots.RotateRoot, backups.AddBackupTarget, backups.UpdateBackupTarget,
})  # fmt: skip
"""The requests that issue or reveal a credential. An access token may not send them, whatever its user's role, because
that credential would outlive the token. Adding or changing a backup target is included, because a target receives the
cluster's keys.
"""


def get_rule(message_type: type) -> PermissionRule:
    """Return the permission rule for a message class. Unlisted classes are admin-only."""
    return PERMISSION_RULES.get(message_type, _ADMIN_RULE)


def authorize_message(view: StoreView, user: User, message: Any) -> None:
    """Raise DENIED unless the user may send this message."""
    rule = get_rule(type(message))
    require_role(user, rule.access)
    if user.access is UserRole.ADMIN:
        return
    if rule.access is UserRole.DEPLOYER:
        required = REQUEST_ALLOW_LIST.find_requirements(message, build_access_context(view, user))
        refuse_requirements(user, drop_permitted_requirements(user, required))
    rule.check(view, user, message)


def refuse_credential_request(peer: Peer, message_type: type) -> None:
    """Raise DENIED if the peer uses an access token, and this kind of message issues or reveals a credential."""
    if peer.token_id and message_type in CREDENTIAL_REQUESTS:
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
