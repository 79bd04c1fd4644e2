"""Checks that docs/reference/permissions.md matches the declarations in the code. `--rewrite` regenerates its tables.

This file only says what users call each request and each restricted setting. The roles come from `@allow`, the audit
actions from `@audited`, and the privileges from applying the allow-list to an example of each setting.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import MagicMock

import attrs

import swarm.wire.messages.all  # noqa: F401  # declares every message
from swarm.actors.control.user_permissions import REQUEST_ALLOW_LIST, RESTRICTION_RULES
from swarm.ca.identity import PeerRole
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.model import specs
from swarm.model.access import values
from swarm.model.access.field_rules import AccessContext, FieldRuleKind
from swarm.model.access.privileges import ROOT_EQUIVALENT_PRIVILEGES, Privilege
from swarm.model.access.table import SPEC_FIELD_RULES
from swarm.model.one_off import OneOffSpec
from swarm.model.states import FileKind, MountType
from swarm.model.volumes.archives import ArchiveAction, VolumeArchiveSpec
from swarm.wire import permissions
from swarm.wire.audit_rules import AuditTiming, describe_request
from swarm.wire.messages.exec import EngineConnection, PortConnection
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile
from swarm.wire.registry import LOCAL_ONLY, WireMessage, list_declarations
from tests.commands.test_pages import parse
from tests.commands.test_reference import format_paragraphs, format_table
from tests.manual.tables import check_page, format_names

REQUESTS = {
    it.cls.__name__: it
    for it in list_declarations()
    if it.cls.__module__.startswith("swarm.") and it.roles & {PeerRole.LOCAL, PeerRole.PERSON}
}
COMMANDS = {
    "stack ls": "ListServices",
    "stack ps": "ListTasks",
    "stack logs": "FollowLogs",
    "stack history": "ListReleases",
    "stack export": "ListServices ListVolumes",
    "stack deploy": "DeployStack UploadStackFragment WatchRelease WatchRoutes LocatePaths ListPathRecords CheckPathCopy",
    "stack rollback": "RollbackStack CountRequestOutcomes",
    "stack rm": "RemoveStack",
    "svc ls": "ListServices",
    "svc ps": "ListTasks",
    "svc inspect": "GetService",
    "svc logs": "FollowLogs",
    "svc why": "ExplainService",
    "svc history": "ListRevisions",
    "svc create": "CreateService WatchService LookUpImage FindNewerImage",
    "svc update": "UpdateService",
    "svc restart": "UpdateService",
    "svc scale": "UpdateService",
    "svc rollback": "RollbackService PreviewServiceRollback",
    "svc run": "StartJobRun",
    "svc rm": "RemoveService PreviewServiceRemoval",
    "task ls": "ListTasks GetUsage",
    "task inspect": "GetTask",
    "task rm": "RemoveOneOffTask",
    "secret ls": "ListFiles",
    "secret create": "CreateFile",
    "secret update": "UpdateFile",
    "secret rm": "RemoveFiles",
    "config ls": "ListFiles",
    "config inspect": "InspectFile",
    "config cat": "ReadConfig",
    "config create": "CreateFile",
    "config update": "UpdateFile",
    "config rm": "RemoveFiles",
    "volume ls": "ListVolumes ListAnonymousVolumes",
    "volume inspect": "InspectVolume ListVolumeDirectories",
    "volume create": "CreateCsiVolume",
    "volume update": "SetVolumeReplication SetBackupPolicy UpdateCsiVolume PreviewVolumeRetention",
    "volume update --home": "UpdateVolume",
    "volume backup": "BackUpVolume FollowBackupOperation",
    "volume backups": "ListVolumeBackups",
    "volume restore": "RestoreVolume InspectRestore ConfirmRestore CancelRestore PromoteDirectory PreviewPromotion",
    "volume verify": "VerifyBackup InspectVerification CancelVerification",
    "volume export": "RunExec",
    "volume import": "RunExec",
    "volume rm": "RemoveVolumes",
    "volume move": "MoveVolume",
    "volume prune": "PruneDirectories PruneAnonymousVolume",
    "network ls": "ListNetworks",
    "network inspect": "InspectNetwork",
    "network create": "CreateNetwork",
    "network rm": "RemoveNetworks",
    "route ls": "ListRoutes",
    "route logs": "GetAccessLog",
    "route maintenance": "SetMaintenance",
    "cert ls": "ListCertificates",
    "cert set": "SetCertificate",
    "cert renew": "RenewCertificate",
    "cert rm": "RemoveCertificates",
    "image ls": "ListImages",
    "image push": "UploadImage SendLayerChunk CompleteUpload SpreadImage",
    "image rm": "RemoveImages",
    "image prune": "PruneImages PruneAllImages",
    "registry login": "CreateRegistryLogin RenewRegistryLogin",
    "node ls": "ListNodes",
    "node inspect": "GetNode",
    "node update": "UpdateNode PreviewNodeUpdate",
    "node drain": "UpdateNode PreviewNodeUpdate WatchDrain",
    "node pause": "UpdateNode",
    "node activate": "UpdateNode",
    "node promote": "UpdateNode",
    "node demote": "UpdateNode",
    "node fence": "FenceNode PreviewNodeUpdate PreviewNodeLoss RestoreFencedVolume",
    "node rotate-key": "RotateTunnelKeys",
    "node rm": "RemoveNode PreviewNodeRemoval PreviewNodeLoss",
    "cluster inspect": "GetCluster",
    "cluster update": "UpdateClusterSettings",
    "ca show": "GetRoot",
    "ca rotate": "RotateRoot WatchRoot",
    "token worker": "GetToken CreateToken",
    "token manager": "GetToken CreateToken",
    "token ls": "ListTokens",
    "token rm": "RemoveTokens",
    "user token": "CreateAccessToken",
    "user revoke": "RevokeAccessTokens",
    "user add": "WriteUser",
    "user update": "WriteUser",
    "user invite": "WriteUser",
    "user ls": "ListUsers",
    "user rm": "RemoveUsers",
    "alert status": "ListAlerts",
    "alert add": "AddWebhook",
    "alert ls": "ListWebhooks",
    "alert test": "SendTestAlert",
    "alert rm": "RemoveWebhooks",
    "backup-target ls": "ListBackupTargets",
    "backup-target add": "AddBackupTarget",
    "backup-target update": "UpdateBackupTarget PreviewClusterRetention",
    "backup-target backup": "StartTargetOperations",
    "backup-target check": "StartTargetOperations",
    "backup-target prune": "StartTargetOperations",
    "backup-target forget": "StartTargetOperations",
    "backup-target scan": "StartTargetOperations",
    "backup-target rm": "RemoveBackupTarget",
    "import compose": "FindComposeProject ReadProjectPath RunImportStep",
    "what-if": "RunWhatIf",
    "status": "GetNodeStatus",
    "stats": "GetClusterUsage GetUsageHistory",
    "doctor": "ExamineCluster",
    "events": "FollowEvents",
    "ui": "WatchCluster GetTraffic",
    "top": "WatchCluster",
    "docker-socket": "ConnectDocker",
    "exec": "RunExec",
    "run": "RunExec",
    "cp": "RunExec",
    "port-forward": "RunExec",
    "audit": "ReadAudit",
    "backup": "TakeBackup",
    "drill": "StartDrill GetDrill",
    "rebalance": "PlanRebalance StartTaskMove CancelTaskMove",
    "unlock-key": "GetUnlockKey",
    "stop": "StopNode",
    "leave": "LeaveCluster CheckLeave",
    "unlock": "UnlockNode",
}
"""The requests that do each command's work. A command needs the highest role among them."""
AUXILIARY_REQUESTS = """
    ExamineNode ExchangeAccessToken GetImageOrigin GetNames GetRecoveryStatus GetRootCertificate InspectRegistryImage
    JoinWithToken LogIn OfferImage RenewExpiredCertificate RenewLogin ReportManagerLocked ResolveImage WhoAmI
    CheckSshAccounts
"""
"""The requests that decide no command's role: they authenticate a client, or are optional steps."""
EXEC_OPERATIONS = (
    ExecSpec(("id",)),
    OneOffSpec(("id",)),
    FileCopySpec("/a", is_written=False),
    FileCopySpec("/a", is_written=True),
    PortConnection(80),
    EngineConnection(),
    *map(VolumeArchiveSpec, ArchiveAction),
)
SETTINGS = {
    "a service without an image": specs.ProcessSpec(("id",)),
    "bind mounts": specs.Mount("/a", "/etc", MountType.BIND),
    "volume options that mount a node's directory or disk": specs.Mount("/a", driver_options={"o": "bind"}),
    "NFS": specs.Mount("/a", driver_options={"type": "nfs"}),
    "CIFS without a login": specs.Mount("/a", driver_options={"type": "cifs", "device": "//nas/a"}),
    "volume plugins": specs.Mount("/a", driver="plugin"),
    "secret drivers": CreateFile(FileKind.SECRET, "a", b"", driver="vault"),
    "a CSI volume's `--handle`, and options beyond its disk class": specs.CsiVolumeSpec(
        "a", "driver", handle="1", options={"server": "nas"}, file_system="nfs", mount_options=("bind",)
    ),
    "`--privileged`": specs.Isolation(privileged=True),
    "`exec --privileged`": ExecSpec(("id",), privileged=True),
    "`--cap-add` beyond Docker's defaults": specs.ContainerSpec("a", cap_add=("SYS_ADMIN",)),
    "`--security-opt`, except `no-new-privileges`": specs.ContainerSpec("a", security_opt=("seccomp=unconfined",)),
    "`--runtime`, except gVisor and Kata": specs.Isolation(runtime="other"),
    "`host` for `--network`, `--pid`, `--ipc`, `--uts`, `--userns` or `--cgroupns`": specs.ContainerSpec(
        "a",
        network="host",
        pid="host",
        isolation=specs.Isolation(ipc="host", uts="host", userns="host", cgroupns="host"),
    ),
    "`--network container:NAME`": specs.Isolation(network_of="container:a"),
    "`--device`": specs.ContainerSpec("a", devices=("/dev/sda",)),
    "`--gpus`": specs.Isolation(gpus="all"),
    "`--runtime nvidia`": specs.Isolation(runtime="nvidia"),
    "`--device VENDOR/gpu=NAME`": specs.ContainerSpec("a", devices=("nvidia.com/gpu=0",)),
    "`--generic-resource gpu=N`": specs.GenericResource("gpu", 1),
    f"`--log-driver`, except {format_names(sorted(values.ALLOWED_LOG_DRIVERS))}": specs.TaskSpec(
        specs.ContainerSpec("a"), log_driver=specs.LogDriver("syslog")
    ),
    f"publishing another stack's port, or {', '.join(map(str, sorted(values.RESERVED_PORTS)))}": specs.Port(22, 22),
    "`--subnet` for IPv6 or outside the address pools": CreateNetwork("a", "192.0.2.0/24", subnet_ipv6="fd00::/64"),
    "`--autoscale-on` with a remote URL": specs.ScaleMetric(specs.MetricKind.URL, 1, "http://example.com/"),
    "most `--sysctl` settings outside Kubernetes' safe set": specs.ContainerSpec("a", sysctls={"kernel.msgmax": "1"}),
    "a negative `--oom-score-adj`": specs.ContainerSpec("a", oom_score_adj=-1),
    "`--ulimit` for `nice`, `rtprio` or `msgqueue`": specs.ContainerSpec("a", ulimits=("nice=1",)),
    "`--cap-add NET_RAW`": specs.ContainerSpec("a", cap_add=("NET_RAW",)),
    "tmpfs options such as `mpol`": specs.Mount("/a", type=MountType.TMPFS, options=("mpol=local",)),
}
"""An example of each setting that needs a host privilege."""


