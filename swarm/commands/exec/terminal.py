"""Joins this command's terminal, or its standard streams, with a program in a task.

One loop waits for keys, for signals and for the daemon. It writes each part of the output before it makes room for another,
and reads no more input than the program takes. So nothing is kept here.
"""

from __future__ import annotations

import os
import select
import signal
import sys
import termios
import tty
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from swarm.commands.common.context import Context, ExitCode, fail, stop
from swarm.executors.exec import Program
from swarm.ports.entropy import SystemEntropy
from swarm.ports.network.descriptors import DescriptorInbox
from swarm.runtime.errors import SwarmError
from swarm.wire.exec_client import ProgramClient
from swarm.wire.messages.exec import ProgramInput

PART_BYTES = 64 * 1024
STDIN, STDOUT, STDERR = 0, 1, 2
PASSED_ON = (
    signal.SIGINT,
    signal.SIGTERM,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)
"""Signals that this command gets for the program."""


def run(context: Context, who: str, program: Program) -> None:
    """Run the program, and end this command with its exit code."""
    is_terminal = os.isatty(STDIN)
    if program.has_terminal and program.has_input and not is_terminal:
        stop("standard input is not a terminal: leave out -t", ExitCode.FAILED)
    name = SystemEntropy().new()
    with ProgramClient(context.socket) as client, _signals() as signals, DescriptorInbox(name) as inbox:
        try:
            client.begin(who, program, name if program.has_terminal else "")
            with _raw(program.has_terminal and is_terminal):
                code = _Joined(client, program, signals, inbox).run()
        except SwarmError as error:
            fail(error)
        except BrokenPipeError:  # whoever read the output has gone
            code = 128 + signal.SIGPIPE
    sys.exit(code)


def variables(typed: Iterable[str]) -> tuple[str, ...]:
    """Variables as they are set: one without a value has that of this command, or is left out, as with Docker."""
    known = ((text, os.environ.get(text)) for text in typed if "=" not in text)
    return (
        *(text for text in typed if "=" in text),
        *(f"{name}={value}" for name, value in known if value is not None),
    )


def size() -> tuple[int, int]:
    """Rows and columns of this command's terminal; zeros without one."""
    for descriptor in (STDIN, STDOUT, STDERR):
        with suppress(OSError):
            found = os.get_terminal_size(descriptor)
            return found.lines, found.columns
    return 0, 0


class _Joined:
    """Carries input, output and signals until the program has ended."""

    def __init__(self, client: ProgramClient, program: Program, signals: int, inbox: DescriptorInbox) -> None:
        self._client = client
        self._program = program
        self._signals = signals
        self._inbox = inbox
        self._reads = program.has_input
        self._terminal = -1
        """The program's terminal itself, if that is on this machine."""
        self._code: int | None = None
        self._waiting: list[ProgramInput] = []
        self._poll = select.poll()
        self._watched: set[int] = set()

    def run(self) -> int:
        """The program's exit code."""
        client = self._client
        while self._code is None or self._terminal >= 0:
            while self._waiting and client.takes_input:
                client.send(self._waiting.pop(0))
            takes_keys = self._reads and (self._terminal >= 0 or (client.takes_input and client.has_begun))
            self._watch(STDIN, wanted=takes_keys)
            self._watch(self._terminal, wanted=self._terminal >= 0)
            self._watch(client.fileno(), wanted=True)
            self._watch(self._signals, wanted=True)
            for descriptor, _ in self._poll.poll():
                if descriptor == STDIN:
                    self._type(os.read(STDIN, PART_BYTES))
                elif descriptor == self._terminal:
                    self._show()
                elif descriptor == self._signals:
                    self._hear(os.read(self._signals, PART_BYTES))
                else:
                    client.wait()
                    self._take_output()
        return self._code

    def _watch(self, descriptor: int, *, wanted: bool) -> None:
        if wanted and descriptor not in self._watched:
            self._poll.register(descriptor, select.POLLIN)
            self._watched.add(descriptor)
        elif not wanted and descriptor in self._watched:
            self._poll.unregister(descriptor)
            self._watched.discard(descriptor)

    def _type(self, data: bytes) -> None:
        self._reads = bool(data)
        if self._terminal < 0:
            self._client.send(ProgramInput(data, is_end=not data))
        else:
            _write(self._terminal, data)

    def _show(self) -> None:
        """Show what the program's own terminal has; at its end, tell the daemon."""
        try:
            data = os.read(self._terminal, PART_BYTES)
        except OSError:  # a terminal ends so
            data = b""
        _write(STDOUT, data)
        if not data:
            self._watch(self._terminal, wanted=False)
            os.close(self._terminal)
            self._terminal = -1
            self._reads = False
            self._waiting.append(ProgramInput(is_end=True))

    def _take_output(self) -> None:
        client = self._client
        while client.output:
            item = client.taken()
            if item.is_direct:
                self._terminal = self._inbox.take()
                os.set_blocking(self._terminal, True)
            _write(STDERR if item.is_error else STDOUT, item.data)
            self._code = item.exit_code
        if client.has_ended and self._code is None:
            stop("the connection to the program has ended, and with it the program", ExitCode.UNREACHABLE)

    def _hear(self, numbers: bytes) -> None:
        """Pass signals on. If nobody takes them, this command ends, and with it the program."""
        for number in dict.fromkeys(numbers):
            if number == signal.SIGWINCH:
                self._waiting += [ProgramInput(rows=rows, columns=columns) for rows, columns in [size()] if rows]
            elif self._client.takes_input:
                self._client.send(ProgramInput(signal=signal.Signals(number).name))
            else:
                sys.exit(128 + number)


def _write(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]


@contextmanager
def _signals() -> Iterator[int]:
    """A descriptor from which the numbers of signals can be read, which do nothing else meanwhile."""
    ours, theirs = os.pipe()
    os.set_blocking(theirs, False)
    before = {number: signal.signal(number, lambda *_: None) for number in (*PASSED_ON, signal.SIGWINCH)}
    woken = signal.set_wakeup_fd(theirs, warn_on_full_buffer=False)
    try:
        yield ours
    finally:
        signal.set_wakeup_fd(woken)
        for number, handler in before.items():
            signal.signal(number, handler)
        os.close(ours)
        os.close(theirs)


@contextmanager
def _raw(wanted: bool) -> Iterator[None]:
    """Pass each key on as it is typed."""
    if not wanted:
        yield
        return
    before = termios.tcgetattr(STDIN)
    tty.setraw(STDIN, termios.TCSANOW)  # keeps what was typed before
    try:
        yield
    finally:
        termios.tcsetattr(STDIN, termios.TCSADRAIN, before)
