"""Provides what every command needs: the daemon's socket, the output format and the exit codes.

The exit codes are: 0, done and converged; 1, rejected or failed; 2, usage error; 3, not converged within `--timeout`,
or the command stopped waiting; 4, no daemon or leader reachable; 5, this manager is locked; 130, interrupted with
Ctrl-C. The socket is taken from `--socket`, then from `SWARM_SOCKET`, then from the default state directory.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum, IntEnum
from pathlib import Path
from typing import Any, NoReturn, TypeVar

from attrs import evolve, field

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.input import SECRET_BYTES_MAX, describe_read_error, read_at_most, read_first_line
from swarm.model.text.durations import parse_duration_s
from swarm.ports.clock import monotonic_seconds
from swarm.ports.storage.default_paths import (
    CONTEXT_SCHEME,
    ENVIRONMENT_CONTEXT,
    LOCAL_CONTEXT,
    get_current_context,
    get_default_context,
)
from swarm.ports.storage.paths import ROOT_STATE_DIR, SOCKET_NAME, default_state_dir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe

E = TypeVar("E", bound=Enum)
R = TypeVar("R")
T = TypeVar("T")

DAEMON_REQUEST_TIMEOUT_S = 30.0
"""Seconds that a request waits for a leader: longer than any election, but short enough for interactive use."""
UPDATE_ATTEMPTS_MAX = 5
"""The maximum number of times to attempt an update that conflicts with concurrent changes by other clients."""


class ExitCode(IntEnum):
    DONE = 0
    FAILED = 1
    USAGE = 2
    NOT_CONVERGED = 3
    UNREACHABLE = 4
    LOCKED = 5
    """The local manager is waiting for its unlock key."""
    INTERRUPTED = 130
    """The exit code after Ctrl-C. By shell convention, it is 128 plus the signal number of SIGINT."""


_UNREACHABLE_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED})


@frozen
class Context:
    """The global options of a command, with helpers to send requests and print results."""

    socket: str
    format: str = "table"
    quiet: bool = False
    whole: bool = False
    """True to never truncate IDs and errors, regardless of the terminal width."""
    filters: tuple[str, ...] = ()
    """The `KEY=VALUE` filters. Only list commands use them."""
    message: str = ""
    """The user's reason for a change. It is sent with every request that has a `message` field."""
    started_at_s: float = field(factory=monotonic_seconds, eq=False)
    """The time at which the command began, in monotonic seconds."""

    @property
    def json(self) -> bool:
        return self.format == "json"

    @property
    def is_template(self) -> bool:
        """True if the format is a column template, which list commands accept."""
        return "{{" in self.format

    def show(self, objects: Any, ids: Iterable[str], as_text: Callable[[], None] | None = None) -> None:
        """Print a result in the requested format.

        `-q` prints only the IDs, `--format json` prints JSON, and both together print the IDs as JSON. Otherwise
        `as_text` is called, or the IDs are printed if it is None.
        """
        if self.quiet and self.json:
            output.print_json(list(ids))
        elif self.json:
            output.print_json(objects)
        elif self.quiet or as_text is None:
            output.print_names(ids)
        else:
            as_text()

    def ask(self, request: Request[R], timeout_s: float = DAEMON_REQUEST_TIMEOUT_S) -> R:
        """Send a request and return the daemon's reply. On an error, print it and exit with the matching code."""
        with exit_on_error():
            return self.ask_or_raise(request, timeout_s)

    def ask_or_raise(self, request: Request[R], timeout_s: float) -> R:
        """Send a request and return the daemon's reply. Errors are raised, for callers that can handle them."""
        from swarm.wire.client import LocalClient

        with LocalClient(self.socket) as client:
            reply = client.ask(self._attach_message(request), timeout_s=timeout_s)
            if is_ssh_login(self.socket):
                from swarm.commands.common.ssh_login import refresh_managers_once

                refresh_managers_once(client)
            return reply

    def require_daemon(self) -> None:
        """Exit unless a daemon answers. A command calls this before it prompts the user or works for a long time."""
        from swarm.wire.messages.node import GetNodeStatus

        self.ask(GetNodeStatus())

    def update_with_retry(self, build_request: Callable[[], Request[R]]) -> R:
        """Send the update request that `build_request` builds from freshly read state. If another client modifies the
        object concurrently, rebuild the request and retry.
        """
        for _ in range(UPDATE_ATTEMPTS_MAX - 1):
            try:
                return self.ask_or_raise(build_request(), DAEMON_REQUEST_TIMEOUT_S)
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE:
                    fail(error)
        return self.ask(build_request())

    def copy_with_message(self, message: str) -> Context:
        """Return a copy of this context with the user's reason for the change."""
        return evolve(self, message=message)

    def _attach_message(self, request: Request[R]) -> Request[R]:
        """Return `request` with the user's reason attached, if it has a `message` field."""
        return evolve(request, message=self.message) if self.message and hasattr(request, "message") else request  # type: ignore[call-arg]

    def stream(
        self, request: Subscribe[T], timeout_s: float | None = None, idle: Callable[[], None] | None = None
    ) -> Iterator[T]:
        """Send a streaming request to the daemon, and yield each item until the stream ends. Raises `AskTimeout` after
        `timeout_s` seconds in total.

        `idle` is called about once a second while no item arrives.
        """
        from swarm.wire.client import LocalClient

        with LocalClient(self.socket) as client:
            yield from client.stream(request, timeout_s=timeout_s, idle=idle)


