"""What every command needs: the daemon's socket, the way to print, and the exit codes.

Exit codes: 0 done and converged, 1 refused or failed, 2 usage, 3 not converged within --timeout or no longer waited
for, 4 no daemon or no leader reachable, 5 this manager is locked, 130 ended with Ctrl-C. The socket is `--socket`, else
`SWARM_SOCKET`, else the one in the default state directory.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum, IntEnum
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from attrs import evolve, frozen

from swarm.commands.common import output
from swarm.commands.common.input import SECRET_BYTES_MAX, read_at_most, why_unreadable
from swarm.model.text.durations import duration_s
from swarm.ports.storage.default_paths import HERE, SCHEME, chosen_context
from swarm.ports.storage.paths import ROOT_STATE_DIR, SOCKET_NAME, default_state_dir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe

E = TypeVar("E", bound=Enum)
R = TypeVar("R")
T = TypeVar("T")

ASK_TIMEOUT_S = 30.0
"""Seconds that a call waits for a leader: longer than any election, short enough for a person."""
CONFLICT_RETRIES = 5
"""How often to try a change when another client changes the same object at the same moment."""


class ExitCode(IntEnum):
    DONE = 0
    FAILED = 1
    USAGE = 2
    NOT_CONVERGED = 3
    UNREACHABLE = 4
    LOCKED = 5
    """This machine's manager waits for its unlock key."""
    INTERRUPTED = 130
    """As in shells: 128 plus the number of SIGINT."""


_UNREACHABLE = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED})


@frozen
class Context:
    """The global options."""

    socket: str
    format: str = "table"
    quiet: bool = False
    whole: bool = False
    """Do not shorten IDs and errors, whatever the width of the terminal."""
    filters: tuple[str, ...] = ()
    """`KEY=VALUE`, for lists only."""
    message: str = ""
    """Why something is changed. Requests that have room for it take it along."""

    @property
    def json(self) -> bool:
        return self.format == "json"

    @property
    def is_template(self) -> bool:
        """Whether the format is a template with columns, which lists accept."""
        return "{{" in self.format

    def show(self, objects: Any, ids: Iterable[str], as_text: Callable[[], None] | None = None) -> None:
        """Print what was asked for: only IDs with `-q`, JSON with `--format json` (both: the IDs as JSON), otherwise
        text, which is the IDs unless `as_text` prints another."""
        if self.quiet and self.json:
            output.print_json(list(ids))
        elif self.json:
            output.print_json(objects)
        elif self.quiet or as_text is None:
            output.print_lines(ids)
        else:
            as_text()

    def ask(self, request: Request[R], timeout_s: float = ASK_TIMEOUT_S) -> R:
        """The daemon's answer; a refusal ends the command with its text and exit code."""
        with failing_if_refused():
            return self.ask_quietly(request, timeout_s)

    def ask_quietly(self, request: Request[R], timeout_s: float) -> R:
        """The daemon's answer. A refusal is raised, for answers that the command can do without."""
        from swarm.wire.client import LocalClient

        with LocalClient(self.socket) as client:
            return client.ask(self._explained(request), timeout_s=timeout_s)

    def change(self, based_on_latest: Callable[[], Request[R]]) -> R:
        """The answer to a request that is made of what was just read. Makes it again if another client has written in
        between."""
        for _ in range(CONFLICT_RETRIES - 1):
            try:
                return self.ask_quietly(based_on_latest(), ASK_TIMEOUT_S)
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE:
                    fail(error)
        return self.ask(based_on_latest())

    def saying(self, message: str) -> Context:
        """The same with the author's reason."""
        return evolve(self, message=message)

    def _explained(self, request: Request[R]) -> Request[R]:
        """The request with the author's reason, if it has room for one."""
        return evolve(request, message=self.message) if self.message and hasattr(request, "message") else request  # type: ignore[call-arg]

    def stream(
        self, request: Subscribe[T], timeout_s: float | None = None, idle: Callable[[], None] | None = None
    ) -> Iterator[T]:
        """Yield the daemon's items until it ends the stream. Raises `AskTimeout` after `timeout_s` seconds in total.

        `idle` is called about once a second while no item arrives.
        """
        from swarm.wire.client import LocalClient

        with LocalClient(self.socket) as client:
            yield from client.stream(request, timeout_s=timeout_s, idle=idle)


def socket_path(given: str | None) -> str:
    """The path of the local daemon's socket, or `context:NAME` for a cluster elsewhere."""
    if given is not None and given.startswith(SCHEME):
        return given  # a command that hands on what it was given
    named = typed_path("--socket", given)
    if named or (from_environment := os.environ.get("SWARM_SOCKET")):
        return str(named or from_environment)
    return _elsewhere() or str(default_state_dir() / SOCKET_NAME)


def _elsewhere() -> str:
    """The context that was chosen, with a certificate that was renewed if it was time. Empty for this machine's daemon."""
    name = chosen_context()
    if name == HERE:
        return ""
    with failing_if_refused():
        keep_valid(name)
    return SCHEME + name


