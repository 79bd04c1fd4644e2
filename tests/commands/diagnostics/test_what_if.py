"""`swarm what-if`: the most important thing comes first."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import field, frozen

from swarm.commands.common.context import Context
from swarm.commands.diagnostics import what_if
from swarm.plan.what_if.results import ForeseenFailover, ForeseenMove, ForeseenTask, Foresight, Outage
from swarm.wire.messages.what_if import Foresee

MOVED = ForeseenTask("web.2", "w3", "w1", 6.0, "best of 2 suitable nodes")
EMPTY = ForeseenTask("cache.1", "w3", "w2", left_behind=("image volume at /data",))
STUCK = ForeseenTask("db.1", "w3", "", text="no suitable node")


@frozen
class Daemon(Context):
    answer: Foresight = field(default=Foresight())

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        return self.answer


@pytest.mark.parametrize(
    ("answer", "request_", "says"),
    [
        (Foresight((STUCK, MOVED), 0, 2, (Outage("db", None),), 3, 3), Foresee(lost=("w3",)), [
            "db has no running task until somebody helps.",
            "1 task moves; 1 task is not replaced; 2 tasks wait for the machine to come back.",
        ]),
        (Foresight((MOVED,), 1, 0, (), 3, 3), Foresee(drained=("w3",)), ["1 task moves; 1 task ends with the node."]),
        (Foresight((), 0, 0, (), 3, 2), Foresee(lost=("m1",)), [
            "2 of 3 managers are left: the cluster goes on, and must not lose another one.",
            "Nothing would change.",
        ]),
        (Foresight((), 0, 0, (), 5, 4), Foresee(lost=("m1",)), [
            "4 of 5 managers are left: the cluster goes on.",
            "Nothing would change.",
        ]),
        (Foresight((), 0, 0, (Outage("web", 12.4),), 3, 1), Foresee(lost=("m1", "m2")), [
            "1 of 3 managers are left: no majority. What runs goes on; nothing is replaced or changed until one is back.",
            "web has no running task for about 12 s.",
            "Nothing would change.",
        ]),
        (Foresight((EMPTY,), failovers=(ForeseenFailover("data", "w3", "w1", 212.4),)), Foresee(lost=("w3",)), [
            "volume data is restored from its copy on w1, which is 212 s old: later writes on w3 are lost.",
            "cache.1 starts on w2 without its data on w3: image volume at /data.",
            "1 task moves.",
        ]),
        (Foresight(moves=(ForeseenMove("a", "w3", "w1"), ForeseenMove("b", "w3", ""))), Foresee(drained=("w3",)), [
            "volume a moves from w3 to w1.",
            "volume b stays behind on w3.",
        ]),
        (Foresight(finishing=1), Foresee(drained=("w3",)), ["1 task runs to completion first."]),
        (Foresight((MOVED, MOVED)), Foresee(added=1), ["2 tasks start."]),
    ],
)  # fmt: skip
def test_the_summary(answer: Foresight, request_: Foresee, says: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    what_if.show(Daemon("socket", answer=answer), request_)
    said = capsys.readouterr().out
    assert said.partition("\n\n")[0].splitlines() == says
    assert all(task.name in said for task in answer.tasks)