def resolve_socket_path(socket_flag: str | None, *, may_renew: bool = True) -> str:
    """Return the path of the local daemon's socket, or `context:NAME` for a remote cluster.

    Without `may_renew`, a saved login is used as it is. A renewal can take seconds, and `ssh` may ask questions.
    """
    if socket_flag is not None and socket_flag.startswith(CONTEXT_SCHEME):
        return socket_flag  # Already resolved by a calling command.
    flag_path = parse_path_flag("--socket", socket_flag)
    if flag_path or (from_environment := os.environ.get("SWARM_SOCKET")):
        socket = str(flag_path or from_environment)
    elif remote := _resolve_remote_context(may_renew):
        return remote
    else:
        socket = str(default_state_dir() / SOCKET_NAME)
    direct_suggestions(socket)
    return socket


def direct_suggestions(socket: str, *, is_recovery: bool = False) -> None:
    """Make the `swarm` commands suggested in this command's output target the local daemon at `socket`.

    If a login is selected, they get a `SWARM_CONTEXT=` or `SWARM_SOCKET=` prefix. The current values of those variables
    are not enough, because they may be set for this command only. With `is_recovery`, the prefix is also added if a
    command could reach another node on this machine, which may belong to the original cluster.
    """
    from shlex import quote

    default, variable = str(default_state_dir() / SOCKET_NAME), os.environ.get("SWARM_SOCKET")
    has_login = {get_default_context(), get_current_context()} != {LOCAL_CONTEXT}
    if not has_login and not (is_recovery and {variable or default, default} != {socket}):
        output.set_command_prefix("")
    elif socket == default and not variable:
        output.set_command_prefix(f"SWARM_CONTEXT={LOCAL_CONTEXT}")
    else:
        output.set_command_prefix(f"SWARM_SOCKET={quote(socket)}")


def _resolve_remote_context(may_renew: bool) -> str:
    """Return `context:NAME` for the selected context, renewing its certificate if due, or "" for the local daemon."""
    name = get_current_context()
    if name == LOCAL_CONTEXT:
        return ""
    if may_renew or name == ENVIRONMENT_CONTEXT:
        with exit_on_error():
            renew_certificate_if_due(name)
    return CONTEXT_SCHEME + name


def log_in_to_ssh_server(socket: str) -> None:
    """If the login goes through SSH, connect now, while `ssh` can ask its questions and Ctrl-C can end them.

    A command calls this if it makes its first connection on another thread, or after it has taken over the signals.
    """
    if is_ssh_login(socket):
        Context(socket).require_daemon()