def keep_valid(name: str) -> None:
    """Renew the certificate of a context if it is time. Raises `SwarmError` if there is no such context."""
    from swarm.ports.clock import SystemClock
    from swarm.ports.storage import user_logins

    if SystemClock().now() >= user_logins.load(name).renew_at:
        from swarm.actors.identity.user_login import renew  # it takes half a second to load

        renew(name)


def typed_path(flag: str, text: str | None) -> Path | None:
    """The absolute path that was typed after a flag, or None when the flag was not given.

    An empty path ends the command: it comes from a variable that a script never set, and the default would be another
    node.
    """
    if text == "":
        usage(f"{flag} is empty: name a path, or leave {flag} out for the default")
    return None if text is None else Path(text).absolute()


def socket_of(socket: str | None, state_dir: str | None) -> str | None:
    """The socket that was named, directly or by its state directory; None when neither was."""
    directory = typed_path("--state-dir", state_dir)
    return str(directory / SOCKET_NAME) if socket is None and directory else socket


def state_dir_of(state_dir: str | None) -> Path:
    """The state directory that was named, else the one with the socket of `SWARM_SOCKET`, else the default."""
    socket = os.environ.get("SWARM_SOCKET")
    return typed_path("--state-dir", state_dir) or (Path(socket).absolute().parent if socket else default_state_dir())


def typed_name(what: str, text: str | None) -> str:
    """The name that was typed, empty when none was. Typing an empty one ends the command: it would mean everything."""
    if text == "":
        usage(f"{what} is empty: name one, or leave it out for all")
    return text or ""


def typed_duration_s(flag: str, text: str) -> float:
    """The seconds that were typed after a flag. Anything but a duration ends the command."""
    with checking_usage(flag):
        return duration_s(text)


def typed_choice(flag: str, choices: type[E], text: str, *, any_case: bool = False) -> E:
    """The member of an enum that was typed after a flag. Another word ends the command with a list of all."""
    known = {one.value if isinstance(one.value, str) else one.name.lower(): one for one in choices}
    word = text.lower() if any_case else text
    if word not in known:
        usage(f"{flag} {text!r} is not known: {', '.join(known)}")
    return known[word]


def fail(error: SwarmError) -> NoReturn:
    """End the command with a refusal's text, its hint and its exit code."""
    stop(error.text, exit_of(error), error.details.get("hint", "") or _hint_at_roots_node(error))


@contextmanager
def failing_if_refused() -> Iterator[None]:
    """A `SwarmError` in the block ends the command, as `fail` does."""
    try:
        yield
    except SwarmError as error:
        fail(error)


def _hint_at_roots_node(error: SwarmError) -> str:
    """A hint for users who have no node of their own, on a machine where root has one."""
    own, asked = default_state_dir(), getattr(error, "path", "")
    if asked == str(own / SOCKET_NAME) and own != ROOT_STATE_DIR and os.path.exists(ROOT_STATE_DIR):
        return "root runs a node on this machine, or did: run the command as root to reach it"
    return ""


def exit_of(error: SwarmError) -> ExitCode:
    if "locked" in error.details:
        return ExitCode.LOCKED
    return ExitCode.UNREACHABLE if error.code in _UNREACHABLE else ExitCode.FAILED


def is_unreachable(error: SwarmError) -> bool:
    """Whether nobody decided: there is no daemon or no leader."""
    return error.code in _UNREACHABLE


def stop(text: str, code: ExitCode = ExitCode.FAILED, hint: str = "") -> NoReturn:
    """End the command with an error."""
    output.note(f"error: {text}")
    if hint:
        output.note(f"hint: {hint}")
    raise SystemExit(int(code))


def usage(error: Exception | str) -> NoReturn:
    stop(str(error), ExitCode.USAGE)


@contextmanager
def checking_usage(flag: str = "") -> Iterator[None]:
    """A `ValueError` in the block ends the command as a usage error, behind the flag's name if one is given."""
    try:
        yield
    except ValueError as error:
        usage(f"{flag}: {error}" if flag else error)


def read_secret(text: str | None, environment: str, flag: str) -> str | None:
    """A secret from the environment, `-` (standard input), `@FILE`, or as text, which gets a warning.

    A text was hidden from the process list as early as possible (see `hiding`), but may have been seen before.
    """
    if text is None:
        return os.environ.get(environment)
    if not text:
        usage(f"{flag} is empty; give it as {flag} -, @FILE or {environment}")
    if text == "-":
        found = sys.stdin.readline(SECRET_BYTES_MAX).strip()
    elif text.startswith("@"):
        try:
            found = read_at_most(text[1:], SECRET_BYTES_MAX).decode().strip()
        except (OSError, ValueError) as error:
            usage(f"{flag} {text}: {why_unreadable(error)}")
    else:
        output.note(
            f"warning: {flag} as text was in this machine's process list for a moment and stays in the shell's history; "
            f"next time: {flag} - (standard input), {flag} @FILE or {environment}"
        )
        return text
    if not found:
        usage(f"{flag} {text}: it is empty")
    return found
