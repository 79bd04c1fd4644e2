"""Tests that the client history is checked in every scenario, and that a scenario fails if its history cannot be checked."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from swarm.testing.checks.linearizable import SearchLimitExceeded
from tests.sim.runner import Setting
from tests.sim.storm import registers

BRIEF = Setting(1, 0, 0.2)


def test_brief_scenario_has_a_history_to_check() -> None:
    outcome = BRIEF.run("1")
    assert outcome.violations == []
    assert outcome.probes["operations judged"]


def test_history_too_hard_to_check_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def gives_up(history: Any) -> None:
        raise SearchLimitExceeded("2 steps")

    monkeypatch.setattr(registers, "find_linearizability_violation", gives_up)
    assert "too hard to judge: 2 steps" in BRIEF.run("1").violations[0]


def test_scenario_without_client_replies_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def silent(self: Any, world: Any, name: str) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(registers.Registers, "client", silent)
    assert "there is no history to judge" in BRIEF.run("1").violations[0]
