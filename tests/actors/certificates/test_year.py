"""Simulates months of renewals with a leader change every day, outages of the CA, and jumps of the leader's clock."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from swarm.actors.certificates import worker
from swarm.ports.network.internet import InternetError
from swarm.testing.doubles.acme_ca import DAY_S, HOUR_S, RefusedError
from tests.actors.certificates.harness import Harness, run_harness

HOSTS_PER_DOMAIN = 60
"""The number of hosts in each domain. It exceeds the CA's weekly limit of new certificates for one domain."""


async def simulate_year(harness: Harness, hosts: int, days: int, lifetime_s: float) -> None:
    """Check that every host gets a certificate, and that each one is replaced before it expires, but not much earlier."""
    ca, random = harness.ca, harness.entropy
    ca.lifetime_s = lifetime_s
    outage_ends_at = 0.0

    async def refuse_during_outage(resource: str) -> None:
        if harness.now() < outage_ends_at:
            raise RefusedError(503, "serverInternal", "The service is down for maintenance", 600.0)

    async def disturb_orders(resource: str) -> None:
        if resource not in ("directory", "renewal-info") and random.integer(1, 30) == 1:
            if random.integer(0, 1):
                raise InternetError("connection reset by peer")
            harness.elect()

    ca.before, ca.after = refuse_during_outage, disturb_orders
    names = [f"h{number}.domain{number // HOSTS_PER_DOMAIN}.com" for number in range(hosts)]
    await harness.route(*names)
    seen: dict[str, float] = {}
    for day in range(days):
        await trio.sleep(random.uniform(0.0, DAY_S / 2))
        harness.clock.skew_s = random.uniform(-200 * DAY_S, 200 * DAY_S) if random.integer(1, 20) == 1 else 0.0
        harness.elect()
        if random.integer(1, 10) == 1:
            outage_ends_at = harness.now() + random.uniform(0.0, 6 * HOUR_S)
        if day == days // 2:
            ca.request_early_renewal()
        await trio.sleep_until((day + 1) * DAY_S)
        for name in names:
            record = harness.get(name)
            if name in seen:
                is_replaced_in_time = record.not_after == seen[name] or record.not_before + HOUR_S < seen[name]
                assert is_replaced_in_time and harness.now() < record.not_after, f"{name} expired on day {day}"
            if record.chain:
                seen[name] = record.not_after
    assert len(seen) == hosts
    assert len(ca.certificates) <= hosts * (days * DAY_S / (0.5 * lifetime_s) + 3)


@pytest.mark.slow
def test_no_certificate_expires_in_a_year_of_daily_leader_changes() -> None:
    run_harness(partial(simulate_year, hosts=2, days=365, lifetime_s=64 * DAY_S))


@pytest.mark.stories
@pytest.mark.parametrize(
    ("hosts", "days", "lifetime_hours"),
    [
        (5, 100, 64 * 24),
        (5, 20, 160),
        pytest.param(20, 365, 64 * 24, marks=pytest.mark.soak),
        pytest.param(20, 365, 160, marks=pytest.mark.soak),
    ],
)
def test_no_certificate_of_many_hosts_expires(hosts: int, days: int, lifetime_hours: int, seeds, monkeypatch) -> None:
    # The hourly search for redirect loops has no bearing on renewals, and would take most of the time.
    monkeypatch.setattr(worker, "REDIRECT_CHECK_INTERVAL_S", 7 * DAY_S)
    for seed in seeds(budget_s=5):
        run_harness(partial(simulate_year, hosts=hosts, days=days, lifetime_s=lifetime_hours * HOUR_S), str(seed))
