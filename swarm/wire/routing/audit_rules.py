"""Classifies every message for the audit log: when it is recorded, as which action, and about which objects. Pure.

A record is built only from the fields that are named here, so the content of secrets, tokens, specs and registry logins
cannot reach it. `tests/wire/routing/test_audit_rules.py` fails for a message that is in none of the tables.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from enum import Enum, auto
from typing import Any, Final, TypeAlias

from attrs import evolve

from swarm.classes import frozen
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model.alerts import is_webhook_name
from swarm.model.audit import LOGIN_ACTION, Retention
from swarm.model.backups.connections import is_target_name
from swarm.model.ingress.names import find_host_problem
from swarm.model.one_off import OneOffSpec
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.plan.exec import format_command
from swarm.wire.messages.exec import FindFile, PortConnection

COMMAND_ARGS_MAX: Final = 100
"""The maximum number of command arguments that are examined. A record keeps fewer."""


class AuditTiming(Enum):
    """The point at which an authorized request is recorded."""

    TRANSACTION = auto()
    """The record is part of the request's transaction."""
    BEFORE = auto()
    """The record is committed before the request runs, because the request's effect is outside the store and so has no
    transaction.
    """
    NEVER = auto()
    """The request changes nothing and reveals no credential, so only a denial is recorded."""


@frozen
class AuditOperation:
    """The audit log's description of a request: its action, objects and timing."""

    action: str
    objects: tuple[str, ...] = ()
    detail: str = ""
    timing: AuditTiming = AuditTiming.TRANSACTION
    retention: Retention = Retention.CHANGES
    is_repetitive: bool = False
    """Whether one command sends this request many times, so that a recent record from the same client is enough."""


AuditRule: TypeAlias = Callable[[Any], AuditOperation]


def _format_object_names(kind: str, names: Iterable[str]) -> tuple[str, ...]:
    return tuple([f"{kind}/{name}" for name in names if name])


def _describe_store_change(action: str, *names: str, detail: str = "", is_dry_run: bool = False) -> AuditOperation:
    """Return the audit operation for a request that changes the store. The kind of the affected objects is taken from
    the first part of the action name.
    """
    timing = AuditTiming.NEVER if is_dry_run else AuditTiming.TRANSACTION
    return AuditOperation(
        action, _format_object_names(action.partition(".")[0], names), "dry run" if is_dry_run else detail, timing
    )


def _describe_certificate_change(action: str, *hosts: str) -> AuditOperation:
    """Describe a change to certificates. An argument that is not a valid host name is left out of the audit log,
    because it may be a private key that was passed by mistake.
    """
    return _describe_store_change(action, *[host for host in hosts if not find_host_problem(host)])


def _describe_host_change(action: str, *names: str, detail: str = "", is_dry_run: bool = False) -> AuditOperation:
    """Describe a change to a host, outside the store."""
    timing = AuditTiming.NEVER if is_dry_run else AuditTiming.BEFORE
    return AuditOperation(
        action, _format_object_names(action.partition(".")[0], names), "dry run" if is_dry_run else detail, timing
    )


def describe_access(action: str, *names: str, detail: str = "") -> AuditOperation:
    """Return the audit operation for a request that accesses a task or container, or reads a credential."""
    return AuditOperation(
        action, _format_object_names(action.partition(".")[0], names), detail, AuditTiming.BEFORE, Retention.ACCESS
    )


def describe_exec(kind: str, name: str, operation: object) -> AuditOperation:
    """Return the audit operation for a `RunExec` request in a `task` or a `container`. The environment is omitted
    because it often holds secrets.
    """
    match operation:
        case ExecSpec(command=command, user=user, privileged=is_privileged):
            options = "privileged: " * is_privileged + (f"as {user}: " if user else "")
            return describe_access(f"{kind}.exec", name, detail=options + format_command(command[:COMMAND_ARGS_MAX]))
        case OneOffSpec(command=command, entrypoint=entrypoint, user=user):
            text = format_command((*filter(None, entrypoint[:COMMAND_ARGS_MAX]), *command[:COMMAND_ARGS_MAX]))
            options = f"as {user}: " if user else ""
            return describe_access("service.one-off", name, detail=options + (text or "the service's command"))
        case FileCopySpec(path=path, is_written=is_written):
            return describe_access(f"{kind}.copy-{'in' if is_written else 'out'}", name, detail=path)
        case PortConnection(port=port, is_check=is_check):  # each command begins with a check, which is always recorded
            access = describe_access(f"{kind}.port-forward", name, detail=f"port {port}")
            return evolve(access, is_repetitive=not is_check)
        case FindFile(path=path):  # one step of a file copy
            return AuditOperation(f"{kind}.stat", _format_object_names(kind, [name]), path, AuditTiming.NEVER)
        case VolumeArchiveSpec(action=ArchiveAction.STAT, path=path):
            return AuditOperation("volume.stat", _format_object_names("volume", [name]), path, AuditTiming.NEVER)
        case VolumeArchiveSpec(action=ArchiveAction.IMPORT, is_confirmed=is_confirmed):
            return _describe_host_change("volume.import", name, detail="may replace data" * is_confirmed)
        case VolumeArchiveSpec(action=action, path=path):
            return describe_access(f"volume.{action}", name, detail=path)
    return describe_access(f"{kind}.connect-engine", name)


