"""Runs Debian machines of several releases as one cluster, each with its own Docker Engine, `nft`, `iptables` and `ip`.

A machine is a Debian tree that runs in namespaces on the host, and all machines share the host's kernel and cgroups. It
runs the source code of this checkout. All state is in one directory, where later commands find it: `trees` has one tree
per release, and `nodes` has the running machines.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.executors.docker.machines import run
from tests.machines.firewalls import BEFORE

ROOT = Path(__file__).parents[2]
PREFIX = "10.97.0."
OUTSIDE = "machine-outside"
"""The network namespace that holds the bridge and the outside client, which is not a node."""
IMAGE = "busybox:lab"
START_S = 180
MANAGERS = 3
PACKAGES = (
    "docker.io haproxy iptables nftables iproute2 wireguard-tools python3 busybox-static ca-certificates procps ufw "
    "firewalld dbus"
)
MORE = {"bullseye": "", "bookworm": "wireguard-go"}
"""The additional packages for older releases, which package them differently. All other releases use `NEWER`."""
NEWER = "wireguard-go docker-cli podman"
INSIDE = 'mount --rbind /dev "$0/dev" && mount --rbind /proc "$0/proc" && exec chroot "$0" "$@"'
ENVIRONMENT = ("env", "-i", "HOME=/root", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")


@frozen
class Node:
    """A running lab machine."""

    folder: Path

    @property
    def name(self) -> str:
        return self.folder.name

    @property
    def space(self) -> str:
        return f"machine-{self.name}"

    @property
    def address(self) -> str:
        return (self.folder / "address").read_text()

    def inside(self, *command: str) -> list[str]:
        """Return the command line that runs a command on this machine. A single argument is run as a shell command."""
        pid = (self.folder / "pid").read_text().strip()
        words = command if len(command) > 1 else ("bash", "-c", *command)
        return ["nsenter", f"--target={pid}", "--all", *ENVIRONMENT, *words]

    def attempt(self, *command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[str]:
        """Run a command on this machine, and return its result even if it fails."""
        done = subprocess.run(self.inside(*command), input=stdin, capture_output=True, timeout=START_S)
        return subprocess.CompletedProcess(command, done.returncode, done.stdout.decode(), done.stderr.decode())

    def run(self, *command: str, stdin: bytes = b"") -> str:
        """Run a command on this machine and return its output. Raise `RuntimeError` if it fails."""
        done = self.attempt(*command, stdin=stdin)
        if done.returncode:
            raise RuntimeError(f"{self.name}: {' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
        return done.stdout.strip()


@frozen
class Lab:
    """The directory that holds all Debian trees and running machines."""

    folder: Path

    @property
    def nodes(self) -> list[Node]:
        """The running machines, in the order in which they were started."""
        found = [Node(path.parent) for path in self.folder.glob("nodes/*/address")]
        return sorted(found, key=lambda node: int(node.address.removeprefix(PREFIX)))

    # --- trees ---------------------------------------------------------------------------------------------------------
    def make(self, suite: str) -> None:
        """Build a Debian tree with the swarm package installed, unless it already exists."""
        tree = self.folder / "trees" / suite
        if (tree / ".whole").exists():
            return
        package = next((ROOT / "dist").glob("*.deb"), None)
        if package is None:
            sys.exit("the machines need the Debian package, for its Python: make package")
        debootstrap(tree)
        shutil.copy("/etc/hosts", tree / "etc/hosts")
        shutil.copy(package, tree / "swarm.deb")
        (tree / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")  # keep services from starting
        (tree / "usr/sbin/policy-rc.d").chmod(0o755)
        install = f"apt-get install -q -y --no-install-recommends {PACKAGES} {MORE.get(suite, NEWER)} /swarm.deb"
        # The package list of sid expires within days on a mirror. Its signature is still checked.
        update = "apt-get update -q -o Acquire::Check-Valid-Until=false"
        line = f"export DEBIAN_FRONTEND=noninteractive; {update} && {install}"
        run_long("unshare", "--mount", "sh", "-c", INSIDE, str(tree), "sh", "-c", line)
        (tree / ".whole").touch()

    def with_nft(self, suite: str) -> Path:
        """Return a directory for `PATH` that contains the `nft` of the given Debian release."""
        tree, programs = self.folder / "trees" / suite, self.folder / "programs" / suite
        if not (tree / "usr/sbin/nft").exists():
            debootstrap(tree, "--include=nftables")
        programs.mkdir(parents=True, exist_ok=True)
        (programs / "nft").write_text(f"#!/bin/sh\nexec unshare --mount sh -c '{INSIDE}' {tree} /usr/sbin/nft \"$@\"\n")
        (programs / "nft").chmod(0o755)
        return programs

    # --- machines ------------------------------------------------------------------------------------------------------
    def up(self, wanted: Mapping[str, str]) -> None:
        """Start machines, given as a mapping from name to Debian release. The first machines in the lab become managers."""
        if not self.nodes:
            run("ip", "netns", "add", OUTSIDE)
            run("ip", "-n", OUTSIDE, "link", "add", "wire", "type", "bridge")
            run("ip", "-n", OUTSIDE, "addr", "add", f"{PREFIX}254/24", "dev", "wire")
            run("ip", "-n", OUTSIDE, "link", "set", "wire", "up")
        image = self._image()
        made = [self._start(name, suite, len(self.nodes) + 1) for name, suite in wanted.items()]

        def has_engine(node: Node) -> None:
            wait_until(lambda: not node.attempt("docker", "version").returncode, f"{node.name} has an engine", START_S)
            node.run("docker", "import", "--change", 'CMD ["sh"]', "-", IMAGE, stdin=image)

        with ThreadPoolExecutor() as threads:
            list(threads.map(has_engine, made))
        first, *others = self.nodes
        if first.name in wanted:
            first.run("swarm", "up", "--advertise", f"{first.address}:4242", "--detach")
        for number, node in enumerate(others, 2):
            if node.name in wanted:
                token = first.run("swarm", "token", "manager" if number <= MANAGERS else "worker", "-q")
                node.run("env", f"SWARM_TOKEN={token}", "swarm", "join", f"{first.address}:4242", "--detach")

    def _start(self, name: str, suite: str, number: int) -> Node:
        node = Node(self.folder / "nodes" / name)
        for part in ("upper", "work", "root", "disk"):
            (node.folder / part).mkdir(parents=True)
        (node.folder / "before").write_text(BEFORE.get(name, ""))
        run("ip", "netns", "add", node.space)
        run("ip", "-n", node.space, "link", "set", "lo", "up")
        run(*f"ip -n {node.space} link add eth0 type veth peer name p{number} netns {OUTSIDE}".split())
        run("ip", "-n", OUTSIDE, "link", "set", f"p{number}", "master", "wire", "up")
        run("ip", "-n", node.space, "addr", "add", f"{PREFIX}{number}/24", "dev", "eth0")
        run("ip", "-n", node.space, "link", "set", "eth0", "up")
        run("ip", "-n", node.space, "route", "add", "default", "via", f"{PREFIX}254")
        (node.folder / "address").write_text(f"{PREFIX}{number}")
        spaces = ("unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--propagation", "private")
        boot = ("bash", str(Path(__file__).with_name("boot.sh")), str(self.folder / "trees" / suite), str(node.folder))
        with (node.folder / "console").open("wb") as console:
            streams = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console}
            command = ["nsenter", f"--net=/run/netns/{node.space}", *spaces, *boot, name, str(ROOT)]
            outer = subprocess.Popen(command, start_new_session=True, **streams)
        wait_until(lambda: (node.folder / "pid").exists() or outer.poll() is not None, f"{name} boots")
        if outer.poll() is not None:
            raise RuntimeError(f"{name} did not boot: {(node.folder / 'console').read_text()}")
        return node

    def _image(self) -> bytes:
        """Return a BusyBox image archive. All machines use the same one, because `wget` fails in Debian 11's BusyBox."""
        busybox = sorted(self.folder.glob("trees/*/bin/busybox"))[-1]
        image = BytesIO()
        with tarfile.open(fileobj=image, mode="w") as archive:
            archive.add(busybox, "bin/busybox")
            for applet in run(str(busybox), "--list").split():
                if applet != "busybox":
                    link = tarfile.TarInfo(f"bin/{applet}")
                    link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                    archive.addfile(link)
        return image.getvalue()

    def down(self) -> None:
        """Stop all machines and delete what they wrote. The trees are kept."""
        for node in self.nodes:
            pid = int((node.folder / "pid").read_text())
            for number, patience_s in ((signal.SIGTERM, 30), (signal.SIGKILL, 5)):
                if _is_alive(pid):
                    os.kill(pid, number)
                deadline = time.monotonic() + patience_s
                while _is_alive(pid) and time.monotonic() < deadline:
                    time.sleep(0.1)
            subprocess.run(["ip", "netns", "delete", node.space], capture_output=True)
            shutil.rmtree(node.folder)
        subprocess.run(["ip", "netns", "delete", OUTSIDE], capture_output=True)


def _is_alive(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def debootstrap(tree: Path, *options: str) -> None:
    """Install a minimal Debian into `tree`, whose directory name is the release."""
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    run_long("debootstrap", "--variant=minbase", *options, tree.name, str(tree))


def run_long(*command: str) -> None:
    """Run a command that takes minutes. If it fails, exit with the end of its output."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n" + "\n".join(done.stdout.splitlines()[-20:]))
