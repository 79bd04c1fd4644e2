"""Tests how many copy passes run before the final one."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarm.transfer.volumes.passes import iter_catch_up_passes


@pytest.mark.parametrize(
    ("durations_s", "expected"),
    [([0.5, 9, 9, 9], 1), ([60, 0.5, 9, 9], 2), ([30, 30, 30, 30], 2), ([300, 30, 29, 9], 3), ([80, 40, 20, 10, 5], 4)],
)
def test_passes_end_when_one_is_short_or_no_longer_shrinks(durations_s: list[float], expected: int) -> None:
    async def count_passes() -> int:
        count = 0
        for _ in iter_catch_up_passes(4):
            await trio.sleep(durations_s[count])
            count += 1
        return count

    assert trio.run(count_passes, clock=MockClock(autojump_threshold=0)) == expected