def is_ssh_login(socket: str) -> bool:
    """Return whether the socket stands for a login that goes through SSH."""
    return bool(load_ssh_routes(socket))


def load_ssh_routes(socket: str) -> tuple[str, ...]:
    """Return the SSH addresses of the login that the socket stands for. A direct login or a local daemon has none."""
    if not socket.startswith(CONTEXT_SCHEME):
        return ()
    from swarm.ports.storage.user_logins import load_login

    try:
        return load_login(socket.removeprefix(CONTEXT_SCHEME)).ssh_routes
    except SwarmError:  # Connecting reports the problem.
        return ()


def renew_certificate_if_due(name: str) -> None:
    """Renew a context's certificate if it is due. Raises `SwarmError` if the context does not exist.

    `ENVIRONMENT_CONTEXT` has no certificate until this function obtains one with the access token.
    """
    from swarm.ports.clock import SystemClock
    from swarm.ports.storage import user_logins

    if name == ENVIRONMENT_CONTEXT:
        login = user_logins.find_environment_login()
        if login is None or SystemClock().now() >= login.renew_at:
            from swarm.actors.identity.token_login import log_in_with_token

            user_logins.save_login(
                log_in_with_token(os.environ.get("SWARM_ADDRESS", ""), os.environ.get("SWARM_TOKEN", ""))
            )
    elif user_logins.load_login(name).is_renewal_due(SystemClock().now()):
        from swarm.commands.servers.login_renewal import keep_login_valid  # It takes half a second to load.

        keep_login_valid(name)


def parse_path_flag(flag: str, text: str | None) -> Path | None:
    """Return the absolute path given for a flag, or None if the flag was not given.

    An empty path is a usage error: it comes from an unset variable in a script, and falling back to the default would
    address a different node.
    """
    if text == "":
        exit_with_usage_error(f"{flag} is empty: specify a path, or omit {flag} to use the default")
    return None if text is None else Path(text).absolute()


def choose_socket(socket: str | None, state_dir: str | None) -> str | None:
    """Return the daemon's socket path, taken from `socket` or derived from `state_dir`. Return None if neither was given."""
    directory = parse_path_flag("--state-dir", state_dir)
    return str(directory / SOCKET_NAME) if socket is None and directory else socket


def resolve_state_dir(state_dir: str | None) -> Path:
    """Return the node's state directory. Use `state_dir` if it is given, otherwise the directory that contains
    `SWARM_SOCKET`, and otherwise the default directory.
    """
    socket = os.environ.get("SWARM_SOCKET")
    return parse_path_flag("--state-dir", state_dir) or (
        Path(socket).absolute().parent if socket else default_state_dir()
    )


def parse_name_argument(argument_name: str, text: str | None) -> str:
    """Return the given name, or "" if none was given. An explicitly empty name is a usage error: it would match everything."""
    if text == "":
        exit_with_usage_error(f"{argument_name} is empty: specify a name, or omit it to select everything")
    return text or ""


def parse_duration_flag(flag: str, text: str) -> float:
    """Parse a flag's value as a duration in seconds. Exit with a usage error if it is invalid."""
    with report_usage_errors(flag):
        return parse_duration_s(text)


def parse_choice_flag(flag: str, choices: type[E], text: str, *, any_case: bool = False) -> E:
    """Parse a flag's value as an enum member. If it is invalid, exit with a usage error that lists the choices."""
    by_name = {choice.value if isinstance(choice.value, str) else choice.name.lower(): choice for choice in choices}
    word = text.lower() if any_case else text
    if word not in by_name:
        exit_with_usage_error(f"{flag} {text!r} is not valid: use one of {', '.join(by_name)}")
    return by_name[word]


def fail(error: SwarmError) -> NoReturn:
    """Print the error and its hint, and exit with the matching exit code."""
    exit_with_error(error.text, get_exit_code(error), error.details.get("hint", "") or _get_root_node_hint(error))


@contextmanager
def exit_on_error() -> Iterator[None]:
    """Exit through `fail` if the block raises a `SwarmError`."""
    try:
        yield
    except SwarmError as error:
        fail(error)


