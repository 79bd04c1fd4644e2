"""Wakes give each key once, at its newest instant."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.manager.wakeups import CLOCK_STEP_S, Wakes
from swarm.model.ids import Instant

keys = st.sampled_from("abcdef")
instants = st.integers(0, 20).map(Instant)
steps = st.lists(st.one_of(st.tuples(keys, instants), st.tuples(keys, st.none()), instants), max_size=400)


@given(steps)
def test_a_key_is_due_at_its_newest_instant(steps: list[tuple[str, Instant | None] | Instant]) -> None:
    wakes, wanted = Wakes(0.0), dict[str, Instant]()
    for step in steps:
        if not isinstance(step, tuple):
            assert sorted(wakes.take_due(step, 0.0)) == sorted(key for key, at in wanted.items() if at <= step)
            wanted = {key: at for key, at in wanted.items() if at > step}
        elif step[1] is None:
            wakes.cancel(step[0])
            wanted.pop(step[0], None)
        else:
            wakes.set(step[0], step[1])
            wanted[step[0]] = step[1]
        assert wakes.first() == min(wanted.values(), default=None)


def test_all_keys_are_due_when_the_clock_was_set_back() -> None:
    wakes = Wakes(1000.0)
    wakes.set("later", Instant(2000.0))
    assert wakes.take_due(Instant(500.0), 1000.0 - CLOCK_STEP_S / 2) == []
    assert wakes.take_due(Instant(500.0), 500.0) == ["later"]
    assert wakes.first() is None
