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
from tests.lab.distributions.firewalls import BEFORE
from tests.lab.engines import run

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
APT_INSTALL = "apt-get install -q -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io"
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

    @property
    def number(self) -> int:
        """The last number of the machine's address."""
        return int(self.address.rpartition(".")[2])

    @property
    def is_running(self) -> bool:
        pid_file = self.folder / "pid"
        return pid_file.exists() and self._is_init(int(pid_file.read_text()))

    def send_signal(self, number: int, timeout_s: float) -> None:
        """Signal the machine's init process, if it runs, and wait up to `timeout_s` for it to exit."""
        pid_file = self.folder / "pid"
        if not pid_file.exists() or not self._is_init(pid := int(pid_file.read_text())):
            return
        os.kill(pid, number)
        deadline = time.monotonic() + timeout_s
        while Path(f"/proc/{pid}").exists() and time.monotonic() < deadline:
            time.sleep(0.1)

    def _is_init(self, pid: int) -> bool:
        """Return whether the process is on this machine. After a reboot of the host, another one may have its ID."""
        try:
            return os.path.samefile(f"/proc/{pid}/ns/net", f"/run/netns/{self.space}")
        except OSError:
            return False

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

    def wait_for_engine(self) -> None:
        wait_until(lambda: not self.attempt("docker", "version").returncode, f"{self.name} has an engine", START_S)


@frozen
class Lab:
    """The directory that holds all Debian trees and running machines."""

    folder: Path
    prefix: str = PREFIX
    """The first three numbers of the machines' addresses."""
    checkout: Path | None = ROOT
    """The source code that replaces the code of the installed package, or None to run the package as it is."""
    outside: str = OUTSIDE
    """Labs that run at the same time need different names for this namespace, and for their machines."""

    @property
    def nodes(self) -> list[Node]:
        """The running machines, in the order in which they were started."""
        found = [Node(path.parent) for path in self.folder.glob("nodes/*/address")]
        return sorted(found, key=lambda node: node.number)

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
        prepare_apt(tree)
        shutil.copy(package, tree / "swarm.deb")
        run_in_tree(tree, f"{APT_INSTALL} {PACKAGES} {MORE.get(suite, NEWER)} /swarm.deb")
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
            self.create_network()
        # All machines use the same image, because `wget` fails in Debian 11's BusyBox.
        image = build_busybox_image(sorted(self.folder.glob("trees/*/bin/busybox"))[-1])
        made = [
            self.add_machine(name, self.folder / "trees" / suite, BEFORE.get(name, ""))
            for name, suite in wanted.items()
        ]

        def import_image(node: Node) -> None:
            node.wait_for_engine()
            node.run("docker", "import", "--change", 'CMD ["sh"]', "-", IMAGE, stdin=image)

        with ThreadPoolExecutor() as threads:
            list(threads.map(import_image, made))
        first, *others = self.nodes
        if first.name in wanted:
            first.run("swarm", "up", "--advertise", f"{first.address}:4242", "--detach")
        for number, node in enumerate(others, 2):
            if node.name in wanted:
                token = first.run("swarm", "token", "manager" if number <= MANAGERS else "worker", "-q")
                node.run("env", f"SWARM_TOKEN={token}", "swarm", "join", f"{first.address}:4242", "--detach")

    def create_network(self) -> None:
        """Create the namespace `outside`, with the bridge that connects the machines. It has no route out of the lab."""
        run("ip", "netns", "add", self.outside)
        run("ip", "-n", self.outside, "link", "add", "wire", "type", "bridge")
        run("ip", "-n", self.outside, "addr", "add", f"{self.prefix}254/24", "dev", "wire")
        run("ip", "-n", self.outside, "link", "set", "wire", "up")

    def add_machine(self, name: str, tree: Path, before: str = "") -> Node:
        """Create a machine from a tree and power it on. It runs the script `before` at every boot, before its engine."""
        node = self.create_machine(name, tree)
        (node.folder / "before").write_text(before)
        self.power_on(node)
        return node

    def create_machine(self, name: str, tree: Path, number: int = 0) -> Node:
        """Give a machine a disk and an address, by default with the lowest free number, and leave it off."""
        number = number or min(set(range(1, 254)) - {node.number for node in self.nodes})
        node = Node(self.folder / "nodes" / name)
        for part in ("upper", "work", "root", "disk"):
            (node.folder / part).mkdir(parents=True)
        (node.folder / "tree").symlink_to(tree)
        (node.folder / "new-address").write_text(f"{self.prefix}{number}")
        (node.folder / "new-address").rename(node.folder / "address")  # Another thread may be listing the machines.
        return node

    def power_on(self, node: Node) -> None:
        """Connect a machine and boot it from its disk."""
        port, mac = f"p{node.number}", f"02:00:00:00:00:{node.number:02x}"
        run("ip", "netns", "add", node.space)
        run("ip", "-n", node.space, "link", "set", "lo", "up")
        run(*f"ip -n {node.space} link add eth0 address {mac} type veth peer name {port} netns {self.outside}".split())
        run("ip", "-n", self.outside, "link", "set", port, "master", "wire", "up")
        run("ip", "-n", node.space, "addr", "add", f"{node.address}/24", "dev", "eth0")
        run("ip", "-n", node.space, "link", "set", "eth0", "up")
        run("ip", "-n", node.space, "route", "add", "default", "via", f"{self.prefix}254")
        spaces = ("unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--propagation", "private")
        boot = (
            "bash",
            str(Path(__file__).with_name("boot.sh")),
            str((node.folder / "tree").resolve()),
            str(node.folder),
        )
        with (node.folder / "console").open("wb") as console:
            streams = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console}
            command = ["nsenter", f"--net=/run/netns/{node.space}", *spaces, *boot, node.name, str(self.checkout or "")]
            outer = subprocess.Popen(command, start_new_session=True, **streams)
        wait_until(lambda: (node.folder / "pid").exists() or outer.poll() is not None, f"{node.name} boots")
        if outer.poll() is not None:
            raise RuntimeError(f"{node.name} did not boot: {(node.folder / 'console').read_text()}")

    def power_off(self, node: Node) -> None:
        """Kill all processes of a machine at once. Its disk keeps everything that they wrote, flushed or not."""
        # Disconnect it first, so that no peer sees its connections close.
        subprocess.run(["ip", "-n", self.outside, "link", "delete", f"p{node.number}"], capture_output=True)
        node.send_signal(signal.SIGKILL, 30)
        subprocess.run(["ip", "netns", "delete", node.space], capture_output=True)
        (node.folder / "pid").unlink(missing_ok=True)

    def down(self) -> None:
        """Stop all machines and delete what they wrote. The trees are kept."""
        for node in self.nodes:
            node.send_signal(signal.SIGTERM, 30)
            self.power_off(node)
            shutil.rmtree(node.folder)
        subprocess.run(["ip", "netns", "delete", self.outside], capture_output=True)


