"""The allow-list of reply fields, which defines what non-admin users see of each class. Pure.

`REPLY_FIELD_RULES` lists every field of every class that can occur in a reply to a viewer or deployer. Each field has
one of these rules:

- SHOWN: sent unchanged, except that nested objects are filtered by their own entries;
- WITHHELD: replaced by its empty value;
- a filter: a function that returns the visible part, or the very same object if nothing has to be hidden.

When you add a field, decide whether it can contain a credential or the name of a secret. Any text that quotes an error
or describes a change can, so it needs `filter_text`. `user_replies.py` applies the table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, NamedTuple, TypeAlias, TypeVar

from attrs import evolve

from swarm.executors.exec import FileStat
from swarm.model import specs
from swarm.model.alerts import Alert
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.policy import BackupPolicy, Retention
from swarm.model.backups.recovery import VolumeRecovery
from swarm.model.backups.repositories import Backup, OperationFailure
from swarm.model.cluster import Cluster, JoinTokens, ManagerLock, RootRotation
from swarm.model.cron.runs import JobRun
from swarm.model.hidden import HIDDEN_PLACEHOLDER, HIDDEN_REGISTRY_AUTH, redact_mount_passwords
from swarm.model.objects import (
    ClusterFile,
    ExecRecord,
    ManagerStatus,
    Network,
    Node,
    NodeStatus,
    PortStatus,
    Revision,
    Service,
    Task,
    TaskAddress,
    TaskStatus,
    UpdateStatus,
)
from swarm.model.one_off import OneOff
from swarm.model.placement_reasons import FilterRejection, TaskReason
from swarm.model.prefetch import PrefetchRequest, PrefetchResult
from swarm.model.reports.losses import DataLoss, PromotionPreview
from swarm.model.reports.progress import DrainProgress, ScaleStep, ServiceProgress
from swarm.model.reports.routes import RouteProblem, RouteProgress, RouteStatus
from swarm.model.reports.views import BackupStatus
from swarm.model.stacks import Release, ReleaseStep
from swarm.model.states import FileKind
from swarm.model.usage import TaskUsage
from swarm.model.users import Quota, QuotaUsage, User, owns_name
from swarm.model.volumes import local
from swarm.model.volumes.csi import CsiCall, CsiCallFailure, CsiClaim, CsiVolume, VolumeOwner
from swarm.model.volumes.inventory import AnonymousVolumeView
from swarm.model.volumes.local import (
    AwaitedNode,
    DataReplacement,
    DirectoryDeletion,
    RestoreVerification,
    Volume,
    VolumeMoveFailure,
    VolumePrimary,
)
from swarm.model.volumes.markers import Generation, VolumeDirectory, VolumeMarker, VolumePromotion
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION
from swarm.model.volumes.replicas import (
    LostVolumeData,
    ReplicationFailure,
    ReplicationPolicy,
    ReplicationRound,
    ReplicationState,
    VolumeFailover,
    VolumeReplica,
)
from swarm.plan import rebalance
from swarm.plan.backups.events import may_see_backup_event
from swarm.plan.cluster_events import ClusterEvent, EventSubject
from swarm.plan.doctor.facts import Finding
from swarm.plan.ingress.access_log import AccessLogLine
from swarm.plan.ingress.traffic import RouteTraffic
from swarm.plan.volumes.swap import ReplacedVolume, SwapPreview
from swarm.plan.what_if.results import (
    PredictedFailover,
    PredictedOutage,
    PredictedTask,
    PredictedVolumeMove,
    WhatIfResult,
)
from swarm.wire.messages.alerts import AlertList
from swarm.wire.messages.backup_jobs import JobProgress, OperationStatus
from swarm.wire.messages.backups import BackupTargetView, VolumeBackupView
from swarm.wire.messages.certificates import CertificateView
from swarm.wire.messages.control import (
    LogItem,
    NodeView,
    PlanLine,
    ServiceExplanation,
    ServiceView,
    ServiceWriteResult,
    SlotExplanation,
    TaskView,
)
from swarm.wire.messages.cron_runs import StartJobRunResult
from swarm.wire.messages.doctor import ExaminationProgress
from swarm.wire.messages.events import EventBatch
from swarm.wire.messages.exec import ExecOutput
from swarm.wire.messages.image_uploads import UploadTicket
from swarm.wire.messages.images import ImageView
from swarm.wire.messages.networks import CreateNetworkResult, NetworkDetails, NetworkNode, NetworkService, NetworkView
from swarm.wire.messages.node import MemberView, NodeStatusView, TaskLogLine
from swarm.wire.messages.overview import ClusterChanges, ReleaseSummary, VolumeSummary
from swarm.wire.messages.roots import RootView, RotationView, UnrotatedNode
from swarm.wire.messages.secrets import ConfigContent, FileConsumer, FileView, UpdateFileResult
from swarm.wire.messages.stacks import (
    DeployResult,
    ReleaseProgress,
    ReleaseView,
    RemoveStackResult,
    StackProblem,
    StackUpload,
    StepProgress,
)
from swarm.wire.messages.traffic import AccessLogPage, TrafficReport
from swarm.wire.messages.users import CreatedAccessToken, CredentialView, UserCertificate, UserView
from swarm.wire.messages.volume_restores import RestoreView
from swarm.wire.messages.volumes import DirectoryView, VolumeView

T = TypeVar("T")


class ReplyRecipient(NamedTuple):
    """The user who receives a reply, and the context of the value that is being filtered."""

    person: User
    known_names: frozenset[str] = frozenset()
    """Secret names from the user's own request, in lower case. Repeating them in an error discloses nothing."""
    is_owner: bool = False
    """Whether the enclosing service or volume belongs to the user's stacks."""


