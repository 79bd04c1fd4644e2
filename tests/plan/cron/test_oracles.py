"""Compares due times with two independent implementations: cronsim, and robfig/cron, which swarm-cronjob uses."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import islice
from pathlib import Path

from cronsim import CronSim
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.cron.crontab import MONTH_NAMES, WEEKDAY_NAMES
from swarm.model.cron.swarm_cronjob import parse_cronjob_labels
from swarm.model.ids import Instant
from swarm.model.specs import CronSchedule
from swarm.plan.cron.due import find_last_due, find_next_due, load_time_zone
from tests.examples import examples

ROBFIG_ANSWERS = Path(__file__).parents[2] / "testdata" / "robfig_cron.tsv"
ROBFIG_START = datetime(2027, 1, 1, tzinfo=UTC).timestamp()


def list_due_times(schedule: CronSchedule, after: float, count: int) -> list[float]:
    times = [after]
    while len(times) <= count and (due := find_next_due(schedule, "job", Instant(times[-1]))) is not None:
        times.append(due)
    return times[1:]


@st.composite
def fields(draw, first, last, names=()):
    """Draw a field of a cron expression."""
    items = []
    for _ in range(draw(st.integers(1, 2))):
        # cronsim reads `5-5/2` as `5/2`, so a range has two different ends.
        low, high = sorted(draw(st.sets(st.integers(first, last), min_size=2, max_size=2)))
        if names and draw(st.booleans()):
            low, high = names[low - first], names[high - first]
        step = draw(st.integers(1, 12))
        items.append(draw(st.sampled_from(["*", f"*/{step}", f"{low}", f"{low}-{high}", f"{low}-{high}/{step}"])))
    return ",".join(items)


@settings(max_examples=examples(200), deadline=None)
@given(
    st.tuples(
        st.just("") | fields(0, 59),
        fields(0, 59),
        fields(0, 23),
        fields(1, 28),
        fields(1, 12, MONTH_NAMES),
        fields(0, 6, WEEKDAY_NAMES),
    ),
    # These zones keep their offset. `test_due.py` checks clock changes, where our documented rule differs from cronsim's.
    st.sampled_from(["UTC", "Asia/Kolkata", "Asia/Tokyo", "America/Phoenix"]),
    st.integers(1_700_000_000, 2_000_000_000),
)
def test_due_times_match_cronsim(words, zone, after):
    schedule = CronSchedule(" ".join(words).strip(), zone)
    oracle = CronSim(schedule.times, datetime.fromtimestamp(after, load_time_zone(zone)))
    expected = [due.timestamp() for due in islice(oracle, 8)]
    assert list_due_times(schedule, after, 8) == expected
    assert find_last_due(schedule, "job", Instant(after), Instant(expected[-1] - 0.5)) == expected[-2]


def test_swarm_cronjob_labels_match_robfig_cron():
    rows = [line.split("\t") for line in ROBFIG_ANSWERS.read_text().splitlines() if not line.startswith("#")]
    assert len(rows) > 200
    for text, answer in rows:
        schedule = parse_cronjob_labels({"swarm.cronjob.enable": "true", "swarm.cronjob.schedule": text})
        expected = [ROBFIG_START + int(offset) for offset in answer.split()]
        assert list_due_times(schedule, ROBFIG_START, len(expected)) == expected, text
