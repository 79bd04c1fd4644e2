"""Defines what a node reports about a Docker Compose project, and the steps with which `swarm import compose` takes it over.

The command drives the import. The project's node keeps an `ImportRecord` on its disk, which it writes before each change,
so that a later command can continue or undo an import that was interrupted.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.directory_content import DirectoryContent
from swarm.model.features import Feature, since, ungated
from swarm.model.ids import NodeId
from swarm.model.volumes.markers import IMPORT_STAGING_PREFIX


# --- the project ---------------------------------------------------------------------------------------------------
@frozen
class ProjectMount:
    """A volume or a bind mount of a container."""

    target: str
    path: str
    """The location of the data on the node."""
    volume: str = ""
    """The name of the volume. Empty for a bind mount."""
    is_anonymous: bool = False
    is_writable: bool = True


@frozen
class ProjectImage:
    """The image that a container was created from, which its tag may no longer name."""

    id: str
    name: str
    digests: tuple[str, ...] = ()
    """The digests that the image may have in the registry of `name`."""
    env: tuple[str, ...] = field(default=(), repr=False)
    entrypoint: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    user: str = ""


@frozen
class ProjectContainer:
    """A container of one of the project's services."""

    id: str
    name: str
    service: str
    image: ProjectImage
    is_running: bool = True
    is_paused: bool = False
    exit_code: int = 0
    created_at: float = 0.0
    started_at: str = ""
    """The engine's timestamp of the last start, which is only compared for equality."""
    restart_policy: str = "no"
    restart_attempts_max: int = 0
    dependencies: tuple[str, ...] = ()
    """The services that Compose starts before this one."""
    env: tuple[str, ...] = field(default=(), repr=False)
    command: tuple[str, ...] = field(default=(), repr=False)
    """The entry point, followed by the arguments."""
    user: str = ""
    mounts: tuple[ProjectMount, ...] = ()
    ports: tuple[str, ...] = ()
    """The fixed published ports, as in `8080/tcp`."""
    networks: tuple[str, ...] = ()
    """The engine's networks, such as `host`. Empty if the container uses the network of another one."""


@frozen
class OtherContainer:
    """A running container that the import does not stop. This includes those of `docker compose run`."""

    name: str
    mounts: tuple[ProjectMount, ...] = ()
    networks: tuple[str, ...] = ()
    is_task: bool = False


@frozen
class ProjectNetwork:
    """A network that Compose has created for the project."""

    name: str
    subnets: tuple[str, ...] = ()


# --- the state of an import ----------------------------------------------------------------------------------------
class ImportPhase(StrEnum):
    """How far an import has come. An import that was undone has no record."""

    STOPPING = "stopping"
    STOPPED = "stopped"
    """The project does not run, and the stack does not exist yet."""
    DEPLOYING = "deploying"
    """The stack may be running, so its volumes may have newer data than the project's directories."""
    UNDOING = "undoing"
    """The stack is being removed, and what it has written is being copied back."""
    DONE = "done"


@frozen
class SavedContainer:
    """The state that an undo gives back to a container."""

    id: str
    was_running: bool
    restart_policy: str
    restart_attempts_max: int = 0
    started_at: str = ""
    """The container's last start at the time that it was stopped."""


@frozen
class RecordedCopy:
    """A directory that the import has copied into a volume."""

    id: str
    source: str
    volume: str
    fingerprint: str = ""
    """The fingerprint of the volume's data before the deploy, which shows whether the stack has changed it."""
    source_fingerprint: str = ""
    """The fingerprint of the directory at that time."""


@frozen
class ImportRecord:
    """A node's record of an import."""

    attempt: str
    """A random ID of the command that stopped the project."""
    phase: ImportPhase
    containers: tuple[SavedContainer, ...] = ()
    volumes: tuple[str, ...] = ()
    """The volumes that the import adds to the cluster, and that an undo makes the cluster forget."""
    copies: tuple[RecordedCopy, ...] | None = None
    """None if an earlier release wrote or relayed the record, so that nothing can be copied back."""

    @property
    def may_have_deployed(self) -> bool:
        """Whether the import is unfinished, and its stack may have run."""
        return self.phase in (ImportPhase.DEPLOYING, ImportPhase.UNDOING)

    @property
    def is_unfinished(self) -> bool:
        return self.phase is not ImportPhase.DONE


@frozen
class ComposeProject:
    """A project on one node."""

    name: str
    containers: tuple[ProjectContainer, ...]
    directory: str = ""
    files: tuple[str, ...] = ()
    env_files: tuple[str, ...] = ()
    """The files that were named with `--env-file`, which replace `.env`."""
    networks: tuple[ProjectNetwork, ...] = ()
    others: tuple[OtherContainer, ...] = ()
    volumes: tuple[str, ...] = ()
    """The names of all of the engine's named volumes."""
    free_bytes: int | None = None
    """How much may be written to new volumes, or None if that is not predictable."""
    record: ImportRecord | None = None
    node_id: NodeId = NodeId("")
    hostname: str = ""
    obstacle: str = ""
    """The reason why the node cannot run the stack. The leader fills in this field, the node's ID and its name."""
    can_copy_back: bool = False
    """False if the node or the leader runs an earlier release, whose undo copies nothing back."""

    @property
    def mounted_volumes(self) -> set[str]:
        """The names of the volumes that the containers mount."""
        return {mount.volume for container in self.containers for mount in container.mounts if mount.volume}

    def was_running(self, container: ProjectContainer) -> bool:
        """Return whether a container is running, or was running when an unfinished import stopped it."""
        saved = self.record.containers if self.record and self.record.is_unfinished else ()
        return container.is_running or any(it.id == container.id and it.was_running for it in saved)

    def list_unguarded_containers(self, placeholders: Collection[str]) -> list[str]:
        """Return the names of the containers that can still start once these networks are replaced with placeholders."""
        return [it.name for it in self.containers if it.networks and set(it.networks).isdisjoint(placeholders)]

    def list_restarted_containers(self) -> list[str]:
        """Return the names of the containers that have run since the import stopped the project."""
        starts = {it.id: it.started_at for it in self.record.containers} if self.record else {}
        return [it.name for it in self.containers if it.is_running or starts.get(it.id) != it.started_at]