class Visibility(Enum):
    """The rules for a reply field that need no filter function."""

    SHOWN = "shown"
    WITHHELD = "withheld"


SHOWN, WITHHELD = Visibility.SHOWN, Visibility.WITHHELD
FieldFilter: TypeAlias = Callable[[ReplyRecipient, Any], Any]
ReplyFieldRule: TypeAlias = Visibility | FieldFilter

PUBLIC_EVENT_SUBJECTS = frozenset(
    {
        EventSubject.ALERT,
        EventSubject.CERTIFICATE,
        EventSubject.CLUSTER,
        EventSubject.NODE,
        EventSubject.SERVICE,
        EventSubject.TASK,
        EventSubject.NETWORK,
        EventSubject.CONFIG,
        EventSubject.JOB,
        EventSubject.RELEASE,
        EventSubject.VOLUME,
    }
)
"""The event subjects that every user can see. Events about secrets and backups are visible to the users of the owning
stack. All remaining events are visible only to admins.
"""

_SECRET_MENTION_PATTERN = re.compile(
    r"""(?: \bsecret(?:-add|-rm|[ ](?:create|update|rm|inspect|name))?[ ]['"]? | /secrets/ )
        (?= ([a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?) )""",
    re.VERBOSE,
)
"""Matches a secret's name in a message: `secret NAME`, `secret 'NAME'`, a flag or command in a hint, or a path."""
_NON_NAME_WORDS = frozenset({"and", "driver", "is", "ls", "name", "needs", "of", "or", "that", "with"})
"""Words that can follow "secret" in a message but are not the name of a secret."""
_WORD_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?")
_CREDENTIAL_KEY_REGEX = r"(?:pass(?:word|wd|phrase)?2?|secret|token|key)"
_CREDENTIAL_OPTION_PATTERN = re.compile(rf"(?<![a-z])({_CREDENTIAL_KEY_REGEX}=)(?:[^,]|,,)+", re.IGNORECASE)
"""A pattern that matches a credential in mount options. The match includes doubled commas, which the kernel treats as
part of a password.
"""
_CREDENTIAL_NAME_PATTERN = re.compile(rf"{_CREDENTIAL_KEY_REGEX}\Z", re.IGNORECASE)
_URL_USERINFO_PATTERN = re.compile(r"(?<=://)[^/@\s]+(?=@)")


def filter_text(recipient: ReplyRecipient, text: str) -> str:
    """Redact mount passwords and the names of other stacks' secrets from a note, warning or error message.

    Secret names are recognized by the surrounding words rather than looked up, because history entries can mention
    secrets that no longer exist.
    """
    if "secret" in text:
        names = (
            {name.casefold() for name in _SECRET_MENTION_PATTERN.findall(text)}
            - _NON_NAME_WORDS
            - recipient.known_names
        )
        if hidden := {name for name in names if not owns_name(recipient.person, name)}:
            # A secret driver's error may repeat the name without any context, so replace every occurrence.
            text = _WORD_PATTERN.sub(lambda word: HIDDEN_PLACEHOLDER if word[0].casefold() in hidden else word[0], text)
    return redact_mount_passwords(text)


