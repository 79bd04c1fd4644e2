"""The allow-list of reply fields: what users without the admin role see of each class. Pure.

`VERDICTS` names every field of every class that can occur in a reply to a viewer or deployer. A field is one of:

- SHOWN: sent as it is, except that the objects inside it are filtered by their own rows;
- WITHHELD: replaced by its empty value;
- a filter: a function that returns the visible part, or the very same object if nothing has to be hidden.

To add a field, decide whether it can contain a credential or the name of a secret. Any text that quotes an error or
describes a change can, so it needs `filter_text`. `user_replies.py` applies the table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, NamedTuple, TypeAlias, TypeVar

from swarm.executors.exec import FileStat
from swarm.model import specs
from swarm.model.cluster import Cluster, JoinTokens, ManagerLock, RootRotation
from swarm.model.cron.runs import Run
from swarm.model.hidden import HIDDEN, HIDDEN_LOGIN
from swarm.model.objects import (
    ClusterFile,
    ManagerStatus,
    Network,
    Node,
    NodeStatus,
    PortStatus,
    ProgramNote,
    Revision,
    Service,
    Task,
    TaskAddress,
    TaskStatus,
    UpdateStatus,
)
from swarm.model.placement_reasons import Blocked, Reason
from swarm.model.states import FileKind
from swarm.model.usage import TaskUsage
from swarm.model.users import Person, Quota, QuotaUsage, owns
from swarm.model.volumes import local
from swarm.model.volumes.csi import Claim, DriverCall, DriverTrouble, DriverVolume, VolumeOwner
from swarm.model.volumes.local import AwaitedNode, Deletion, Home, MoveFailure, Verification, Volume
from swarm.model.volumes.markers import Directory, Generation, Marker, Promotion
from swarm.model.volumes.network_shares import LOGIN
from swarm.model.volumes.replicas import Copies, Copy, CopyRound, CopyRule, LostData, Recovery, RoundFailure
from swarm.plan import rebalance
from swarm.plan.autoscale import ScaleStep
from swarm.plan.cluster_events import ClusterEvent, Subject
from swarm.plan.doctor.facts import Finding
from swarm.plan.progress.reports import DrainProgress, ServiceProgress
from swarm.plan.what_if.results import ForeseenFailover, ForeseenMove, ForeseenTask, Foresight, Outage
from swarm.wire.messages.control import (
    LogItem,
    NodeView,
    PlanLine,
    ServiceView,
    ServiceWhy,
    ServiceWritten,
    SlotWhy,
    TaskView,
)
from swarm.wire.messages.cron_runs import RunStarted
from swarm.wire.messages.doctor import Examination
from swarm.wire.messages.events import EventsSeen
from swarm.wire.messages.exec import ProgramOutput
from swarm.wire.messages.images import ImageView
from swarm.wire.messages.networks import NetworkCreated, NetworkDetails, NetworkNode, NetworkService, NetworkView
from swarm.wire.messages.node import MemberView, NodeStatusView, TaskLogLine
from swarm.wire.messages.overview import ClusterChanges
from swarm.wire.messages.roots import RootView, RotationView, WaitingFor
from swarm.wire.messages.secrets import ConfigContent, FileUser, FileView, FileWritten
from swarm.wire.messages.users import PersonCertificate, PersonView
from swarm.wire.messages.volumes import DirectoryView, VolumeView

T = TypeVar("T")


class Reader(NamedTuple):
    """The user who receives a reply, and the context of the value that is being filtered."""

    person: Person
    known_names: frozenset[str] = frozenset()
    """Secret names from the user's own request, in lower case. Repeating them in an error discloses nothing."""
    is_owner: bool = False
    """Whether the enclosing service or volume belongs to the user's stacks."""


class Visibility(Enum):
    """The ways to treat a reply field that need no filter function."""

    SHOWN = "shown"
    WITHHELD = "withheld"


SHOWN, WITHHELD = Visibility.SHOWN, Visibility.WITHHELD
Filter: TypeAlias = Callable[[Reader, Any], Any]
Verdict: TypeAlias = Visibility | Filter

PUBLIC_SUBJECTS = frozenset(
    {
        Subject.CLUSTER,
        Subject.NODE,
        Subject.SERVICE,
        Subject.TASK,
        Subject.NETWORK,
        Subject.CONFIG,
        Subject.JOB,
        Subject.VOLUME,
    }
)
"""Every user sees the events of these subjects. A secret's events are for its stack, and all others are for admins."""

