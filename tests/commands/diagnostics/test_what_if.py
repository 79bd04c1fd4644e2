"""Tests that `swarm what-if` reports the most important consequence first."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import field, frozen

from swarm.commands.common.context import Context
from swarm.commands.diagnostics import what_if
from swarm.plan.what_if.results import (
    PredictedFailover,
    PredictedOutage,
    PredictedTask,
    PredictedVolumeMove,
    WhatIfResult,
)
from swarm.wire.messages.what_if import RunWhatIf

MOVED = PredictedTask("web.2", "w3", "w1", 6.0, "best of 2 suitable nodes")
EMPTY = PredictedTask("cache.1", "w3", "w2", left_behind=("image volume at /data",))
STUCK = PredictedTask("db.1", "w3", "", text="no suitable node")


@frozen
class Daemon(Context):
    answer: WhatIfResult = field(default=WhatIfResult())

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        return self.answer


@pytest.mark.parametrize(
    ("answer", "request_", "says"),
    [
        (WhatIfResult((STUCK, MOVED), 0, 2, (PredictedOutage("db", None),), 3, 3), RunWhatIf(lost=("w3",)), [
            "db has no running task until an operator intervenes.",
            "1 task moves; 1 task is not replaced; 2 tasks wait for the machine to come back.",
        ]),
        (WhatIfResult((MOVED,), 1, 0, (), 3, 3), RunWhatIf(drained=("w3",)), ["1 task moves; 1 task ends with the node."]),
        (WhatIfResult((), 0, 0, (), 3, 2), RunWhatIf(lost=("m1",)), [
            "2 of 3 managers are left: the cluster keeps working, but must not lose another manager.",
            "Nothing would change.",
        ]),
        (WhatIfResult((), 0, 0, (), 5, 4), RunWhatIf(lost=("m1",)), [
            "4 of 5 managers are left: the cluster keeps working.",
            "Nothing would change.",
        ]),
        (WhatIfResult((), 0, 0, (PredictedOutage("web", 12.4),), 3, 1), RunWhatIf(lost=("m1", "m2")), [
            "1 of 3 managers are left: no quorum. Running tasks continue, but nothing is replaced or changed "
                "until quorum is restored.",
            "web has no running task for about 12 s.",
            "Nothing would change.",
        ]),
        (WhatIfResult((EMPTY,), failovers=(PredictedFailover("data", "w3", "w1", 212.4),)), RunWhatIf(lost=("w3",)), [
            "volume data is restored from its copy on w1, which is 3 minutes old: later writes on w3 are lost.",
            "cache.1 starts on w2 without its data on w3: image volume at /data.",
            "1 task moves.",
        ]),
        (WhatIfResult(moves=(PredictedVolumeMove("a", "w3", "w1"), PredictedVolumeMove("b", "w3", ""))),
         RunWhatIf(drained=("w3",)), [
            "volume a moves from w3 to w1.",
            "volume b stays behind on w3.",
        ]),
        (WhatIfResult(finishing=1), RunWhatIf(drained=("w3",)), ["1 task runs to completion first."]),
        (WhatIfResult((MOVED, MOVED)), RunWhatIf(added=1), ["2 tasks start."]),
    ],
)  # fmt: skip
def test_summary_lists_consequences_in_order_of_importance(
    answer: WhatIfResult, request_: RunWhatIf, says: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    what_if.show_prediction(Daemon("socket", answer=answer), request_)
    said = capsys.readouterr().out
    lines = said.partition("\n\n")[0].splitlines()
    if request_.lost:
        assert lines.pop(0).startswith(f"If {', '.join(request_.lost)} ")
        says = [f"  {line}" for line in says]
    assert lines == says
    assert all(task.name in said for task in answer.tasks)
