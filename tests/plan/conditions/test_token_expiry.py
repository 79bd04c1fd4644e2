"""Tests when the alert `token-expiring` fires and is resolved."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant
from swarm.model.users import AccessToken, User
from swarm.plan.alerts.planner import AlertsPlanner
from swarm.plan.conditions.access import DAY_S, assess_tokens
from swarm.plan.conditions.rules import Problem
from tests.plan.world import NOON, World


def make_token(created: float, days: float, used: float | None, description: str = "deploys") -> AccessToken:
    """Return a token whose times are given in days after `NOON`."""
    created_at, used_at = Instant(NOON + created * DAY_S), Instant(0 if used is None else NOON + used * DAY_S)
    return AccessToken("cafe", "digest", Instant(created_at + days * DAY_S), description, created_at, "", used_at)


def store_tokens(world: World, *tokens: AccessToken) -> None:
    world.commit(Update(evolve(world.store.cluster, people=(User("pipeline", access_tokens=tokens),))))
    world.run()


@pytest.mark.parametrize(
    ("tokens", "days"),
    [
        ([make_token(0, 90, 1)], range(76, 97)),
        ([make_token(0, 30, 1)], range(20, 37)),  # a third of its lifetime
        ([make_token(0, 7, 1)], ()),  # temporary
        ([make_token(0, 90, None)], ()),  # never used
        ([make_token(0, 90, 69), make_token(70, 90, 71)], ()),  # replaced
        ([make_token(0, 90, 69), make_token(70, 90, None)], range(76, 97)),  # its successor is unused
        ([make_token(0, 90, 72), make_token(70, 90, 73)], range(76, 97)),  # both are in use
        ([make_token(0, 90, 69), make_token(70, 90, 71, "reports")], range(76, 97)),  # another purpose
        ([make_token(0, 90, 69), make_token(70, 1, 70.5)], range(76, 97)),  # its successor ends first
    ],
)
def test_days_on_which_a_token_is_reported(tokens: list[AccessToken], days: range) -> None:
    world = World()
    store_tokens(world, *tokens)
    results = [assess_tokens(world.store, world.store.cluster, NOON + day * DAY_S) for day in range(120)]
    assert [day for day, it in enumerate(results) if isinstance(it, Problem)] == list(days)


def test_each_token_raises_the_alert_in_time_and_is_not_named() -> None:
    world = World("a", all=[AlertsPlanner()])
    first, second = make_token(-75, 90, -1), make_token(-74.9, 90, -1, "reports")
    store_tokens(world, first, second)
    world.pass_time(DAY_S - 1)
    assert not world.store.alerts.all()
    world.pass_time(0.2 * DAY_S)
    store_tokens(world, first)
    alerts = list(world.store.alerts.all())
    assert [it.is_firing for it in alerts] == [False, True]
    assert alerts[0].text.startswith("an access token expires on 1970-01-27;")
    assert not any(word in repr(alerts) for word in ("pipeline", "cafe", "digest", "deploys"))
    store_tokens(world)
    assert not world.store.alerts.list_firing()
