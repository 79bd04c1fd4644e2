"""Implements the `swarm secret` and `swarm config` commands, which manage files that the cluster stores for its services.

Both use the same code. Content is read from a file or standard input, never from the command line, where other users
could see it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from getpass import getpass
from pathlib import Path

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, exit_with_error, exit_with_usage_error, report_usage_errors
from swarm.commands.common.input import describe_read_error
from swarm.commands.common.listing import Listing
from swarm.commands.common.parse import parse_pairs
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services.waiting import wait_for_services
from swarm.model.ids import FileNumber
from swarm.model.ingress.login_files import warn_about_logins
from swarm.model.rules.secret_rules import FILE_BYTES_MAX
from swarm.model.shipped_files import ARCHIVE_MAGIC
from swarm.model.specs import LATEST_FILE_NUMBER
from swarm.model.states import FileKind
from swarm.model.text.quantities import format_size
from swarm.wire.messages.secrets import (
    CreateFile,
    FileConsumer,
    FileView,
    InspectFile,
    ListFiles,
    ReadConfig,
    RemoveFiles,
    UpdateFile,
    UpdateFileResult,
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
    with report_usage_errors():
        parsed_labels = parse_pairs(labels, "--label")
    if (file is None) is not bool(driver):
        exit_with_usage_error(f"secret {name} needs either FILE or --driver: FILE is a path, or - for standard input")
    data = b"" if file is None else _read_content(context, kind, name, file)
    view = context.ask(CreateFile(kind, name, data, parsed_labels, template, driver))
    context.show(view, [view.name])


def update(
    context: Context,
    kind: FileKind,
    name: str,
    file: str | None,
    label_add: Sequence[str],
    label_rm: Sequence[str],
    wait: WaitOptions,
) -> None:
    """Store a new version of a secret or config, and wait until all services that use it have updated their tasks."""
    if file is None and not label_add and not label_rm:
        exit_with_usage_error(
            f"nothing to change: run `swarm {kind.value} update {name} FILE`, where FILE is a path or - for "
            "standard input"
        )
    with report_usage_errors():
        labels = parse_pairs(label_add, "--label-add")
    data = None if file is None else _read_content(context, kind, name, file)
    written = context.ask(UpdateFile(kind, name, data, labels, tuple(label_rm)))
    view = written.file
    context.show(view, [view.name])
    output.flush_stdout()  # Print the result before any waiting starts.
    if not context.quiet:
        output.note(_describe_update_result(written))
    protected = {route.auth.casefold() for service in written.services for route in service.spec.routes}
    if data is not None and kind is FileKind.SECRET and view.name.casefold() in protected:
        output.warn(warn_about_logins(view.name, data))
    if not wait.detach:
        wait_for_services(context, written.services, wait)


def _describe_update_result(result: UpdateFileResult) -> str:
    """Describe the result of an update in one line."""
    number, names = result.file.number, ", ".join(service.spec.name for service in result.services)
    subject = f"{result.file.kind.value} {result.file.name}"
    if result.is_new:
        next_step = f"updating the services that use it: {names}" if names else "no service needs an update"
        return f"{subject} is now at version {number}; {next_step}"
    if names:
        next_step = f"updating the services that have not finished switching to this version: {names}"
        return f"{subject} already has this content (version {number}); {next_step}"
    return f"nothing to change: {subject} already has this content (version {number})"


def remove(context: Context, kind: FileKind, names: Sequence[str]) -> None:
    """Remove the given secrets or configs with all their versions, atomically: either all of them or none."""
    views = context.ask(RemoveFiles(kind, tuple(names)))
    removed_names = [view.name for view in views]
    context.show(views, removed_names)


def _read_content(context: Context, kind: FileKind, name: str, file: str) -> bytes:
    """Read the content of a secret or config, without modifying it. If the content exceeds the size limit, stop reading
    and exit with a usage error.
    """
    bytes_max = FILE_BYTES_MAX[kind]
    if file == "-" and sys.stdin.isatty():
        context.require_daemon()
        data = _prompt_for_content(kind, name)
    elif file == "-":
        data = sys.stdin.buffer.read(bytes_max + 1)
    else:
        try:
            with Path(file).open("rb") as opened:
                data = opened.read(bytes_max + 1)
        except (OSError, ValueError) as error:
            exit_with_error(
                f"{file}: {describe_read_error(error)}", ExitCode.USAGE, "FILE is a path, or - for standard input"
            )
    if len(data) > bytes_max:
        exit_with_usage_error(f"{kind.value} {name} is too large: the maximum size is {bytes_max} bytes")
    warn_about_trailing_newline(kind, name, data)
    return data


def warn_about_trailing_newline(kind: FileKind, name: str, data: bytes) -> None:
    """Warn if a single-line secret ends with a newline, which editors and `echo` typically add.

    A trailing newline makes a password invalid. Multi-line keys need the newline, so they cause no warning.
    """
    if kind is FileKind.SECRET and data.find(b"\n") == len(data) - 1 >= 0:
        output.note(
            f"warning: secret {name} ends with a newline, which editors and `echo` add; use `printf %s` to omit "
            "the newline"
        )


def _prompt_for_content(kind: FileKind, name: str) -> bytes:
    """Read the content from the terminal. A secret is a single line and is not echoed."""
    if kind is FileKind.SECRET:
        return getpass(f"{name}: ").encode(errors="surrogateescape")
    output.note("type the content, then Ctrl-D at the beginning of a line")
    return sys.stdin.buffer.read(FILE_BYTES_MAX[kind] + 1)


# --- reading -------------------------------------------------------------------------------------------------------
def list_files(context: Context, kind: FileKind, stale: bool, now: float) -> None:
    """List all secrets or configs."""
    views = context.ask(ListFiles(kind, stale=stale))

    def build_row(view: FileView) -> tuple[str, ...]:
        updated = f"{output.format_age(now, view.updated_at)} ago"
        size = f"from {view.driver}" if view.driver else format_size(view.size_bytes)
        return view.name, str(view.number), size, updated, format_consumers(view)

    header = ("NAME", "VERSION", "SIZE", "UPDATED", "SERVICES")
    listing.show_list(context, views, Listing(header, partial(map, build_row), lambda view: view.name, FILTER_KEYS))


FILTER_KEYS: dict[str, Callable[[FileView], list[str]]] = {
    "name": lambda view: [view.name],
    "label": lambda view: listing.format_labels(view.labels),
}


def format_consumers(view: FileView) -> str:
    """Format the list of services that use a secret or config. Mark each service whose tasks may still be using an
    older version.
    """
    return ", ".join(map(_format_consumer, view.users))


def _format_consumer(consumer: FileConsumer) -> str:
    notes = [
        "" if consumer.is_current else f"version {consumer.number}",
        "update unfinished" if consumer.is_updating else "",
    ]
    text = ", ".join(filter(None, notes))
    return f"{consumer.service} ({text})" if text else consumer.service


def inspect(context: Context, kind: FileKind, names: Sequence[str]) -> None:
    """Show the details of secrets or configs, without their content."""
    views = [context.ask(InspectFile(kind, name)) for name in names]
    context.show(
        views, (view.name for view in views), lambda: output.print_sections(_build_fields(view) for view in views)
    )


def _build_fields(view: FileView) -> Iterable[tuple[str, str]]:
    yield "Name", view.name
    yield "Version", str(view.number)
    yield "Kept", ", ".join(map(str, view.kept))
    yield "Template", view.template
    yield "Driver", view.driver
    yield "Size", "" if view.driver else format_size(view.size_bytes)
    yield "Labels", ", ".join(listing.format_labels(view.labels))
    yield "Created", output.format_time(view.created_at)
    yield "Updated", output.format_time(view.updated_at)
    yield "Services", format_consumers(view)


def print_config(context: Context, name: str, version: int | None) -> None:
    """Print the content of a config, byte for byte."""
    content = context.ask(ReadConfig(name, LATEST_FILE_NUMBER if version is None else FileNumber(version)))
    if content.data.startswith(ARCHIVE_MAGIC) and output.is_terminal(stderr=False):
        hint = "run `swarm exec SERVICE -- cat PATH` to read one of them"
        exit_with_error(f"config {name} is a binary archive of local files", hint=hint)
    output.write_bytes(content.data)