def build_busybox_image(busybox: Path) -> bytes:
    """Return an archive for `docker import` that contains a static BusyBox."""
    image = BytesIO()
    with tarfile.open(fileobj=image, mode="w") as archive:
        archive.add(busybox, "bin/busybox")
        for applet in run(str(busybox), "--list").split():
            if applet != "busybox":
                link = tarfile.TarInfo(f"bin/{applet}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                archive.addfile(link)
    return image.getvalue()


def debootstrap(tree: Path, *options: str) -> None:
    """Install a minimal Debian into `tree`, whose directory name is the release."""
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    # Without its own mount namespace, debootstrap can leave /proc mounted in the tree.
    run_long("unshare", "--mount", "debootstrap", "--variant=minbase", *options, tree.name, str(tree))


def prepare_apt(tree: Path) -> None:
    """Fetch the package lists of a new tree, and keep the packages that are installed there from starting services."""
    shutil.copy("/etc/hosts", tree / "etc/hosts")
    (tree / "usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
    (tree / "usr/sbin/policy-rc.d").chmod(0o755)
    # The package list of sid expires within days on a mirror. Its signature is still checked.
    run_in_tree(tree, "apt-get update -q -o Acquire::Check-Valid-Until=false -o Acquire::Languages=none")


def run_in_tree(tree: Path, line: str) -> str:
    """Run a shell command in a tree that no machine uses, with the host's network. Return its output."""
    line = f"export DEBIAN_FRONTEND=noninteractive; {line}"
    return run_long("unshare", "--mount", "sh", "-c", INSIDE, str(tree), "sh", "-c", line)


def run_long(*command: str) -> str:
    """Run a command that takes minutes, and return its output. If it fails, exit with the end of the output."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(command)} failed:\n" + "\n".join(done.stdout.splitlines()[-20:]))
    return done.stdout
