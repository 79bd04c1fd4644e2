"""Collects what the programs in the containers observe. Each run of `program.sh` keeps one connection to this process."""

from __future__ import annotations

import io
import shutil
import socket
import tarfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.lab.engines import WORLD, Machine
from tests.lab.host import run

IMAGE = "program:1"
PORT = 9000
"""The port that `program.sh` connects to."""


class Program:
    """One run of a service's program."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._lines = connection.makefile()
        self.host_address: str = connection.getpeername()[0]
        self.project, self.service, ticks = self._lines.readline().split()
        self.started_at_ticks = int(ticks)
        self.is_running = True
        self.answers: list[str] | None = None
        """The answers to the last `ask`, or None until they arrive."""

    def ask(self, step: str) -> None:
        """Have the program answer its questions."""
        self.answers = None
        self._send(step)

    def crash(self) -> None:
        """Make the program exit with an error."""
        self._send("exit")

    def _send(self, line: str) -> None:
        with suppress(OSError):  # `read_answers` notices that the program has exited
            self._connection.sendall(f"{line}\n".encode())

    def read_answers(self) -> None:
        """Receive answers until the program exits."""
        with suppress(OSError), self._lines:
            for line in self._lines:
                self.answers = [answer.strip() for answer in line.split("|")]
        self.is_running = False


@contextmanager
def collect_programs(world: Machine) -> Iterator[list[Program]]:
    """Yield a list, to which every program is appended when it starts."""
    programs: list[Program] = []

    def serve(connection: socket.socket) -> None:
        with connection:
            program = Program(connection)
            programs.append(program)
            program.read_answers()

    def accept() -> None:
        with suppress(OSError):  # the listener was shut down
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    with world.space.entered():
        listener = socket.socket()
    with listener:
        listener.bind((WORLD, PORT))
        listener.listen()
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield programs
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def build_image(machine: Machine) -> None:
    """Create `IMAGE` in the machine's engine. It has busybox, the program, and a page in /www."""
    busybox = shutil.which("busybox")
    assert busybox is not None, "the programs need a static busybox: apt-get install busybox-static"
    files = {
        "bin/busybox": Path(busybox).read_bytes(),
        "bin/program": Path(__file__).with_name("program.sh").read_bytes(),
        "www/index.html": b"hello\n",
    }
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:

        def add(name: str, kind: bytes, mode: int, content: bytes = b"", link: str = "") -> None:
            header = tarfile.TarInfo(name)
            header.type, header.mode, header.size, header.linkname = kind, mode, len(content), link
            tar.addfile(header, io.BytesIO(content))

        add("tmp", tarfile.DIRTYPE, 0o1777)
        for name, content in files.items():
            add(name, tarfile.REGTYPE, 0o755, content)
        for applet in set(run(busybox, "--list").split()) - {"busybox"}:
            add(f"bin/{applet}", tarfile.SYMTYPE, 0o777, link="busybox")
    repository, tag = IMAGE.split(":")
    machine.engine.api.import_image_from_data(archive.getvalue(), repository, tag, changes=[f"ENV OBSERVER={WORLD}"])
