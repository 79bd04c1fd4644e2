"""Defines the careless operator's Compose file, a database and a web application, and the edits that it suffers."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Callable, Mapping
from enum import StrEnum
from random import Random
from typing import Any

from attrs import evolve, frozen

from tests.careless.databases import TAGS, WEB_IMAGE, Database

BIND_ROOT = "/srv"
WORK, CRASH = ("sleep", "3600"), ("false",)


class Storage(StrEnum):
    """Where the file keeps the database."""

    NAMED = "named"
    IMAGE = "image"
    """Nowhere, so the data is in the image's `VOLUME`."""
    NESTED = "nested"
    """In a named volume that is mounted one level too high, so the data is in the image's `VOLUME` after all."""
    BIND = "bind"
    PATH = "path"
    """In `./dbdata`, which becomes a volume. Only a first file chooses it, and only in the simulator."""


PORTABLE_STORAGES = (Storage.NAMED, Storage.IMAGE, Storage.NESTED, Storage.BIND)
"""The kinds of storage whose files need no project directory."""


@frozen
class StackFile:
    """One version of the Compose file, with the name of the stack that it is deployed as."""

    database: Database
    storage: Storage
    stack: str = "shop"
    service: str = "db"
    volume: str = "dbdata"
    has_fixed_volume_name: bool = False
    has_database: bool = True
    has_sidecar: bool = False
    is_at_most_one: bool = False
    tag: str = TAGS[0]
    command: tuple[str, ...] = ()
    web_command: tuple[str, ...] = WORK
    variable: int = 0
    port: int = 0
    replicas: int = 1
    order: str = "stop-first"
    node: str = ""
    path_kind: str = ""
    """The setting under `x-paths` for the database's relative path."""

    @property
    def service_name(self) -> str:
        return f"{self.stack}_{self.service}"

    @property
    def volume_name(self) -> str:
        is_fixed = self.has_fixed_volume_name and self.storage is not Storage.PATH
        return self.volume if is_fixed else f"{self.stack}_{self.volume}"

    @property
    def data_name(self) -> str:
        """The name by which a user knows the database's storage."""
        names = {
            Storage.NAMED: self.volume_name,
            Storage.PATH: self.volume_name,
            Storage.BIND: f"{BIND_ROOT}/{self.volume}",
        }
        return names.get(self.storage, self.database.directory)

    def has_same_storage(self, other: StackFile) -> bool:
        """Return whether Docker Compose would give the databases of both files the same directory."""
        is_anonymous = self.storage in (Storage.IMAGE, Storage.NESTED)
        return self.data_name == other.data_name and not (is_anonymous and self.service_name != other.service_name)

    def render(self) -> str:
        """Return the text of the file."""
        quick = {"update_config": {"monitor": "1s"}}
        web = {"image": WEB_IMAGE, "init": True, "command": self.web_command, "deploy": quick}
        services: dict[str, Any] = {"web": web}
        if self.has_database:
            services[self.service] = self._render_database()
        if self.has_sidecar:
            image = f"{self.database.image}:{TAGS[0]}"
            services["dump"] = {**web, "image": image, "command": WORK, "volumes": self._render_mounts()}
        volume = {"name": self.volume} if self.has_fixed_volume_name else {}
        volumes = {} if self.storage is Storage.PATH else {self.volume: volume}
        paths = {"x-paths": {f"./{self.volume}": self.path_kind}} if self.path_kind else {}
        return json.dumps({"services": services, "volumes": volumes, **paths})

    def _render_database(self) -> dict[str, Any]:
        update = {"order": self.order, "monitor": "1s"}
        placement = {"constraints": [f"node.hostname=={self.node}"] if self.node else []}
        service = {
            "image": f"{self.database.image}:{self.tag}",
            "command": self.command,
            "environment": {"VERSION": str(self.variable)},
            "ports": [f"{self.port}:5432"] if self.port else [],
            "volumes": self._render_mounts(),
            "deploy": {
                "replicas": self.replicas,
                "update_config": update,
                "rollback_config": update,
                "placement": placement,
            },
            "x-at-most-one": self.is_at_most_one,
        }
        return {key: value for key, value in service.items() if value}

    def _render_mounts(self) -> list[Any]:
        target = self.database.directory
        bind = {"type": "bind", "source": self.data_name, "target": target, "bind": {"create_host_path": True}}
        return {
            Storage.NAMED: [f"{self.volume}:{target}"],
            Storage.IMAGE: [],
            Storage.NESTED: [f"{self.volume}:{posixpath.dirname(target)}"],
            Storage.BIND: [bind],
            Storage.PATH: [f"./{self.volume}:{target}"],
        }[self.storage]


EDITS: Mapping[str, Callable[[StackFile, Random], StackFile]] = {
    "rename the service": lambda file, draw: evolve(file, service=f"db{draw.randrange(100)}"),
    "rename the volume": lambda file, draw: evolve(file, volume=f"store{draw.randrange(100)}"),
    "rename the stack": lambda file, draw: evolve(file, stack=f"site{draw.randrange(100)}"),
    "change the mount": lambda file, draw: evolve(file, storage=draw.choice(PORTABLE_STORAGES)),
    "change the image": lambda file, draw: evolve(file, tag=TAGS[file.tag == TAGS[0]]),
    "mistype the image": lambda file, draw: evolve(file, tag="missing"),
    "add options": lambda file, draw: evolve(file, command=draw.choice(list_server_commands(file.database)[1:])),
    "break the database": lambda file, draw: evolve(file, command=CRASH),
    "break the application": lambda file, draw: evolve(file, web_command=CRASH, variable=file.variable + 1),
    "change a variable": lambda file, draw: evolve(file, variable=file.variable + 1),
    "change the port": lambda file, draw: evolve(file, port=draw.randint(15432, 15433)),
    "start first": lambda file, draw: evolve(file, order="start-first", variable=file.variable + 1),
    "change the replicas": lambda file, draw: evolve(file, replicas=draw.choice((0, 2, 3))),
    "pin to a node": lambda file, draw: evolve(file, node=draw.choice(("m1", "w1"))),
    "delete the service": lambda file, draw: evolve(file, has_database=False),
    "add a sidecar": lambda file, draw: evolve(file, has_sidecar=True),
}


def list_server_commands(database: Database) -> list[tuple[str, ...]]:
    """Return the commands that start the image's server. The first is empty, for the image's default."""
    shell = ("sh", "-c", f"exec docker-entrypoint.sh {database.server}")
    return [(), database.options, (database.server, *database.options), shell]