def _filter_texts(recipient: ReplyRecipient, texts: tuple[str, ...]) -> tuple[str, ...]:
    return _keep_original_if_unchanged(texts, tuple([filter_text(recipient, text) for text in texts]))


def _filter_url(recipient: ReplyRecipient, url: str) -> str:
    return _keep_original_if_unchanged(url, _URL_USERINFO_PATTERN.sub(HIDDEN_PLACEHOLDER, url))


def _filter_urls(recipient: ReplyRecipient, urls: tuple[str, ...]) -> tuple[str, ...]:
    return _keep_original_if_unchanged(urls, tuple([_filter_url(recipient, url) for url in urls]))


def _filter_events(recipient: ReplyRecipient, events: tuple[ClusterEvent, ...]) -> tuple[ClusterEvent, ...]:
    """Drop the events that the user may not see. `user_replies.py` then filters the fields of the remaining events."""
    visible = [event for event in events if is_visible_event(recipient.person, event)]
    return events if len(visible) == len(events) else tuple(visible)


def is_visible_event(user: User, event: ClusterEvent) -> bool:
    """Return True if the user may see this event."""
    if event.subject == EventSubject.BACKUP:
        return may_see_backup_event(user, event.attributes)
    return event.subject in PUBLIC_EVENT_SUBJECTS or (
        event.subject == EventSubject.SECRET and owns_name(user, event.name)
    )


def is_visible_file(user: User, file: specs.FileReference | FileView | ClusterFile) -> bool:
    """Return True if the user may see the name of this secret or config."""
    return file.kind is FileKind.CONFIG or owns_name(user, file.name)


def _filter_file_references(
    recipient: ReplyRecipient, references: tuple[specs.FileReference, ...]
) -> tuple[specs.FileReference, ...]:
    return _keep_original_if_unchanged(
        references, tuple([use for use in references if is_visible_file(recipient.person, use)])
    )


def _filter_steps(recipient: ReplyRecipient, steps: tuple[ReleaseStep, ...]) -> tuple[ReleaseStep, ...]:
    """Hide the names of other stacks' secrets in the steps of a release."""
    visible = [
        evolve(step, name=HIDDEN_PLACEHOLDER)
        if step.kind == FileKind.SECRET and not owns_name(recipient.person, step.name)
        else step
        for step in steps
    ]
    return _keep_original_if_unchanged(steps, tuple(visible))


def _filter_secret_name(recipient: ReplyRecipient, name: str) -> str:
    return name if not name or owns_name(recipient.person, name) else HIDDEN_PLACEHOLDER


def _filter_secret_names(recipient: ReplyRecipient, secrets: dict[str, str]) -> dict[str, str]:
    visible = {key: name if owns_name(recipient.person, name) else HIDDEN_PLACEHOLDER for key, name in secrets.items()}
    return _keep_original_if_unchanged(secrets, visible)


def _filter_options(recipient: ReplyRecipient, options: dict[str, str]) -> dict[str, str]:
    """Hide the credentials in the driver options of another stack's service or volume."""
    if recipient.is_owner or not options:
        return options
    visible = {
        key: HIDDEN_PLACEHOLDER if _CREDENTIAL_NAME_PATTERN.search(key) else _hide_credentials(value)
        for key, value in options.items()
    }
    return _keep_original_if_unchanged(options, visible)


def _filter_volume_options(recipient: ReplyRecipient, options: dict[str, str]) -> dict[str, str]:
    """Hide credentials as `_filter_options` does. Also hide the name of the secret that holds a network share's
    credentials, if another stack owns that secret.
    """
    options = _filter_options(recipient, options)
    if CREDENTIALS_OPTION in options and not owns_name(recipient.person, options[CREDENTIALS_OPTION]):
        return {**options, CREDENTIALS_OPTION: HIDDEN_PLACEHOLDER}
    return options


def _filter_mount_options(recipient: ReplyRecipient, options: tuple[str, ...]) -> tuple[str, ...]:
    return (
        options if recipient.is_owner else _keep_original_if_unchanged(options, tuple(map(_hide_credentials, options)))
    )


def _hide_credentials(value: str) -> str:
    return _URL_USERINFO_PATTERN.sub(
        HIDDEN_PLACEHOLDER, _CREDENTIAL_OPTION_PATTERN.sub(rf"\1{HIDDEN_PLACEHOLDER}", value)
    )


