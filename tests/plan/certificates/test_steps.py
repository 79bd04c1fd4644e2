"""Tests the decisions about a host's certificate, and the transactions that record their outcomes."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.ca.server_certificates import ValidCertificate
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.codec.changes import decode_objects, encode_objects
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ClusterId, Instant, ServiceId, Version
from swarm.model.objects import Cluster, JoinTokens, Service
from swarm.model.specs import ContainerSpec, Route, ServiceSpec, TaskSpec
from swarm.model.specs.routes import LETS_ENCRYPT_URL
from swarm.model.store.store import Store
from swarm.model.versions import compute_transaction_version
from swarm.plan.certificates import orders, rate_limits, requests, steps
from swarm.plan.certificates.problems import AcmeError, Problem, explain_acme_error
from swarm.plan.certificates.rate_limits import DAY_S, HOUR_S, TokenQueues
from swarm.plan.certificates.renewal import RenewalWindow, choose_renewal, compute_default_renewal
from swarm.plan.certificates.steps import HostStep, StepKind
from swarm.testing.doubles.certificate_signer import CertificateSigner, make_test_key

HOST, START = "shop.example.com", Instant(1_800_000_000.0)
NO_DNS, CLOSED = Problem(CertificateProblem.NO_DNS, "no DNS"), Problem(CertificateProblem.PORT_CLOSED, "closed")
INVALID = AcmeError("wrong answer", "unauthorized", ends_order=True)


class World:
    """A store in which `HOST` is routed, and a clock."""

    def __init__(self) -> None:
        self.store, self.now, self.queues = Store(), START, TokenQueues()
        self.apply((Create(Cluster(ClusterId("c"), root_certificate=b"", root_key=b"", tokens=JoinTokens("", ""))),))
        self.route(HOST)

    @property
    def record(self) -> HostCertificate:
        return steps.get_record(self.store, HOST)

    def apply(self, transaction: Transaction) -> bool:
        assert self.store.apply([transaction], Version(self.store.version + 1))[0] == [None]
        return bool(transaction)

    def write(self, build: Callable[..., Transaction], *arguments: Any, host: str = HOST) -> bool:
        return self.apply(build(self.store, host, *arguments, self.now))

    def wait(self, seconds: float) -> None:
        self.now = Instant(self.now + seconds)

    def route(self, host: str) -> None:
        spec = ServiceSpec(host, TaskSpec(ContainerSpec("app")), routes=(Route(host, 80),))
        self.apply((Create(Service(ServiceId(host), spec)),))

    def settle(self, host: str = HOST) -> HostStep:
        """Return the host's next step, after at most one update of its record."""
        self.apply(steps.decide_step(self.store, host, self.now).changes)
        step = steps.decide_step(self.store, host, self.now)
        assert step.kind is not StepKind.UPDATE_RECORD
        return step

    def order(self, check: Problem | None = None, host: str = HOST) -> bool:
        self.write(orders.start_order, "key", check, self.queues, host=host)
        is_open = steps.get_record(self.store, host).order is not None
        return is_open and self.write(orders.record_order_url, "https://order", host=host)

    def fail(self, error: AcmeError = INVALID) -> float:
        """Record a failure, and return the delay until the next attempt."""
        self.write(orders.record_failure, error, explain_acme_error(error, HOST, "", 80))
        return self.record.next_attempt_at - self.now

    def issue(self) -> None:
        assert self.order()
        self.write(orders.record_issuance, ValidCertificate("chain", "key", "CA\n", self.now, self.now + 90 * DAY_S))

    def set_custom(self, name: str) -> bool:
        key = make_test_key(1)
        chain = CertificateSigner(START).issue_for_key([name], key, START, DAY_S)
        return self.write(requests.set_custom_certificate, chain.encode(), key.encode(), host=name)


def test_host_goes_from_check_to_order_to_monitoring_to_renewal() -> None:
    world = World()
    assert world.settle().kind is StepKind.CHECK_ADDRESSES
    assert world.order() and world.settle().kind is StepKind.CONTINUE_ORDER
    assert world.fail(AcmeError("timeout")) == 5 and world.settle() == HostStep(StepKind.WAIT, START + 5)
    assert world.record.order is not None, "an outage does not end the order"
    world.write(orders.record_issuance, ValidCertificate("chain", "key", "CA\n", START, START + 90 * DAY_S))
    assert world.settle() == HostStep(StepKind.MONITOR, START + 60 * DAY_S) and world.record.issuer == "CA"
    world.wait(60 * DAY_S)
    assert world.settle().kind is StepKind.CHECK_ADDRESSES


