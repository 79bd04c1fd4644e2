"""A lab of new Debian servers with real sshd and sudo, for the commands that work over SSH. It needs root.

    with open_servers("setup", ["m1", "m2", "m3"], Tree.PREPARED) as lab:
        lab.swarm("setup", "root@m1", "admin@m2", "admin@m3").check_returncode()
        lab["m1"].run("systemctl is-active swarm")

The machines are those of `tests/lab/machines.py`, with a stand-in for systemd (`systemd.py`). Machine N has the private
address 10.0.0.N and the public address 203.0.113.N. The lab has no route out.

The client is this checkout's `swarm` with the host's `ssh`. It runs in the lab's network, with its own home directory.
It knows the machines' names, by their public addresses, and their host keys. Port 4242 is closed to it. Its key logs in
as these users:

| User | sudo |
|---|---|
| `root` (the default) | |
| `admin` | without a password |
| `alice` | with `SUDO_PASSWORD` |
| `guest` | not allowed |

Labs with different names can run at the same time.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import wait_until
from tests.lab import chosen_engine
from tests.lab.host import ROOT, run
from tests.lab.machines import ENVIRONMENT, START_S, Lab, Node, open_lab
from tests.lab.network import Space
from tests.lab.trees import PYTHON, SID_TREES, Tree, build_tree

CLIENT_NEEDS = ("ssh", "ssh-keygen")
"""What a test of these servers passes to the `needs` marker."""
PUBLIC_PREFIX = "203.0.113."
COMMAND_TIMEOUT_S = 1200
"""The limit for one command of the client. It only ends a hang."""
_HOMES = {"root": "root", "admin": "home/admin", "alice": "home/alice", "guest": "home/guest"}
_SYSTEMD_PROGRAMS = ("sbin/init", "bin/systemctl", "bin/journalctl", "sbin/reboot", "sbin/poweroff")
_SMALL_STAND_INS = {
    "/usr/sbin/policy-rc.d": "#!/bin/sh\n",  # The tree's keeps packages from starting their services.
    "/usr/sbin/runlevel": "#!/bin/sh\necho N 5\n",
    "/usr/bin/logger": "#!/bin/sh\n",
}
_BOOT = """
umount /var/lib/swarm && rmdir --ignore-fail-on-non-empty /var/lib/swarm
mkdir /run/haproxy; chmod 755 /run; chmod 1777 /run/lock
hostname --file /etc/hostname
printf '127.0.0.1 localhost\\n127.0.1.1 %s\\n' "$(hostname)" >/etc/hosts
ip addr add {address}/24 dev eth0
[ ! -e /etc/rc.local ] || sh /etc/rc.local
exec env -i PATH=/usr/sbin:/usr/bin /usr/sbin/init
"""
_ENGINE_DROP_IN = """[Service]
Environment=PATH=/run/engine:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin
ExecStart=
ExecStart={command}
"""
_FIREWALL = "table inet lab { chain output { type filter hook output priority 0; tcp dport 4242 drop; }; }"
# `ssh` finds the home directory in /etc/passwd, and ignores HOME.
_AS_CLIENT = 'for file in passwd hosts resolv.conf; do mount --bind "$0/$file" /etc/$file || exit; done; exec "$@"'


@frozen
class SshLab:
    """A lab. All of its state is in its directory, so another process can use it by its name."""

    name: str

    @property
    def folder(self) -> Path:
        return self.hardware.folder

    @property
    def home(self) -> Path:
        """The client's home directory, with `.ssh/config` and `.ssh/known_hosts`."""
        return self.folder / "home"

    @property
    def network(self) -> Space:
        """The client's network namespace. Use `with lab.network.entered()` to send requests to the machines."""
        return self.hardware.network.hub

    @property
    def machines(self) -> dict[str, Node]:
        return {node.name: node for node in self.hardware.nodes}

    @property
    def hardware(self) -> Lab:
        return Lab(self.name)

    def __getitem__(self, name: str) -> Node:
        return self.machines[name]

    def create_client(self) -> None:
        for directory in (self.home / ".ssh", self.folder / "etc"):
            directory.mkdir(parents=True)
        _generate_key(self.home / ".ssh/id_ed25519")
        (self.home / ".ssh/config").touch(0o600)
        (self.folder / "etc/passwd").write_text(f"root:x:0:0::{self.home}:/bin/sh\n")
        (self.folder / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (self.folder / "etc/resolv.conf").write_text(f"nameserver {PUBLIC_PREFIX}254\n")
        self.network.run("ip", "addr", "add", f"{PUBLIC_PREFIX}254/24", "dev", "wire")
        self.network.run("nft", _FIREWALL)

    def add(
        self, name: str, tree: Tree = Tree.EMPTY, *, host_name: str = "", files: Mapping[str, str] = {}, number: int = 0
    ) -> Node:
        """Boot a new machine, and wait for its services. Of its additional `files`, /etc/rc.local runs at every boot."""
        lower = build_tree(tree)
        node = self.hardware.create_machine(name, lower, number)
        (node.folder / "before").write_text(_BOOT.format(address=get_public_address(node)))
        systemd = f"#!{PYTHON} -IS\n{Path(__file__).with_name('systemd.py').read_text()}"
        all_files = {
            "/etc/hostname": f"{host_name or name}\n",
            "/etc/machine-id": f"{uuid.uuid4().hex}\n",
            **_build_engine_drop_ins(node, tree),
            **_SMALL_STAND_INS,
            **{f"/usr/{program}": systemd for program in _SYSTEMD_PROGRAMS},
            **files,
        }
        for path, text in all_files.items():
            _write_file(node, path, text)
        self._exchange_keys(name, node)
        self.power_on(name)
        return node

    def add_workstation(
        self, name: str, tree: Tree = Tree.WORKSTATION, *, files: Mapping[str, str] = {}, number: int = 0
    ) -> Node:
        """Boot a machine whose user `alice` can use Docker, and SSH to the machines so far. Port 4242 is closed to it."""
        keys = {f"/home/alice/.ssh/{path.name}": path.read_text() for path in self.home.glob(".ssh/*")}
        node = self.add(name, tree, files={**keys, **files}, number=number)
        node.run("usermod --append --groups docker alice && chown -R alice: ~alice && chmod -R go= ~alice/.ssh")
        node.space.run("nft", _FIREWALL)
        return node

    def _exchange_keys(self, name: str, node: Node) -> None:
        for home in _HOMES.values():
            _write_file(node, f"/{home}/.ssh/authorized_keys", (self.home / ".ssh/id_ed25519.pub").read_text())
        _write_file(node, "/etc/ssh/sshd_config.d/lab.conf", "HostKey /etc/ssh/ssh_host_ed25519_key\n")
        host_key = _generate_key(node.folder / "upper/etc/ssh/ssh_host_ed25519_key")
        with (self.home / ".ssh/known_hosts").open("a") as known_hosts:
            known_hosts.write(f"{name},{node.address},{get_public_address(node)} {host_key}")
        with (self.folder / "etc/hosts").open("a") as hosts:
            hosts.write(f"{get_public_address(node)} {name}\n")

    def open_port(self) -> None:
        """Let the client connect to port 4242."""
        self.network.run("nft", "delete table inet lab")

    def build_client_command(self, *command: str) -> list[str]:
        """Return the command line that runs a program as the client. The process is the program's own, so it can be killed."""
        private_files = ("unshare", "--mount", "sh", "-c", _AS_CLIENT, str(self.folder / "etc"))
        return [*self.network.inside, *private_files, *build_client_environment(self.home), *command]

    def run_client(self, *command: str, stdin: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run a program as the client, without a terminal, and return its result even if it fails."""
        options = {"capture_output": True, "text": True, "timeout": COMMAND_TIMEOUT_S, "start_new_session": True}
        return subprocess.run(self.build_client_command(*command), input=stdin, cwd=cwd or self.home, **options)

    def swarm(self, *arguments: str, stdin: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run this checkout's `swarm` as the client."""
        return self.run_client("swarm", *arguments, stdin=stdin, cwd=cwd)

    def power_on(self, name: str) -> None:
        """Boot a machine that is off, and wait until its enabled services have started or failed."""
        node = self[name]
        self._boot(node)
        is_booted = "test -e /run/lab/booted && systemctl is-system-running"
        wait_until(lambda: not node.attempt(is_booted).returncode, f"{name} has booted", START_S)

    def _boot(self, node: Node) -> None:
        self.hardware.power_off(node)
        (node.folder / "upper/var/lib/reboot-requested").unlink(missing_ok=True)
        self.hardware.power_on(node)

    def power_off(self, name: str) -> None:
        """Cut a machine's power."""
        self.hardware.power_off(self[name])

    def keep_off(self, name: str) -> None:
        """Keep a machine from returning from its next reboot, until `power_on`."""
        (self[name].folder / "stays-off").touch()

    def complete_reboots(self) -> None:
        """Disconnect the machines that have shut down, and boot those that asked for it. Call this several times a second."""
        for node in self.hardware.nodes:
            request, stays_off = node.folder / "upper/var/lib/reboot-requested", node.folder / "stays-off"
            if not request.exists() or node.is_running:
                continue
            if stays_off.exists():
                self.hardware.power_off(node)
                request.unlink()
                stays_off.unlink()
            else:
                self._boot(node)


@contextmanager
def open_servers(name: str, servers: Sequence[str] = (), tree: Tree = Tree.EMPTY) -> Iterator[SshLab]:
    """Boot new servers, and remove them when the block exits."""
    lab, is_closed = SshLab(name), threading.Event()

    def watch_reboots() -> None:
        while not is_closed.wait(0.3):
            lab.complete_reboots()

    with open_lab(name):
        lab.create_client()
        watcher = threading.Thread(target=watch_reboots)
        watcher.start()
        try:
            for server in servers:
                lab.add(server, tree)
            yield lab
        finally:
            is_closed.set()
            watcher.join()


def build_client_environment(home: Path) -> list[str]:
    """Return the command prefix for a clean environment in which `swarm` is this checkout's."""
    path = f"PATH={Path(sys.executable).parent}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    return [*ENVIRONMENT, path, f"HOME={home}", f"PYTHONPATH={ROOT}", "LANG=C.UTF-8"]


def get_public_address(node: Node) -> str:
    return f"{PUBLIC_PREFIX}{node.number}"


def _build_engine_drop_ins(node: Node, tree: Tree) -> dict[str, str]:
    """Return the files that make a machine's units start the engine that the run has chosen, by their paths."""
    # The stand-in has no socket activation. With its own cgroup, each machine's containers get a fair share of a busy host.
    dockerd = ["dockerd", "--containerd=/run/containerd/containerd.sock", "--exec-opt=native.cgroupdriver=cgroupfs"]
    dockerd.append(f"--cgroup-parent=/{node.space.name}")
    if tree in SID_TREES:
        dockerd.append("--feature=containerd-snapshotter=true")
    if tree not in (Tree.WORKSTATION, Tree.SID_WORKSTATION):  # These have no `nft`.
        dockerd += chosen_engine.OPTIONS
    return {
        f"/usr/lib/systemd/system/{unit}.service.d/lab.conf": _ENGINE_DROP_IN.format(command=command)
        for unit, command in (("docker", " ".join(dockerd)), ("containerd", "containerd"))
    }


def _generate_key(path: Path) -> str:
    """Write a new SSH key, and return its public half."""
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f", str(path))
    return path.with_suffix(".pub").read_text()


def _write_file(node: Node, path: str, text: str) -> None:
    """Write a file to the disk of a machine that is off. It is executable if it begins with `#!`."""
    file = node.folder / "upper" / path.lstrip("/")
    for parent in reversed(Path(path.lstrip("/")).parents):
        upper, lower = node.folder / "upper" / parent, node.folder / "tree" / parent
        upper.mkdir(exist_ok=True)
        if lower.exists():  # The upper directory's owner and mode replace those of the tree's.
            shutil.copymode(lower, upper)
            os.chown(upper, lower.stat().st_uid, lower.stat().st_gid)
    file.write_text(text)
    file.chmod(0o755 if text.startswith("#!") else 0o644)
