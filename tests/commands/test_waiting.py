"""A command that waits while managers come and go."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, cast

import pytest

from swarm.commands.common import progress
from swarm.commands.common.progress import RESUBSCRIBE_MAX, Display, Wait
from swarm.runtime.errors import ErrorCode, SwarmError


class Restless:
    """A daemon that is away for some tries, then answers until its leader is lost, and so on."""

    def __init__(self, clock: list[float], leaders: int) -> None:
        self.clock = clock
        self.leaders = leaders
        self.tries = 0

    def stream(self, request: object, **options: object) -> Iterator[int]:
        self.tries += 1
        if self.tries % (RESUBSCRIBE_MAX // 2) == 0:
            self.leaders -= 1
            yield self.leaders
            self.clock[0] += 3600
            if not self.leaders:
                return
        raise SwarmError(ErrorCode.UNAVAILABLE, "nobody leads")


def test_a_long_wait_outlives_many_leaders_and_says_once_what_it_waits_for(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    clock = [0.0]
    monkeypatch.setattr(progress, "RESUBSCRIBE_PAUSE_S", 0)
    monkeypatch.setattr(progress, "monotonic_seconds", lambda: clock[0])
    items = progress.items(cast("Any", Restless(clock, leaders=5)), cast("Any", None), Wait(), Display(quiet=True))
    assert list(items) == [4, 3, 2, 1, 0]
    assert capsys.readouterr().err.count("asking again") == 5
