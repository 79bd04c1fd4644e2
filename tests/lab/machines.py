"""Runs the lab's machines: Debian trees in namespaces of the host, whose kernel they share.

    with open_lab("drain") as lab:
        node = lab.add_machine("m1", build_tree(Tree.NODE))

All of a lab's state is in its directory, so another process can use it by its name. Its logs outlive it.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.lab import chosen_engine
from tests.lab.cache import CACHE, hold_lock
from tests.lab.host import ROOT, run_long
from tests.lab.images import Image
from tests.lab.network import Network, Space

LABS, LOGS = CACHE / "labs", CACHE / "logs"
START_S = 180
DISK_BYTES = 64 << 30
"""The size of the sparse file that holds all machines of a lab."""
_LOG_FILES = ("console", "upper/var/log/*.log", "upper/var/log/units/*", "disk/swarm/*.log")
ENVIRONMENT = ("env", "-i", "HOME=/root", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")


@frozen
class Node:
    """A machine of a lab."""

    folder: Path
    network: Network

    @property
    def name(self) -> str:
        return self.folder.name

    @property
    def space(self) -> Space:
        return self.network.get_space(self.number)

    @property
    def address(self) -> str:
        return self.network.get_address(self.number)

    @property
    def number(self) -> int:
        """The last number of the machine's address."""
        return int((self.folder / "number").read_text())

    @property
    def root(self) -> Path:
        """The running machine's root directory, by a path that is short enough for a Unix socket."""
        return Path("/proc", (self.folder / "pid").read_text().strip(), "root")

    @property
    def environment(self) -> dict[str, str]:
        """The environment in which a command on the host reaches the machine's daemon and engine."""
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder),
            "SWARM_SOCKET": f"{self.root}/var/lib/swarm/swarm.sock",
            "DOCKER_HOST": f"unix://{self.root}/run/docker.sock",
        }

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
            return os.path.samefile(f"/proc/{pid}/ns/net", f"/run/netns/{self.space.name}")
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

    def load_images(self, *images: Image) -> None:
        """Wait for the machine's engine, and give it images."""
        self.wait_for_engine()
        for image in images:
            self.run("docker", "load", stdin=image.archive.read_bytes())


