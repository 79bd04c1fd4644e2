"""Races blocking connection attempts with staggered starts, as in Happy Eyeballs (RFC 8305). For commands, not daemons."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from threading import Condition, Thread
from typing import Protocol, TypeVar


class Closeable(Protocol):
    def close(self) -> None: ...


C = TypeVar("C", bound=Closeable)
E = TypeVar("E", bound=Exception)


def race_connections(
    attempts: Sequence[Callable[[], C]], delay_s: float | None, error_type: type[E]
) -> tuple[C | None, list[E]]:
    """Return the first connection that is established, or else None and the errors in the order of `attempts`.

    Each attempt starts when the previous one has failed or has run for `delay_s` (None means no limit), and must time
    out by itself. A connection that loses the race is closed. If all attempts fail, an error that is not an
    `error_type` is raised.
    """
    changed = Condition()
    winner: C | None = None
    errors: dict[int, Exception] = {}

    def run_attempt(index: int) -> None:
        nonlocal winner
        try:
            connection = attempts[index]()
        except Exception as error:  # even a bug must not leave the caller waiting
            with changed:
                errors[index] = error
                changed.notify()
            return
        with changed:
            if winner is None:
                winner = connection
                changed.notify()
            else:
                connection.close()

    with changed:
        started = 0
        while winner is None and started < len(attempts):
            Thread(target=run_attempt, args=(started,), name="dial", daemon=True).start()
            changed.wait_for(lambda: winner is not None or started in errors, delay_s)  # noqa: B023  # called at once
            started += 1
        changed.wait_for(lambda: winner is not None or len(errors) == len(attempts))
    return winner, [_require_type(errors[index], error_type) for index in sorted(errors)] if winner is None else []


def _require_type(error: Exception, error_type: type[E]) -> E:
    if not isinstance(error, error_type):
        raise error
    return error