def list_requests(command: str) -> list[WireMessage]:
    return [REQUESTS[name] for name in COMMANDS[command].split()]


def format_roles() -> str:
    roles = sorted(permissions.UserRole)
    groups = defaultdict(lambda: {role: [] for role in roles})
    for command in COMMANDS:
        if not is_local(command):
            group, _, name = command.partition(" ")
            role = max(permissions.get_rule(it.cls).access for it in list_requests(command))
            groups[f"`{group}`" if name else "Others"][role].append(name or group)
    rows = [(group, *map(format_names, by_role.values())) for group, by_role in groups.items()]
    return format_table(("Command", *(role.name.title() for role in roles)), rows)


def is_local(command: str) -> bool:
    return any(it.roles == LOCAL_ONLY for it in list_requests(command))


def gives_credential(command: str) -> bool:
    return any(permissions.get_rule(it.cls).gives_credential for it in list_requests(command))


def format_commands(introduction: str, is_listed: Callable[[str], bool]) -> str:
    return format_paragraphs(f"{introduction}: {format_names(filter(is_listed, COMMANDS))}.")


def iter_variants(request: WireMessage) -> Iterator[SimpleNamespace]:
    """Yield stand-ins for a request, with each value of the fields that can select its audit action."""
    fields = attrs.fields(request.cls)
    usual = {
        it.name: MagicMock() if it.default is attrs.NOTHING or isinstance(it.default, attrs.Factory) else it.default
        for it in fields
    }
    usual |= {"name": "a", "host": "a", "seconds": 1}  # the fields that a rule parses or formats
    if request.tag.startswith("files."):
        changes = [{"kind": kind} for kind in FileKind]
    elif request is REQUESTS["RunExec"]:
        changes = [{"wanted": operation} for operation in EXEC_OPERATIONS]
    else:
        changes = [{}, *({it.name: not it.default} for it in fields if isinstance(it.default, bool))]
    return (SimpleNamespace(**usual | change) for change in changes)


