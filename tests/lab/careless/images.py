"""Gives a machine the images that `tests/careless/databases.py` describes."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.careless.databases import MARIADB, POSTGRES, REDIS, TAGS, WEB_IMAGE, Database
from tests.lab.images import Image, build_busybox, build_image, build_postgres, unpack_packages
from tests.lab.machines import Node

_POSTGRES_VARIABLES = (
    "POSTGRES_HOST_AUTH_METHOD=trust "
    'POSTGRES_INITDB_ARGS="--wal-segsize 1 --no-sync --set unix_socket_directories=/tmp"'
)
_MARIADB_SETTINGS = f"""\
[client-server]
socket = {MARIADB.socket}
[mariadbd]
datadir = {MARIADB.directory}
skip-name-resolve
innodb-flush-log-at-trx-commit = 1
innodb-log-file-size = 8M
innodb-undo-tablespaces = 0
innodb-use-native-aio = 0
"""
_REDIS_ENTRY_POINT = f"""\
#!/bin/sh
case $1 in -*) set -- redis-server "$@" ;; esac
[ "$1" = redis-server ] || exec "$@"
install -d -o redis -g redis -m 700 {REDIS.directory}
set -- "$@" --dir {REDIS.directory} --unixsocket {REDIS.socket} --appendonly yes --appendfsync always
exec chroot --userspec=redis:redis / "$@"
"""


def load_database(node: Node, database: Database) -> None:
    """Give a machine all tags of a database's image, and the image of the web application."""
    web = build_busybox()
    image = {POSTGRES: build_postgres, MARIADB: build_mariadb, REDIS: _build_durable_redis}[database]()
    node.load_images(web, image)
    node.run("docker", "tag", web.reference, WEB_IMAGE)
    variables = _POSTGRES_VARIABLES if database is POSTGRES else ""
    for tag in TAGS:
        changes = (f"ENV TAG={tag} {variables}", f"STOPSIGNAL {database.stop_signal}")
        commit_variant(node, image, f"{database.image}:{tag}", *changes)


def commit_variant(node: Node, image: Image, reference: str, *instructions: str) -> None:
    """Create an image on a machine by applying Dockerfile instructions to one that it has loaded."""
    container = node.run("docker", "create", image.reference)
    node.run("docker", "commit", *(f"--change={line}" for line in instructions), container, reference)
    node.run("docker", "rm", "--volumes", container)


def build_mariadb() -> Image:
    entry_point = Path(__file__).with_name("mariadb-entrypoint.sh")

    def fill(root: Path) -> None:
        unpack_packages(root, "mariadb-server-core mariadb-client-core grep hostname sed", user="mysql")
        (root / "etc/my.cnf").write_text(_MARIADB_SETTINGS)
        shutil.copy(entry_point, root / "usr/local/bin/docker-entrypoint.sh")

    return build_image("mariadb:11.8", fill, entry_point, _MARIADB_SETTINGS, **_describe_server(MARIADB))


def _build_durable_redis() -> Image:
    """Return a Redis that syncs every write. Unlike /data, its data directory has a parent to mount by mistake."""

    def fill(root: Path) -> None:
        unpack_packages(root, "redis-server", user="redis")
        (root / "usr/local/bin/docker-entrypoint.sh").write_text(_REDIS_ENTRY_POINT)
        (root / "usr/local/bin/docker-entrypoint.sh").chmod(0o755)

    return build_image("redis:durable", fill, _REDIS_ENTRY_POINT, **_describe_server(REDIS))


def _describe_server(database: Database) -> dict[str, object]:
    return {"Entrypoint": ["docker-entrypoint.sh"], "Cmd": [database.server], "Volumes": {database.directory: {}}}