@frozen
class Lab:
    """Machines on one network. Machine N has the address 10.0.0.N. Labs with different names can run at the same time."""

    name: str

    @property
    def folder(self) -> Path:
        return LABS / self.name

    @property
    def shared(self) -> Path:
        """The directory that all machines see as /mnt/shared."""
        return self.folder / "shared"

    @property
    def logs(self) -> Path:
        """The directory that stays until the next lab of this name is created."""
        return LOGS / self.name

    @property
    def network(self) -> Network:
        return Network(f"lab-{self.name}", "10.0.0.", "eth0")

    @property
    def nodes(self) -> list[Node]:
        """The machines, in the order of their numbers."""
        found = [Node(path.parent, self.network) for path in self.folder.glob("nodes/*/number")]
        return sorted(found, key=lambda node: node.number)

    def __getitem__(self, name: str) -> Node:
        return {node.name: node for node in self.nodes}[name]

    def create(self) -> None:
        """Create the lab without machines, in place of any earlier one of this name."""
        self.remove()
        shutil.rmtree(self.logs, ignore_errors=True)
        self.logs.mkdir(parents=True)
        _mount_scratch_disk(self.folder)
        self.shared.mkdir()
        self.network.create()

    def add_machine(self, name: str, tree: Path, before: str = "", source: Path | None = ROOT) -> Node:
        """Create a machine and power it on. It runs the script `before` at every boot, before its engine.

        The code in `source` replaces that of an installed package.
        """
        node = self.create_machine(name, tree)
        (node.folder / "before").write_text(before)
        if source:
            (node.folder / "source").symlink_to(source)
        self.power_on(node)
        return node

    def create_machine(self, name: str, tree: Path, number: int = 0) -> Node:
        """Give a machine a disk and an address, by default with the lowest free number, and leave it off."""
        number = number or min(set(range(1, 254)) - {node.number for node in self.nodes})
        node = Node(self.folder / "nodes" / name, self.network)
        for part in ("upper", "work", "root", "disk"):
            (node.folder / part).mkdir(parents=True)
        (node.folder / "tree").symlink_to(tree)
        if chosen_engine.DIRECTORY:
            (node.folder / "engine").symlink_to(chosen_engine.DIRECTORY)
        (node.folder / "new-number").write_text(str(number))
        (node.folder / "new-number").rename(node.folder / "number")  # Another thread may be listing the machines.
        return node

    def power_on(self, node: Node) -> None:
        """Connect a machine and boot it from its disk."""
        space = self.network.add_host(node.number)
        chosen_engine.prepare_network(space)
        spaces = ("unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--propagation", "private")
        boot = ("bash", str(Path(__file__).with_name("boot.sh")), str(node.folder), space.name, *chosen_engine.OPTIONS)
        with (node.folder / "console").open("ab") as console:
            streams = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console}
            outer = subprocess.Popen([*space.inside, *spaces, *ENVIRONMENT, *boot], start_new_session=True, **streams)
        reaper = threading.Thread(target=outer.wait, daemon=True)
        reaper.start()
        wait_until(lambda: (node.folder / "pid").exists() or not reaper.is_alive(), f"{node.name} boots")
        if not reaper.is_alive():
            raise RuntimeError(f"{node.name} did not boot: {(node.folder / 'console').read_text()}")

    def power_off(self, node: Node) -> None:
        """Kill all processes of a machine at once. Its disk keeps everything that they wrote, flushed or not."""
        self.network.unplug(node.number)  # first, so that no peer sees its connections close
        node.send_signal(signal.SIGKILL, 30)
        node.space.delete()
        (node.folder / "pid").unlink(missing_ok=True)
        _remove_cgroups(node.space.name)

    def remove(self) -> None:
        """Stop all machines, keep their logs, and delete everything else."""
        for node in self.nodes:
            self.power_off(node)
            (self.logs / node.name).mkdir(parents=True, exist_ok=True)
            for pattern in _LOG_FILES:
                for log in node.folder.glob(pattern):
                    shutil.copy(log, self.logs / node.name)
        self.network.delete()
        if self.folder.is_mount():
            run_long("umount", "--lazy", str(self.folder))
        run_long("rm", "-rf", "--one-file-system", str(self.folder))


@contextmanager
def open_lab(name: str) -> Iterator[Lab]:
    """Create a lab, and remove it when the block exits. Also remove those whose processes were killed."""
    for lock in LABS.glob("*.lock"):
        with suppress(BlockingIOError), hold_lock(lock, wait=False):
            if (Lab(lock.stem).folder / "temporary").exists():
                Lab(lock.stem).remove()
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are removed
    lab = Lab(name)
    with hold_lock(LABS / f"{name}.lock"):
        try:
            lab.create()
            (lab.folder / "temporary").touch()
            print(f"the logs of this lab will be in {lab.logs}")
            yield lab
        finally:
            lab.remove()


def _mount_scratch_disk(folder: Path) -> None:
    """Mount a new file system that vanishes when it is unmounted. Deleting a lab file by file can take minutes."""
    folder.mkdir(parents=True)
    with tempfile.NamedTemporaryFile(dir=folder.parent) as image:
        image.truncate(DISK_BYTES)
        run_long("mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal", image.name)
        run_long("mount", "-o", "loop,nobarrier,noinit_itable", image.name, str(folder))


def _remove_cgroups(name: str) -> None:
    cgroups = Path("/sys/fs/cgroup")
    for top in (cgroups / name, *cgroups.glob(f"*/{name}")):
        for directory, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):
                os.rmdir(directory)
