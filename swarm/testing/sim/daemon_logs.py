"""Shows or hides the logs of a world's daemons. Each line on stderr has the virtual time and the node."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import trio

CURRENT: ContextVar[str] = ContextVar("current_node", default="-")
"""The machine of the daemon that a task belongs to."""


@contextmanager
def logging_of(*, shown: bool) -> Iterator[None]:
    """Handle the daemons' logs until the context is left."""
    logger = logging.getLogger("swarm")
    level, handler = logger.level, _LogHandler() if shown else logging.NullHandler()
    logger.setLevel(logging.DEBUG if shown else logging.ERROR)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.setLevel(level)
        logger.removeHandler(handler)


class _LogHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        try:
            now = trio.current_time()
        except RuntimeError:
            now = 0.0
        text = f"{now:9.3f} {CURRENT.get():4} {record.levelname[0]} {record.name}: {record.getMessage()}"
        if record.exc_info:
            text += "\n" + logging.Formatter().formatException(record.exc_info)
        logging.lastResort.stream.write(text + "\n")  # type: ignore[union-attr]  # it is stderr
