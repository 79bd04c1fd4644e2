"""Gives a machine the images that `tests/careless/databases.py` describes."""

from __future__ import annotations

import hashlib
import io
import json
import shutil
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.careless.databases import (
    MARIADB,
    POSTGRES,
    REDIS,
    SQLITE,
    TAGS,
    WEB_IMAGE,
    Database,
    Layout,
    describe_layout,
)
from tests.lab.host import run_long
from tests.lab.images import Image, build_busybox, build_image, build_postgres, unpack_packages
from tests.lab.machines import Node

_POSTGRES_VARIABLES = {
    "PGHOST": "/tmp",
    "POSTGRES_HOST_AUTH_METHOD": "trust",
    "POSTGRES_INITDB_ARGS": "--wal-segsize 1 --no-sync --set unix_socket_directories=/tmp",
}
NEXT_POSTGRES, NEXT_POSTGRES_PREFIX = "postgresql=18", "/opt/postgresql"
"""The package of conda-forge, because Debian 13 has only version 17, and its place in the image."""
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
directory=$DATA_DIRECTORY previous=
for word; do
    [ "$previous" != --dir ] || directory=$word
    previous=$word
done
install -d -o redis -g redis -m 700 "$directory"
set -- "$@" --dir "$directory" --unixsocket {REDIS.socket} --appendonly yes --appendfsync always
exec chroot --userspec=redis:redis / "$@"
"""
_NOTES_ENTRY_POINT = """\
#!/bin/sh
case $1 in -*) set -- notes "$@" ;; esac
exec "$@"
"""


def load_database(node: Node, database: Database, tags: Sequence[str] = TAGS) -> None:
    """Give a machine tags of a database's image, and the image of the web application."""
    web = build_busybox()
    builders = {POSTGRES: build_postgres, MARIADB: build_mariadb, REDIS: _build_durable_redis, SQLITE: _build_notes}
    node.load_images(web)
    node.run("docker", "tag", web.reference, WEB_IMAGE)
    node.run("docker", "load", stdin=_pack_tags(database, builders[database](), tags))


def _pack_tags(database: Database, image: Image, tags: Sequence[str]) -> bytes:
    """Return an archive in which all tags share the image's layer. Unlike `docker commit`, it can drop a `VOLUME`."""
    description, files, index = _read_description(image), {}, []
    for tag in tags:
        parts = [image, _build_next_postgres()] if tag is Layout.NEXT_MAJOR else [image]
        layers = {_read_description(part)["rootfs"]["diff_ids"][0]: part.folder / "blobs" for part in parts}
        files |= {layer: (blobs / layer).read_bytes() for layer, blobs in layers.items() if layer not in files}
        directory, volume = describe_layout(database, tag)
        variables = dict(text.split("=", 1) for text in description["config"]["Env"])
        variables |= {"TAG": tag, database.variable or "DATA_DIRECTORY": database.locate(directory)}
        if database is POSTGRES:
            variables |= {**_POSTGRES_VARIABLES, "PG_MAJOR": "17"}
        if tag is Layout.NEXT_MAJOR:
            variables |= {"PG_MAJOR": tag, "PATH": f"{NEXT_POSTGRES_PREFIX}/bin:{variables['PATH']}"}
        changes = {
            "Env": [f"{name}={value}" for name, value in variables.items()],
            "Volumes": {volume: {}} if volume else {},
            "StopSignal": database.stop_signal,
        }
        config, rootfs = {**description["config"], **changes}, {"type": "layers", "diff_ids": list(layers)}
        content = json.dumps({**description, "config": config, "rootfs": rootfs}).encode()
        files[name := f"{hashlib.sha256(content).hexdigest()}.json"] = content
        index.append(
            {"Config": name, "Layers": list(layers), "RepoTags": [f"{database.image}:{tag}", f"{database.alias}:{tag}"]}
        )
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in {**files, "manifest.json": json.dumps(index).encode()}.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def _read_description(image: Image) -> dict[str, Any]:
    (entry,) = json.loads((image.folder / "blobs/manifest.json").read_text())
    return json.loads((image.folder / "blobs" / entry["Config"]).read_text())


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


def _build_next_postgres() -> Image:
    """Return a layer for the image of PostgreSQL 17."""

    def fill(root: Path) -> None:
        prefix = root / NEXT_POSTGRES_PREFIX.lstrip("/")
        options = ("--always-copy", f"--relocate-prefix={NEXT_POSTGRES_PREFIX}", "-c", "conda-forge")
        run_long("micromamba", "create", "-qy", "-p", str(prefix), *options, NEXT_POSTGRES)
        for unused in ("conda-meta", "include", "share/doc", "share/man", "share/terminfo"):
            shutil.rmtree(prefix / unused, ignore_errors=True)
        for library in prefix.glob("lib/*.a"):
            library.unlink()

    return build_image("postgresql-layer:18", fill, NEXT_POSTGRES, NEXT_POSTGRES_PREFIX)


def _build_notes() -> Image:
    program = Path(__file__).with_name("notes.py")

    def fill(root: Path) -> None:
        unpack_packages(root, "python3")
        programs = {"notes": f"#!/usr/bin/python3\n{program.read_text()}", "docker-entrypoint.sh": _NOTES_ENTRY_POINT}
        for name, text in programs.items():
            (root / "usr/local/bin" / name).write_text(text)
            (root / "usr/local/bin" / name).chmod(0o755)

    return build_image("notes:lab", fill, program, _NOTES_ENTRY_POINT, **_describe_server(SQLITE))


def _describe_server(database: Database) -> dict[str, object]:
    return {"Entrypoint": ["docker-entrypoint.sh"], "Cmd": [database.server], "Volumes": {database.directory: {}}}
