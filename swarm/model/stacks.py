"""Defines stacks and their releases.

A `StackDeclaration` is the desired state that a client reads from Compose files. The leader turns it into a `Release`,
a list of steps that the `releases` planner carries out. The specs that a release needs are stored separately, one
`StackPart` per object, so that no Raft entry has to hold a whole stack and releases can share what did not change.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import Annotated, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.policy import Retention
from swarm.model.cluster_files import list_used_files
from swarm.model.features import Feature, class_since, since, ungated
from swarm.model.ids import NEVER, FileNumber, Instant, NodeId, TaskId, Version
from swarm.model.specs import LATEST_FILE_NUMBER, CsiVolumeSpec, FileReference, Labels, Route, ServiceSpec
from swarm.model.specs.networks import NetworkSpec
from swarm.model.states import FileKind
from swarm.model.union_tags import union_tag
from swarm.model.visibility import Redacted, Shown, Visibility, Withheld
from swarm.model.volumes.inventory import DataChoice
from swarm.model.volumes.replicas import FailoverPolicy

BACKUP_STEP_KIND = "backup-policy"
"""The value of `ReleaseStep.kind` for a step that changes a volume's backup policy."""
COPY_STEP_KIND = "copy"
"""The value of `ReleaseStep.kind` for a step that copies a host directory into a volume."""


# --- project paths -----------------------------------------------------------------------------------------------------
class PathKind(StrEnum):
    """What a project path becomes."""

    VOLUME = "volume"
    FILES = "files"
    """A read-only copy of the file or directory, which belongs to the release."""
    BIND = "bind"


Place: TypeAlias = tuple[PathKind, str, str, str]
"""The fields of a `PathRecord` that can be read from a service's spec: its kind, source, root and subpath."""


@frozen
class PathRecord:
    """A record of what a project path was resolved to: a volume, a bind mount or shipped files."""

    key: Shown[str]
    """The path as every checkout spells it, such as `./data`."""
    kind: Shown[PathKind]
    source: Shown[str]
    """The volume's name, the host path, or the name of the shipped files."""
    root: Shown[str] = ""
    """For a volume, the key of the project path that corresponds to the volume's root directory."""
    subpath: Shown[str] = ""
    creates_source: Shown[bool] = False
    """Whether the engine creates a bind mount's source although the file does not say so."""
    is_written: Shown[bool] = False
    """Whether any service has ever mounted the source writable."""
    origin: Shown[str] = ""
    """The host path from which the volume got its data, and to which no rollback returns."""

    @property
    def place(self) -> Place:
        return self.kind, self.source, self.root, self.subpath


@frozen
class PathHistory:
    """What the earlier deploys of a stack have decided about its project paths."""

    records: Shown[tuple[PathRecord, ...]] = ()
    """See `list_client_records`."""
    private_paths: Shown[tuple[str, ...]] = ()
    """See `StackPaths`."""


@frozen
class PathCopy:
    """The copy of a host directory into a volume. A client sets only the first four fields."""

    volume: str
    source: str
    node_id: NodeId
    hostname: str
    release: int = 0
    started_at: Instant = NEVER
    """The time at which the release began to wait for the directory's writers to stop."""
    attempt: str = ""
    """The random ID of the current attempt. It is set once no task writes to the directory."""
    is_staged: bool = False
    error: str = ""


@frozen
class CopyCheck:
    """The node that can copy a directory, or the obstacle. There is neither if no node has the directory."""

    node_id: Shown[NodeId] = NodeId("")
    hostname: Shown[str] = ""
    obstacle: Redacted[str] = ""
    remedy: Redacted[str] = ""
    is_permanent: Shown[bool] = False
    """Whether trying again will not help. Only then does `--yes` deploy without the copy."""


# --- declarations --------------------------------------------------------------------------------------------------
@frozen
class StackFile:
    """A secret or config of a stack."""

    kind: FileKind
    name: str
    data: bytes = field(repr=False)
    labels: Labels = field(factory=dict)
    template: str = ""
    """The template driver. See `ClusterFile`."""
    driver: str = ""
    """The secret driver. See `ClusterFile`."""
    number: FileNumber = LATEST_FILE_NUMBER
    """The stored version that holds the content. A snapshot sets this instead of `data`; a client never does."""
    unpacked_bytes: int = field(default=0, metadata=ungated("the leader then estimates it"))
    """See `ClusterFile`."""


