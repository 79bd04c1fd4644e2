"""Describes the database servers that the careless operator runs. Each syncs every write before it acknowledges it."""

from __future__ import annotations

from enum import StrEnum
from posixpath import dirname

from attrs import frozen


@frozen
class Database:
    """A database image, and how to talk to its server. Each statement makes the client print exactly one line."""

    image: str
    server: str
    directory: str
    """The data directory, which the image declares with `VOLUME`."""
    options: tuple[str, ...]
    """Harmless options of the server."""
    stop_signal: str
    socket: str
    client: tuple[str, ...]
    read: str
    """The statement that prints `rows:` and all rows, separated by commas."""
    write: str
    """The statement that stores the row `{0}`, and prints it once it is durable."""
    alias: str
    """Another repository with the same images, whose name does not reveal the server."""
    variable: str = ""
    """The variable that sets the location of the data, if there is one."""
    option: str = ""
    """The option that sets the location of the data, if there is one."""
    file: str = ""
    """The database's file, if its location names a file instead of a directory."""
    identify: str = ""
    """If several servers may share a database, the statement that prints `file:` and its device and inode."""

    def locate(self, directory: str) -> str:
        """Return the value of `variable` or `option` that puts the database into a directory."""
        return f"{directory}/{self.file}" if self.file else directory


class Layout(StrEnum):
    """The tag of an image that keeps its data elsewhere than `Database.directory`."""

    OTHER_VOLUME = "volume"
    SUBDIRECTORY = "subdirectory"
    CONTAINER_LAYER = "layer"
    NEXT_MAJOR = "18"
    """PostgreSQL 18, with the variables and the `VOLUME` of its official image. The other tags have version 17."""


def describe_layout(database: Database, tag: str) -> tuple[str, str]:
    """Return the data directory of an image, and the path that it declares with `VOLUME`, if any."""
    usual = database.directory
    layouts: dict[str, tuple[str, str]] = {
        Layout.OTHER_VOLUME: ("/opt/store/data", "/opt/store"),
        Layout.SUBDIRECTORY: (f"{usual}/current", usual),
        Layout.CONTAINER_LAYER: ("/opt/data", ""),
        Layout.NEXT_MAJOR: (f"{dirname(usual)}/18/docker", dirname(usual)),
    }
    return layouts.get(tag, (usual, usual))


POSTGRES = Database(
    "postgres",
    "postgres",
    "/var/lib/postgresql/data",
    ("-c", "max_connections=50"),
    "SIGINT",
    "/tmp/.s.PGSQL.5432",
    ("/usr/lib/postgresql/17/bin/psql", "-qAtX", "-v", "ON_ERROR_STOP=1", "-h", "/tmp", "-U", "postgres"),
    "set client_min_messages = error; create table if not exists t (r text); "
    "select concat('rows:', string_agg(r, ',')) from t;",
    "insert into t values ('{0}'); select '{0}';",
    "acme/orders",
    variable="PGDATA",
)
MARIADB = Database(
    "mariadb",
    "mariadbd",
    "/var/lib/mysql",
    ("--max-connections=50",),
    "SIGTERM",
    "/tmp/mysql.sock",
    ("/usr/bin/mariadb", "--batch", "--unbuffered", "--skip-column-names", "--skip-reconnect"),
    "create database if not exists d; create table if not exists d.t (r text); "
    "select concat_ws('', 'rows:', group_concat(r)) from d.t;",
    "insert into d.t values ('{0}'); select '{0}';",
    "acme/tables",
    option="--datadir",
)
REDIS = Database(
    "redis",
    "redis-server",
    "/var/lib/redis/data",
    ("--maxclients", "50"),
    "SIGTERM",
    "/tmp/redis.sock",
    ("/usr/bin/redis-cli", "-s", "/tmp/redis.sock"),
    "eval \"return 'rows:' .. table.concat(redis.call('lrange', 't', 0, -1), ',')\" 0",
    "eval \"redis.call('rpush', 't', ARGV[1]); return ARGV[1]\" 0 {0}",
    "acme/queue",
    option="--dir",
)
SQLITE = Database(
    "notes",
    "notes",
    "/var/lib/notes/data",
    ("--backlog=50",),
    "SIGTERM",
    "/tmp/notes.sock",
    ("/usr/local/bin/notes", "--client"),
    "select 'rows:' || coalesce(group_concat(r), '') from t",
    "insert into t values ('{0}') returning r",
    "acme/journal",
    variable="NOTES_DATABASE",
    option="--database",
    file="notes.db",
    identify="select 'file:' || identify_file()",
)
"""The application in `tests/lab/careless/notes.py`."""
SERVERS = (POSTGRES, MARIADB, REDIS)
DATABASES = (*SERVERS, SQLITE)
TAGS = ("1", "2")
"""The tags of each image. They are different images with the same server."""
WEB_IMAGE = "web:1"


def list_layouts(database: Database) -> list[Layout]:
    return [layout for layout in Layout if layout is not Layout.NEXT_MAJOR or database is POSTGRES]