_SECRET_MENTION = re.compile(
    r"""(?: \bsecret(?:-add|-rm|[ ](?:create|update|rm|inspect|name))?[ ]['"]? | /secrets/ )
        (?= ([a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?) )""",
    re.VERBOSE,
)
"""The ways in which messages name a secret: `secret NAME`, `secret 'NAME'`, a flag or command in a hint, or a path."""
_PROSE = frozenset({"and", "driver", "is", "ls", "name", "needs", "of", "or", "that", "with"})
"""Words that follow "secret" in messages without being a name."""
_WORD = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?")
_CREDENTIAL_KEY = r"(?:pass(?:word|wd|phrase)?2?|secret|token|key)"
_CREDENTIAL_OPTION = re.compile(rf"(?<![a-z])({_CREDENTIAL_KEY}=)(?:[^,]|,,)+", re.IGNORECASE)
"""A credential in mount options. The kernel reads a doubled comma as part of a password."""
_PASSWORD_IN_TEXT = re.compile(r"(?<=[,\s'\"])(pass(?:word)?2?=)(?:[^,]|,,)+")
_CREDENTIAL_NAME = re.compile(rf"{_CREDENTIAL_KEY}\Z", re.IGNORECASE)
_URL_LOGIN = re.compile(r"(?<=://)[^/@\s]+(?=@)")


def filter_text(reader: Reader, text: str) -> str:
    """Hide the names of other stacks' secrets, and mount passwords, in a note, warning or error.

    Names are recognized by their context rather than looked up, because history outlives the secrets that it names.
    """
    if "secret" in text:
        names = {name.casefold() for name in _SECRET_MENTION.findall(text)} - _PROSE - reader.known_names
        if hidden := {name for name in names if not owns(reader.person, name)}:
            # A secret driver's error may repeat the name without any context, so replace every occurrence.
            text = _WORD.sub(lambda word: HIDDEN if word[0].casefold() in hidden else word[0], text)
    return _PASSWORD_IN_TEXT.sub(rf"\1{HIDDEN}", text) if "pass" in text else text


def _filter_texts(reader: Reader, texts: tuple[str, ...]) -> tuple[str, ...]:
    return _prefer_original(texts, tuple([filter_text(reader, text) for text in texts]))


def _filter_urls(reader: Reader, urls: tuple[str, ...]) -> tuple[str, ...]:
    return _prefer_original(urls, tuple([_URL_LOGIN.sub(HIDDEN, url) for url in urls]))


def _filter_events(reader: Reader, events: tuple[ClusterEvent, ...]) -> tuple[ClusterEvent, ...]:
    """Drop the events that the user may not see. `user_replies.py` then filters the fields of the others."""
    visible = [event for event in events if is_visible_event(reader.person, event)]
    return events if len(visible) == len(events) else tuple(visible)


def is_visible_event(person: Person, event: ClusterEvent) -> bool:
    """Return whether the user may know of this event."""
    return event.subject in PUBLIC_SUBJECTS or (event.subject == Subject.SECRET and owns(person, event.name))


def is_visible_file(person: Person, file: specs.FileUse | FileView | ClusterFile) -> bool:
    """Return whether the user may know the name of this secret or config."""
    return file.kind is FileKind.CONFIG or owns(person, file.name)


def _filter_file_uses(reader: Reader, uses: tuple[specs.FileUse, ...]) -> tuple[specs.FileUse, ...]:
    return _prefer_original(uses, tuple([use for use in uses if is_visible_file(reader.person, use)]))


def _filter_secret_names(reader: Reader, secrets: dict[str, str]) -> dict[str, str]:
    visible = {key: name if owns(reader.person, name) else HIDDEN for key, name in secrets.items()}
    return _prefer_original(secrets, visible)


def _filter_options(reader: Reader, options: dict[str, str]) -> dict[str, str]:
    """Hide the credentials in the driver options of another stack's service or volume."""
    if reader.is_owner or not options:
        return options
    visible = {
        key: HIDDEN if _CREDENTIAL_NAME.search(key) else _hide_credentials(value) for key, value in options.items()
    }
    return _prefer_original(options, visible)


def _filter_volume_options(reader: Reader, options: dict[str, str]) -> dict[str, str]:
    """Hide credentials as `_filter_options` does, and the name of a share's login if another stack owns that secret."""
    options = _filter_options(reader, options)
    if LOGIN in options and not owns(reader.person, options[LOGIN]):
        return {**options, LOGIN: HIDDEN}
    return options


