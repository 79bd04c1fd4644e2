"""Defines what the careless operator of backups works with: a Compose file, clusters, and the bucket that they share."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Mapping, Sequence
from enum import StrEnum
from random import Random
from typing import Any, Protocol

from attrs import frozen

from tests.careless.backup_ledger import Snapshot
from tests.careless.databases import POSTGRES, TAGS, WEB_IMAGE
from tests.careless.sequence import Output

STACK, SERVICE, VOLUME, TARGET = "shop", "shop_db", "shop_data", "offsite"
WRONG_PATHS = (posixpath.dirname(POSTGRES.directory), "/data")
"""Mount points that leave the database in its image's `VOLUME`."""


@frozen
class BackupFile:
    """One version of the Compose file: PostgreSQL on a volume that is backed up every night."""

    path: str = POSTGRES.directory
    keep: str = "5,7d,4w,6m"
    """The retention rule, or an empty string for no backups."""
    has_job: bool = False
    """Whether a yearly job reads the database's volume, and has a volume of its own."""

    def render(self) -> str:
        """Return the text of the file."""
        database = {
            "image": f"{POSTGRES.image}:{TAGS[0]}",
            "volumes": [f"data:{self.path}"],
            "healthcheck": {"test": ["CMD", "pg_isready", "-h", "/tmp"], "interval": "1s", "retries": 60},
            "deploy": {"update_config": {"monitor": "1s"}},
        }
        services: dict[str, Any] = {"db": database}
        volumes: dict[str, Any] = {"data": {"x-backup": {"to": TARGET, "keep": self.keep}} if self.keep else {}}
        if self.has_job:
            mounts = ["data:/data:ro", "archives:/archives"]
            job = {"image": WEB_IMAGE, "command": ["true"], "volumes": mounts, "x-schedule": "0 0 29 2 *"}
            services["archive"], volumes["archives"] = {**job, "deploy": {"mode": "replicated-job"}}, {}
        return json.dumps({"services": services, "volumes": volumes})


class Damage(StrEnum):
    """What happens to a repository of the volume, as by a lifecycle rule or a failed disk."""

    LOST_PACK = "lost pack"
    TRUNCATED_PACK = "truncated pack"
    LOST_SNAPSHOT = "lost snapshot"
    WIPED_REPOSITORY = "wiped repository"


class Cluster(Protocol):
    """One installation. A recovery or a reinstallation makes a new one, with another name."""

    name: str

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output: ...

    def create(self) -> None:
        """Start an empty cluster."""

    def recover(self, flags: Sequence[str], password: str) -> Output:
        """Run `swarm recover` with the bucket."""

    def write_row(self) -> str | None:
        """Return a new row once the database has acknowledged it, or None if no server accepts it."""

    def read_rows(self) -> list[str] | None:
        """Return the database's rows, or None if no server responds."""

    def read_copy(self, volume: str) -> list[str] | None:
        """Start a server on a volume and return its rows, or None if it does not start."""

    def power_off(self) -> None: ...

    def power_on(self) -> None: ...

    def remove_inner_mount_point(self) -> None:
        """Stop the database, and remove the empty mount point that the image's `VOLUME` left in the named volume."""

    def destroy(self) -> None:
        """Erase the cluster's machines."""


class Site(Protocol):
    """A bucket, and machines for two clusters at a time."""

    url: str

    def add_cluster(self, name: str) -> Cluster:
        """Return a cluster on empty machines, which has yet to be created or recovered."""

    def list_snapshots(self) -> Mapping[str, Snapshot]: ...

    def list_deleters(self) -> Mapping[str, str]:
        """Return the name of the cluster that deleted each snapshot."""

    def count_calls(self) -> int:
        """Return how often the clusters have started restic."""

    def has_written(self, cluster: str) -> bool:
        """Return whether the cluster has changed the bucket."""

    def damage(self, kind: Damage, repository: str, snapshot: str, draw: Random) -> None:
        """Damage a repository, whose newest snapshot is given."""

    def read_clock(self) -> float: ...

    def sleep(self, seconds: float) -> None: ...

    def skip_time(self, seconds: float) -> None:
        """Advance all clocks, if that is possible, and let the clusters catch up on their schedules."""
