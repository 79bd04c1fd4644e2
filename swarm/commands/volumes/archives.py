"""Implements `swarm volume export` and `swarm volume import`, which stream a tar archive over an exec session."""

from __future__ import annotations

import os
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from attrs import evolve

from swarm.commands.common import output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context, exit_on_error, exit_with_error, exit_with_usage_error
from swarm.commands.common.progress import ProgressDisplay, WaitOptions
from swarm.commands.common.streams import redirect_to_devnull
from swarm.commands.exec.copying import CHUNK_BYTES, STDIO_ARCHIVE_PATH, is_stream_path
from swarm.commands.volumes.directories import wait_for_promotions
from swarm.model.text.quantities import format_size
from swarm.model.volumes.archives import CONFIRMATION_DETAIL, ArchiveAction, VolumeArchiveSpec
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.exec_client import ExecClient
from swarm.wire.messages.exec import ExecInput, ExecOutput
from swarm.wire.messages.volumes import InspectVolume

PROGRESS_INTERVAL_S = 0.5
"""Seconds between updates of the byte count on a terminal."""
LOGGED_PROGRESS_INTERVAL_S = 10.0
"""Seconds between lines with the byte count if stderr is not a terminal."""


def export_volume(context: Context, name: str, path: str, node: str, *, is_confirmed: bool = False) -> None:
    """Write a snapshot of the volume to a file, or to stdout if `path` is `-`."""
    spec = VolumeArchiveSpec(ArchiveAction.EXPORT, node=node)
    if path != STDIO_ARCHIVE_PATH and os.path.isfile(path) and not is_stream_path(path) and os.path.getsize(path):
        confirm([f"the export replaces the existing file {path}"], "Overwrite it?", is_confirmed=is_confirmed)
    try:
        with exit_on_error(), _open_output(path) as file, _open_session(context, name, spec) as session:
            while (item := session.receive()).exit_code is None:
                # Each chunk is flushed whole, because tar reliably detects a truncation only at the end of a chunk.
                file.write(item.data)
                file.flush()
                session.count(len(item.data), "exporting")
            session.show(f"exported {format_size(session.size_bytes)}")
    except OSError as error:  # including a closed pipe, which must not look like success
        if path == STDIO_ARCHIVE_PATH:
            redirect_to_devnull(sys.stdout)
        target = "standard output" if path == STDIO_ARCHIVE_PATH else path
        exit_with_error(f"cannot write the archive to {target}: {error.strerror}")


def import_volume(context: Context, name: str, path: str, node: str, wait: WaitOptions, *, is_confirmed: bool) -> None:
    """Replace or create a volume with the content of an archive in a file, or on stdin if `path` is `-`."""
    spec = VolumeArchiveSpec(ArchiveAction.IMPORT, node=node, is_confirmed=is_confirmed)
    try:
        with exit_on_error(), _open_input(path) as file:
            try:
                _upload(context, name, spec, file, asks_first=True)
            except _NeedsConfirmation as question:
                effects = str(question)
                confirm(
                    [f"{effects[0].upper()}{effects[1:]}."],
                    f"Replace the data of {name}?",
                    in_script=ScriptPolicy.REFUSE,
                )
                _upload(context, name, evolve(spec, is_confirmed=True), file, asks_first=False)
    except OSError as error:
        exit_with_error(f"cannot read {'standard input' if path == STDIO_ARCHIVE_PATH else path}: {error.strerror}")
    if not wait.detach:
        wait_for_promotions(context, [name], wait, "the import")
    view = context.ask(InspectVolume(name))
    state = "is being imported on" if any(primary.promotion for primary in view.volume.homes) else "was imported on"
    context.show(view, [name], lambda: output.print_lines([f"{name} {state} {', '.join(view.homes)}"]))


class _NeedsConfirmation(Exception):
    """The import would replace data, and nothing has been read from the archive yet. The message describes the effects."""


