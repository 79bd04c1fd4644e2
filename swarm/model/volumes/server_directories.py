"""Describes the database server that a container runs, and the directory in which it keeps its data. Pure.

This is a forecast, for the time before a node has observed the server (`DataMount.databases`). It reads options and
variables, so a configuration file or a start script can make it wrong. A node passes the image's real settings to
`find_server_directory`. The leader has only the spec, so `describe_server` assumes those of the well-known images.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from posixpath import join, normpath
from string import Template

from swarm.classes import frozen
from swarm.model.ids import Slot
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.text.command_lines import Command
from swarm.model.text.templates import ExpansionBudget
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.data_paths import FIRST_SLOT, expand_for_slot
from swarm.model.volumes.programs import Program, guess_program


@frozen
class DatabaseServer:
    """The server that a spec runs."""

    content: DirectoryContent
    directory: str
    """The absolute path of the database in the container, or empty if it is unknown or the server stores nothing. It
    keeps its placeholders if any of them depends on the node or the task.
    """
    setting: str = ""
    """The spec's option or variable that states the directory, such as `PGDATA`. Empty if it is only a default."""


@frozen
class _DirectorySettings:
    """The ways to set a server's directory, in order of precedence."""

    options: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()
    default: str = ""


_SETTINGS = {
    DirectoryContent.POSTGRESQL: _DirectorySettings(
        ("data_directory", "--data_directory", "--data-directory", "-D", "--pgdata"), ("PGDATA",)
    ),
    DirectoryContent.MYSQL: _DirectorySettings(("--datadir", "-h"), (), "/var/lib/mysql"),
    DirectoryContent.MONGODB: _DirectorySettings(("--dbpath",), (), "/data/db"),
    DirectoryContent.REDIS: _DirectorySettings(("--dir",), (), "."),
    # `MSSQL_DATA_DIR` applies only to the databases that are created later.
    DirectoryContent.SQL_SERVER: _DirectorySettings((), ("MSSQL_MASTER_DATA_FILE",), "/var/opt/mssql/data"),
    DirectoryContent.ETCD: _DirectorySettings(("--data-dir", "-data-dir"), ("ETCD_DATA_DIR",)),
    DirectoryContent.PROMETHEUS: _DirectorySettings(("--storage.tsdb.path",), (), "data"),
    DirectoryContent.ELASTICSEARCH: _DirectorySettings(("path.data",), ("path.data", "ES_SETTING_PATH_DATA"), "data"),
}
_BITNAMI_SETTINGS = {
    "postgresql": _DirectorySettings((), ("POSTGRESQL_DATA_DIR", "POSTGRESQL_VOLUME_DIR"), "/bitnami/postgresql/data"),
    "mysql": _DirectorySettings((), (), "/bitnami/mysql/data"),
    "mariadb": _DirectorySettings((), (), "/bitnami/mariadb/data"),
    "redis": _DirectorySettings((), ("REDIS_DATA_DIR",), "/bitnami/redis/data"),
    "valkey": _DirectorySettings((), ("VALKEY_DATA_DIR",), "/bitnami/valkey/data"),
    "etcd": _DirectorySettings((), ("ETCD_DATA_DIR",), "/bitnami/etcd/data"),
}
"""The settings of the start scripts in Bitnami's images, by the name of the image."""
_RELATIVE_DIRECTORIES = {"POSTGRESQL_VOLUME_DIR": "data", "MSSQL_MASTER_DATA_FILE": ".."}
"""For each variable that does not name the database's directory itself, the relative path from its value to that directory."""
_WORKING_DIRECTORIES = {
    **dict.fromkeys(("redis", "valkey", "keydb"), "/data"),
    "prometheus": "/prometheus",
    "elasticsearch": "/usr/share/elasticsearch",
    "opensearch": "/usr/share/opensearch",
}
"""The working directories of the official images, by the name of the image."""
_POSTGRESQL_IMAGE_PATTERN = re.compile(r"(?:^|/)(?:postgres:|postgis:|pgvector:[\w.-]*?pg)(\d{1,2})\b")
"""Matches the images that have the official image's `PGDATA`, and captures the major version."""


