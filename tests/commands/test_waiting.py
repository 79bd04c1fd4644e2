"""Tests for a command that waits across repeated leader changes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

import pytest

from swarm.commands.common import progress
from swarm.commands.common.progress import (
    RESUBSCRIBE_ATTEMPTS_MAX,
    Done,
    Goal,
    Pending,
    WaitOptions,
    stream,
    wait_for,
)
from swarm.runtime.errors import ErrorCode, SwarmError


class FlappingDaemon:
    """A fake daemon that repeatedly is unavailable for several attempts and then responds until it loses its leader."""

    def __init__(self, clock: list[float], leaders: int) -> None:
        self.clock = clock
        self.leaders = leaders
        self.tries = 0

    def stream(self, request: object, **options: object) -> Iterator[int]:
        self.tries += 1
        if self.tries % (RESUBSCRIBE_ATTEMPTS_MAX // 2) == 0:
            self.leaders -= 1
            yield self.leaders
            self.clock[0] += 3600
            if not self.leaders:
                return
        raise SwarmError(ErrorCode.UNAVAILABLE, "nobody leads")


def test_long_wait_survives_many_leaders_and_reports_each_outage_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock = [0.0]
    monkeypatch.setattr(progress, "RESUBSCRIBE_DELAY_S", 0)
    monkeypatch.setattr(progress, "monotonic_seconds", lambda: clock[0])
    source = stream(cast("Any", FlappingDaemon(clock, leaders=5)), cast("Any", None))
    assert wait_for(source, lambda left: Pending() if left else Done(), WaitOptions(), Goal("the test")) == 0
    assert capsys.readouterr().err.count("; retrying") == 5