def test_all_objects_survive_a_snapshot_and_need_the_new_version() -> None:
    world, restored = World(), Store()
    changes = orders.start_order(world.store, HOST, "secret key", None, world.queues, START)
    assert {compute_transaction_version((change,)) for change in changes} == {Feature.ROUTES}
    world.apply(changes)
    restored.restore(decode_objects(encode_objects(world.store.dump())), world.store.version)
    assert restored.dump() == world.store.dump() and "secret key" not in repr(restored.dump())


def test_backoff_doubles_up_to_an_hour_and_then_a_day() -> None:
    world, delays = World(), []
    while world.now < START + 3 * DAY_S:
        assert world.order()
        delays.append(world.fail())
        assert world.settle().kind is StepKind.WAIT
        world.wait(delays[-1])
    assert delays[:7] == [60, 120, 240, 480, 960, 1920, HOUR_S] and set(delays[7:]) == {HOUR_S, DAY_S}


def test_attempts_become_more_frequent_as_the_expiry_nears() -> None:
    world = World()
    world.issue()
    world.wait(80 * DAY_S)
    world.order(CLOSED)
    assert world.fail() == HOUR_S
    world.wait(8 * DAY_S)
    world.order(CLOSED)
    assert world.fail() == 0.2 * DAY_S


def test_failed_check_is_written_once_and_forces_an_order_after_an_hour() -> None:
    world = World()
    assert not orders.should_order(world.record, NO_DNS, START) and orders.should_order(world.record, CLOSED, START)
    assert world.write(orders.record_failed_check, NO_DNS) and world.settle().kind is StepKind.CHECK_ADDRESSES
    assert not orders.should_order(world.record, NO_DNS, START) and orders.should_order(world.record, None, START)
    world.wait(HOUR_S)
    assert not world.write(orders.record_failed_check, NO_DNS) and orders.should_order(world.record, NO_DNS, world.now)
    assert world.order(NO_DNS) and world.fail() == HOUR_S and world.record.problem == "no DNS"
    assert world.order() and (world.record.problem, world.record.failures) == ("", 0)


@given(st.lists(st.tuples(st.sampled_from(list(CertificateProblem)[1:]), st.sampled_from("ab")), max_size=10))
def test_changing_dns_cannot_cause_a_write_at_every_check(results: list[tuple[CertificateProblem, str]]) -> None:
    world, writes = World(), 0
    for kind, text in results:
        writes += world.write(orders.record_failed_check, Problem(kind, text))
        world.wait(29)
    assert writes <= 3


def test_retry_after_is_not_cut_short_by_a_check() -> None:
    world = World()
    world.write(orders.start_order, "key", CLOSED, world.queues)
    assert world.fail(AcmeError("slow down", "rateLimited", retry_after_s=2 * DAY_S)) == 2 * DAY_S
    assert world.settle().kind is StepKind.WAIT
    world.write(requests.request_renewal)
    assert world.settle().kind is StepKind.CHECK_ADDRESSES


def test_backoff_from_a_clock_that_was_ahead_or_from_other_settings_is_dropped() -> None:
    world = World()
    world.wait(400 * DAY_S)
    world.fail()
    world.now = START
    assert world.settle().kind is StepKind.CHECK_ADDRESSES
    world.order()
    cluster = world.store.cluster
    assert cluster is not None
    ingress = evolve(cluster.settings.ingress, acme_url="https://other.test")
    world.apply((Update(evolve(cluster, settings=evolve(cluster.settings, ingress=ingress))),))
    assert world.settle().kind is StepKind.CHECK_ADDRESSES and world.store.certificates.get(HOST) is None


def test_unplaced_order_is_discarded_without_losing_the_request() -> None:
    world = World()
    world.issue()
    world.write(orders.start_order, "key", None, world.queues)
    world.write(orders.discard_unplaced_order)
    assert world.record.order is None and world.settle().kind is StepKind.CHECK_ADDRESSES


def test_hosts_beyond_the_limit_of_a_domain_get_consecutive_turns() -> None:
    world, hosts = World(), [f"h{number}.example.co.uk" for number in range(60)]
    assert sum(world.order(host=host) for host in hosts) == 49
    turns = [steps.get_record(world.store, host).next_attempt_at - START for host in hosts[49:]]
    assert turns[:2] == [301, 301 + 12_096] and turns[-1] == DAY_S
    assert "50 new certificates a week for example.co.uk" in steps.get_record(world.store, hosts[-1]).problem
    world.wait(8 * DAY_S)
    world.apply(tuple(rate_limits.list_obsolete_buckets(world.store, world.now)))
    assert not world.store.certificates.list_buckets()


def test_doubtful_orders_leave_tokens_for_hosts_that_are_ready() -> None:
    world = World()
    assert sum(world.order(NO_DNS, f"d{number}.com") for number in range(160)) <= 150
    assert steps.get_record(world.store, "d159.com").problem == "no DNS" and world.order()