def _mask_value(recipient: ReplyRecipient, text: str) -> str:
    """Mask a value, revealing only whether it is set."""
    return text and HIDDEN_PLACEHOLDER


def _mask_registry_credentials(recipient: ReplyRecipient, login: str) -> str:
    return login and HIDDEN_REGISTRY_AUTH


def _mask_values(recipient: ReplyRecipient, values: dict[str, str]) -> dict[str, str]:
    return _keep_original_if_unchanged(values, dict.fromkeys(values, HIDDEN_PLACEHOLDER))


def _keep_original_if_unchanged(original: T, filtered: T) -> T:
    """Return `original` if filtering changed nothing, so that the enclosing objects need not be rebuilt."""
    return original if filtered == original else filtered


def _build_field_rules(visible_fields: str, /, **field_rules: ReplyFieldRule) -> Mapping[str, ReplyFieldRule]:
    """Build a class's entry in the reply allow-list. `visible_fields` is a space-separated list of the fields that are
    shown unchanged, and `field_rules` gives the rule for each remaining field.
    """
    return {**dict.fromkeys(visible_fields.split(), SHOWN), **field_rules}


# The snapshots of a volume's replicas are named after their transfer tokens, so they are masked like the tokens. The
# `token` of a generation is only an identifier.
REPLY_FIELD_RULES: Mapping[type, Mapping[str, ReplyFieldRule]] = {
    # Service specs
    specs.ServiceSpec: _build_field_rules(
        "name task mode labels update rollback ports replace_after_s endpoint_mode after schedule autoscale "
        "at_most_one confinement time_limit_s routes image_platforms"
    ),
    specs.Route: _build_field_rules(
        "host port path protocol share auth_number allow redirect has_tls hidden_port", auth=_filter_secret_name
    ),
    specs.TaskSpec: _build_field_rules(
        "runtime resources restart placement log_driver force_update networks", files=_filter_file_references
    ),
    specs.ProcessSpec: _build_field_rules("command env dir user stop_signal stop_grace_s health"),
    specs.HealthCheck: _build_field_rules("test interval_s timeout_s retries start_period_s start_interval_s"),
    specs.ContainerSpec: _build_field_rules(
        "image command args env dir user groups hostname labels mounts network stop_signal stop_grace_s tty "
        "open_stdin read_only init hosts cap_add cap_drop sysctls ulimits health security_opt pid dns dns_search "
        "dns_options oom_score_adj devices isolation cpuset",
        registry_auth=_mask_registry_credentials,
    ),
    specs.Mount: _build_field_rules(
        "target source type read_only driver labels tmpfs_size_bytes tmpfs_mode options subpath writers",
        driver_options=_filter_volume_options,
    ),
    specs.Isolation: _build_field_rules(
        "privileged ipc userns cgroupns uts runtime gpus network_of gpu_driver gpu_capabilities"
    ),
    specs.GenericSpec: _build_field_rules("kind payload"),
    specs.ResourceRequirements: _build_field_rules("limits reservations pids_limit swap_bytes"),
    specs.Resources: _build_field_rules("nano_cpus memory_bytes generic"),
    specs.GenericResource: _build_field_rules("kind amount items"),
    specs.RestartPolicy: _build_field_rules("condition delay_s max_attempts window_s is_delay_chosen"),
    specs.Placement: _build_field_rules("constraints preferences platforms max_replicas"),
    specs.ImagePlatforms: _build_field_rules("digest platforms"),
    specs.Platform: _build_field_rules("architecture os"),
    specs.LogDriver: _build_field_rules("name", options=_filter_options),
    specs.FileReference: _build_field_rules("kind name number target uid gid mode"),
    specs.NetworkAttachment: _build_field_rules("name aliases"),
    specs.Replicated: _build_field_rules("replicas"),
    specs.Global: _build_field_rules(""),
    specs.ReplicatedJob: _build_field_rules("max_concurrent total_completions"),
    specs.GlobalJob: _build_field_rules(""),
    specs.UpdateConfig: _build_field_rules("parallelism delay_s failure_action monitor_s max_failure_ratio order"),
    specs.Port: _build_field_rules("target published protocol mode name address is_mode_open is_assigned"),
    specs.Dependency: _build_field_rules("service condition healthy is_required is_followed"),
    specs.CronSchedule: _build_field_rules("times time_zone overlap deadline_s is_paused"),
    specs.Autoscale: _build_field_rules("replicas_min replicas_max metrics"),
    specs.ScaleMetric: _build_field_rules("measure target source"),
    specs.Confinement: _build_field_rules("stack other_stacks granted capped"),
    # Services and tasks
    ServiceView: _build_field_rules(
        "service running desired completed addresses keeps_failing has_exclusive_data", set_aside=filter_text
    ),
    Service: _build_field_rules(
        "id spec revision previous update_status job_iteration last_execution created_at updated_at version numbers "
        "route_ranks guest_hosts "
        "runs due_after is_dormant waived_iteration"
    ),
    JobRun: _build_field_rules(
        "number state due_at started_at ended_at exit_code by times missed_nodes", note=filter_text
    ),
    UpdateStatus: _build_field_rules(
        "state started_at completed_at total failed is_image_missing checked_revision",
        message=filter_text,
        waits_for=filter_text,
        dependency_failure=filter_text,
    ),
    TaskAddress: _build_field_rules("network address address_ipv6"),
    ServiceExplanation: _build_field_rules("view slots scaled routes", notes=_filter_texts),
    SlotExplanation: _build_field_rules("task placed", text=filter_text, advice=filter_text, nodes=_filter_texts),
    TaskView: _build_field_rules("task service_name node_name image name set_aside usage is_node_down"),
    Task: _build_field_rules(
        "id service_id revision slot node_id desired status created_at job_iteration generic reason version origin "
        "restarts start_after last_program prefetch one_off",
        waits_for=filter_text,
    ),
    TaskStatus: _build_field_rules(
        "state at exit_code pid handle ports applied_at running_at addresses published_at hostname image_volumes prefetch",
        writer_conflict=WITHHELD,
        message=filter_text,
        error=filter_text,
    ),
    PrefetchRequest: _build_field_rules("id image", registry_auth=_mask_registry_credentials),
    PrefetchResult: _build_field_rules("id state", error=filter_text),
    PortStatus: _build_field_rules("target published protocol"),
    TaskReason: _build_field_rules("code blocked previous_task", text=filter_text, made=filter_text),
    FilterRejection: _build_field_rules("filter nodes examples", text=filter_text),
    OneOff: _build_field_rules("by renewals", text=filter_text),
    ExecRecord: _build_field_rules("at by", text=filter_text),
    TaskUsage: _build_field_rules("task_id cpus memory_bytes answers"),
    ScaleStep: _build_field_rules("at", text=filter_text),
    Revision: _build_field_rules(
        "service_id number spec created_at author version has_cluster_image release", note=filter_text
    ),
    Release: _build_field_rules(
        "stack number kind author created_at message phase result finished_at version failed_service failed_task "
        "on_failure timeout_s restores phase_at",
        changes=_filter_steps,
        rollback_steps=_filter_steps,
        error=filter_text,
        parts=WITHHELD,
    ),
    ReleaseStep: _build_field_rules("verb kind name stage after", text=filter_text),
    ReleaseView: _build_field_rules("release by"),
    ReleaseProgress: _build_field_rules("release services has_started", text=filter_text),
    StepProgress: _build_field_rules("name progress"),
    DeployResult: _build_field_rules(
        "problems release restores unfinished losses", steps=_filter_steps, warnings=_filter_texts, notes=_filter_texts
    ),
    StackUpload: _build_field_rules("id"),
    RemoveStackResult: _build_field_rules("had_releases"),
    StackProblem: _build_field_rules("code", text=filter_text, hint=filter_text),
    ServiceProgress: _build_field_rules(
        "service_id mode desired running converged failed removed stopping failed_task can_return failed_job is_refused began_at",
        text=filter_text,
        blocked=_filter_texts,
        last_error=filter_text,
        hopeless=filter_text,
        notes=_filter_texts,
    ),
    RouteStatus: _build_field_rules(
        "host path service url state certificate certificate_expires_at has_custom_certificate port redirect share problems"
    ),
    RouteProblem: _build_field_rules("kind severity node", text=filter_text),
    RouteProgress: _build_field_rules(
        "is_serving urls omitted_urls problems omitted_problems",
        waits_for=filter_text,
        failure=filter_text,
        terms=filter_text,
    ),
    ServiceWriteResult: _build_field_rules("service plan left_out losses", warnings=_filter_texts),
    DataLoss: _build_field_rules("kind name needs_confirmation", text=filter_text),
    PlanLine: _build_field_rules("verb slot node_name", text=filter_text),
    StartJobRunResult: _build_field_rules("service number"),
    # Nodes
    NodeStatusView: _build_field_rules(
        "version node_id cluster_id hostname role state pid state_dir listen_address advertise_address managers "
        "executors certificate_expires_at tasks_running leader term commit_index applied_index members last_index "
        "last_term registered_through has_lost http_address is_locked",
        notes=_filter_texts,
    ),
    MemberView: _build_field_rules("raft_id node_id address leader reachable match_index learner", problem=filter_text),
    NodeView: _build_field_rules("node leader reachable applied_index lag tasks"),
    Node: _build_field_rules(
        "id spec role description status manager certificate_serial certificate_expires_at created_at version number "
        "tunnel_generation changed_at changed_by fenced_at volume_report"
    ),
    specs.NodeSpec: _build_field_rules("labels desired_role membership availability refuses stops_stuck"),
    specs.NodeDescription: _build_field_rules(
        "hostname platform resources executors engine_version engine_labels plugins certificate_issuer version silent "
        "tunnel_keys refused_ports closed_ports lacks images images_port refuses devices drivers guests swarm_version "
        "low_disks proxy_error refused_certificates has_outdated_proxy gpus gpu_vendors cdi_devices"
    ),
    specs.Gpu: _build_field_rules("name vendor files groups"),
    specs.DiskSpace: _build_field_rules("path size_bytes free_bytes inodes free_inodes"),
    specs.TunnelKey: _build_field_rules("generation public"),
    specs.HostedImage: _build_field_rules("digest name size_bytes platform names"),
    specs.SharedName: _build_field_rules("name shared_at is_uploaded deployer"),
    specs.StandaloneContainer: _build_field_rules("id network names address address_ipv6"),
    NodeStatus: _build_field_rules("state address since", message=filter_text),
    ManagerStatus: _build_field_rules("raft_id address"),
    DrainProgress: _build_field_rules("node_id remaining converged migrating left_behind", blocked=_filter_texts),
    # Volumes
    specs.CsiPluginDescription: _build_field_rules(
        "name node_name volumes_max topology has_controller creates attaches", problem=filter_text
    ),
    specs.Topology: _build_field_rules("segments"),
    AnonymousVolumeView: _build_field_rules(
        "name node_id node stack service slot target content is_in_use last_used_at is_disposable can_expire expires_at"
    ),
    VolumeView: _build_field_rules(
        "volume services backups made",
        homes=_filter_texts,
        move=filter_text,
        trouble=filter_text,
        problem=filter_text,
        remedy=filter_text,
    ),
    Volume: _build_field_rules(
        "name homes created_at version move copies directories verification move_failure deletions is_unlisted "
        "removed_id changed_at backup recovery replacements"
    ),
    DataReplacement: _build_field_rules("id token is_restore promoted_with_group"),
    PromotionPreview: _build_field_rules("promoted unchanged"),
    VolumePrimary: _build_field_rules("node_id hostname is_given_up generation promotion is_extra"),
    Generation: _build_field_rules("volume_id number token ancestors includes"),
    VolumePromotion: _build_field_rules("source location token", error=filter_text),
    local.VolumeMove: _build_field_rules(
        "source target step started_at is_drain is_whole successor deadline", ticket=_mask_value, error=filter_text
    ),
    ReplicationState: _build_field_rules("rule kept round recovery lost failure"),
    ReplicationPolicy: _build_field_rules("count every_s on_loss max_age_s"),
    VolumeReplica: _build_field_rules("node_id hostname at paused_s", moment=_mask_value),
    ReplicationRound: _build_field_rules(
        "source target began_at", ticket=_mask_value, base=_mask_value, error=filter_text
    ),
    VolumeFailover: _build_field_rules("node_id began_at successor", moment=_mask_value, error=filter_text),
    LostVolumeData: _build_field_rules("node_id hostname name is_set_aside token", error=filter_text),
    ReplicationFailure: _build_field_rules("at", error=filter_text),
    VolumeDirectory: _build_field_rules("volume marker set_aside_as is_empty size_bytes written_at node_id"),
    VolumeMarker: _build_field_rules("role generation successor snapshot_at", snapshot=_mask_value),
    RestoreVerification: _build_field_rules("awaited"),
    AwaitedNode: _build_field_rules("node_id hostname is_former_manager was_primary"),
    VolumeMoveFailure: _build_field_rules("target at count", error=filter_text),
    DirectoryDeletion: _build_field_rules("node_id location token is_forced", error=filter_text),
    CsiVolume: _build_field_rules(
        "number spec step handle size_bytes topologies claims call trouble created_at version owners",
        context=_mask_values,
    ),
    specs.CsiVolumeSpec: _build_field_rules(
        "name driver size_bytes size_bytes_max scope sharing required preferred labels availability file_system "
        "handle group file_owner",
        options=_filter_options,
        secrets=_filter_secret_names,
        mount_options=_filter_mount_options,
    ),
    CsiClaim: _build_field_rules("node_id hostname node_name step trouble", context=_mask_values, error=filter_text),
    CsiCallFailure: _build_field_rules("code tries next_at node_id", text=filter_text),
    CsiCall: _build_field_rules("node_id claim", ticket=_mask_value),
    VolumeOwner: _build_field_rules("service slot node_id"),
    DirectoryView: _build_field_rules(
        "id node_id node role generation token relation size_bytes written_at snapshot_at volume deletion"
    ),
    # Backups
    BackupTargetView: _build_field_rules(
        "name is_read_only",
        url=WITHHELD,
        variables=WITHHELD,
        cluster_schedule=WITHHELD,
        cluster_keep=WITHHELD,
        check_schedule=WITHHELD,
        volumes=WITHHELD,
        repositories=WITHHELD,
        created_at=WITHHELD,
    ),
    BackupPolicy: _build_field_rules("target schedule keep since keeps_before"),
    Retention: _build_field_rules("last hourly daily weekly monthly yearly"),
    BackupStatus: _build_field_rules(
        "target volumes policies latest checked_at is_running is_read_only problem_kinds", problems=_filter_texts
    ),
    VolumeBackupView: _build_field_rules("backup target volumes"),
    Backup: _build_field_rules("repository snapshot at size_bytes added_bytes paused_s images version"),
    BackupOperation: _build_field_rules(
        "id kind repository phase node_id snapshot destinations image is_confirmed requested_by created_at started_at "
        "finished_at version expired_snapshots size_bytes affected_volumes replaced_nodes generations downloaded_at",
        replica=_mask_value,
        outdated_replica=_mask_value,
        error=filter_text,
    ),
    RestoreView: _build_field_rules("operation target volumes backup_at preview set_aside"),
    SwapPreview: _build_field_rules("node volumes services unchanged"),
    ReplacedVolume: _build_field_rules("name node is_node_lost is_node_unfenced"),
    OperationStatus: _build_field_rules("operation node progress"),
    JobProgress: _build_field_rules("done_bytes total_bytes", step=filter_text),
    OperationFailure: _build_field_rules("at count kind", error=filter_text),
    VolumeRecovery: _build_field_rules("target until state operation backup_at failure was_unused", reason=filter_text),
    # Networks, secrets, configs and images
    NetworkView: _build_field_rules("network services encryption"),
    Network: _build_field_rules(
        "name number subnet labels created_at version is_internal mtu port is_encrypted is_attachable subnet_ipv6 "
        "part_prefix"
    ),
    NetworkDetails: _build_field_rules("network services nodes encryption"),
    NetworkService: _build_field_rules("name aliases addresses address addresses_ipv6 address_ipv6"),
    NetworkNode: _build_field_rules("name range tasks range_ipv6"),
    FileView: _build_field_rules("kind name number size_bytes labels created_at updated_at kept users template driver"),
    FileConsumer: _build_field_rules("service number is_current is_updating"),
    ConfigContent: _build_field_rules("number data"),
    UploadTicket: _build_field_rules("upload_id missing digest"),
    ImageView: _build_field_rules("name digest size_bytes nodes services", trouble=_filter_texts),
    CreateNetworkResult: _build_field_rules("network", warnings=_filter_texts),
    UpdateFileResult: _build_field_rules("file is_new services"),
    # The cluster and its users
    UserView: _build_field_rules(
        "name access stacks has_power is_invited created_at created_by quota usage needs_invitation credentials"
    ),
    CredentialView: _build_field_rules("kind id expires_at last_used_at description created_at created_by"),
    CreatedAccessToken: _build_field_rules("token credential managers"),
    Quota: _build_field_rules("nano_cpus memory_bytes tasks"),
    QuotaUsage: _build_field_rules("nano_cpus memory_bytes tasks"),
    UserCertificate: _build_field_rules("name pem root_pem cluster_id managers"),
    Cluster: _build_field_rules(
        "id settings root_certificate tokens removed_nodes created_at version rotation lock changed_at changed_by "
        "certificates_since",
        root_key=WITHHELD,
        signers=_filter_urls,
        limited_tokens=WITHHELD,
        people=WITHHELD,
    ),
    specs.ClusterSettings: _build_field_rules(
        "task_history_limit heartbeat_period_s replace_after_s certificate_expiry_s raft revision_history_limit "
        "labels data_path_port tunnel_key_expiry_s autolock address_pools subnet_prefix root_changes rebalances "
        "ingress"
    ),
    specs.IngressSettings: _build_field_rules(
        "acme_root trusted_proxies constraints http_port https_port has_access_log", acme_url=_filter_url
    ),
    specs.RaftSettings: _build_field_rules("snapshot_interval kept_entries old_snapshots election_tick heartbeat_tick"),
    JoinTokens: _build_field_rules("", worker=WITHHELD, manager=WITHHELD),
    RootRotation: _build_field_rules(
        "certificate cross_certificate tokens started_at grace_s", root_key=WITHHELD, signers=_filter_urls
    ),
    ManagerLock: _build_field_rules("generation", key=WITHHELD),
    RootView: _build_field_rules("certificate fingerprint valid_from expires_at rotation", signers=_filter_urls),
    RotationView: _build_field_rules(
        "certificate fingerprint started_at nodes moved waiting_for", signers=_filter_urls
    ),
    UnrotatedNode: _build_field_rules("node_id name state until"),
    # Events, logs, diagnostics and exec
    FileStat: _build_field_rules("name is_directory link tmpfs_below"),
    ExecOutput: _build_field_rules("data is_error exit_code found is_direct", notice=filter_text),
    LogItem: _build_field_rules("line task_name node_name", note=filter_text),
    TaskLogLine: _build_field_rules("task_id node_id stream at data ending", gap=filter_text),
    Alert: _build_field_rules(
        "id kind object_id name fired_at fired_number resolved_at resolved_number resolution occurrence version",
        text=filter_text,
    ),
    AlertList: _build_field_rules("alerts older_managers failing_webhooks"),
    CertificateView: _build_field_rules(
        "host is_custom is_used is_ordering issuer not_before not_after renew_at failing_since next_attempt_at",
        problem=filter_text,
    ),
    EventBatch: _build_field_rules("missed index number", events=_filter_events),
    TrafficReport: _build_field_rules("routes silent_nodes"),
    RouteTraffic: _build_field_rules(
        "host path requests_per_s client_errors_per_s server_errors_per_s median_ms p99_ms"
    ),
    # Every user may read the logs of every service. The access log has no query strings, headers or logins.
    AccessLogPage: _build_field_rules("lines offsets is_incomplete silent_nodes has_all_requests"),
    AccessLogLine: _build_field_rules("node text"),
    ReleaseSummary: _build_field_rules("release by omitted_changes"),
    # `output` is shown because every user who may read events may also read the logs of every service.
    ClusterEvent: _build_field_rules(
        "subject action id name at by attributes born_at index number output", text=filter_text, output_note=filter_text
    ),
    ClusterChanges: _build_field_rules(
        "nodes services tasks gone begins more now failing usages releases is_extended down volumes alerts",
        events=_filter_events,
        repositories=WITHHELD,
    ),
    VolumeSummary: _build_field_rules("view desired_replicas is_replica_overdue lost_nodes"),
    WhatIfResult: _build_field_rules(
        "tasks ending staying outages managers managers_left left_out failovers moves finishing lost_proxies proxies_left"
    ),
    PredictedTask: _build_field_rules("name origin to after_s left_behind", text=filter_text),
    PredictedOutage: _build_field_rules("service seconds"),
    PredictedFailover: _build_field_rules("volume origin to age_s"),
    PredictedVolumeMove: _build_field_rules("volume origin to"),
    rebalance.TaskMove: _build_field_rules("task_id service_id task_name source target", why=filter_text),
    ExaminationProgress: _build_field_rules(
        "answered nodes findings is_done pairs_tried pairs ports_tried names_tried write_s"
    ),
    Finding: _build_field_rules("check node on peers is_suggestion", text=filter_text, remedy=filter_text),
}
