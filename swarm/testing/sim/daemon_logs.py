"""Shows or hides the logs of a world's daemons. Each line on stderr includes the virtual time and the node name."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import trio

CURRENT_NODE: ContextVar[str] = ContextVar("current_node", default="-")
"""The name of the simulated host whose daemon is running the current trio task."""


@contextmanager
def capture_daemon_logs(*, shown: bool) -> Iterator[None]:
    """Print the daemons' logs to stderr, or discard them, for the duration of the context."""
    logger = logging.getLogger("swarm")
    level, handler = logger.level, _SimulationLogHandler() if shown else logging.NullHandler()
    logger.setLevel(logging.DEBUG if shown else logging.ERROR)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.setLevel(level)
        logger.removeHandler(handler)


class _SimulationLogHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        try:
            now = trio.current_time()
        except RuntimeError:
            now = 0.0
        text = f"{now:9.3f} {CURRENT_NODE.get():4} {record.levelname[0]} {record.name}: {record.getMessage()}"
        if record.exc_info:
            text += "\n" + logging.Formatter().formatException(record.exc_info)
        logging.lastResort.stream.write(text + "\n")  # type: ignore[union-attr]  # it is stderr
