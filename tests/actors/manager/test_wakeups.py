"""`WakeupQueue` returns each key once, at the time that was set most recently."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.manager.wakeups import CLOCK_JUMP_THRESHOLD_S, WakeupQueue
from swarm.model.ids import Instant

keys = st.sampled_from("abcdef")
instants = st.integers(0, 20).map(Instant)
steps = st.lists(st.one_of(st.tuples(keys, instants), st.tuples(keys, st.none()), instants), max_size=400)


@given(steps)
def test_key_is_due_at_its_most_recently_set_time(steps: list[tuple[str, Instant | None] | Instant]) -> None:
    wakes, wanted = WakeupQueue(0.0), dict[str, Instant]()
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
        assert wakes.get_earliest() == min(wanted.values(), default=None)


def test_all_keys_are_due_when_the_clock_was_set_back() -> None:
    wakes = WakeupQueue(1000.0)
    wakes.set("later", Instant(2000.0))
    assert wakes.take_due(Instant(500.0), 1000.0 - CLOCK_JUMP_THRESHOLD_S / 2) == []
    assert wakes.take_due(Instant(500.0), 500.0) == ["later"]
    assert wakes.get_earliest() is None
