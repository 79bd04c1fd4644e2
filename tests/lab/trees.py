"""Builds and caches the Debian 13 trees from which the machines of the SSH lab boot.

The lab has no route out, so each tree contains an apt repository and a wheelhouse, from which `apt-get install` and
`pip install` really install. A tree never changes once it is complete: another recipe gets another directory. So any
number of labs can use the cache at once.
"""

from __future__ import annotations

import fcntl
import hashlib
import platform
import shutil
import sys
import tomllib
from enum import StrEnum
from pathlib import Path

from tests.lab.machines import APT_INSTALL, ROOT, debootstrap, prepare_apt, run_in_tree, run_long

RECIPE_VERSION = 1
"""Increase this after a change to this module that must reach the trees, other than to the lists of packages."""
SUDO_PASSWORD = "correct horse $taple"
PYTHON = "/usr/lib/lab/usr/bin/python3.13"
"""The interpreter of the stand-in for systemd. It is not in the `PATH`, since an empty server has no Python."""


class Tree(StrEnum):
    EMPTY = "empty"
    """A new server: sshd and sudo, but no Python, Docker, HAProxy, nftables or restic."""
    PREPARED = "prepared"
    """A server that already has the Debian packages that a node needs, which saves a test their installation."""
    WORKSTATION = "workstation"
    """A developer's machine: pipx, Git, and Docker with Compose."""


# wireguard-go stands in for the kernel's module, which the host may lack.
_BASE = "systemd-standalone-sysusers openssh-server sudo iproute2 procps ca-certificates libexpat1 wireguard-go"
_ADDED = {
    Tree.PREPARED: "docker.io docker-cli haproxy restic nftables wireguard-tools python3-venv curl",
    Tree.WORKSTATION: "pipx git curl docker.io docker-cli docker-buildx docker-compose",
}
_ALSO_IN_REPOSITORY = "python3-pip busybox-static"
_ALSO_IN_WHEELHOUSE = ("pip", "setuptools", "wheel", "uv")
_CREATE_USERS = f"""
useradd --create-home --shell /bin/bash --password '*' admin
useradd --create-home --shell /bin/bash --groups sudo alice
useradd --create-home --shell /bin/bash --password '*' guest
echo 'alice:{SUDO_PASSWORD}' | chpasswd
echo 'admin ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/admin
rm /etc/ssh/ssh_host_*
"""
_UNPACK_PYTHON = f"""
mkdir /tmp/python && cd /tmp/python
apt-get -qq download python3.13-minimal libpython3.13-minimal libpython3.13-stdlib
for package in *.deb; do dpkg-deb --extract $package /usr/lib/lab; done
{PYTHON} -I -c 'import argparse, json, pathlib, select, shlex, socket, subprocess, uuid'
"""


def build_tree(cache: Path, kind: Tree) -> Path:
    """Return the directory of a tree, after building it if it is missing."""
    recipe = (RECIPE_VERSION, _BASE, _ADDED, _ALSO_IN_REPOSITORY, _list_requirements())
    digest = hashlib.sha256(repr(recipe).encode() + (ROOT / "constraints.txt").read_bytes()).hexdigest()[:12]
    folder = cache / digest / kind
    tree, stamp = folder / "trixie", folder / "complete"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            print(f"building the {kind} tree in {folder}", file=sys.stderr, flush=True)
            if kind is Tree.EMPTY:
                _build_empty_tree(tree)
            else:
                shutil.rmtree(tree, ignore_errors=True)
                run_long("cp", "--archive", str(build_tree(cache, Tree.EMPTY)), str(tree))
                run_in_tree(tree, f"{APT_INSTALL} {_ADDED[kind]}")
            stamp.touch()
    return tree


def download_wheels(directory: Path, *arguments: str) -> None:
    """Download Python packages and their dependencies for the Python of Debian 13."""
    platforms = [f"--platform=manylinux{version}_{platform.machine()}" for version in ("2014", "_2_28")]
    options = ("--quiet", "--only-binary=:all:", "--python-version=3.13", *platforms, f"--dest={directory}")
    run_long(sys.executable, "-m", "pip", "download", *options, *arguments)


def _list_requirements() -> list[str]:
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return [*(text for text in dependencies if "sys_platform == 'darwin'" not in text), *_ALSO_IN_WHEELHOUSE]


def _build_empty_tree(tree: Path) -> None:
    debootstrap(tree)
    prepare_apt(tree)
    (tree / "etc/dpkg/dpkg.cfg.d/lab").write_text("force-unsafe-io\n")
    run_in_tree(tree, f"set -e; {APT_INSTALL} {_BASE}; apt-get clean {_CREATE_USERS} {_UNPACK_PYTHON}")
    _build_repository(tree)
    download_wheels(tree / "srv/wheels", f"--constraint={ROOT}/constraints.txt", *_list_requirements())
    (tree / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /srv/wheels\n")


def _build_repository(tree: Path) -> None:
    """Download the packages that a test may install, and make them the only source of apt."""
    run_in_tree(tree, f"{APT_INSTALL} --download-only {' '.join(_ADDED.values())} {_ALSO_IN_REPOSITORY}")
    repository = tree / "srv/debian"
    repository.mkdir()
    entries = []
    for download in sorted(tree.glob("var/cache/apt/archives/*.deb")):
        package = download.rename(repository / download.name.replace("%3a", "."))
        content = package.read_bytes()
        fields = run_long("dpkg-deb", "--field", str(package))
        digest = hashlib.sha256(content).hexdigest()
        entries.append(f"{fields}Filename: ./{package.name}\nSize: {len(content)}\nSHA256: {digest}\n")
    index = "\n".join(entries).encode()
    (repository / "Packages").write_bytes(index)
    (repository / "Release").write_text(
        f"Date: Sat, 09 Aug 2025 00:00:00 UTC\nSHA256:\n {hashlib.sha256(index).hexdigest()} {len(index)} Packages\n"
    )
    (tree / "etc/apt/sources.list").write_text("deb [trusted=yes] copy:/srv/debian ./\n")
    run_in_tree(tree, "apt-get clean && apt-get update")
