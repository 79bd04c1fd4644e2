"""Builds the Debian trees from which the lab's machines boot. Each release is bootstrapped once, and then copied.

The lab has no route out, so each `Tree` contains an apt repository and a wheelhouse, from which `apt-get install` and
`pip install` really install.
"""

from __future__ import annotations

import hashlib
import platform
import shlex
import shutil
import sys
import tomllib
from collections.abc import Callable
from enum import StrEnum
from pathlib import Path

from tests.lab.cache import build_once
from tests.lab.host import ROOT, run_long

APT_INSTALL = "apt-get install -q -y --no-install-recommends"
# The package list of sid expires within days on a mirror. Its signature is still checked.
APT_UPDATE = "apt-get update -q -o Acquire::Check-Valid-Until=false -o Acquire::Languages=none"
INSIDE = 'mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" "$@"'
"""The shell command that enters the tree `$0`. It needs a mount namespace of its own."""
SUDO_PASSWORD = "correct horse $taple"
PYTHON = "/usr/lib/lab/usr/bin/python3.13"
"""The interpreter of the stand-in for systemd. It is not in the `PATH`, since an empty server has no Python."""


class Tree(StrEnum):
    """The trees that several suites use. All but the last two are Debian 13."""

    EMPTY = "empty"
    """A new server: sshd and sudo, but no Python, Docker, HAProxy, nftables or restic."""
    PREPARED = "prepared"
    """A server that already has the Debian packages that a node needs, which saves a test their installation."""
    WORKSTATION = "workstation"
    """A developer's machine: pipx, Git, and Docker with Compose."""
    NODE = "node"
    """A prepared server with Compose, whose `swarm` command runs the source code that the machine mounts at boot."""
    SID = "sid"
    """A new server like Ubuntu's: Debian sid with uutils, sudo-rs and the newest Python. It has none of a node's packages.
    Its engine, once installed, uses the containerd store.
    """
    SID_WORKSTATION = "sid-workstation"
    """Such a machine with the packages of a workstation."""


SID_TREES = (Tree.SID, Tree.SID_WORKSTATION)
NEWEST_PYTHON = (ROOT / ".python-version").read_text().strip()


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
# A diversion outlasts an upgrade of the package.
_REPLACE_PROGRAMS = """
for program in /usr/lib/cargo/bin/coreutils/* /usr/lib/cargo/bin/sudo /usr/lib/cargo/bin/visudo; do
    for path in /usr/bin/${program##*/} /usr/sbin/${program##*/}; do
        [ -e $path ] || continue
        dpkg-divert --quiet --local --no-rename $path
        coreutils ln --symbolic --force $program $path
    done
done
"""


