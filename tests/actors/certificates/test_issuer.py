"""Tests the certificate issuer against the fake CA. `run_harness` fails every scenario that exceeds a rate limit."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from email.utils import formatdate
from functools import wraps
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.certificates import issuer, worker
from swarm.model.certificates import CertificateProblem
from swarm.model.changes import Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.plan.certificates import rate_limits, requests, steps
from swarm.plan.certificates.address_check import BALANCER_WAIT_S
from swarm.ports.network.internet import InternetError, InternetRequest, InternetResponse
from swarm.testing.doubles.acme_ca import DAY_S, HOUR_S, LIMITS, FakeAcmeCa, RefusedError
from swarm.testing.doubles.certificate_signer import make_test_key
from swarm.testing.doubles.internet import Server, SimInternet
from tests.actors.certificates.harness import ADDRESS, HOST, Harness, run_harness

OTHER_ADDRESS = "198.51.100.9"
CA_HOST = "acme-v02.api.letsencrypt.org"


def scenario(function: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Turn a coroutine function into a test. It gets the harness as the keyword argument `harness`."""

    @wraps(function)
    def run_test(**parameters: Any) -> None:
        run_harness(lambda harness: function(harness=harness, **parameters))

    return run_test


NO_HARNESS: Any = None
"""The default of the `harness` parameters, which keeps pytest from looking for a fixture."""