# --- steps ---------------------------------------------------------------------------------------------------------
class ImportAction(StrEnum):
    """The steps of an import. Each may be repeated."""

    SHARE_IMAGE = "share-image"
    """Make the image with the ID `source` available to other nodes, under the name `target`."""
    STOP = "stop"
    """Record the containers' state, turn their restart policies off, and stop them."""
    COPY = "copy"
    """Replace the data of the volume `target` with a copy of the directory `source`."""
    BEGIN_DEPLOY = "begin-deploy"
    FINISH = "finish"
    BEGIN_UNDO = "begin-undo"
    RESTART = "restart"
    """Give the containers their recorded state back, and delete the record."""
    CHECK_COPY_BACK = "check-copy-back"
    """Check that `COPY_BACK` can work, as far as that can be known while the stack runs. This changes nothing."""
    COPY_BACK = "copy-back"
    """Copy the data of the volume `target` back to the directory that it came from, if the data has changed. The result
    is the path to which the directory's former content was moved, or empty if there was nothing to copy.
    """
    CHECK_PATH = "check-path"
    """Check that `COPY_PATH` can work. The result is the reason why it never will, or empty."""
    COPY_PATH = "copy-path"
    """Like `COPY`, but for a stack's bind mount. No Compose project is involved, so `project` is only a unique key."""


PHASES_BEFORE_ACTION: Mapping[ImportAction, tuple[ImportPhase, ...]] = {
    ImportAction.COPY: (ImportPhase.STOPPED,),
    ImportAction.BEGIN_DEPLOY: (ImportPhase.STOPPED, ImportPhase.DEPLOYING),
    ImportAction.FINISH: (ImportPhase.DEPLOYING, ImportPhase.DONE),
    ImportAction.BEGIN_UNDO: (ImportPhase.DEPLOYING, ImportPhase.UNDOING),
    ImportAction.RESTART: (ImportPhase.STOPPING, ImportPhase.STOPPED, ImportPhase.UNDOING),
    ImportAction.CHECK_COPY_BACK: (ImportPhase.DEPLOYING,),
    ImportAction.COPY_BACK: (ImportPhase.UNDOING,),
}
"""The phases in which each step is allowed, for the attempt that the record names. The other steps need no record."""


@frozen
class ImportStep:
    """One step of an import."""

    project: str
    action: ImportAction = field(
        metadata=since(Feature.PATH_RECORDS, when=lambda it: it in (ImportAction.CHECK_PATH, ImportAction.COPY_PATH))
    )
    attempt: str = ""
    source: str = ""
    target: str = ""
    volumes: tuple[str, ...] = ()
    """For `STOP`, the value of `ImportRecord.volumes`."""

    @property
    def copy_id(self) -> str:
        """The ID of a copy. It differs for each attempt, so that an attempt never uses an earlier one's data."""
        from hashlib import sha256  # loads OpenSSL, which most commands do not need

        return sha256(f"{self.attempt} {self.target}".encode()).hexdigest()[:32]

    @property
    def staging_id(self) -> str:
        return IMPORT_STAGING_PREFIX + self.copy_id


@frozen
class StepStatus:
    """The state of a step. `text` is a progress message until the step is done, and then its result."""

    is_done: bool = False
    text: str = ""


# --- the node's files ----------------------------------------------------------------------------------------------
class HostPathKind(StrEnum):
    MISSING = "missing"
    FILE = "file"
    DIRECTORY = "directory"
    SPECIAL = "special"
    """A socket, a device or a pipe."""


@frozen
class HostFile:
    """A file, a directory or a symbolic link."""

    name: bytes = field(repr=False)
    """The path below the one that was requested, or `.` for that path itself."""
    mode: int
    """The type and the permissions, as in `st_mode`."""
    data: bytes = field(default=b"", repr=False)
    """The content of a file, or the target of a link."""
    owner: tuple[int, int] = (0, 0)


@frozen
class HostPath:
    """What a node has at a path."""

    kind: HostPathKind
    size_bytes: int = 0
    """The disk space in use. It is a lower bound for a directory that takes too long to measure."""
    content: DirectoryContent = DirectoryContent.FILES
    modified_at: float = 0.0
    is_link: bool = False
    files: tuple[HostFile, ...] = ()
    """Everything at the path, parents first. Empty unless it was requested and is small."""
    private_path: str | None = field(default=None, metadata=ungated("the directories above then count as private"))
    """The first path that is not world-readable, searching upward from this path with its symbolic links resolved.

    It is empty if all are world-readable, and None if the files were not requested.
    """