def describe_server(
    spec: ServiceSpec, slot: Slot = FIRST_SLOT, served: DirectoryContent | None = None
) -> DatabaseServer | None:
    """Return the database server that a slot of the service would run, or None if the spec shows none.

    `served` is the kind of database to assume if the spec shows none, as with a custom image that a node has observed.
    """
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec:
        return None
    program = guess_program(runtime)
    content = program.server or served
    if content is None or content not in _SETTINGS:
        return None
    settings, image_directory = _SETTINGS[content], _WORKING_DIRECTORIES.get(program.image_name, "")
    has_own_command = bool(runtime.command or runtime.args)
    if "bitnami" in runtime.image:
        image_directory = ""
        if not (has_own_command and program.server):
            settings = _BITNAMI_SETTINGS.get(program.image_name, _DirectorySettings())
    env = dict(entry.partition("=")[::2] for entry in runtime.env)
    setting, directory = _find_directory(content, settings, program, env, runtime.dir or image_directory)
    if not setting:
        directory = _find_image_default(runtime, content, has_own_command) or directory
    if slot or ".Task." not in directory:  # a global service's slot is its node
        directory = expand_for_slot(directory, spec, slot, ExpansionBudget())
    return DatabaseServer(content, directory, setting)


def _find_image_default(runtime: ContainerSpec, content: DirectoryContent, has_own_command: bool) -> str:
    """Return the directory that a well-known image sets in its own environment or command, or an empty string."""
    if content is DirectoryContent.POSTGRESQL and (match := _POSTGRESQL_IMAGE_PATTERN.search(runtime.image)):
        return f"/var/lib/postgresql/{match[1]}/docker" if int(match[1]) >= 18 else "/var/lib/postgresql/data"
    # The image passes `--storage.tsdb.path` in its command, so any other command loses it.
    return "/prometheus" if "prom/prometheus" in runtime.image and not has_own_command else ""


def find_server_directory(program: Program, env: Mapping[str, str], working_directory: str) -> str:
    """Return `DatabaseServer.directory` for a container. `env` and `working_directory` include the image's."""
    if program.server is None:
        return ""
    return _find_directory(program.server, _SETTINGS[program.server], program, env, working_directory or "/")[1]


def _find_directory(
    content: DirectoryContent, settings: _DirectorySettings, program: Program, env: Mapping[str, str], start: str
) -> tuple[str, str]:
    """Return the setting that decides a server's directory, and that directory. `start` is the working directory."""
    command, env = program.commands[-1], {**env, "PWD": start, **dict(program.variables)}
    if content is DirectoryContent.REDIS and _stores_nothing(command):
        return "", ""
    stated = [(name, value) for name in settings.options for value in _read_option(command, name)]
    stated += [(name, env[name]) for name in settings.variables if env.get(name)]
    setting, path = stated[0] if stated else ("", settings.default)
    if path and content is not DirectoryContent.MYSQL:  # MySQL resolves a relative path against its installation
        path = join(start, env["PWD"], Template(path).safe_substitute(env))
    is_known = path.startswith("/") and "$" not in path and "`" not in path
    return setting, normpath(join(path, _RELATIVE_DIRECTORIES.get(setting, ""))) if is_known else ""


def uses_append_only_file(spec: ServiceSpec) -> bool:
    """Return True if the spec runs Redis with the option that makes it ignore its snapshot."""
    runtime = spec.task.runtime
    if type(runtime) is not ContainerSpec:
        return False
    return next(_read_option(guess_program(runtime).commands[-1], "--appendonly"), "") == "yes"


def _stores_nothing(redis: Command) -> bool:
    return next(_read_option(redis, "--save"), None) == "" and "yes" not in _read_option(redis, "--appendonly")


def _read_option(command: Command, name: str) -> Iterator[str]:
    """Yield the values of an option, the last one first. A name without a dash is a setting, as in `-c name=value`."""
    if not name.startswith("-"):
        prefixes = [f"{flag}{name}=" for flag in ("", "-c", "-E")]
    else:
        prefixes = [name if len(name) == 2 else f"{name}="]
    for index in reversed(range(1, len(command))):
        if command[index] == name:
            yield from command[index + 1 : index + 2]
        else:
            yield from (command[index].removeprefix(it) for it in prefixes if command[index].startswith(it))


def list_named_files(program: Program) -> list[str]:
    """Return the configuration and data files on a server's command line, which can keep two servers apart."""
    return [word for word in program.commands[-1] if word.endswith((".conf", ".cnf", ".rdb", ".aof"))]
