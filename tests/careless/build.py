"""Builds the Debian 13 trees of the careless operator's machines, and the file system of their images.

The images stand in for the official ones, because no registry may be reachable. Their servers are Debian's.
"""

from __future__ import annotations

import hashlib
import platform
import shutil
import sys
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.lab.machines import APT_INSTALL, ROOT, debootstrap, prepare_apt, run_in_tree, run_long

ENTRYPOINT = Path(__file__).with_name("entrypoint.sh")
IMAGE_ARCHIVE = "image.tar"
"""The images' file system, in the root directory of the tree."""
DATABASE_PACKAGES = "postgresql-17 mariadb-server redis-server"
WEB_SERVER_PACKAGES = "gunicorn nodejs"
MACHINE_PACKAGES = "docker.io docker-cli iptables nftables iproute2 wireguard-tools wireguard-go python3 procps"
UNUSED_IN_IMAGES = (
    "./var/cache/*", "./var/lib/apt", "./var/lib/postgresql/*", "./var/lib/mysql/*", "./var/lib/redis", "./usr/share/doc",
    "./usr/share/locale", "./usr/share/man", "libLLVM*", "libz3*", "bitcode", "perl*",
)  # fmt: skip
MARIADB_SETTINGS = """\
[client-server]
socket = /tmp/mysql.sock
[mariadbd]
datadir = /var/lib/mysql
innodb-log-file-size = 8M
innodb-undo-tablespaces = 0
innodb-use-native-aio = 0
"""


def build_database_tree(folder: Path) -> Path:
    """Return a tree below `folder` whose image archive has the database servers."""
    return build_tree(folder, _install_databases, MACHINE_PACKAGES, ENTRYPOINT)


def build_web_tree(folder: Path) -> Path:
    """Return a tree below `folder` that builds images and serves routes. Its image archive has gunicorn and Node."""
    install = partial(run_in_tree, line=f"{APT_INSTALL} {WEB_SERVER_PACKAGES}")
    return build_tree(folder, install, f"{MACHINE_PACKAGES} docker-buildx docker-compose haproxy")


def build_tree(folder: Path, install_servers: Callable[[Path], object], packages: str, *inputs: Path) -> Path:
    """Return the machines' tree below `folder`, building it if its recipe, which includes `inputs`, has changed."""
    tree = folder / "trixie"
    recipe = (Path(__file__), ROOT / "constraints.txt", *inputs)
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in recipe)).hexdigest()
    stamp = tree / ".inputs"
    if not stamp.exists() or stamp.read_text() != digest:
        print(f"building the machines and the images in {tree}", flush=True)
        debootstrap(tree)
        prepare_apt(tree)
        install_servers(tree)
        _build_image_archive(tree)
        run_in_tree(tree, f"{APT_INSTALL} {packages}")
        _install_swarm(tree)
        stamp.write_text(digest)
    return tree


def _install_databases(tree: Path) -> None:
    run_in_tree(tree, f"{APT_INSTALL} {DATABASE_PACKAGES}")
    (tree / "etc/mysql/my.cnf").unlink()
    (tree / "etc/mysql/my.cnf").write_text(MARIADB_SETTINGS)
    shutil.copy(ENTRYPOINT, tree / "usr/local/bin/docker-entrypoint.sh")


def _build_image_archive(tree: Path) -> None:
    archive = tree.with_name(IMAGE_ARCHIVE)
    exclusions = [f"--exclude={pattern}" for pattern in UNUSED_IN_IMAGES]
    run_long("tar", "--create", "--numeric-owner", f"--file={archive}", f"--directory={tree}", *exclusions, ".")
    archive.rename(tree / IMAGE_ARCHIVE)


def _install_swarm(tree: Path) -> None:
    """Install the dependencies, and a `swarm` command that runs the checkout, which each machine mounts at boot."""
    packages = tree / "usr/local/lib/python3.13/dist-packages"
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    platforms = [f"--platform=manylinux{version}_{platform.machine()}" for version in ("2014", "_2_28")]
    options = ("--only-binary=:all:", "--python-version=3.13", "--no-compile", *platforms, f"--target={packages}")
    run_long(sys.executable, "-m", "pip", "install", *options, f"--constraint={ROOT}/constraints.txt", *dependencies)
    (packages / "swarm.pth").write_text("/run/checkout\n")
    command = tree / "usr/local/bin/swarm"
    command.write_text('#!/bin/sh\nexec python3 -m swarm "$@"\n')
    command.chmod(0o755)