def _describe_user_change(request: Any) -> AuditOperation:
    parts = [
        request.access is not None and f"role {request.access.name.lower()}",
        request.stacks and f"stacks {','.join(request.stacks[:COMMAND_ARGS_MAX])}",
        request.stacks == () and not request.is_new and "no stacks",
        request.has_power and "host privileges granted",
        request.has_power is False and not request.is_new and "host privileges withdrawn",
        request.quota is not None and "quota changed",
        request.revokes and "logins revoked",
        request.invites and "invited",
    ]
    action = "user.create" if request.is_new else "user.update"
    return _describe_store_change(
        action, request.name, detail="; ".join(part for part in parts if isinstance(part, str))
    )


def _describe_node_change(request: Any) -> AuditOperation:
    spec = request.spec
    return _describe_store_change(
        "node.update", request.id, detail=f"{spec.desired_role.name}, {spec.availability.name}".lower()
    )


def _join_details(parts: Mapping[str, object]) -> str:
    """Return the keys whose values are true, separated by semicolons."""
    return "; ".join(text for text, applies in parts.items() if applies)


def _describe_target_change(verb: str, name: str, detail: str = "", *, is_dry_run: bool = False) -> AuditOperation:
    """Describe a request about a backup target. An invalid name is left out, because it may be a URL with credentials."""
    names = filter(is_target_name, [name])
    return _describe_store_change(f"backup-target.{verb}", *names, detail=detail, is_dry_run=is_dry_run)


def _describe_target_update(request: Any) -> AuditOperation:
    credentials = request.environment, request.ssh_key, request.known_hosts, request.ca_certificate
    settings = request.cluster_schedule, request.cluster_keep, request.check_schedule
    parts = {
        "address changed": request.url is not None,
        "credentials changed": any(value is not None for value in credentials),
        "schedule or retention changed": any(value is not None for value in settings),
        "read-only" if request.is_read_only else "read-write": request.is_read_only is not None,
        "forced": request.force,
    }
    return _describe_target_change("update", request.name, _join_details(parts))


def _describe_backup_policy_change(request: Any) -> AuditOperation:
    parts = {
        "backups stopped": request.target == "",
        f"to {request.target}": is_target_name(request.target or ""),
        "schedule changed": request.schedule is not None,
        "retention changed": request.keep is not None,
    }
    return _describe_store_change("volume.set-backup", request.name, detail=_join_details(parts))


def _describe_restore(request: Any) -> AuditOperation:
    parts = {
        f"backup {request.snapshot}": request.snapshot,
        "backup selected by time": request.at is not None,
        f"as {request.new_name}": request.new_name,
        f"on {request.node}": request.node,
        "confirmed": request.is_confirmed,
    }
    return _describe_store_change("volume.restore", request.name, detail=_join_details(parts))


def _describe_credential_request(kind: str, is_rotated: bool, *names: str) -> AuditOperation:
    return _describe_store_change(f"{kind}.rotate", *names) if is_rotated else describe_access(f"{kind}.read", *names)