@frozen
class ExternalObject:
    """An object that is created outside the stack and must already exist."""

    kind: str
    """The kind of object: `network`, `secret` or `config`."""
    name: str
    where: str
    """The line and key that refer to the object."""


@frozen
class VolumeCopies:
    """The replication rule that a stack declares for a volume. A field that is None keeps its current value."""

    name: str
    count: int | None = None
    every_s: float | None = None
    on_loss: FailoverPolicy | None = None
    may_create: bool = False
    """Whether to accept a volume that does not exist yet."""
    max_age_s: float | None = None


@frozen
class VolumeBackup:
    """The backup policy that a stack declares for a volume. A field that is None keeps its value, or gets its default."""

    name: str
    """The volume's name, which may have placeholders for the slot and the service's name."""
    target: str
    """The name of the backup target, or an empty string to turn backups off."""
    schedule: str | None = None
    keep: Retention | None = None
    may_create: bool = True
    """Whether to accept a volume that does not exist yet."""
    verify: str | None = field(default=None, metadata=since(Feature.VERIFICATION))


@frozen
class EnvFile:
    """An env file that a deploy has read."""

    name: Shown[str]
    """The file's path relative to the project directory, or only its base name if it is outside that directory."""
    variables: Shown[tuple[str, ...]] = ()
    """The names of the variables that the deploy took from it."""


@frozen
class StackDeclaration:
    """The desired state of a stack, or a fragment of it, with every object under its name in the cluster."""

    name: str
    networks: tuple[NetworkSpec, ...] = ()
    files: tuple[StackFile, ...] = ()
    services: tuple[ServiceSpec, ...] = ()
    needs: tuple[ExternalObject, ...] = ()
    left_out: tuple[str, ...] = ()
    """The services that were not selected, or whose profiles are not active. They are not created, updated or removed."""
    copies: tuple[VolumeCopies, ...] = ()
    volumes: tuple[CsiVolumeSpec, ...] = ()
    """The stack's CSI volumes."""
    backups: tuple[VolumeBackup, ...] = field(default=(), metadata=since(Feature.BACKUPS))
    paths: tuple[PathRecord, ...] | None = field(default=None, metadata=ungated("the choices are then not recorded"))
    """The records that this deploy has chosen for its project paths, followed by the earlier records. None if the
    client keeps no records.
    """
    path_copies: tuple[PathCopy, ...] = field(default=(), metadata=since(Feature.PATH_RECORDS))
    env_files: tuple[EnvFile, ...] | None = field(default=None, metadata=ungated("they are then not recorded"))
    """See `Release`."""
    is_partial: bool = field(default=False, metadata=ungated("`left_out` keeps the other services as they are"))
    """Whether the user has selected only some of the file's services."""
    private_paths: tuple[str, ...] = field(default=(), metadata=ungated("the client then compares with the configs"))
    """The digests of the private files that this deploy ships. See `private_paths.py`."""


@class_since(Feature.RELEASES)
@union_tag("StackPart")
@frozen(weakref_slot=False)
class StackPart:
    """An immutable fragment of a declaration that holds one object. It is deleted once no release refers to it."""

    id: str
    content: StackDeclaration
    created_at: Instant = NEVER
    version: Version = Version(0)
    is_image_local: bool = False
    """Whether the service's image was distributed between the nodes, so that no registry can replace a lost copy."""

    def list_file_versions(self) -> list[FileReference]:
        """Return the specific versions of secrets and configs that this part refers to."""
        uses = [use for spec in self.content.services for use in list_used_files(spec)]
        uses += [FileReference(file.kind, file.name, file.number) for file in self.content.files]
        return [use for use in uses if use.number != LATEST_FILE_NUMBER]


# --- releases ------------------------------------------------------------------------------------------------------
class ReleaseKind(StrEnum):
    """The origin of an entry in a stack's history."""

    DEPLOY = "deploy"
    ROLLBACK = "rollback"
    OUTSIDE = "outside"
    """Changes that were made outside a release, for example by `svc update` or `docker stack deploy`."""
    ADOPTED = "adopted"
    """The state in which the leader found a stack that no successful release describes."""


class ReleasePhase(StrEnum):
    """The phase that a release is in, or in which it ended. A release that fails validation is never stored."""

    PREPARE = "prepare"
    JOBS = "jobs"
    ROLLOUT = "rollout"
    """Running services are being changed. No earlier phase stops a task of a running service."""
    ROLLBACK = "rollback"
    """The release has failed, and the stack is returning to an earlier release."""