def format_audit_actions() -> str:
    verbs = defaultdict(set)
    for request in REQUESTS.values():
        operations = [describe_request(request.tag, it) for it in iter_variants(request)]
        actions = [it.action for it in operations if it.timing is not AuditTiming.NEVER]
        assert actions or operations[0].action == request.tag, f"no variant of {request.tag} is recorded"
        for action in actions:
            kind, verb = action.split(".")
            verbs[kind].add(verb)
    rows = [(f"`{kind}`", format_names(sorted(verbs[kind]))) for kind in sorted(verbs)]
    return format_table(("Object", "Actions"), rows)


def format_privileges() -> str:
    settings = defaultdict(list)
    for text, example in SETTINGS.items():
        (privilege,) = {it.privilege for it in REQUEST_ALLOW_LIST.find_requirements(example, AccessContext())} - {None}
        settings[privilege].append(text)
    assert set(Privilege) - set(settings) == {Privilege.FOREIGN_VOLUMES, Privilege.CHOSEN_IMAGE}, "add it to SETTINGS"
    rows = [
        (f"`{it}`" + " (root)" * (it in ROOT_EQUIVALENT_PRIVILEGES), "; ".join(settings[it]))
        for it in Privilege
        if it in settings
    ]
    return format_table(("Privilege", "Needed for"), rows)


