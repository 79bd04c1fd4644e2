"""Implements `swarm secret ...` and `swarm config ...`: files that the cluster keeps for its services.

Both use the same code. Content comes from a file or from standard input, never from the command line, where others
could read it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from getpass import getpass
from pathlib import Path

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, checking_usage, stop, usage
from swarm.commands.common.input import why_unreadable
from swarm.commands.common.listing import Listing
from swarm.commands.common.parse import pairs
from swarm.commands.common.progress import Wait, wait_for_services
from swarm.model.ids import FileNumber
from swarm.model.rules.secret_rules import FILE_BYTES_MAX
from swarm.model.specs import NEWEST
from swarm.model.states import FileKind
from swarm.wire.messages.secrets import (
    CreateFile,
    FileUser,
    FileView,
    FileWritten,
    InspectFile,
    ListFiles,
    ReadConfig,
    RemoveFiles,
    UpdateFile,
)


# --- writing -------------------------------------------------------------------------------------------------------
def create(
    context: Context,
    kind: FileKind,
    name: str,
    file: str | None,
    labels: Sequence[str],
    template: str = "",
    driver: str = "",
) -> None:
    """Store the first version of a secret or config."""
    with checking_usage():
        wanted = pairs(labels, "--label")
    if (file is None) is not bool(driver):
        usage(f"secret {name} needs either FILE or --driver: FILE is a path, or - for standard input")
    data = b"" if file is None else _content(kind, name, file)
    view = context.ask(CreateFile(kind, name, data, wanted, template, driver))
    context.show(view, [view.name])


def update(
    context: Context,
    kind: FileKind,
    name: str,
    file: str | None,
    added: Sequence[str],
    removed: Sequence[str],
    wait: Wait,
) -> None:
    """Store the next version, and wait until the tasks of all services that use it have it."""
    if file is None and not added and not removed:
        usage(f"nothing to change: write swarm {kind.value} update {name} FILE, or - for standard input")
    with checking_usage():
        labels = pairs(added, "--label-add")
    data = None if file is None else _content(kind, name, file)
    written = context.ask(UpdateFile(kind, name, data, labels, tuple(removed)))
    view = written.file
    context.show(view, [view.name])
    output.deliver()  # what was written is printed before the wait
    if not context.quiet:
        output.note(_outcome(written))
    if not wait.detach:
        wait_for_services(context, written.services, wait)


def _outcome(written: FileWritten) -> str:
    """The result of an update in one line."""
    number, names = written.file.number, ", ".join(service.spec.name for service in written.services)
    what = f"{written.file.kind.value} {written.file.name}"
    if written.is_new:
        todo = f"updating the services that use it: {names}" if names else "no service needs an update"
        return f"{what} has version {number} now; {todo}"
    if names:
        todo = f"updating the services that do not fully have it yet: {names}"
        return f"{what} has this content already (version {number}); {todo}"
    return f"nothing to change: {what} has this content already (version {number})"


def remove(context: Context, kind: FileKind, names: Sequence[str]) -> None:
    """Remove secrets or configs with all their versions: all that are named, or none."""
    views = context.ask(RemoveFiles(kind, tuple(names)))
    gone = [view.name for view in views]
    context.show(views, gone)


def _content(kind: FileKind, name: str, file: str) -> bytes:
    """The content to store, unchanged. Content over the limit ends the command, however long it is."""
    most = FILE_BYTES_MAX[kind]
    if file == "-":
        data = _typed(kind, name) if sys.stdin.isatty() else sys.stdin.buffer.read(most + 1)
    else:
        try:
            with Path(file).open("rb") as opened:
                data = opened.read(most + 1)
        except (OSError, ValueError) as error:
            stop(f"{file}: {why_unreadable(error)}", ExitCode.USAGE, "FILE is a path, or - for standard input")
    if len(data) > most:
        usage(f"{kind.value} {name} would have more than {most} bytes, which is the most that is allowed")
    warn_of_new_line(kind, name, data)
    return data


def warn_of_new_line(kind: FileKind, name: str, data: bytes) -> None:
    """A password of one line with the end that editors and `echo` give it opens nothing. Keys of several lines need it."""
    if kind is FileKind.SECRET and data.find(b"\n") == len(data) - 1 >= 0:
        output.note(
            f"warning: secret {name} ends with a new line, as editors and echo write it; printf %s leaves it out"
        )


def _typed(kind: FileKind, name: str) -> bytes:
    """Read what a person types: a secret is one line that is not shown."""
    if kind is FileKind.SECRET:
        return getpass(f"{name}: ").encode(errors="surrogateescape")
    output.note("type the content, then Ctrl-D at the beginning of a line")
    return sys.stdin.buffer.read(FILE_BYTES_MAX[kind] + 1)


# --- reading -------------------------------------------------------------------------------------------------------
def list_files(context: Context, kind: FileKind, stale: bool, now: float) -> None:
    """List all secrets or configs."""
    views = context.ask(ListFiles(kind, stale=stale))

    def row(view: FileView) -> tuple[str, ...]:
        updated = f"{output.age(now, view.updated_at)} ago"
        size = f"from {view.driver}" if view.driver else output.size(view.size_bytes)
        return view.name, str(view.number), size, updated, users(view)

    header = ("NAME", "VERSION", "SIZE", "UPDATED", "SERVICES")
    listing.show(context, views, Listing(header, partial(map, row), lambda view: view.name, KEYS))


KEYS: dict[str, Callable[[FileView], list[str]]] = {
    "name": lambda view: [view.name],
    "label": lambda view: listing.labels(view.labels),
}


def users(view: FileView) -> str:
    """The services that use it, noting those with tasks that have, or may have, older content than the newest."""
    return ", ".join(map(_user, view.users))


def _user(user: FileUser) -> str:
    notes = ["" if user.is_current else f"version {user.number}", "update unfinished" if user.is_updating else ""]
    text = ", ".join(filter(None, notes))
    return f"{user.service} ({text})" if text else user.service


def inspect(context: Context, kind: FileKind, names: Sequence[str]) -> None:
    """Show everything but the content."""
    views = [context.ask(InspectFile(kind, name)) for name in names]
    context.show(views, (view.name for view in views), lambda: output.print_sections(_fields(view) for view in views))


def _fields(view: FileView) -> Iterable[tuple[str, str]]:
    yield "Name", view.name
    yield "Version", str(view.number)
    yield "Kept", ", ".join(map(str, view.kept))
    yield "Template", view.template
    yield "Driver", view.driver
    yield "Size", "" if view.driver else output.size(view.size_bytes)
    yield "Labels", ", ".join(listing.labels(view.labels))
    yield "Created", output.time(view.created_at)
    yield "Updated", output.time(view.updated_at)
    yield "Services", users(view)


def cat(context: Context, name: str, version: int | None) -> None:
    """Print the content of a config, byte for byte."""
    content = context.ask(ReadConfig(name, NEWEST if version is None else FileNumber(version)))
    output.write_bytes(content.data)