@given(st.lists(st.floats(0, 1000), max_size=30))
def test_failed_validations_never_exceed_five_plus_the_refill(delays: list[float]) -> None:
    world, failures = World(), []
    for delay in delays:
        world.wait(delay)
        if world.order():
            world.fail()
            failures.append(world.now)
    assert all(len(failures) - index <= 5 + (failures[-1] - at) / 720 for index, at in enumerate(failures))


def test_expired_certificate_is_deleted_only_if_automatic_and_unused() -> None:
    world = World()
    world.issue()
    assert world.set_custom("*.example.com") and not world.set_custom("*.example.com")
    assert world.settle() == HostStep(StepKind.MONITOR, START + 90 * DAY_S)
    world.wait(91 * DAY_S)
    world.settle(), world.settle("*.example.com")
    assert [record.host for record in world.store.certificates.all()] == ["*.example.com"]
    world.apply((Delete(Kind.SERVICE, HOST),))
    assert world.settle("*.example.com") == HostStep(StepKind.WAIT, inf)
    assert [record.host for record in world.store.certificates.all()] == ["*.example.com"]


@pytest.mark.parametrize("host", ["*.example.org", "nas.local"])
def test_host_that_no_public_ca_serves_needs_a_custom_certificate(host: str) -> None:
    world = World()
    world.route(host)
    assert world.settle(host).kind is StepKind.WAIT and "swarm cert set" in steps.get_record(world.store, host).problem
    with pytest.raises(SwarmError, match="swarm cert set"):
        world.write(requests.request_renewal, host=host)
    world.set_custom(host)
    world.settle(host)
    assert not steps.get_record(world.store, host).problem


def test_redirect_loop_does_not_hide_a_failing_renewal() -> None:
    world = World()
    world.issue()
    assert world.write(orders.record_redirect_check, True) and not world.record.failing_since
    world.fail()
    assert not world.write(orders.record_redirect_check, True)


def test_requests_are_refused_with_a_reason() -> None:
    world = World()
    world.issue()
    with pytest.raises(SwarmError, match="is automatic, and a route uses it"):
        requests.remove_certificates(world.store, [HOST])
    with pytest.raises(SwarmError, match="has no certificate"):
        requests.remove_certificates(world.store, ["other.example.com"])
    with pytest.raises(SwarmError, match="no route serves"):
        world.write(requests.request_renewal, host="other.example.com")
    with pytest.raises(SwarmError, match="host"):
        world.write(requests.set_custom_certificate, b"", b"", host="a b\n")
    with pytest.raises(SwarmError, match="PEM"):
        world.write(requests.set_custom_certificate, b"", b"")
    world.set_custom(HOST)
    with pytest.raises(SwarmError, match="has a custom certificate"):
        world.write(requests.request_renewal)
    world.apply(requests.remove_certificates(world.store, [HOST, HOST])[1])
    assert world.settle().kind is StepKind.CHECK_ADDRESSES


@given(st.integers(-200, 200), st.integers(1, 200), st.floats(0, 1))
def test_renewal_time_is_stable_and_leaves_time_for_retries(start: int, length: int, fraction: float) -> None:
    record = HostCertificate(HOST, not_before=START, not_after=Instant(START + 100), renew_at=Instant(START + 66))
    window = RenewalWindow(START + start, START + start + length)
    chosen = choose_renewal(record, window, fraction)
    assert min(window.start, START + 90) <= chosen <= min(window.end, START + 90)
    assert choose_renewal(evolve(record, renew_at=chosen), window, 0.5) == chosen


def test_backdated_certificate_and_extreme_poll_delays_cause_no_loop() -> None:
    assert compute_default_renewal(START - HOUR_S, START + 600, START) == START + 300
    assert [RenewalWindow(0, 1, delay).poll_delay_s for delay in (0, 1, 1e9)] == [6 * HOUR_S, HOUR_S, DAY_S]


def test_renewals_and_other_cas_are_exempt_from_the_limits_on_new_certificates() -> None:
    assert [each.count for each in rate_limits.list_order_limits(LETS_ENCRYPT_URL, HOST, is_renewal=True)] == [5]
    assert not rate_limits.list_order_limits("https://other.test", HOST, is_renewal=False)


def test_only_the_oldest_automatic_certificates_without_a_route_are_surplus(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "UNROUTED_CERTIFICATES_MAX", 2)
    world = World()
    for host, expiry in ((HOST, 1), ("new.test", 5), ("old.test", 3), ("newer.test", 6), ("custom.test", 2)):
        assert steps.needs_cleanup(world.store) == (len(world.store.certificates.all()) > 2)
        world.apply((Create(HostCertificate(host, host == "custom.test", "chain", not_after=Instant(START + expiry))),))
    assert [each.id for each in steps.list_surplus_certificates(world.store)] == ["old.test"]