def bootstrap(suite: str = "trixie") -> Path:
    """Return a minimal tree of a Debian release, whose apt uses Debian's archive and starts no services."""

    def build(tree: Path) -> None:
        # Without its own mount namespace, debootstrap can leave /proc mounted in the tree.
        run_long("unshare", "--mount", "debootstrap", "--variant=minbase", suite, str(tree))
        shutil.copy("/etc/hosts", tree / "etc/hosts")
        (tree / "etc/dpkg/dpkg.cfg.d/lab").write_text("force-unsafe-io\n")
        (tree / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
        (tree / "usr/sbin/policy-rc.d").chmod(0o755)
        run_in_tree(tree, f"apt-get clean && {APT_UPDATE}")

    return build_once(f"debian-{suite}", build)


def derive_tree(
    name: str, parent: Path, packages: str, configure: Callable[[Path], object] | None = None, *inputs: object
) -> Path:
    """Return a copy of a tree with more packages, which `configure` has then changed. `inputs` complete the recipe."""

    def build(tree: Path) -> None:
        run_long("cp", "--archive", "--reflink=auto", f"{parent}/.", str(tree))
        run_in_tree(tree, f"{APT_UPDATE} && {APT_INSTALL} {packages} && apt-get clean")
        if configure:
            configure(tree)

    return build_once(f"tree-{name}", build, parent, packages, configure, *inputs)


def build_tree(kind: Tree) -> Path:
    """Return the directory of a tree, after building it if it is missing."""
    if kind is Tree.EMPTY:
        scripts = (_CREATE_USERS, _UNPACK_PYTHON, _build_repository)
        offered = (_ADDED, _ALSO_IN_REPOSITORY, _ALSO_IN_WHEELHOUSE, list_requirements(), ROOT / "constraints.txt")
        return derive_tree(kind, bootstrap(), _BASE, _configure_server, *scripts, *offered)
    if kind is Tree.SID:
        packages = f"{_BASE} openssh-client rust-coreutils sudo-rs python{NEWEST_PYTHON}"
        inputs = (build_tree(Tree.EMPTY), _REPLACE_PROGRAMS)  # That tree's recipe has everything else that is used.
        return derive_tree(kind, bootstrap("sid"), packages, _configure_sid, *inputs)
    if kind is Tree.SID_WORKSTATION:
        return derive_tree(kind, build_tree(Tree.SID), f"{_ADDED[Tree.WORKSTATION]} python{NEWEST_PYTHON}-venv")
    if kind is Tree.NODE:
        packages = f"docker-buildx docker-compose {_ALSO_IN_REPOSITORY}"
        return derive_tree(kind, build_tree(Tree.PREPARED), packages, _install_swarm)
    return derive_tree(kind, build_tree(Tree.EMPTY), _ADDED[kind])


def run_in_tree(tree: Path, line: str) -> str:
    """Run a shell command in a tree that no machine uses, with the host's network. Return its output."""
    line = f"export DEBIAN_FRONTEND=noninteractive; {line}"
    return run_long("unshare", "--mount", "sh", "-c", INSIDE, str(tree), "sh", "-c", line)


def download_wheels(directory: Path, *arguments: str, python: str = "3.13") -> None:
    """Download Python packages and their dependencies for a version of Python, by default that of Debian 13."""
    platforms = [f"--platform=manylinux{version}_{platform.machine()}" for version in ("2014", "_2_28")]
    options = ("--quiet", "--only-binary=:all:", f"--python-version={python}", *platforms, f"--dest={directory}")
    run_long(sys.executable, "-m", "pip", "download", *options, *arguments)


def list_requirements() -> list[str]:
    """Return the Python packages that swarm needs on Linux."""
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return [text for text in dependencies if "sys_platform == 'darwin'" not in text]


def _configure_server(tree: Path) -> None:
    run_in_tree(tree, f"set -e {_CREATE_USERS} {_UNPACK_PYTHON}")
    _build_repository(tree)
    download_wheels(
        tree / "srv/wheels", f"--constraint={ROOT}/constraints.txt", *list_requirements(), *_ALSO_IN_WHEELHOUSE
    )
    (tree / "etc/pip.conf").write_text("[global]\nno-index = true\nfind-links = /srv/wheels\n")


def _configure_sid(tree: Path) -> None:
    run_in_tree(tree, f"set -e {_CREATE_USERS} {_REPLACE_PROGRAMS}")
    run_long("cp", "--archive", f"{build_tree(Tree.EMPTY)}/usr/lib/lab", f"{tree}/usr/lib")
    run_in_tree(tree, f"{APT_INSTALL} --download-only python{NEWEST_PYTHON}-venv")
    _build_repository(tree)
    wheels = (f"--constraint={ROOT}/constraints.txt", *list_requirements(), *_ALSO_IN_WHEELHOUSE)
    download_wheels(tree / "srv/wheels", *wheels, python=NEWEST_PYTHON)
    shutil.copy(build_tree(Tree.EMPTY) / "etc/pip.conf", tree / "etc")
    # pipx itself runs on Debian's default Python, which is older for some months after a release.
    (tree / "etc/profile.d/pipx.sh").write_text(f"export PIPX_DEFAULT_PYTHON=python{NEWEST_PYTHON}\n")


def _install_swarm(tree: Path) -> None:
    run_in_tree(tree, f"env -i /usr/bin/pip install --break-system-packages {shlex.join(list_requirements())}")
    (tree / "usr/local/lib/python3.13/dist-packages/swarm.pth").write_text("/run/checkout\n")
    command = tree / "usr/local/bin/swarm"
    command.write_text('#!/bin/sh\nexec python3 -P -m swarm "$@"\n')
    command.chmod(0o755)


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