def _get_root_node_hint(error: SwarmError) -> str:
    """Return a hint to rerun the command as root if the user's default socket could not be reached and root has a state
    directory on this host. Otherwise return an empty string.
    """
    state_dir, socket_path = default_state_dir(), getattr(error, "path", "")
    if socket_path == str(state_dir / SOCKET_NAME) and state_dir != ROOT_STATE_DIR and os.path.exists(ROOT_STATE_DIR):
        return "a node on this machine has a state directory owned by root: run the command as root to reach that node"
    return ""


def get_exit_code(error: SwarmError) -> ExitCode:
    if "locked" in error.details:
        return ExitCode.LOCKED
    return ExitCode.UNREACHABLE if error.code in _UNREACHABLE_CODES else ExitCode.FAILED


def is_unreachable(error: SwarmError) -> bool:
    """Return True if the request was never evaluated, because no daemon or leader was reachable."""
    return error.code in _UNREACHABLE_CODES


def exit_with_error(text: str, code: ExitCode = ExitCode.FAILED, hint: str = "") -> NoReturn:
    """Print an error and an optional hint, and exit with `code`."""
    output.note(f"error: {text}")
    if hint:
        output.note(f"hint: {hint}")
    raise SystemExit(int(code))


def exit_with_usage_error(error: Exception | str) -> NoReturn:
    exit_with_error(str(error), ExitCode.USAGE)


@contextmanager
def report_usage_errors(flag: str = "") -> Iterator[None]:
    """Exit with a usage error if the block raises a `ValueError`. The message is prefixed with `flag`, if given."""
    try:
        yield
    except ValueError as error:
        exit_with_usage_error(f"{flag}: {error}" if flag else error)


def read_secret(text: str | None, env_var: str, flag: str) -> str | None:
    """Read a secret from the environment, from standard input (`-`), from `@FILE`, or from the argument itself.

    A literal secret causes a warning: it is removed from the process list as early as possible (see `hiding`), but may
    already have been seen. `env_var` is empty if no variable can replace the flag.
    """
    or_variable = f" or {env_var}" if env_var else ""
    if text is None:
        return os.environ.get(env_var)
    if not text:
        exit_with_usage_error(f"{flag} is empty; use {flag} -, @FILE{or_variable}")
    if text == "-":
        secret = read_secret_from_stdin(f"{flag} -")
    elif text.startswith("@"):
        try:
            secret = read_at_most(text[1:], SECRET_BYTES_MAX).decode().strip()
        except (OSError, ValueError) as error:
            exit_with_usage_error(f"{flag} {text}: {describe_read_error(error)}")
    else:
        output.note(
            f"warning: the value of {flag} was briefly visible in this machine's process list and stays in the "
            f"shell's history; use {flag} - (standard input), {flag} @FILE{or_variable} instead"
        )
        return text
    if not secret:
        exit_with_usage_error(f"{flag} {text}: the input is empty")
    return secret


def read_secret_from_stdin(flag: str, *, is_multiline: bool = False) -> str:
    """Read a secret from standard input, without surrounding whitespace. Exit with a usage error if it is too long or
    is not text.

    The secret is the first line. With `is_multiline`, it is the whole input, unless it is typed at a terminal.
    """
    with report_usage_errors(flag):
        if is_multiline and not sys.stdin.isatty():
            data = read_at_most("-", SECRET_BYTES_MAX)
        else:
            # Existing backups are encrypted with the first line of such input, so further lines must never count.
            data, has_more = read_first_line(SECRET_BYTES_MAX)
            if has_more:
                output.note(f"warning: {flag} uses only the first line of standard input; @FILE uses the whole file")
    try:
        # Decode as `sys.stdin` does, so that the same bytes always give the same passphrase.
        return data.decode(sys.stdin.encoding, sys.stdin.errors or "strict").strip()
    except UnicodeDecodeError:
        exit_with_usage_error(f"{flag}: the input is not {sys.stdin.encoding} text")
