"""Runs Debian servers as QEMU virtual machines, on the bridge of a lab that has no route out.

A server has Debian's kernel, systemd, networkd, resolved, AppArmor, sshd and a Docker Engine, but no swarm. It is
emulated, so it needs no KVM and runs Python about 30 times slower than the host. Commands share one SSH connection,
because a login takes seconds. The connection also forwards the daemon's socket, for a client that runs on the host.
"""

from __future__ import annotations

import base64
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.host import run
from tests.lab.machines import Lab
from tests.lab.qemu.build import build_disk, build_server_tree

MEMORY_MIB = 1536
CPUS = 2
"""With one CPU, a daemon that starts beside its tasks can miss the two minutes that an upgrade allows."""
TIMEOUT_S = 900
"""Seconds after which a boot, a shutdown or a command counts as hung."""
NICENESS = -10
"""The priority of QEMU. A starved server loses its leases."""
SSH_OPTIONS = (
    "BatchMode=yes", "IdentitiesOnly=yes", "LogLevel=error", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null",
    "KexAlgorithms=curve25519-sha256", "ConnectTimeout=60", "StreamLocalBindUnlink=yes",
)  # fmt: skip


class Server:
    """A virtual server. `number` is the last number of its address, and `folder` holds its disk and its sockets."""

    def __init__(self, name: str, number: int, lab: Lab, folder: Path) -> None:
        self.name = name
        self.address = lab.network.get_address(number)
        self.gateway = lab.network.gateway
        self.tree = build_server_tree()
        self.socket = folder / "swarm.sock"
        """The socket on the host that leads to the server's daemon."""
        self.ssh_options = (f"IdentityFile={self.tree}/root/key", *SSH_OPTIONS)
        self._console = lab.logs / f"{name}.console"
        self._number = number
        self._space = lab.network.hub
        self._disk = folder / "disk"
        self._control = folder / "ssh"
        self._qemu: subprocess.Popen[bytes] | None = None
        self._connection: subprocess.Popen[bytes] | None = None
        run("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", str(build_disk(self.tree)), str(self._disk))

    def run(self, line: str, stdin: bytes = b"", timeout_s: float = TIMEOUT_S) -> str:
        """Run a shell command as root and return its output. Raise `RuntimeError` if it fails."""
        done = subprocess.run([*self._build_ssh_command(), line], input=stdin, capture_output=True, timeout=timeout_s)
        output = done.stdout.decode(errors="replace").strip()
        if done.returncode:
            raise RuntimeError(f"{self.name}: {line}: exit code {done.returncode}\n{output}\n{done.stderr.decode()}")
        return output

    def power_on(self) -> None:
        """Boot from the server's disk, and wait until root can log in. Other units may still be starting."""
        tap = f"tap{self._number}"
        self._space.run("ip", "tuntap", "add", tap, "mode", "tap")
        self._space.run("ip", "link", "set", tap, "master", "wire", "up")
        self._qemu = subprocess.Popen(self._build_qemu_command(tap), stdin=subprocess.DEVNULL, start_new_session=True)
        with suppress(OSError):  # With autogroups, a process's own niceness counts only within its session.
            Path(f"/proc/{self._qemu.pid}/autogroup").write_text(str(NICENESS))
        self._log_in()

    def complete_reboot(self, requester: subprocess.Popen[bytes]) -> None:
        """Boot again once the server has shut down, unless the command that should reboot it ends first."""
        deadline = time.monotonic() + 2 * TIMEOUT_S
        while self._qemu.poll() is None:
            if requester.poll() is not None:
                return
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.name} did not shut down")
            time.sleep(1)
        self.power_off()
        self.power_on()

    def power_off(self) -> None:
        """Cut the power. Whatever the server has not written to its disk is lost."""
        if self._qemu is None:
            return
        for process in filter(None, (self._qemu, self._connection)):
            process.kill()
            process.wait()
        self._qemu = self._connection = None
        self._control.unlink(missing_ok=True)
        self._space.run("ip", "link", "delete", f"tap{self._number}")

    def _log_in(self) -> None:
        """Open the connection that all commands share."""
        command = self._build_ssh_command("-M", "-N", "-L", f"{self.socket}:/var/lib/swarm/swarm.sock")
        deadline = time.monotonic() + TIMEOUT_S
        while not self._control.exists():
            if self._qemu.poll() is not None or time.monotonic() > deadline:
                raise TimeoutError(f"{self.name} did not boot")
            if self._connection is None or self._connection.poll() is not None:
                self._connection = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            time.sleep(1)

    def _build_ssh_command(self, *arguments: str) -> list[str]:
        options = ("-F", "none", *(f"-o{option}" for option in self.ssh_options), "-S", str(self._control))
        return [*self._space.inside, "ssh", *options, *arguments, f"root@{self.address}"]

    def _build_qemu_command(self, tap: str) -> list[str]:
        network = (
            f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nGateway={self.gateway}\nDNS={self.gateway}\n"
        )
        # With `norandmaps`, a program's addresses recur, and QEMU starts small programs two to four times as fast.
        kernel_options = (
            "root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps net.ifnames=0 systemd.ssh_auto=no "
            f"systemd.hostname={self.name} "
            f"systemd.set_credential_binary=network.network.10-lan:{base64.b64encode(network.encode()).decode()}"
        )
        return [
            # QEMU ends with this process, even if this process is killed.
            *self._space.inside, "setpriv", "--pdeathsig=KILL", "nice", "-n", str(NICENESS - os.nice(0)),
            "qemu-system-x86_64", "-accel", "tcg", "-cpu", "Nehalem", "-smp", str(CPUS), "-m", str(MEMORY_MIB),
            "-nodefaults", "-display", "none", "-no-reboot",
            "-kernel", f"{self.tree}/vmlinuz", "-initrd", f"{self.tree}/initrd.img", "-append", kernel_options,
            "-drive", f"file={self._disk},if=virtio,cache=unsafe", "-device", "virtio-rng-pci",
            "-netdev", f"tap,id=lan,ifname={tap},script=no,downscript=no",
            "-device", f"virtio-net-pci,netdev=lan,romfile=,mac=02:00:00:00:00:{self._number:02x}",
            "-chardev", f"file,id=console,path={self._console},append=on", "-serial", "chardev:console",
        ]  # fmt: skip


@contextmanager
def open_server(name: str, number: int, lab: Lab) -> Iterator[Server]:
    """Create a server that is powered off, and delete it after the block."""
    # A path below the lab's folder may be too long for a Unix socket.
    with TemporaryDirectory(prefix="swarm-server-", dir="/var/tmp") as folder:
        server = Server(name, number, lab, Path(folder))
        try:
            yield server
        finally:
            server.power_off()
