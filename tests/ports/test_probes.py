"""A command's output is read at a limited rate once there is a lot of it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
import trio

from swarm.ports import probes

pytestmark = pytest.mark.integration


async def test_flood_of_output_is_throttled_and_the_command_still_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []

    async def note_pause(seconds: float) -> None:
        pauses.append(seconds)
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(trio, "sleep", note_pause)
    for size, is_throttled in ((probes.UNTHROTTLED_BYTES, False), (2 * probes.UNTHROTTLED_BYTES, True)):
        result = await probes.run_probe(
            probes.Probe(("head", "-c", str(size), "/dev/zero"), os.environ, str(tmp_path)), 60
        )
        assert result.code == 0 and (probes.THROTTLE_DELAY_S in pauses) is is_throttled