def _filter_mount_options(reader: Reader, options: tuple[str, ...]) -> tuple[str, ...]:
    return options if reader.is_owner else _prefer_original(options, tuple(map(_hide_credentials, options)))


def _hide_credentials(value: str) -> str:
    return _URL_LOGIN.sub(HIDDEN, _CREDENTIAL_OPTION.sub(rf"\1{HIDDEN}", value))


def _mask(reader: Reader, text: str) -> str:
    """Show only whether the value is set."""
    return text and HIDDEN


def _mask_login(reader: Reader, login: str) -> str:
    return login and HIDDEN_LOGIN


def _mask_values(reader: Reader, values: dict[str, str]) -> dict[str, str]:
    return _prefer_original(values, dict.fromkeys(values, HIDDEN))


def _prefer_original(original: T, filtered: T) -> T:
    """Return `original` if filtering changed nothing, so that the enclosing objects need not be rebuilt."""
    return original if filtered == original else filtered


def _show(shown: str, /, **others: Verdict) -> Mapping[str, Verdict]:
    """Build a class's allow-list entry from its space-separated visible fields and the filters of the others."""
    return {**dict.fromkeys(shown.split(), SHOWN), **others}


# The snapshots of a volume's replicas are named after their transfer tokens, so they are masked like the tokens. The
# `token` of a generation is only an identifier.
VERDICTS: Mapping[type, Mapping[str, Verdict]] = {
    # Service specs
    specs.ServiceSpec: _show(
        "name task mode labels update rollback ports replace_after_s endpoint_mode after schedule autoscale "
        "at_most_one confinement"
    ),
    specs.TaskSpec: _show(
        "runtime resources restart placement log_driver force_update networks", files=_filter_file_uses
    ),
    specs.ProcessSpec: _show("command env dir user stop_signal stop_grace_s health"),
    specs.HealthCheck: _show("test interval_s timeout_s retries start_period_s start_interval_s"),
    specs.ContainerSpec: _show(
        "image command args env dir user groups hostname labels mounts network stop_signal stop_grace_s tty "
        "open_stdin read_only init hosts cap_add cap_drop sysctls ulimits health security_opt pid dns dns_search "
        "dns_options oom_score_adj devices isolation",
        registry_auth=_mask_login,
    ),
    specs.Mount: _show(
        "target source type read_only driver labels tmpfs_size_bytes tmpfs_mode options subpath",
        driver_options=_filter_volume_options,
    ),
    specs.Isolation: _show("privileged ipc userns cgroupns uts runtime gpus network_of"),
    specs.GenericSpec: _show("kind payload"),
    specs.ResourceRequirements: _show("limits reservations pids_limit swap_bytes"),
    specs.Resources: _show("nano_cpus memory_bytes generic"),
    specs.GenericResource: _show("kind amount items"),
    specs.RestartPolicy: _show("condition delay_s max_attempts window_s is_delay_chosen"),
    specs.Placement: _show("constraints preferences platforms max_replicas"),
    specs.Platform: _show("architecture os"),
    specs.LogDriver: _show("name", options=_filter_options),
    specs.FileUse: _show("kind name number target uid gid mode"),
    specs.NetworkUse: _show("name aliases"),
    specs.Replicated: _show("replicas"),
    specs.Global: _show(""),
    specs.ReplicatedJob: _show("max_concurrent total_completions"),
    specs.GlobalJob: _show(""),
    specs.UpdateConfig: _show("parallelism delay_s failure_action monitor_s max_failure_ratio order"),
    specs.Port: _show("target published protocol mode name address is_mode_open is_assigned"),
    specs.Dependency: _show("service condition healthy is_required is_followed"),
    specs.Schedule: _show("times time_zone overlap deadline_s is_paused"),
    specs.Autoscale: _show("replicas_min replicas_max metrics"),
    specs.ScaleMetric: _show("measure target source"),
    specs.Confinement: _show("stack other_stacks granted capped"),
    # Services and tasks
    ServiceView: _show("service running desired completed addresses keeps_failing", set_aside=filter_text),
    Service: _show(
        "id spec revision previous update_status job_iteration last_execution created_at updated_at version numbers "
        "runs due_after"
    ),
    UpdateStatus: _show("state started_at completed_at total failed", message=filter_text),
    Run: _show("number state due_at started_at ended_at exit_code by times", note=filter_text),
    TaskAddress: _show("network address address_ipv6"),
    ServiceWhy: _show("view slots scaled", notes=_filter_texts),
    SlotWhy: _show("task placed", text=filter_text, advice=filter_text, nodes=_filter_texts),
    TaskView: _show("task service_name node_name image name set_aside usage"),
    Task: _show(
        "id service_id revision slot node_id desired status created_at job_iteration generic reason version origin "
        "restarts start_after last_program",
        waits_for=filter_text,
    ),
    TaskStatus: _show(
        "state at exit_code pid handle ports applied_at running_at addresses published_at hostname image_volumes",
        message=filter_text,
        error=filter_text,
    ),
    PortStatus: _show("target published protocol"),
    Reason: _show("code blocked previous_task", text=filter_text, made=filter_text),
    Blocked: _show("filter nodes examples", text=filter_text),
    ProgramNote: _show("at by", text=filter_text),
    TaskUsage: _show("task_id cpus memory_bytes answers"),
    ScaleStep: _show("at", text=filter_text),
    Revision: _show("service_id number spec created_at author version", note=filter_text),
    ServiceProgress: _show(
        "service_id mode desired running converged failed removed stopping failed_task can_return is_refused began_at",
        text=filter_text,
        blocked=_filter_texts,
        last_error=filter_text,
        hopeless=filter_text,
        notes=_filter_texts,
    ),
    ServiceWritten: _show("service plan left_out", warnings=_filter_texts),
    PlanLine: _show("verb slot node_name", text=filter_text),
    RunStarted: _show("service number"),
    # Nodes
    NodeStatusView: _show(
        "version node_id cluster_id hostname role state pid state_dir listen_address advertise_address managers "
        "executors certificate_expires_at tasks_running leader term commit_index applied_index members last_index "
        "last_term registered_through has_lost http_address is_locked",
        notes=_filter_texts,
    ),
    MemberView: _show("raft_id node_id address leader reachable match_index learner", problem=filter_text),
    NodeView: _show("node leader reachable applied_index lag tasks"),
    Node: _show(
        "id spec role description status manager certificate_serial certificate_expires_at created_at version number "
        "tunnel_generation changed_at changed_by fenced_at volume_report"
    ),
    specs.NodeSpec: _show("labels desired_role membership availability refuses stops_stuck"),
    specs.NodeDescription: _show(
        "hostname platform resources executors engine_version engine_labels plugins certificate_issuer version silent "
        "tunnel_keys refused_ports lacks images images_port refuses devices drivers guests"
    ),
    specs.TunnelKey: _show("generation public"),
    specs.HeldImage: _show("digest name size_bytes"),
    specs.Guest: _show("id network names address address_ipv6"),
    NodeStatus: _show("state address since", message=filter_text),
    ManagerStatus: _show("raft_id address"),
    DrainProgress: _show("node_id remaining converged migrating left_behind", blocked=_filter_texts),
    # Volumes
    specs.DriverDescription: _show(
        "name node_name volumes_max topology has_controller creates attaches", problem=filter_text
    ),
    specs.Topology: _show("segments"),
    VolumeView: _show(
        "volume services made",
        homes=_filter_texts,
        move=filter_text,
        trouble=filter_text,
        problem=filter_text,
        remedy=filter_text,
    ),
    Volume: _show(
        "name homes created_at version move copies directories verification move_failure deletions is_unlisted "
        "removed_id changed_at"
    ),
    Home: _show("node_id hostname is_given_up generation promotion is_extra"),
    Generation: _show("volume_id number token ancestors includes"),
    Promotion: _show("source location token", error=filter_text),
    local.Move: _show(
        "source target step started_at is_drain is_whole successor deadline", ticket=_mask, error=filter_text
    ),
    Copies: _show("rule kept round recovery lost failure"),
    CopyRule: _show("count every_s on_loss max_age_s"),
    Copy: _show("node_id hostname at paused_s", moment=_mask),
    CopyRound: _show("source target began_at", ticket=_mask, base=_mask, error=filter_text),
    Recovery: _show("node_id began_at successor", moment=_mask, error=filter_text),
    LostData: _show("node_id hostname name is_set_aside token", error=filter_text),
    RoundFailure: _show("at", error=filter_text),
    Directory: _show("volume marker set_aside_as is_empty size_bytes written_at node_id"),
    Marker: _show("role generation successor snapshot_at", snapshot=_mask),
    Verification: _show("awaited"),
    AwaitedNode: _show("node_id hostname is_former_manager was_primary"),
    MoveFailure: _show("target at count", error=filter_text),
    Deletion: _show("node_id location token is_forced", error=filter_text),
    DriverVolume: _show(
        "number spec step handle size_bytes topologies claims call trouble created_at version owners",
        context=_mask_values,
    ),
    specs.DriverVolumeSpec: _show(
        "name driver size_bytes size_bytes_max scope sharing required preferred labels availability file_system "
        "handle group",
        options=_filter_options,
        secrets=_filter_secret_names,
        mount_options=_filter_mount_options,
    ),
    Claim: _show("node_id hostname node_name step trouble", context=_mask_values, error=filter_text),
    DriverTrouble: _show("code tries next_at node_id", text=filter_text),
    DriverCall: _show("node_id claim", ticket=_mask),
    VolumeOwner: _show("service slot node_id"),
    DirectoryView: _show(
        "id node_id node role generation token relation size_bytes written_at snapshot_at volume deletion"
    ),
    # Networks, secrets, configs and images
    NetworkView: _show("network services encryption"),
    Network: _show(
        "name number subnet labels created_at version is_internal mtu port is_encrypted is_attachable subnet_ipv6 "
        "part_prefix"
    ),
    NetworkDetails: _show("network services nodes encryption"),
    NetworkService: _show("name aliases addresses address addresses_ipv6 address_ipv6"),
    NetworkNode: _show("name range tasks range_ipv6"),
    FileView: _show("kind name number size_bytes labels created_at updated_at kept users template driver"),
    FileUser: _show("service number is_current is_updating"),
    ConfigContent: _show("number data"),
    ImageView: _show("name digest size_bytes nodes services", trouble=_filter_texts),
    NetworkCreated: _show("network", warnings=_filter_texts),
    FileWritten: _show("file is_new services"),
    # The cluster and its users
    PersonView: _show("name access stacks has_power is_invited created_at created_by quota usage needs_invitation"),
    Quota: _show("nano_cpus memory_bytes tasks"),
    QuotaUsage: _show("nano_cpus memory_bytes tasks"),
    PersonCertificate: _show("name pem root_pem cluster_id managers"),
    Cluster: _show(
        "id settings root_certificate tokens removed_nodes created_at version rotation lock changed_at changed_by "
        "certificates_since",
        root_key=WITHHELD,
        signers=_filter_urls,
        limited_tokens=WITHHELD,
        people=WITHHELD,
    ),
    specs.ClusterSettings: _show(
        "task_history_limit heartbeat_period_s replace_after_s certificate_expiry_s raft revision_history_limit "
        "labels data_path_port tunnel_key_expiry_s autolock address_pools subnet_prefix root_changes rebalances"
    ),
    specs.RaftSettings: _show("snapshot_interval kept_entries old_snapshots election_tick heartbeat_tick"),
    JoinTokens: _show("", worker=WITHHELD, manager=WITHHELD),
    RootRotation: _show(
        "certificate cross_certificate tokens started_at grace_s", root_key=WITHHELD, signers=_filter_urls
    ),
    ManagerLock: _show("generation", key=WITHHELD),
    RootView: _show("certificate fingerprint valid_from expires_at rotation", signers=_filter_urls),
    RotationView: _show("certificate fingerprint started_at nodes moved waiting_for", signers=_filter_urls),
    WaitingFor: _show("node_id name state until"),
    # Events, logs, diagnostics and exec
    ProgramOutput: _show("data is_error exit_code found is_direct"),
    FileStat: _show("name is_directory link"),
    LogItem: _show("line task_name node_name", note=filter_text),
    TaskLogLine: _show("task_id node_id stream at data ending", gap=filter_text),
    EventsSeen: _show("missed index number", events=_filter_events),
    ClusterEvent: _show("subject action id name at by attributes born_at index number", text=filter_text),
    ClusterChanges: _show("nodes services tasks gone begins more now failing usages", events=_filter_events),
    Foresight: _show("tasks ending staying outages managers managers_left left_out failovers moves finishing"),
    ForeseenTask: _show("name origin to after_s left_behind", text=filter_text),
    Outage: _show("service seconds"),
    ForeseenFailover: _show("volume origin to age_s"),
    ForeseenMove: _show("volume origin to"),
    rebalance.Move: _show("task_id service_id task_name source target", why=filter_text),
    Examination: _show("answered nodes findings is_done pairs_tried pairs ports_tried names_tried write_s"),
    Finding: _show("check node on peers is_suggestion", text=filter_text, remedy=filter_text),
}