@pytest.fixture(autouse=True)
def rare_redirect_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the hourly search for redirect loops from dominating the cost of scenarios that last for months."""
    monkeypatch.setattr(worker, "REDIRECT_CHECK_INTERVAL_S", DAY_S)


def make_server(respond: Callable[[InternetRequest], InternetResponse]) -> Server:
    async def serve(request: InternetRequest) -> InternetResponse:
        return respond(request)

    return serve


def redirect_to_https(request: InternetRequest) -> InternetResponse:
    return InternetResponse(301, {"location": request.url.replace("http://", "https://")})


async def obtain_certificate(harness: Harness) -> str:
    await harness.route(HOST)
    await trio.sleep(2)
    assert harness.get().chain and not harness.get().problem
    return harness.get().chain


async def renew_now(harness: Harness, wait_s: float = 2) -> None:
    await harness.commit(requests.request_renewal(harness.store, HOST, harness.now()))
    await trio.sleep(wait_s)


async def set_custom(harness: Harness, name: str) -> None:
    key = make_test_key(1)
    chain = harness.ca.signer.issue_for_key([name], key, harness.now() - 1, 10 * DAY_S)
    await harness.commit(
        requests.set_custom_certificate(harness.store, name, chain.encode(), key.encode(), harness.now())
    )


@scenario
async def test_no_order_without_tls_for_wildcards_or_under_a_custom_certificate(harness: Harness = NO_HARNESS) -> None:
    await set_custom(harness, "*.example.com")
    await harness.route(HOST, "*.example.org", "intranet")
    await harness.route("plain.example.net", has_tls=False)
    await trio.sleep(2 * HOUR_S)
    assert not harness.ca.requests and not harness.store.certificates.list_accounts()
    assert all("swarm cert set" in harness.get(host).problem for host in ("*.example.org", "intranet"))
    await harness.commit(requests.remove_certificates(harness.store, ["*.example.com"])[1])
    await trio.sleep(2)
    assert harness.get().chain


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize(
    "resource",
    ["directory", "new-account", "new-order", "order", "authorization", "challenge", "finalize", "certificate"],
)
@scenario
async def test_new_leader_continues_the_order(resource: str, moment: str, harness: Harness = NO_HARNESS) -> None:
    async def crash_once(requested: str) -> None:
        if requested == resource:
            setattr(harness.ca, moment, None)
            harness.elect()
            await trio.sleep_forever()

    setattr(harness.ca, moment, crash_once)
    await obtain_certificate(harness)
    assert getattr(harness.ca, moment) is None
    assert (len(harness.ca.accounts), len(harness.ca.orders), len(harness.ca.certificates)) == (1, 1, 1)


@scenario
async def test_elections_do_not_reset_the_backoff(harness: Harness = NO_HARNESS) -> None:
    harness.ca.caa_excluded.add("example.com")
    await harness.route(HOST)
    for _ in range(90):
        await trio.sleep(20)
        harness.elect()
    assert harness.get().problem.startswith(
        'a CAA record of example.com excludes this CA: add 0 issue "letsencrypt.org"'
    )
    assert len(harness.ca.orders) == 5, "the orders come after 0, 1, 3, 7 and 15 minutes"
    harness.ca.caa_excluded.clear()
    await renew_now(harness)
    assert harness.get().chain and not harness.get().failing_since


@scenario
async def test_missing_dns_is_checked_without_writes_and_ordered_hourly(harness: Harness = NO_HARNESS) -> None:
    await harness.route(HOST, has_dns=False)
    await trio.sleep(1)
    writes = harness.count_writes()
    await trio.sleep(HOUR_S - 60)
    assert harness.count_writes() == writes and not harness.ca.orders
    await trio.sleep(2.5 * HOUR_S)
    assert len(harness.ca.orders) == 3
    assert harness.get().problem == f"{HOST} has no address yet: point it at this cluster; checking every 30 s"
    harness.internet.records[HOST] = (ADDRESS,)
    await trio.sleep(32)
    assert harness.get().chain and not harness.get().problem


@scenario
async def test_outage_of_the_ca_replaces_the_note_about_dns_and_backs_off(harness: Harness = NO_HARNESS) -> None:
    await harness.route(HOST, has_dns=False)
    await trio.sleep(1)
    del harness.internet.servers[CA_HOST]
    harness.internet.records[HOST] = (ADDRESS,)
    await trio.sleep(HOUR_S)
    assert "cannot reach the CA" in harness.get().problem and harness.get().failures <= 10


@scenario
async def test_check_that_fails_from_inside_only_delays_only_the_first_order(harness: Harness = NO_HARNESS) -> None:
    harness.ca.internet = evolve(harness.internet, servers=dict(harness.internet.servers))
    del harness.internet.servers[ADDRESS]
    await harness.route(HOST)
    await trio.sleep(BALANCER_WAIT_S + 2)
    assert (first := harness.get().chain) and not harness.get().problem
    await renew_now(harness)
    assert harness.get().chain != first


@scenario
async def test_one_address_that_is_silent_from_inside_does_not_delay_the_order(harness: Harness = NO_HARNESS) -> None:
    harness.internet.records[HOST] = (ADDRESS, OTHER_ADDRESS)
    servers = {**harness.internet.servers, OTHER_ADDRESS: harness.internet.servers[ADDRESS]}
    harness.ca.internet = evolve(harness.internet, servers=servers)
    await harness.route(HOST, has_dns=False)
    await trio.sleep(10)
    assert harness.get().chain and not harness.get().problem


@pytest.mark.parametrize("changes_leader", [False, True])
@pytest.mark.parametrize("status", [None, 502, 503, 504])
@scenario
async def test_first_order_waits_for_the_health_checks_of_a_load_balancer(
    status: int | None, changes_leader: bool, harness: Harness = NO_HARNESS
) -> None:
    proxy = harness.internet.servers.pop(ADDRESS)
    if status is not None:
        harness.internet.servers[ADDRESS] = make_server(lambda request: InternetResponse(status))
    await harness.route(HOST)
    await trio.sleep(6)
    if changes_leader:
        harness.elect()
    await trio.sleep(6)
    assert not harness.ca.orders and not harness.get().problem
    harness.internet.servers[ADDRESS] = proxy
    await trio.sleep(10)
    assert harness.get().chain and len(harness.ca.orders) == 1


@scenario
async def test_silent_check_does_not_replace_the_reason_of_the_ca(harness: Harness = NO_HARNESS) -> None:
    harness.internet.records[HOST] = (ADDRESS, "2001:db8::7")
    await harness.route(HOST, has_dns=False)
    await trio.sleep(HOUR_S - 60)
    assert len(harness.ca.orders) == 1 and "the CA says: 2001:db8::7: Fetching" in harness.get().problem
    harness.internet.records[HOST] = (ADDRESS,)
    await trio.sleep(40)
    assert harness.get().chain


@pytest.mark.parametrize(
    ("addresses", "respond", "expected"),
    [
        ((ADDRESS, "2001:db8::7"), None, "[2001:db8::7]:80 does not answer: the CA needs port 80"),
        (
            (ADDRESS, OTHER_ADDRESS),
            lambda _: InternetResponse(404),
            f"{HOST} also leads to {OTHER_ADDRESS}, which is not",
        ),
        ((OTHER_ADDRESS,), None, f"{OTHER_ADDRESS}:80 does not answer: the CA needs port 80, also for renewals"),
        ((OTHER_ADDRESS,), lambda _: InternetResponse(404, {"server": "canary"}, b"canary"), "answers with status 404"),
        ((OTHER_ADDRESS,), redirect_to_https, f"{HOST} redirects to itself"),
        (
            (OTHER_ADDRESS,),
            lambda request: InternetResponse(526) if "https:" in request.url else redirect_to_https(request),
            "a proxy in front answers 526: exempt /.well-known/acme-challenge/",
        ),
    ],
)
@scenario
async def test_problem_is_explained(
    addresses: tuple[str, ...], respond: Any, expected: str, harness: Harness = NO_HARNESS
) -> None:
    harness.internet.records[HOST] = addresses
    if respond is not None:
        harness.internet.servers[OTHER_ADDRESS] = make_server(respond)
    await harness.route(HOST, has_dns=False)
    await trio.sleep(BALANCER_WAIT_S + 2 if addresses == (OTHER_ADDRESS,) and respond is None else 2)
    assert expected in harness.get().problem and "canary" not in harness.get().problem


@scenario
async def test_check_skips_forbidden_addresses_and_follows_no_foreign_redirect(harness: Harness = NO_HARNESS) -> None:
    contacted: list[str] = []

    def redirect_elsewhere(request: InternetRequest) -> InternetResponse:
        contacted.append(request.address)
        return InternetResponse(302, {"location": "http://internal.example.com/"})

    harness.internet.records[HOST] = ("169.254.7.7", "fe80::7", OTHER_ADDRESS)
    harness.internet.servers |= dict.fromkeys(harness.internet.records[HOST], make_server(redirect_elsewhere))
    await harness.route(HOST, has_dns=False)
    await trio.sleep(2)
    assert contacted == [OTHER_ADDRESS] and harness.get().problem_kind is CertificateProblem.NO_DNS


@scenario
async def test_check_accepts_an_answer_at_the_configured_port(harness: Harness = NO_HARNESS) -> None:
    await harness.configure(http_port=8080, https_port=8443)
    await harness.route(HOST)
    await trio.sleep(2)
    assert "forward it to port 8080 of the nodes" in harness.get().problem and not harness.get().awaits_check


@scenario
async def test_redirect_loop_is_reported_for_a_host_with_a_certificate(harness: Harness = NO_HARNESS) -> None:
    await set_custom(harness, "*.example.com")
    harness.internet.servers[ADDRESS] = make_server(redirect_to_https)
    await harness.route(HOST)
    await trio.sleep(1)
    assert harness.get().problem_kind is CertificateProblem.REDIRECT_LOOP
    harness.internet.servers[ADDRESS] = make_server(lambda _: InternetResponse(404))
    await trio.sleep(31)
    assert harness.store.certificates.get(HOST) is None


@scenario
async def test_retry_after_outlasts_elections_and_the_text_is_sanitized(harness: Harness = NO_HARNESS) -> None:
    async def refuse(resource: str) -> None:
        if resource == "new-order":
            harness.ca.before = None
            raise RefusedError(429, "rateLimited", "too many\x1b[2J\ncertificates" + "!" * 5000, 5 * HOUR_S)

    harness.ca.before = refuse
    await harness.route(HOST)
    await trio.sleep(HOUR_S)
    harness.elect()
    await trio.sleep(4 * HOUR_S - 10)
    assert harness.get().problem.startswith("the CA says: too many [2J certificates!") and not harness.ca.orders
    assert len(harness.get().problem) <= 600
    await trio.sleep(15)
    assert harness.get().chain


@pytest.mark.parametrize("body", [b"", b"[]", b'{"status": "pending", "authorizations": [7]}', b"[" * 100_000])
@scenario
async def test_malformed_response_is_a_problem_and_not_a_crash(body: bytes, harness: Harness = NO_HARNESS) -> None:
    async def serve(request: InternetRequest) -> InternetResponse:
        response = await harness.ca.serve(request)
        return evolve(response, body=body) if "/order/" in request.url else response

    harness.internet.servers[CA_HOST] = serve
    await harness.route(HOST)
    await trio.sleep(2)
    assert harness.get().problem_kind is CertificateProblem.CA_ERROR


@scenario
async def test_chain_for_another_key_does_not_replace_the_certificate(harness: Harness = NO_HARNESS) -> None:
    async def swap_chain(resource: str) -> None:
        harness.ca.list_orders(HOST)[-1].chain = chain

    chain = await obtain_certificate(harness)
    harness.ca.before = swap_chain
    await renew_now(harness)
    assert harness.get().chain == chain and "the key does not belong" in harness.get().problem


@scenario
async def test_bad_nonces_and_a_lost_response_are_retried(harness: Harness = NO_HARNESS) -> None:
    async def disturb(resource: str) -> None:
        if sum(harness.ca.requests.values()) % 3 == 0:
            harness.ca.forget_nonces()

    async def lose_response(resource: str) -> None:
        if resource == "finalize" and harness.ca.certificates:
            raise InternetError("connection reset by peer")

    harness.ca.before, harness.ca.after = disturb, lose_response
    await harness.route(HOST)
    await trio.sleep(10)
    assert harness.get().chain and len(harness.ca.orders) == 1


@pytest.mark.parametrize("is_deactivated", [False, True])
@scenario
async def test_lost_account_is_replaced(is_deactivated: bool, harness: Harness = NO_HARNESS) -> None:
    chain = await obtain_certificate(harness)
    (account,) = harness.ca.accounts.values()
    account.is_deactivated = is_deactivated
    if not is_deactivated:
        harness.ca.accounts.clear()
    await renew_now(harness, 65)
    (stored,) = harness.store.certificates.list_accounts()
    assert harness.get().chain != chain and (stored.thumbprint != account.thumbprint) == is_deactivated


@scenario
async def test_changing_the_ca_replaces_certificates_and_ends_the_backoff(harness: Harness = NO_HARNESS) -> None:
    staging = FakeAcmeCa(harness.internet, harness.now, "https://staging.test/directory")
    staging.caa_excluded.add("example.org")
    await harness.configure(acme_url=staging.url)
    await harness.route("a.example.org")
    chain = await obtain_certificate(harness)
    await harness.configure(acme_url=harness.ca.url)
    assert harness.get().chain == chain
    await trio.sleep(2)
    assert {each.directory_url for each in harness.store.certificates.all()} == {harness.ca.url}
    assert not any(order.replaces for order in harness.ca.orders.values())


@pytest.mark.parametrize(("has_renewal_info", "earliest", "latest"), [(True, 0.54, 0.6), (False, 0.66, 0.67)])
@scenario
async def test_renewal_follows_the_window_or_two_thirds(
    has_renewal_info: bool, earliest: float, latest: float, harness: Harness = NO_HARNESS
) -> None:
    harness.ca.has_renewal_info, harness.ca.lifetime_s = has_renewal_info, 160 * HOUR_S
    await obtain_certificate(harness)
    start = harness.get().not_before
    await trio.sleep(120 * HOUR_S)
    _, renewal = harness.ca.list_orders(HOST)
    assert earliest <= (renewal.created_at - start) / (160 * HOUR_S) <= latest
    assert bool(renewal.replaces) == has_renewal_info


@scenario
async def test_restored_record_of_a_replaced_certificate_is_renewed(harness: Harness = NO_HARNESS) -> None:
    await obtain_certificate(harness)
    backup = harness.get()
    await renew_now(harness)
    harness.stop_leader()
    await trio.sleep(100 * DAY_S)
    await harness.commit((Update(evolve(backup, version=harness.get().version)),))
    harness.elect()
    await trio.sleep(2)
    assert harness.get().not_after > harness.now() and harness.ca.requests["new-order"] == 4, "one got status 409"


@pytest.mark.parametrize("skew_s", [400 * DAY_S, -400 * DAY_S])
@scenario
async def test_clock_jump_neither_hastens_nor_delays_renewal(skew_s: float, harness: Harness = NO_HARNESS) -> None:
    harness.ca.lifetime_s = 160 * HOUR_S
    await obtain_certificate(harness)
    harness.clock.skew_s = skew_s
    await trio.sleep(80 * HOUR_S)
    assert len(harness.ca.orders) == 1
    await trio.sleep(20 * HOUR_S)
    assert len(harness.ca.certificates) == 2


@scenario
async def test_unrouted_certificate_is_reused_and_deleted_when_it_expires(harness: Harness = NO_HARNESS) -> None:
    harness.ca.lifetime_s = 10 * DAY_S
    chain = await obtain_certificate(harness)
    await harness.unroute(HOST)
    await trio.sleep(DAY_S)
    assert await obtain_certificate(harness) == chain
    await harness.unroute(HOST)
    await trio.sleep(8.9 * DAY_S)
    assert harness.get().chain == chain
    await trio.sleep(0.1 * DAY_S)
    assert not harness.store.certificates.all() and not harness.store.certificates.list_buckets()


@scenario
async def test_repeated_requests_stop_at_the_limit_on_duplicates(harness: Harness = NO_HARNESS) -> None:
    await obtain_certificate(harness)
    for _ in range(7):
        await renew_now(harness, 600)
    assert len(harness.ca.certificates) == 5 and "limit of 5 certificates a week" in harness.get().problem


@scenario
async def test_many_new_hosts_are_paced_and_written_a_few_times_each(harness: Harness = NO_HARNESS) -> None:
    hosts = [f"h{number}.d{number // 52}.com" for number in range(LIMITS["orders"][0] + 12)]
    await harness.route(*hosts)
    await trio.sleep(70)
    assert 280 <= len(harness.ca.certificates) <= 300
    harness.elect()
    await trio.sleep(1500)
    assert len(harness.ca.certificates) == 300, "each of the six domains has had 50"
    assert harness.count_writes() < 4 * len(hosts)


def replace_dates(harness: Harness, date: str) -> None:
    async def serve(request: InternetRequest) -> InternetResponse:
        response = await harness.ca.serve(request)
        return evolve(response, headers={**response.headers, "date": date})

    harness.internet.servers[CA_HOST] = serve


@scenario
async def test_one_date_in_the_past_does_not_postpone_renewal(harness: Harness = NO_HARNESS) -> None:
    harness.ca.has_renewal_info, harness.ca.lifetime_s = False, 160 * HOUR_S
    await obtain_certificate(harness)
    replace_dates(harness, formatdate(harness.now() - 30 * DAY_S, usegmt=True))
    harness.elect()
    await trio.sleep(5)
    harness.internet.servers[CA_HOST] = harness.ca.serve
    await trio.sleep(110 * HOUR_S)
    assert len(harness.ca.certificates) == 2


@pytest.mark.parametrize("date", ["", "Thu, 01 Jan 1970 00:00:00 GMT", "Fri, 31 Dec 9999 23:59:59 GMT"])
@scenario
async def test_missing_or_absurd_date_keeps_the_known_time(date: str, harness: Harness = NO_HARNESS) -> None:
    harness.ca.lifetime_s, harness.clock.skew_s = 160 * HOUR_S, 100 * DAY_S
    await obtain_certificate(harness)
    replace_dates(harness, date)
    await trio.sleep(100 * HOUR_S)
    assert len(harness.ca.orders) == 2 and not harness.get().problem


@scenario
async def test_long_retry_after_does_not_outlast_the_certificate(harness: Harness = NO_HARNESS) -> None:
    async def refuse(resource: str) -> None:
        if resource == "new-order":
            harness.ca.before = None
            raise RefusedError(503, "serverInternal", "down for maintenance", 30 * DAY_S)

    harness.ca.lifetime_s = 160 * HOUR_S
    await obtain_certificate(harness)
    harness.ca.before = refuse
    await trio.sleep(150 * HOUR_S)
    assert harness.ca.before is None and len(harness.ca.certificates) == 2


@scenario
async def test_expired_certificates_are_exempt_from_the_limit_per_domain(harness: Harness = NO_HARNESS) -> None:
    harness.ca.lifetime_s = 160 * HOUR_S
    hosts = [f"h{number}.example.com" for number in range(LIMITS["domain"][0] + 1)]
    await harness.route(*hosts)
    await trio.sleep(4 * HOUR_S)
    harness.stop_leader()
    await trio.sleep(10 * DAY_S)
    harness.elect()
    await trio.sleep(60)
    assert all(harness.get(host).not_after > harness.now() for host in hosts)


@scenario
async def test_hosts_that_the_ca_refuses_leave_orders_for_others(
    monkeypatch: pytest.MonkeyPatch, harness: Harness = NO_HARNESS
) -> None:
    list_limits = rate_limits.list_order_limits

    def shrink_limits(*arguments: Any, **keywords: Any) -> list[rate_limits.RateLimit]:
        limits = list_limits(*arguments, **keywords)
        return [
            evolve(each, count=10, reserve=each.reserve // 30) if each.bucket_id == "orders" else each
            for each in limits
        ]

    monkeypatch.setattr(rate_limits, "list_order_limits", shrink_limits)
    harness.ca.caa_excluded.add("example.org")
    await harness.route(*[f"h{number}.example.org" for number in range(8)])
    await trio.sleep(3 * HOUR_S)
    await obtain_certificate(harness)


@scenario
async def test_hosts_that_never_answer_do_not_delay_others(
    monkeypatch: pytest.MonkeyPatch, harness: Harness = NO_HARNESS
) -> None:
    async def hang_for_dead_hosts(host: str) -> tuple[str, ...]:
        if host != HOST:
            await trio.sleep_forever()
        return (ADDRESS,)

    monkeypatch.setattr(issuer, "JOBS_MAX", 4)
    monkeypatch.setattr(SimInternet, "resolve", lambda _, host: hang_for_dead_hosts(host))
    await harness.route(*[f"h{number}.example.org" for number in range(40)])
    await trio.sleep(305)
    await obtain_certificate(harness)


@scenario
async def test_hosts_that_wait_for_a_load_balancer_leave_jobs_for_others(harness: Harness = NO_HARNESS) -> None:
    hosts = [f"h{number}.example.org" for number in range(2 * issuer.JOBS_MAX)]
    harness.internet.records |= dict.fromkeys(hosts, (OTHER_ADDRESS,))
    await harness.route(*hosts, has_dns=False)
    await trio.sleep(0.1)
    await harness.route(HOST)
    await trio.sleep(BALANCER_WAIT_S)
    assert harness.get().chain


@pytest.mark.parametrize("address", ["127.0.0.1", "10.1.2.3", "fd00::7", "::ffff:192.168.0.1"])
@pytest.mark.parametrize("has_private_ca", [False, True])
@scenario
async def test_private_address_is_contacted_only_with_a_private_ca(
    address: str, has_private_ca: bool, harness: Harness = NO_HARNESS
) -> None:
    contacted: list[str] = []

    def respond(request: InternetRequest) -> InternetResponse:
        contacted.append(request.url)
        return InternetResponse(418)

    if has_private_ca:
        await harness.configure(acme_root=harness.ca.signer.root)
    harness.ca.internet = SimInternet({HOST: (ADDRESS,)}, dict(harness.internet.servers))  # split-horizon DNS
    harness.internet.records[HOST], harness.internet.servers[address] = (address,), make_server(respond)
    await harness.route(HOST, has_dns=False)
    await trio.sleep(10)
    assert (bool(contacted), bool(harness.get().chain)) == (has_private_ca, not has_private_ca)


@scenario
async def test_oldest_certificates_without_a_route_are_deleted_beyond_the_limit(
    monkeypatch: pytest.MonkeyPatch, harness: Harness = NO_HARNESS
) -> None:
    monkeypatch.setattr(steps, "UNROUTED_CERTIFICATES_MAX", 2)
    await harness.configure(acme_url=FakeAcmeCa(harness.internet, harness.now, "https://private.test/directory").url)
    await set_custom(harness, "custom.example.net")
    await obtain_certificate(harness)
    previews = [f"pr{number}.example.org" for number in range(4)]
    for host in previews:
        await harness.route(host)
        await trio.sleep(2 * HOUR_S)
        await harness.unroute(host)
    await trio.sleep(HOUR_S + 1)
    assert [each.host for each in harness.store.certificates.all()] == ["custom.example.net", HOST, *previews[2:]]


@scenario
async def test_lasting_refusal_by_the_store_is_logged_and_retried_slowly(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, harness: Harness = NO_HARNESS
) -> None:
    attempts: list[object] = []

    async def refuse(*arguments: object) -> None:
        attempts.append(arguments)
        raise SwarmError(ErrorCode.PRECONDITION, "a manager is too old")

    with monkeypatch.context() as patch:
        patch.setattr(worker.CertificateWorker, "_commit", refuse)
        await harness.route(HOST)
        await trio.sleep(600)
    warnings = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert len(attempts) < 20 and warnings == [
        f"cannot store the state of the certificate of {HOST}: a manager is too old"
    ]
    await trio.sleep(62)
    assert harness.get().chain
