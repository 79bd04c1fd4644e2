"""Describes the database servers that the careless operator runs. Each syncs every write before it acknowledges it."""

from __future__ import annotations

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
)
DATABASES = (POSTGRES, MARIADB, REDIS)
TAGS = ("1", "2")
"""The tags of each image. They are different images with the same server."""
WEB_IMAGE = "web:1"
