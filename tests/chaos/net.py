"""Gives each test its own network: every node is in a network namespace, and all are attached to a bridge in another
namespace.

The host's own network is untouched, and daemons are reached over their Unix sockets. nftables drops packets at the
receiver, so any direction between any two nodes can be cut. 198.18.0.0/15 is reserved for network testing (RFC 2544).
"""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache

PREFIX = "198.18.77."
RULES = """
add table inet chaos
add set inet chaos gone { type ipv4_addr; }
add chain inet chaos input { type filter hook input priority 0; }
add rule inet chaos input ip saddr @gone drop
"""


class TestNet:
    """An isolated network of named nodes, each with its own address."""

    __test__ = False

    def __init__(self) -> None:
        self._mark = f"chaos-{secrets.token_hex(4)}"  # a process id may be that of a run in another container as well
        self._hub = f"{self._mark}-hub"
        self._spaces: dict[str, str] = {}

    def open(self) -> None:
        """Create the bridge and its namespace."""
        _run("ip", "netns", "add", self._hub)
        _run("ip", "-n", self._hub, "link", "add", "hub", "type", "bridge")
        _run("ip", "-n", self._hub, "link", "set", "hub", "up")

    def close(self) -> None:
        """Remove every namespace, along with everything in it."""
        for space in [*self._spaces.values(), self._hub]:
            subprocess.run(["ip", "netns", "del", space], capture_output=True, timeout=30)

    def left(self) -> list[str]:
        """Return this network's namespaces that still exist."""
        listed = subprocess.run(["ip", "netns", "list"], capture_output=True, text=True, timeout=30).stdout
        return [line for line in listed.splitlines() if line.startswith(f"{self._mark}-")]

    def add(self, name: str) -> str:
        """Create a node's namespace and return its address. `inside` works for the node from then on."""
        number = len(self._spaces) + 1
        space = self._spaces[name] = f"{self._mark}-{name}"
        _run("ip", "netns", "add", space)
        _run("ip", "-n", self._hub, "link", "add", f"to{number}", "type", "veth", "peer", "name", "net", "netns", space)
        _run("ip", "-n", self._hub, "link", "set", f"to{number}", "master", "hub", "up")
        _run("ip", "-n", space, "addr", "add", f"{PREFIX}{number}/24", "dev", "net")
        _run("ip", "-n", space, "link", "set", "net", "up")
        _run("ip", "-n", space, "link", "set", "lo", "up")
        _run(*self.inside(name), "nft", "-f", "-", stdin=RULES)
        return f"{PREFIX}{number}"

    def inside(self, name: str) -> list[str]:
        """Return the command prefix that runs a command in a node's namespace."""
        return ["nsenter", f"--net=/run/netns/{self._spaces[name]}"]

    def drop(self, source: str, target: str) -> None:
        """Drop all packets from `source` to `target` from now on."""
        number = list(self._spaces).index(source) + 1
        rule = f"add element inet chaos gone {{ {PREFIX}{number} }}\n"
        _run(*self.inside(target), "nft", "-f", "-", stdin=rule)

    def split(self, one: Iterable[str], other: Iterable[str]) -> None:
        """Drop all packets between the two groups of nodes."""
        others = list(other)
        for a in one:
            for b in others:
                self.drop(a, b)
                self.drop(b, a)

    def heal(self) -> None:
        """Remove all partitions."""
        for name in self._spaces:
            _run(*self.inside(name), "nft", "flush", "set", "inet", "chaos", "gone")


@cache
def why_not(*programs: str) -> str:
    """Return a one-line reason why namespaced nodes with these programs cannot run here, or an empty string if they can."""
    if os.geteuid() != 0:  # checked first, because other users cannot find the tools in /usr/sbin either
        return "network namespaces and mounts take root"
    if missing := [tool for tool in ("ip", "nft", "nsenter", *programs) if shutil.which(tool) is None]:
        return f"{', '.join(missing)} is not installed"
    net = TestNet()
    try:
        net.open()
        net.add("probe")
    except RuntimeError as error:
        return str(error)
    finally:
        net.close()
    return ""


@contextmanager
def small_disk(directory: str, size_mib: int) -> Iterator[None]:
    """Mount a small, separate file system on `directory` for the duration of the context."""
    os.makedirs(directory, exist_ok=True)
    _run("mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "swarm-chaos", directory)
    try:
        yield
    finally:
        _run("umount", "--lazy", directory)


def _run(*command: str, stdin: str = "") -> None:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=30)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