AUDIT_RULES: Final[Mapping[str, AuditRule]] = {
    # An invalid webhook name may be a URL, which is a secret.
    "alerts.add_webhook": lambda m: _describe_store_change("webhook.create", *filter(is_webhook_name, [m.name])),
    "alerts.remove_webhooks": lambda m: _describe_store_change("webhook.remove", *filter(is_webhook_name, m.names)),
    "certificates.set": lambda m: _describe_certificate_change("certificate.set", m.host),
    "certificates.remove": lambda m: _describe_certificate_change("certificate.remove", *m.hosts),
    "certificates.renew": lambda m: _describe_certificate_change("certificate.renew", m.host),
    "alerts.test_webhooks": lambda m: _describe_host_change("webhook.test", *filter(is_webhook_name, m.names)),
    "backups.add_target": lambda m: _describe_target_change(
        "create", m.name, "read-only" * m.is_read_only, is_dry_run=m.plan_only
    ),
    "backups.back_up_volume": lambda m: _describe_store_change("volume.backup", m.name),
    "backups.remove_target": lambda m: _describe_target_change("remove", m.name),
    "backups.set_policy": _describe_backup_policy_change,
    "backups.start_operations": lambda m: _describe_target_change("run", m.name, m.kind.value),
    "backups.update_target": _describe_target_update,
    "ca.join": lambda m: _describe_store_change("node.join"),
    "control.backup": lambda m: describe_access("cluster.backup"),
    "control.cluster.update": lambda m: _describe_store_change("cluster.update"),
    "control.node.fence": lambda m: _describe_store_change("node.fence", m.who),
    "control.node.remove": lambda m: _describe_store_change("node.remove", m.who, detail="forced" * m.force),
    "control.node.rotate_keys": lambda m: _describe_store_change("node.rotate-keys", *m.names),
    "control.node.update": _describe_node_change,
    "control.run.start": lambda m: _describe_store_change("service.run", m.who),
    "control.service.create": lambda m: _describe_store_change("service.create", m.spec.name, is_dry_run=m.plan_only),
    "control.service.remove": lambda m: _describe_store_change("service.remove", m.who),
    "control.service.rollback": lambda m: _describe_store_change("service.rollback", m.who),
    "control.service.update": lambda m: _describe_store_change("service.update", m.id, is_dry_run=m.plan_only),
    "control.token": lambda m: _describe_credential_request("token", m.rotate, m.role.name.lower()),
    "control.unlock_key": lambda m: _describe_credential_request("unlock-key", m.rotate),
    "drills.start": lambda m: _describe_host_change(
        "node.drill", m.node_id, detail=f"{m.seconds:g} s", is_dry_run=m.is_tried
    ),
    "driver-volumes.create": lambda m: _describe_store_change("volume.create", m.spec.name),
    "driver-volumes.update": lambda m: _describe_store_change("volume.update", m.name),
    "exec.run": lambda m: describe_exec("task", m.who, m.wanted),
    "files.create": lambda m: _describe_store_change(f"{m.kind}.create", m.name),
    "files.remove": lambda m: _describe_store_change(f"{m.kind}.remove", *m.names),
    "files.update": lambda m: _describe_store_change(f"{m.kind}.update", m.name, is_dry_run=m.plan_only),
    "images.create_login": lambda m: _describe_store_change("registry.login", m.host),
    "images.offer": lambda m: _describe_host_change("image.offer", m.image),
    "images.prune": lambda m: _describe_host_change("image.prune", is_dry_run=m.plan_only),
    "images.prune_all": lambda m: _describe_host_change("image.prune", detail="all", is_dry_run=m.plan_only),
    "images.remove": lambda m: _describe_host_change("image.remove", *m.images),
    "images.renew_login": lambda m: _describe_store_change("registry.renew-login", m.host),
    "images.spread": lambda m: _describe_host_change("image.distribute", m.digest),
    "networks.create": lambda m: _describe_store_change("network.create", m.name),
    "networks.remove": lambda m: _describe_store_change("network.remove", *m.names),
    "node.leave": lambda m: _describe_host_change("node.leave", detail="forced" * m.force),
    "node.stop": lambda m: _describe_host_change("node.stop"),
    "one-off.remove": lambda m: _describe_store_change("task.remove", m.who),
    "people.login": lambda m: _describe_store_change(LOGIN_ACTION),
    "people.remove": lambda m: _describe_store_change("user.remove", *m.names),
    # Even a viewer can renew at will, so renewals must not use the space reserved for exec and file copy records.
    "people.renew": lambda m: evolve(describe_access("user.renew-login"), retention=Retention.REJECTIONS),
    "people.token.create": lambda m: _describe_store_change("user.create-token", m.name, detail=m.description),
    "people.token.revoke": lambda m: _describe_store_change(
        "user.revoke-token", m.name, detail=" ".join(m.ids[:COMMAND_ARGS_MAX])
    ),
    "people.write": _describe_user_change,
    "rebalancer.begin": lambda m: _describe_store_change("service.rebalance", m.service),
    "rebalancer.call_off": lambda m: _describe_store_change("task.cancel-move", m.task_id),
    "root.rotate": lambda m: _describe_store_change("ca.rotate"),
    "stacks.deploy": lambda m: _describe_store_change("stack.deploy", m.declaration.name, is_dry_run=m.plan_only),
    "stacks.remove": lambda m: _describe_store_change("stack.cancel" if m.keeps_history else "stack.remove", m.name),
    "stacks.rollback": lambda m: _describe_store_change("stack.rollback", m.name, is_dry_run=m.plan_only),
    "token.create": lambda m: _describe_store_change("token.create", detail=f"for a {m.role.name.lower()}"),
    "token.remove": lambda m: _describe_store_change("token.remove", *m.ids),
    "uploads.open": lambda m: _describe_host_change("image.upload", m.name, detail=m.image_id, is_dry_run=m.plan_only),
    "restores.cancel": lambda m: _describe_store_change("volume.cancel-restore", m.name),
    "restores.confirm": lambda m: _describe_store_change("volume.confirm-restore", m.name),
    "restores.start": _describe_restore,
    "volumes.copies": lambda m: _describe_store_change("volume.set-replicas", m.name),
    "volumes.move": lambda m: _describe_store_change("volume.move", m.name, detail=f"to {m.node}"),
    "volumes.promote": lambda m: _describe_store_change("volume.promote", m.name),
    "volumes.prune": lambda m: _describe_store_change("volume.prune", m.name, is_dry_run=m.is_dry_run),
    "volumes.prune_anonymous": lambda m: _describe_host_change("volume.prune", m.name, is_dry_run=m.is_dry_run),
    "volumes.remove": lambda m: _describe_store_change("volume.remove", *m.names),
    "volumes.update": lambda m: _describe_store_change("volume.update", m.name),
}
"""The rules for requests that are recorded, by tag."""

