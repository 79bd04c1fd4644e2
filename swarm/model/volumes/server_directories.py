"""Finds the directory in which a well-known server keeps its database, from its options and environment. Pure.

The marker files cannot answer two questions: whether a server that has written nothing yet will use a directory (Redis
may first save when it stops), and whether two servers use separate subdirectories of one volume.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from posixpath import join, normpath

from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.programs import Program

_DIRECTORY_OPTIONS = frozenset(
    {"-D", "--pgdata", "data_directory", "--datadir", "--dbpath", "--dir", "--data-dir", "--storage.tsdb.path"}
)
_DIRECTORY_VARIABLES = {DirectoryContent.POSTGRESQL: "PGDATA", DirectoryContent.ETCD: "ETCD_DATA_DIR"}
_DEFAULT_DIRECTORIES = {
    DirectoryContent.MYSQL: "/var/lib/mysql",
    DirectoryContent.MONGODB: "/data/db",
    DirectoryContent.REDIS: ".",
}


def find_server_directory(program: Program, env: Mapping[str, str], working_directory: str) -> str:
    """Return the path of the server's database inside its container, or an empty string if it is unknown or the server
    stores nothing. A configuration file can make the answer wrong.
    """
    if program.server is None:
        return ""
    options = dict(pairwise(part for word in program.commands[-1] for part in word.split("=", 1)))
    if options.get("--save") == "" and options.get("--appendonly") != "yes":
        return ""
    default = env.get(_DIRECTORY_VARIABLES.get(program.server, "")) or _DEFAULT_DIRECTORIES.get(program.server, "")
    path = next((value for name, value in options.items() if name in _DIRECTORY_OPTIONS), default)
    return normpath(join("/", working_directory, path)) if path and "$" not in path else ""


def list_named_files(program: Program) -> list[str]:
    """Return the configuration and data files on a server's command line, which can keep two servers apart."""
    return [word for word in program.commands[-1] if word.endswith((".conf", ".cnf", ".rdb", ".aof"))]
