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
BACKUP_TARGET = "offsite"
TRIAL = "TRIAL"
"""The variable of a file that may move the data. Only a running server shows whether it does, so the clients of such a
server that has no rows behave as an application would, and write once the service's name leads to it.
"""


class Storage(StrEnum):
    """Where the file keeps the database."""

    NAMED = "named"
    IMAGE = "image"
    """Nowhere, so the data is in the image's `VOLUME`."""
    NESTED = "nested"
    """In a named volume that is mounted one level too high, so the data is in the image's `VOLUME` after all."""
    BIND = "bind"
    PATH = "path"
    """In `./dbdata`, which becomes a volume or a bind mount. Only a first file chooses it."""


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
    """The type under `x-paths` for the database's relative path."""
    has_backup: bool = False
    has_copies: bool = False
    given_volume_name: str = ""
    """A `name` for the database's volume or relative path, which a hint has recommended."""
    checkout: str = ""
    """The checkout that has the file. See `checkouts.Clones`."""
    is_bound: bool = False
    """Whether the relative path was first deployed from a directory of the server."""
    repository: str = ""
    """The repository of the database's image, if it is not the usual one."""
    location: str = ""
    """The value of the variable or option that says where the data is, if the file sets one."""
    prefers_option: bool = False
    is_trial: bool = False

    @property
    def service_name(self) -> str:
        return f"{self.stack}_{self.service}"

    @property
    def volume_name(self) -> str:
        is_fixed = self.has_fixed_volume_name and self.storage is not Storage.PATH
        return self.given_volume_name or (self.volume if is_fixed else f"{self.stack}_{self.volume}")

    @property
    def data_name(self) -> str:
        """The name by which a user knows the database's storage."""
        names = {
            Storage.NAMED: self.volume_name,
            Storage.PATH: self.volume if self.is_bound else self.volume_name,
            Storage.BIND: f"{BIND_ROOT}/{self.volume}",
        }
        return names.get(self.storage, self.database.directory)

    @property
    def source(self) -> str:
        """The volume or path that the database's service mounts, whether or not the data is in it."""
        return {Storage.IMAGE: "", Storage.NESTED: self.volume_name}.get(self.storage, self.data_name)

    @property
    def is_sound(self) -> bool:
        """Whether the file asks for one working database, on any node."""
        is_broken = CRASH in (self.command, self.web_command) or self.tag == "missing"
        return self.has_database and self.replicas == 1 and not (is_broken or self.node)

    def names_other_storage(self, other: StackFile) -> bool:
        """Return whether the file mounts a volume or path for the database that `other` does not."""
        if self.storage in (Storage.IMAGE, Storage.NESTED):
            return self.source not in ("", other.source)
        return self.data_name != other.data_name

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
        if self.storage is not Storage.PATH:
            volume = {"name": self.volume_name} if self.has_fixed_volume_name or self.given_volume_name else {}
            return json.dumps({"services": services, "volumes": {self.volume: volume}})
        settings = {
            "type": self.path_kind,
            "name": self.given_volume_name,
            "x-backup": self.has_backup and {"to": BACKUP_TARGET},
            "x-copies": self.has_copies and {"count": 1},
        }
        path = {key: value for key, value in settings.items() if value}
        return json.dumps({"services": services, **({"x-paths": {f"./{self.volume}": path}} if path else {})})

    def _render_database(self) -> dict[str, Any]:
        update = {"order": self.order, "monitor": "1s"}
        placement = {"constraints": [f"node.hostname=={self.node}"] if self.node else []}
        command, environment = self.command, {"VERSION": str(self.variable), **({TRIAL: "1"} if self.is_trial else {})}
        if self.location and self.database.option and (self.prefers_option or not self.database.variable):
            command = _add_arguments(command, self.database.option, self.location)
        elif self.location:
            environment[self.database.variable] = self.location
        service = {
            "image": f"{self.repository or self.database.image}:{self.tag}",
            "command": command,
            "environment": environment,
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


def _add_arguments(command: tuple[str, ...], *arguments: str) -> tuple[str, ...]:
    if command[:2] == ("sh", "-c"):
        return ("sh", "-c", " ".join((command[2], *arguments)))
    return (*command, *arguments)


EDITS: Mapping[str, Callable[[StackFile, Random], StackFile]] = {
    "rename the service": lambda file, draw: evolve(file, service=f"db{draw.randrange(100)}"),
    "rename the volume": lambda file, draw: evolve(file, volume=f"store{draw.randrange(100)}", given_volume_name=""),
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
