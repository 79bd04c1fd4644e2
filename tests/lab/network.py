"""Provides a network namespace with only a loopback interface, so that tests do not touch the host's network."""

from __future__ import annotations

import ctypes
import os
import secrets
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

NEW_NET = 0x40000000


class Space:
    """A network namespace, with helpers to run commands in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.inside = ("nsenter", f"--net=/run/netns/{name}")

    def run(self, *command: str, stdin: str = "") -> str:
        """Run a command in the namespace and return its stdout."""
        done = subprocess.run([*self.inside, *command], input=stdin, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"
        return done.stdout

    def open_socket(self, family: int, protocol: int = 0) -> socket.socket:
        """Open a datagram socket in the namespace."""
        with self.entered():
            return socket.socket(family, socket.SOCK_DGRAM, protocol)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread into the namespace for the duration of the block, so that its new sockets are created there."""
        with open("/proc/thread-self/ns/net", "rb") as home, open(f"/run/netns/{self.name}", "rb") as there:
            enter(there.fileno())
            try:
                yield
            finally:
                enter(home.fileno())


def enter(descriptor: int) -> None:
    """Move this thread into the network namespace that the file descriptor refers to."""
    library = ctypes.CDLL(None, use_errno=True)
    if library.setns(descriptor, NEW_NET):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


@contextmanager
def new_space() -> Iterator[Space]:
    """Create a network namespace and delete it when the block exits."""
    space = Space(f"swarm-test-{secrets.token_hex(4)}")
    subprocess.run(["ip", "netns", "add", space.name], check=True)
    try:
        space.run("ip", "link", "set", "lo", "up")
        yield space
    finally:
        subprocess.run(["ip", "netns", "delete", space.name], check=True)
