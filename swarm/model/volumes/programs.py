"""Decides whether two containers would run the same server. Pure.

Two copies of one server corrupt a database's directory, but a client or a backup tool beside the server does not. So
programs are compared without what a careless edit changes: the image's tag, options, and wrappers such as `sh -c`.

The leader knows only the spec. The node also knows the image's entrypoint and command, so it recognizes more pairs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from swarm.classes import frozen
from swarm.model.specs import ContainerSpec
from swarm.model.text.command_lines import IMAGE_PROGRAM, SCRIPT_LENGTH_MAX, Command, is_setting, list_commands
from swarm.model.volumes.contents import DirectoryContent

_SERVERS = {
    **dict.fromkeys(("postgres", "postmaster", "patroni"), DirectoryContent.POSTGRESQL),
    **dict.fromkeys(("mysqld", "mysqld_safe", "mariadbd", "mariadbd-safe"), DirectoryContent.MYSQL),
    **dict.fromkeys(("redis-server", "valkey-server", "keydb-server"), DirectoryContent.REDIS),
    "mongod": DirectoryContent.MONGODB,
    "sqlservr": DirectoryContent.SQL_SERVER,
    "etcd": DirectoryContent.ETCD,
    "prometheus": DirectoryContent.PROMETHEUS,
    **dict.fromkeys(("elasticsearch", "opensearch"), DirectoryContent.ELASTICSEARCH),
}
"""The well-known servers, by the name of their program."""
_SERVERS_BY_IMAGE = {
    **dict.fromkeys(("postgresql", "pgvector", "postgis", "timescaledb"), "postgres"),
    "mongodb": "mongod",
}
"""The images that run a well-known server, but are not named after its program."""
_NO_DATA_OPTIONS = frozenset({"--version", "-V", "--help", "--sentinel"})
"""The options with which a server does not open its database."""
_UTILITY_PATTERN = re.compile(
    r"\W*|cat|cd|chmod|chown|cp|date|done|echo|exit|export|fi|for|kill|ln|ls|mkdir|mv|printf|rm|sed|set|sleep|sync"
    r"|tail|tee|test|touch|trap|true|umask|wait"
)
"""Matches the commands that surround the main program in a script."""
_GENERIC_NAME_PATTERN = re.compile(r"|.*\.sh|init|run|start|main|app|server|supervisord|s6-svscan|java|node|python.*")
"""Matches the names that unrelated images give to unrelated programs."""
_ASSIGNMENT_PATTERN = re.compile(r"""(?<![^\s;&(])([A-Z_]+)=["']?([^\s"';&|)]*)""")


@frozen
class Program:
    """The commands that a container runs."""

    image_name: str
    """The last component of the image's repository, such as `postgres`."""
    commands: tuple[Command, ...]
    """At least one command. The last one is the main program."""
    variables: tuple[tuple[str, str], ...] = ()
    """The variables that the command line itself sets, in order. A `cd` sets `PWD`."""

    @property
    def server(self) -> DirectoryContent | None:
        """The database that the program serves, if it is a well-known server."""
        return _identify_server(self.commands[-1])

    @property
    def is_image_default(self) -> bool:
        """Whether the main program is the image's own, and its name is unknown."""
        return self.commands[-1][0] == IMAGE_PROGRAM


def parse_program(spec: ContainerSpec, image_command: Sequence[str] = ()) -> Program:
    """Return the program of a container, as far as its spec shows it."""
    return parse_command_line(
        spec.image, (*filter(None, spec.command[:1]), *spec.command[1:], *spec.args), image_command
    )


def guess_program(spec: ContainerSpec) -> Program:
    """Return the program of a container, assuming that an image named after a well-known server runs that server."""
    program = parse_program(spec)
    name = "sqlservr" if "mssql/server" in spec.image else _SERVERS_BY_IMAGE.get(program.image_name, program.image_name)
    server = next((each for each in (name, f"{name}d", f"{name}-server") if each in _SERVERS), None)
    return program if server is None else parse_program(spec, [server])


def parse_command_line(image: str, words: Sequence[str], image_command: Sequence[str] = ()) -> Program:
    """Return the program that an entrypoint and its arguments run. `image_command` is the image's CMD, if known."""
    default = _identify_command(list_commands(image_command)[-1])
    commands = [(*default, *each[1:]) if each[0] == IMAGE_PROGRAM else each for each in list_commands(words)]
    servers = [each for each in commands if _identify_server(each)]
    significant = [each for each in commands if each[0] == IMAGE_PROGRAM or not _UTILITY_PATTERN.fullmatch(each[0])]
    name = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    variables = _ASSIGNMENT_PATTERN.findall(" ".join(words)[:SCRIPT_LENGTH_MAX])
    variables += [("PWD", each[-1]) for each in commands if each[0] == "cd"]
    # A script of nothing but utilities has no main program, so only the same script is the same program.
    return Program(name, tuple(servers or significant or [(" ".join(words),)]), tuple(variables))


def is_same_server(one: Program, other: Program) -> bool:
    """Return True if running both programs on one directory would run one server twice. The relation is symmetric."""
    if not _NO_DATA_OPTIONS.isdisjoint((*one.commands[-1], *other.commands[-1])):
        return False
    is_same_image = one.image_name == other.image_name
    if one.server and other.server:
        return one.server is other.server
    if one.server or other.server:
        return is_same_image and (one.is_image_default or other.is_image_default)
    ones, others = ([*map(_identify_command, program.commands)] for program in (one, other))
    shared = {ones[-1], others[-1]}.intersection(ones, others)
    return any(is_same_image or not _GENERIC_NAME_PATTERN.fullmatch(command[0]) for command in shared)


def _identify_server(command: Command) -> DirectoryContent | None:
    if command[0] in ("pg_ctl", "pg_ctlcluster") and not {"start", "restart"}.isdisjoint(command):
        return DirectoryContent.POSTGRESQL
    return _SERVERS.get(command[0]) if _NO_DATA_OPTIONS.isdisjoint(command) else None


def _identify_command(command: Command) -> Command:
    """Return a command's name with its subcommand or script, as in `cockroach start` or `python -m backup`."""
    name, *arguments = command
    if name.startswith(("python", "java", "node")):
        arguments = [word for word in arguments if not is_setting(word)]
    has_operand = arguments and not is_setting(arguments[0]) and {"<", ">", "$"}.isdisjoint(arguments[0])
    return (name, arguments[0]) if has_operand else (name,)