class ReleaseResult(StrEnum):
    """The outcome of a release."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    """The release stopped at an error, and the steps that it had applied remain in effect."""
    ROLLED_BACK = "rolled-back"
    """The release failed, and the stack has returned to an earlier release."""
    SUPERSEDED = "superseded"
    """A later release took over before this one had finished."""
    CANCELED = "canceled"
    """The stack was being removed, or the cluster was restored from a backup."""


class FailurePolicy(StrEnum):
    """The action to take when a release fails."""

    AUTO = "auto"
    """Roll back if the service that failed has `failure_action: rollback`, and pause otherwise."""
    PAUSE = "pause"
    ROLLBACK = "rollback"


class StepVerb(StrEnum):
    """The action of a release step."""

    CREATE = "create"
    UPDATE = "update"
    REMOVE = "remove"
    RUN = "run"
    """Retry a job whose spec is unchanged and whose last run failed."""
    PROPAGATE = "propagate"
    """Give the new content of a secret or config, or a shared access rule, to a service that is not declared."""
    WAIT = "wait"
    """Wait for a service that the release does not change."""


class StepStage(IntEnum):
    """The position of a step in a release. A stage starts when all steps of the earlier stages have finished."""

    RESOURCES = 0
    """Networks, volumes, and new versions of secrets and configs. Only a copy, which comes last, stops tasks."""
    JOBS = 1
    """The jobs that other services wait for, and the services that those jobs depend on."""
    SERVICES = 2
    CLEANUP = 3


@frozen(weakref_slot=False)
class ReleaseStep:
    """One change that a release makes. It never contains the content of a secret or config."""

    verb: Shown[StepVerb]
    kind: Shown[str]
    """The kind of object: `service`, `network`, `secret`, `config`, `volume`, `copy` or `backup-policy`."""
    name: Shown[str]
    text: Redacted[str] = ""
    """A human-readable description of the change."""
    stage: Shown[StepStage] = StepStage.SERVICES
    after: Shown[tuple[int, ...]] = ()
    """The indexes of the steps in the same stage that must finish first."""

    @property
    def is_listed(self) -> bool:
        """Whether plans and the history show this step. The other steps are part of a change that is listed."""
        return self.verb not in (StepVerb.PROPAGATE, StepVerb.WAIT)


@class_since(Feature.RELEASES)
@union_tag("Release")
@frozen(weakref_slot=False)
class Release:
    """An entry in a stack's history. Its store key is `make_release_key(stack, number)`."""

    stack: Shown[str]
    number: Shown[int]
    """The entry's position in the history, starting at 1."""
    kind: Shown[ReleaseKind] = ReleaseKind.DEPLOY
    author: Shown[str] = ""
    """The author, in the same form as in revisions. The release's steps are authorized as this author."""
    created_at: Shown[Instant] = NEVER
    message: Shown[str] = ""
    changes: Annotated[tuple[ReleaseStep, ...], Visibility.STEPS] = ()
    phase: Shown[ReleasePhase] = ReleasePhase.PREPARE
    result: Shown[ReleaseResult] = ReleaseResult.RUNNING
    error: Redacted[str] = ""
    """The reason why the release failed. It is already set while the release is rolling back."""
    finished_at: Shown[Instant] = NEVER
    version: Shown[Version] = Version(0)
    failed_service: Shown[str] = ""
    failed_task: Shown[TaskId] = TaskId("")
    on_failure: Shown[FailurePolicy] = FailurePolicy.AUTO
    timeout_s: Shown[float] = 0.0
    """Seconds for which a stalled service is given the chance to recover, or 0 for the default."""
    restores: Shown[int] = 0
    """The number of the release that a manual or automatic rollback returns to."""
    rollback_steps: Annotated[tuple[ReleaseStep, ...], Visibility.STEPS] = ()
    """The steps of the automatic rollback, which replace the remaining `changes` in the ROLLBACK phase."""
    parts: Withheld[tuple[str, ...]] = ()
    """The IDs of stack parts. While the release is running, they hold the objects that its steps need. Once it has
    succeeded, they are a snapshot of the whole stack, which a rollback can restore. Otherwise there are none.
    """
    phase_at: Shown[Instant] = NEVER
    """The time at which the release entered its phase, or `NEVER` for the first one."""
    warnings: Redacted[tuple[str, ...]] = field(default=(), metadata=since(Feature.RELEASE_WARNINGS))
    """Warnings about the parts of its file that a successful deploy did not apply."""
    allows_any_data: Shown[bool] = field(
        default=False, metadata=ungated("no task is checked while an older manager is left")
    )
    """Whether the author has chosen `DataChoice.ANY`."""
    env_files: Shown[tuple[EnvFile, ...] | None] = field(default=None, metadata=ungated("they are then unknown"))
    """The env files that a deploy took variables from, or None if they are unknown."""
    selected: Shown[tuple[str, ...]] = field(default=(), metadata=ungated("it then counts as a whole deploy"))
    """The names of the services that a partial deploy has selected. It is empty for any other release."""

    @property
    def id(self) -> str:
        return make_release_key(self.stack, self.number)

    @property
    def is_running(self) -> bool:
        return self.result is ReleaseResult.RUNNING

    @property
    def is_restoring(self) -> bool:
        """Whether the current steps restore an earlier release, in which case they must not start a job."""
        return self.kind is ReleaseKind.ROLLBACK or self.phase is ReleasePhase.ROLLBACK

    @property
    def steps(self) -> tuple[ReleaseStep, ...]:
        """The steps that the release is working through."""
        return self.rollback_steps if self.phase is ReleasePhase.ROLLBACK else self.changes

    @property
    def data_choice(self) -> DataChoice:
        """The choice for the revisions that the current steps create."""
        # The author's choice was for the version that has failed.
        if self.allows_any_data and self.phase is not ReleasePhase.ROLLBACK:
            return DataChoice.ANY
        return DataChoice.RETURN if self.is_restoring else DataChoice.KEEP


