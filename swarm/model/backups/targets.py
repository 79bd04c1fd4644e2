"""Defines backup targets and the restic repositories in them.

A target is a bucket, an SFTP directory or a local directory. It holds these repositories:

    cluster          the cluster's state, encrypted with the target's password
    images           the built and uploaded images that services need
    volumes/GROUP    one for each group of volumes that are used together

Every repository but `cluster` has its own password, which is derived from the target's. A node receives only the
password of the repository that it works on, while anyone with the target's password can derive all the others.
`plan/backups/passwords.py` describes how the password is changed.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import field

from swarm.classes import frozen
from swarm.model.backups.policy import Retention
from swarm.model.features import Feature, class_since, since
from swarm.model.ids import NEVER, Instant, Version
from swarm.model.specs import Labels
from swarm.model.union_tags import union_tag

CLUSTER_REPOSITORY = "cluster"
IMAGES_REPOSITORY = "images"
VOLUME_REPOSITORY_PREFIX = "volumes/"
DEFAULT_CLUSTER_SCHEDULE = "H * * * *"
DEFAULT_CLUSTER_RETENTION = Retention(hourly=24, daily=7, weekly=4, monthly=6)
DEFAULT_CHECK_SCHEDULE = "H 4 * * H"
BUCKET_LOOKUP_VARIABLE = "S3_BUCKET_LOOKUP"
"""The variable that stands for restic's option `s3.bucket-lookup`."""
RESTIC_VERSION_MIN = (0, 14)
_GROUP_DIGEST_DIGITS = 12
_GROUP_NAME_LENGTH_MAX = 64


@frozen(weakref_slot=False)
class TargetConnection:
    """The address of a target, and the credentials with which restic reaches it."""

    url: str
    """The location in restic's notation, without a trailing slash: `s3:URL`, `sftp:...` or an absolute path. It never
    contains a credential, so it may be shown.
    """
    environment: Labels = field(
        factory=dict,
        hash=False,
        repr=False,
        metadata=since(Feature.BUCKET_LOOKUP, when=lambda variables: BUCKET_LOOKUP_VARIABLE in variables),
    )
    """Environment variables for restic, such as `AWS_SECRET_ACCESS_KEY`."""
    ssh_key: str = field(default="", repr=False)
    """The private key for SFTP, in OpenSSH's format."""
    known_hosts: str = ""
    """The SFTP server's host keys, in the format of a `known_hosts` file."""
    ca_certificate: str = ""
    """The root certificate of an S3 server with a private CA, in PEM format."""


@frozen(weakref_slot=False)
class RepositoryAccess:
    """Everything that restic needs to open one repository."""

    connection: TargetConnection
    path: str
    """The repository's path within the target."""
    password: str = field(repr=False)
    former_passwords: tuple[str, ...] = field(default=(), repr=False)
    """The passwords to try if the repository has no key for `password` yet, newest first."""


@frozen(weakref_slot=False)
class OtherWriter:
    """The newest evidence that another cluster writes to a target."""

    backup: str
    """The `Backup.id` of one of its snapshots."""
    at: Instant
    """The time of that snapshot."""


@class_since(Feature.BACKUPS)
@union_tag("BackupTarget")
@frozen(weakref_slot=False)
class BackupTarget:
    """A storage location for backups, outside the cluster. Its store key is its name."""

    name: str
    connection: TargetConnection
    password: str = field(repr=False)
    """The password of the `cluster` repository, from which the other passwords are derived. Only managers have it."""
    cluster_schedule: str = DEFAULT_CLUSTER_SCHEDULE
    """The cron expression for backups of the cluster's state."""
    cluster_keep: Retention = DEFAULT_CLUSTER_RETENTION
    """The retention of the cluster's backups. Images are kept while one of these backups needs them."""
    check_schedule: str = DEFAULT_CHECK_SCHEDULE
    """The cron expression for pruning each repository and reading back a sample of its data."""
    is_read_only: bool = False
    """Whether the cluster only restores from this target and never writes to it, as in a rehearsal of a recovery."""
    created_at: Instant = NEVER
    version: Version = Version(0)
    keeps_before: Instant = NEVER
    """Backups of the cluster from before this time do not expire, because they may have been made under a longer rule. It
    is the time at which the target was added or taken over, or at which an older state of the cluster was restored.
    Setting `--cluster-keep` clears it.
    """
    may_have_other_writer: bool = False
    """Whether the target has been read-only since `swarm recover --read-only`. The original cluster may still be making
    backups under other rules, so making the target writable counts as claiming the location.
    """
    other_writer: OtherWriter | None = field(default=None, metadata=since(Feature.BACKUP_ORIGINS))
    """Set once another cluster is found to write to the target. Nothing is deleted there until an operator clears it."""
    taken_over_at: Instant = field(default=NEVER, metadata=since(Feature.BACKUP_ORIGINS))
    """The time at which an operator last declared that no other cluster writes to the target."""
    former_passwords: tuple[str, ...] = field(default=(), repr=False, metadata=since(Feature.BACKUP_PASSWORDS))
    """The passwords that the target has had, newest first. They are kept after a change has finished, because a
    repository that the catalog did not list may turn up later.
    """
    password_revision: int = field(default=0, metadata=since(Feature.BACKUP_PASSWORDS))
    """A number that increases whenever the keys of all repositories must be brought up to date."""

    @property
    def id(self) -> str:
        return self.name

    def grant_access(self, path: str) -> RepositoryAccess:
        """Return the address, credentials and password of one of this target's repositories."""
        former = tuple([derive_repository_password(password, path) for password in self.former_passwords])
        return RepositoryAccess(self.connection, path, derive_repository_password(self.password, path), former)


def derive_repository_password(target_password: str, path: str) -> str:
    """Return the password of the repository at `path`.

    The formula is part of the stored format, and the manual repeats it for `sha256sum`. The secret comes last, so a
    length extension attack cannot turn one repository's password into another's.
    """
    if path == CLUSTER_REPOSITORY:
        return target_password
    return _compute_digest(f"{path}:{target_password}")


def build_volume_repository_path(volumes: Iterable[str]) -> str:
    """Return the path of the repository for a group of volumes, such as `volumes/pgdata-1f0c6a9e22b7`.

    The path depends on all names, so a group that gains or loses a volume starts a new repository.
    """
    names = sorted(volumes)
    digest = _compute_digest("/".join(names))[:_GROUP_DIGEST_DIGITS]
    return f"{VOLUME_REPOSITORY_PREFIX}{names[0][:_GROUP_NAME_LENGTH_MAX]}-{digest}"


def build_repository_id(target: str, path: str) -> str:
    """Return the store key of a repository."""
    return f"{target}/{path}"


def _compute_digest(text: str) -> str:
    from hashlib import sha256  # loads OpenSSL, which most commands do not need

    return sha256(text.encode()).hexdigest()
