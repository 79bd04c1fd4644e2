"""Tests how the results of a member's `ready` command become its status."""

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.health import FailedProbe
from swarm.model.readiness import (
    ELECTION_S_MAX,
    OUTPUT_REPORT_INTERVAL_S,
    MemberStatus,
    advance_member_status,
    compute_member_probe_interval_s,
)
from swarm.model.specs import HealthCheck

RESULTS = st.lists(st.tuples(st.integers(1, 40), st.sampled_from([None, FailedProbe("a"), FailedProbe("b")])))


@given(RESULTS)
def test_status_follows_the_latest_result(results):
    status, now, failing_since, has_passed = MemberStatus(1000), 1000, 1000, False
    for delay_s, failure in results:
        now += delay_s
        failing_since = now if status.is_ready else failing_since
        has_passed |= failure is None
        status = advance_member_status(status, failure, now)
        assert (status.is_ready, status.was_ready) == (failure is None, has_passed)
        assert status.is_overdue == (failure is not None and now - failing_since >= ELECTION_S_MAX)
        assert bool(status.describe()) != status.is_ready


def test_changing_output_is_reported_rarely():
    statuses = [MemberStatus(1000)]
    for second in range(1000, 1300):
        statuses.append(advance_member_status(statuses[-1], FailedProbe(f"{second} bytes copied"), second))
    assert 5 < len(set(statuses)) <= 300 / OUTPUT_REPORT_INTERVAL_S + 2


def test_unready_member_is_asked_more_often_at_first():
    health, unready = HealthCheck(interval_s=20), MemberStatus(1000)
    assert [compute_member_probe_interval_s(health, unready, now) for now in (1000, 1040, 9000)] == [1, 5, 20]
    assert compute_member_probe_interval_s(None, MemberStatus(1000, is_ready=True), 1000) == 5