def make_release_key(stack: str, number: int) -> str:
    """Return the store key of a release."""
    return f"{stack}.{number}"


@frozen
class LastAccessRule:
    """An `auth` or `allow` rule that a host had when one of a stack's services left it."""

    route: Route
    """The host and its rule, if any. The secret is not pinned, because this record retains none of its versions."""
    version: Version
    """The store version at which the host had the rule."""
    locked_release: int = 0
    """The number of the release that must not loosen the rule, or 0."""
    is_lost: bool = False
    """True if the host's last rules are not known. With an empty host, this holds for every host without a record."""


@class_since(Feature.RELEASES)
@union_tag("Stack")
@frozen(weakref_slot=False)
class Stack:
    """A stack. Its services, networks, secrets and configs refer to it by `STACK_LABEL`.

    Every transaction that changes a release also updates this object, so the store serializes them by its version.
    """

    name: str
    created_by: str = ""
    """The author of the first release, in the same form as in revisions. Empty if the stack was adopted from labels."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    release: int = 0
    """The number of the newest entry in the history. No other release can be running."""
    applied: tuple[int, ...] = ()
    """The indexes of the newest release's steps that have been applied. An index is committed together with its step,
    so no step is applied twice. It is stored here because the release is much larger.
    """
    recorded_version: Version = Version(0)
    """The store version up to which the history covers changes outside a release."""
    services: tuple[str, ...] = ()
    """The names of the services that the history knows of. A name without a service was removed outside a release."""
    last_rules: tuple[LastAccessRule, ...] = field(default=(), metadata=since(Feature.LAST_ACCESS_RULES))
    """The rules that a rollback must respect if it routes a host again, oldest first. Revisions cannot tell, because
    they are deleted with their service.
    """

    @property
    def id(self) -> str:
        return self.name


@class_since(Feature.PATH_RECORDS)
@union_tag("StackPaths")
@frozen(weakref_slot=False)
class StackPaths:
    """The records of a stack's project paths. This object outlives the stack, and unlike `Stack`, does not reserve its name."""

    name: str
    records: tuple[PathRecord, ...] = ()
    """The records that the stack's services have used, latest first. See `plan/stacks/path_records.py`."""
    proposed: tuple[PathRecord, ...] = ()
    """The records that the running release declares."""
    copies: tuple[PathCopy, ...] = ()
    """The unfinished copies of the running release. See `plan/stacks/path_copies.py`."""
    version: Version = Version(0)
    private_paths: tuple[str, ...] = ()
    """The digests of all private files that the stack has ever shipped. See `private_paths.py`."""

    @property
    def id(self) -> str:
        return self.name