def iter_triggered_rules(example: object) -> Iterator[object]:
    """Yield the rules of the allow-list that require a privilege for a field that the example sets."""
    for name, rule in REQUEST_ALLOW_LIST.get_rules(type(example)).items():
        value = getattr(example, name)
        if rule.kind is FieldRuleKind.NESTED and attrs.has(type(value)):
            yield from iter_triggered_rules(value)
        elif value and any(it.privilege for it in rule.check(example, value, AccessContext())):
            yield rule


def test_permissions_reference_matches_the_declarations(golden: Callable[[str, str], None]) -> None:
    blocks = {
        "roles": format_roles(),
        "local-commands": format_commands("These commands work only on the node itself", is_local),
        "credential-commands": format_commands(
            "A token cannot obtain another credential, so it cannot run these commands", gives_credential
        ),
        "privileges": format_privileges(),
        "audit-actions": format_audit_actions(),
    }
    check_page(golden, "docs/reference/permissions.md", blocks)


def test_every_request_belongs_to_a_command() -> None:
    assert set(" ".join([*COMMANDS.values(), AUXILIARY_REQUESTS]).split()) == set(REQUESTS), "update COMMANDS"


def test_every_listed_command_exists() -> None:
    for command in COMMANDS:
        parse([*command.split(), "--help"])


def test_every_restricted_setting_has_an_example() -> None:
    triggered = {rule for example in SETTINGS.values() for rule in iter_triggered_rules(example)}
    missing = [
        name
        for rules in (*SPEC_FIELD_RULES.values(), RESTRICTION_RULES)
        for name, rule in rules.items()
        if rule.kind in (FieldRuleKind.PRIVILEGE, FieldRuleKind.LISTED_VALUES) and rule not in triggered
    ]
    assert missing == [], "add these fields to SETTINGS"