DENIALS_ONLY_TAGS: Final = frozenset("""
    alerts.list alerts.list_webhooks certificates.list
    backups.follow_operation backups.list backups.list_targets control.recovery.get restores.get
    agent.check_leave audit.read ca.renew_expired ca.root control.cluster.get control.cluster.watch control.events
    control.foresee control.logs control.names control.node.get control.node.list control.node.progress control.service.get
    control.service.history control.service.list control.service.progress control.service.why control.task.get
    control.task.list docker.connect doctor.examine drills.report examiner.examine files.get files.list files.read
    images.inspect_registry images.list images.origin images.resolve networks.get networks.list node.status node.unlock
    people.list people.whoami people.token.exchange
    traffic.get traffic.logs
    rebalancer.plan root.get root.progress scaling.usage token.list volumes.get volumes.list volumes.list_directories
    volumes.list_anonymous
    losses.cluster_retention losses.node_removal losses.promotion
    losses.service_removal losses.service_rollback losses.volume_retention
    routes.list routes.progress
    stacks.history stacks.progress stacks.upload
    images.lookup uploads.chunk uploads.complete
""".split())  # noqa: SIM905  # fmt: skip
"""The tags of requests that are recorded only when denied: all reads, and a few others.

`docker.connect` only tunnels requests, which are recorded individually. `ca.renew_expired` is sent by daemons.
`people.token.exchange` precedes every command that uses an access token, and changes nothing.
`uploads.chunk` and `uploads.complete` continue an upload, which is recorded when it is opened.
`node.unlock` only affects a locked manager, which can reach neither its own log nor the leader.
"""

INTERNAL_MESSAGE_TAGS: Final = frozenset("""
    agent.logs audit.submit ca.renew ca.retire control.note_program dispatcher.authorize_image dispatcher.await_departure
    dispatcher.confirm_networks dispatcher.describe dispatcher.find_gone dispatcher.get_file dispatcher.heartbeat dispatcher.leave
    dispatcher.leave_warnings dispatcher.open_session dispatcher.renew_lease dispatcher.report dispatcher.usage
    drills.stand_still drivers.answer drivers.begin drivers.confirm drivers.follow drivers.released examiner.relay
    examiner.relay_services examiner.relay_ways examiner.try_services examiner.try_ways examiner.waits_for_key exec.input
    exec.run_there images.find images.follow images.login images.needed images.survey images.trouble images.unused
    people.usage.get people.usage.record
    images.assign_upload images.publish_upload uploads.chunk_there uploads.complete_there uploads.open_there
    log_relay.read raft.bulk raft.join raft.leave raft.messages volumes.admit volumes.copied volumes.directories
    volumes.follow volumes.kept volumes.measure volumes.order_failed volumes.recovered volumes.relay_measure
    volumes.commit_import volumes.set_aside volumes.data_mounts volumes.delete_anonymous volumes.relay_delete
    volumes.orphaned_mounts
    backups.follow_jobs backups.report_progress backups.report_result
    ingress.confirm ingress.follow
    one-off.create one-off.lease
    traffic.node.counters traffic.node.logs
""".split())  # noqa: SIM905  # fmt: skip
"""The tags of messages between daemons. Such a message is audited only if it is denied because of the sender's role."""


def describe_request(tag: str, message: object) -> AuditOperation:
    """Return the audit operation for a request. `message` is None if the request was rejected before it was decoded."""
    rule = AUDIT_RULES.get(tag)
    if rule is not None and message is not None:
        return rule(message)
    if rule is not None:
        return AuditOperation(tag)
    name = getattr(message, "who", "") or getattr(message, "name", "")
    kind = getattr(message, "kind", "object")
    return AuditOperation(tag, _format_object_names(kind, [name]), timing=AuditTiming.NEVER)
