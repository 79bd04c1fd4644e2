"""Tests which manager posts the alert about a missing leader, and that the message carries the whole advice."""

from __future__ import annotations

import json

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, RaftId
from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.plan.alerts.delivery import AlertBatch
from swarm.plan.alerts.no_leader import ALERT_AFTER_S, TURN_S, ReachableManager, build_no_leader_alert, is_alert_due
from swarm.plan.alerts.payload import build_alert_request
from swarm.plan.alerts.transitions import AlertTransition


@given(st.sets(st.integers(1, 99).map(RaftId), min_size=1, max_size=7), st.integers(0, 3000))
def test_managers_that_reach_each_other_post_one_turn_apart(ids: set[RaftId], seconds: int) -> None:
    due = [is_alert_due(own, seconds, [ReachableManager(it, False) for it in ids - {own}]) for own in ids]
    assert sum(due) == min(len(ids), (seconds - ALERT_AFTER_S) // TURN_S + 1)


@given(st.integers(0, 10**6))
def test_no_alert_while_another_manager_has_a_leader(seconds: int) -> None:
    assert not is_alert_due(RaftId(1), seconds, [ReachableManager(RaftId(2), False), ReachableManager(RaftId(3), True)])


def test_chat_message_has_the_missing_managers_and_the_advice() -> None:
    names = [letter * 63 for letter in "abcdef"]
    transition = AlertTransition(build_no_leader_alert("id", "g" * 63, names, Instant(1)), is_firing=True)
    message = json.loads(build_alert_request("cluster", AlertBatch((transition,), 0, 1)).body)["message"]
    assert ", ".join(names) in message and NO_LEADER_ADVICE in message