def _upload(context: Context, name: str, spec: VolumeArchiveSpec, file: BinaryIO, *, asks_first: bool) -> None:
    """Send the archive, and return once the swap is committed. Raises `SwarmError` or `_NeedsConfirmation`."""
    info = os.fstat(file.fileno())
    total = f" of {format_size(info.st_size)}" if stat.S_ISREG(info.st_mode) else ""
    with _open_session(context, name, spec) as session:
        try:
            session.receive()  # the node is ready
        except SwarmError as error:
            if asks_first and CONFIRMATION_DETAIL in error.details:
                raise _NeedsConfirmation(error.text) from None
            raise
        while data := file.read(CHUNK_BYTES):
            session.send(ExecInput(data))
            session.count(len(data), "uploading", total)
        session.send(ExecInput(is_end=True))
        session.show(f"uploaded {format_size(session.size_bytes)}")
        while session.receive().exit_code is None:
            pass


@contextmanager
def _open_input(path: str) -> Iterator[BinaryIO]:
    if path != STDIO_ARCHIVE_PATH:
        with open(path, "rb") as file:
            yield file
    elif sys.stdin.isatty():
        exit_with_usage_error("there is no archive to import: name a FILE, or redirect standard input")
    else:
        yield sys.stdin.buffer


@contextmanager
def _open_output(path: str) -> Iterator[BinaryIO]:
    """Yield the file to write to. A regular file is written under a temporary name, and renamed only if the block
    succeeds. Only its owner may read it.
    """
    if path == STDIO_ARCHIVE_PATH:
        yield _refuse_terminal(sys.stdout.buffer)
    elif os.path.isdir(path) or not os.path.basename(path):
        exit_with_usage_error(f"--output {path!r} must name a file")
    elif is_stream_path(path):
        with open(path, "wb") as stream:
            yield _refuse_terminal(stream)
    else:
        directory, name = os.path.split(os.path.realpath(path))
        descriptor, temporary = tempfile.mkstemp(".part", f".{name[:50]}.", directory)
        try:
            with open(descriptor, "wb") as file:
                yield file
                os.fsync(descriptor)
            os.replace(temporary, os.path.join(directory, name))
        finally:
            with suppress(FileNotFoundError):
                os.unlink(temporary)


def _refuse_terminal(file: BinaryIO) -> BinaryIO:
    if file.isatty():
        exit_with_usage_error("refusing to write an archive to a terminal: redirect the output, or use --output FILE")
    return file


@contextmanager
def _open_session(context: Context, name: str, spec: VolumeArchiveSpec) -> Iterator[_ArchiveSession]:
    display = ProgressDisplay(context.quiet)
    try:
        with ExecClient(context.socket) as client:
            client.start(name, spec)
            yield _ArchiveSession(client, name, display)
    finally:
        display.end()


class _ArchiveSession:
    """The client's side of an export or import. It prints the node's notices and warnings, and the progress."""

    def __init__(self, client: ExecClient, name: str, display: ProgressDisplay) -> None:
        self._client = client
        self._name = name
        self._display = display
        self._interval_s = PROGRESS_INTERVAL_S if sys.stderr.isatty() else LOGGED_PROGRESS_INTERVAL_S
        self._shown_at_s = monotonic_seconds()
        self.size_bytes = 0

    def receive(self) -> ExecOutput:
        """Return the next item that is neither a notice nor a warning. Raises `SwarmError`."""
        while (item := self._client.next_output()) is not None:
            if item.notice:
                self.show(item.notice)
            elif item.is_error:
                self._display.end()
                output.note(item.data.decode(errors="replace").rstrip("\n"))
            else:
                return item
        raise _make_interrupted_error()

    def send(self, item: ExecInput) -> None:
        """Send input once the node accepts it. Raises `SwarmError`."""
        while not self._client.accepts_input:
            if self._client.has_ended:
                raise _make_interrupted_error()
            self._client.wait()
        self._client.send(item)

    def count(self, size_bytes: int, verb: str, suffix: str = "") -> None:
        """Add to the number of transferred bytes, and show it from time to time."""
        self.size_bytes += size_bytes
        if monotonic_seconds() >= self._shown_at_s + self._interval_s:
            self.show(f"{verb} {format_size(self.size_bytes)}{suffix}")

    def show(self, text: str) -> None:
        self._shown_at_s = monotonic_seconds()
        self._display.show(f"{self._name}: {text}")


def _make_interrupted_error() -> SwarmError:
    return SwarmError(ErrorCode.UNAVAILABLE, "the connection was closed before the transfer was complete")
