"""Runs the steps of obtaining and renewing a host's certificate. `plan/certificates/steps.py` decides which step is next.

Before each request that counts against the CA's rate limits, the worker commits its state to the store, in a write that
succeeds only in the leader's Raft term. It commits the account's key before registering the account, an order's key and
rate limit tokens before placing the order, and the order's URL before requesting validation. A deposed leader therefore
cannot start any of these requests, and the next leader can continue from the store.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeAlias

import trio
from attrs import define, evolve

from swarm.actors.certificates import probes
from swarm.actors.certificates.ca_clock import CaClock
from swarm.actors.store.messages import ProposeChanges
from swarm.ca.acme import compute_certificate_id, compute_thumbprint, encode_base64url
from swarm.ca.certificates import KEY_RANDOM_BYTES, generate_key
from swarm.ca.server_certificates import validate_server_certificate
from swarm.ca.signing import CertificateError
from swarm.classes import frozen
from swarm.model.certificates import AcmeAccount, AcmeOrder, CertificateProblem
from swarm.model.changes import Create, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Instant
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.certificates import orders, steps
from swarm.plan.certificates.address_check import (
    BALANCER_POLL_INTERVAL_S,
    CHECK_INTERVAL_S,
    drop_private_addresses,
    evaluate_probes,
    should_wait_for_balancer,
)
from swarm.plan.certificates.problems import AcmeError, Problem, explain_acme_error
from swarm.plan.certificates.rate_limits import TokenQueues, list_obsolete_buckets
from swarm.plan.certificates.renewal import WINDOW_POLL_S, WINDOW_POLL_S_MIN, choose_renewal
from swarm.plan.certificates.steps import StepKind
from swarm.plan.rehearsals import is_rehearsal
from swarm.ports.clock import Clock
from swarm.ports.entropy import Entropy
from swarm.ports.network.internet import Internet
from swarm.runtime.ref import Ref
from swarm.wire.acme import AcmeClient

log = logging.getLogger(__name__)

COMMIT_TIMEOUT_S = 20.0
ORDERS_MAX = 8
"""The maximum number of hosts for which the leader talks to the CA at once."""
BALANCER_WAITS_MAX = 32
"""The maximum number of hosts that wait for a load balancer at once. Each occupies one of the issuer's jobs."""
REDIRECT_CHECK_INTERVAL_S = 3600.0
SYNCHRONIZE_RETRY_DELAY_S = 600.0
TOKEN_BYTES = 32
DELETIONS_MAX = 5000
"""The maximum number of rate limit buckets or certificates that one transaction deletes."""

Decision: TypeAlias = Callable[[StoreView, Instant], Transaction]


@frozen
class CertificatePorts:
    """Everything that the leader uses to obtain certificates."""

    store: Ref
    view: Callable[[], StoreView]
    term: int
    clock: Clock
    entropy: Entropy
    internet: Internet
    wait_for_proxies: Callable[[str], Awaitable[str]]
    """A function that waits a bounded time for the proxies to serve a host. It returns an empty string if they serve
    the host, and otherwise an error message.
    """


@define
class HostTimers:
    """The monotonic times of a host's next address check (`check_at`), renewal window request (`window_at`) and
    redirect loop probe (`redirect_at`). They change too often to be written to the store.
    """

    check_at: float = 0.0
    window_at: float = 0.0
    redirect_at: float = 0.0
    store_failures: int = 0
    """The number of consecutive steps that have failed to write to the store. It determines the retry delay."""


class CertificateWorker:
    """The worker that runs the issuer's steps. Calls for different hosts may overlap. The methods raise `SwarmError` if
    a write to the store fails.
    """

    def __init__(self, ports: CertificatePorts) -> None:
        self._ports = ports
        self._view = ports.view
        self._clock = CaClock(ports.clock)
        self._client: AcmeClient | None = None
        self._synchronize_at = 0.0
        self._queues = TokenQueues()
        self._commit_lock = trio.Lock()
        self._account_lock = trio.Lock()
        self._synchronize_lock = trio.Lock()
        self._order_slots = trio.Semaphore(ORDERS_MAX)
        self._balancer_slots = trio.Semaphore(BALANCER_WAITS_MAX)

    async def run_step(self, host: str, timers: HostTimers) -> float:
        """Run the host's next step, and return the seconds until the following step is due. A change in the store may
        make it due earlier.
        """
        if steps.needs_automatic_certificate(self._view(), host):
            await self._prepare_account()
        now = self._clock.now()
        step = steps.decide_step(self._view(), host, now)
        match step.kind:
            case StepKind.WAIT:
                return step.until - now
            case StepKind.MONITOR:
                await self._monitor(host, timers)
                next_at = min(timers.window_at, timers.redirect_at)
                return min(step.until - self._clock.now(), next_at - trio.current_time())
            case StepKind.UPDATE_RECORD:
                await self._commit(lambda view, now: steps.decide_step(view, host, now).changes)
                timers.check_at = 0.0
            case StepKind.CHECK_ADDRESSES:
                record = steps.get_record(self._view(), host)
                if record.awaits_check and not record.is_requested and trio.current_time() < timers.check_at:
                    return timers.check_at - trio.current_time()
                await self._check_and_order(host, timers)
            case StepKind.CONTINUE_ORDER:
                async with self._order_slots:
                    await self._continue_order(host, timers)
        return 0.0

    async def clean_store(self) -> None:
        """Delete the automatic certificates without a route that exceed `UNROUTED_CERTIFICATES_MAX`, and the rate limit
        buckets that have refilled.
        """
        await self._commit(lambda view, now: tuple(steps.list_surplus_certificates(view)[:DELETIONS_MAX]))
        if self._clock.is_synchronized or not self._view().routes.has_routes:
            await self._commit(lambda view, now: tuple(list_obsolete_buckets(view, now)[:DELETIONS_MAX]))

    async def _commit(self, decide: Decision) -> None:
        # Several hosts can use the same rate limit bucket. Building each transaction under the lock keeps their updates
        # to that bucket from conflicting.
        async with self._commit_lock:
            if transaction := decide(self._view(), self._clock.now()):
                request = ProposeChanges((transaction,), self._ports.term)
                (refusal,) = await self._ports.store.ask(request, timeout_s=COMMIT_TIMEOUT_S)
                if refusal is not None:
                    raise SwarmError(ErrorCode.OUT_OF_DATE, refusal.text)

    async def _commit_for_step(self, host: str, kind: StepKind, decide: Decision) -> None:
        """Commit the transaction that `decide` returns, but only if the host's current step is still of type `kind`.
        The step may have changed, for example because the host's route was removed.
        """
        await self._commit(
            lambda view, now: decide(view, now) if steps.decide_step(view, host, now).kind is kind else ()
        )

    async def _commit_for_order(self, host: str, order: AcmeOrder, decide: Decision) -> None:
        """Commit the transaction that `decide` returns, but only if `order` is still the host's stored order. The order
        may have been dropped, for example because an admin has set a custom certificate.
        """
        await self._commit(lambda view, now: decide(view, now) if self._find_order(host, order.key) else ())

    def _find_order(self, host: str, key: str) -> AcmeOrder | None:
        order = steps.get_record(self._view(), host).order
        return order if order is not None and order.key == key else None

    def _generate_key(self) -> str:
        return generate_key(self._ports.entropy.bytes(KEY_RANDOM_BYTES)).decode()

    # --- the account -----------------------------------------------------------------------------------------------
    def _get_client(self) -> AcmeClient:
        settings, client = get_ingress_settings(self._view()), self._client
        if client is None or (client.directory_url, client.roots) != (settings.acme_url, settings.acme_root):
            client = AcmeClient(self._ports.internet, settings.acme_url, settings.acme_root, self._clock.observe)
            self._client, self._synchronize_at = client, 0.0
        return client

    def _get_account(self, client: AcmeClient) -> AcmeAccount:
        account = self._view().certificates.get_account(client.directory_url)
        if account is None:
            raise SwarmError(ErrorCode.OUT_OF_DATE, "the CA has changed")
        return account

    async def _update_account(self, client: AcmeClient, change: Callable[[AcmeAccount], AcmeAccount]) -> None:
        def decide(view: StoreView, now: Instant) -> Transaction:
            account = self._get_account(client)
            return () if (changed := change(account)) == account else (Update(changed),)

        await self._commit(decide)

    async def _prepare_account(self) -> None:
        """Create and store the ACME account's key if there is none, because the proxies need its thumbprint to answer
        challenges. If necessary, also fetch the CA's ACME directory to learn the CA's time and the URL of its terms of
        service.
        """
        client = self._get_client()

        def create_account(view: StoreView, now: Instant) -> Transaction:
            if view.certificates.get_account(client.directory_url) is not None:
                return ()
            key = self._generate_key()
            return (Create(AcmeAccount(client.directory_url, key, compute_thumbprint(key), created_at=now)),)

        if self._view().certificates.get_account(client.directory_url) is None:
            await self._commit(create_account)
        if client.directory is None or not self._clock.is_synchronized:
            async with self._synchronize_lock:
                if (client.directory is None or not self._clock.is_synchronized) and (
                    trio.current_time() >= self._synchronize_at
                ):
                    try:
                        await client.fetch_directory(uses_cache=False)
                    except AcmeError:  # the error is reported later, if it also makes an order fail
                        self._synchronize_at = trio.current_time() + SYNCHRONIZE_RETRY_DELAY_S
        if (directory := client.directory) is not None and directory.terms != self._get_account(client).terms_url:
            await self._update_account(client, lambda account: evolve(account, terms_url=directory.terms))

    async def _register_account(self, client: AcmeClient) -> None:
        async with self._account_lock:
            if not (account := self._get_account(client)).url:
                url = await client.register(account.key)
                await self._update_account(client, lambda account: evolve(account, url=url))

    async def _recover_account(self, client: AcmeClient, refused: AcmeAccount) -> bool:
        """Register the key of the account `refused` again, in case the CA has forgotten the account. If the CA has
        deactivated the account, store a new key instead.

        Return True if the account was replaced, by this call or a concurrent one. Return False if the account is still
        valid, or if the registration fails for another reason.
        """
        async with self._account_lock:
            if self._get_account(client).url != refused.url:
                return True  # another job has replaced it
            try:
                url = await client.register(refused.key)
            except AcmeError as error:
                if error.type != "unauthorized":
                    return False
                key = self._generate_key()  # the key of a deactivated account cannot be registered again
                thumbprint = compute_thumbprint(key)
                await self._update_account(client, lambda old: evolve(old, key=key, thumbprint=thumbprint, url=""))
                return True
            await self._update_account(client, lambda old: evolve(old, url=url))
            return url != refused.url

    # --- orders ----------------------------------------------------------------------------------------------------
    def _list_node_addresses(self) -> set[str]:
        return {node.status.address for node in self._view().nodes()}

    def _filter_addresses(self, addresses: Sequence[str]) -> Sequence[str]:
        """Return the addresses that the leader may probe. Private and loopback addresses that do not belong to a node
        are dropped, unless the cluster uses a private CA (`--acme-root`).
        """
        if not addresses or get_ingress_settings(self._view()).acme_root:
            return addresses
        return drop_private_addresses(addresses, self._list_node_addresses())

    async def _check_addresses(self, host: str, client: AcmeClient) -> tuple[Sequence[str], Problem | None]:
        """Resolve the host, and test whether its addresses answer an HTTP-01 challenge. Return the tested addresses and
        the problem that would probably make the CA's validation fail, or None in its place if no problem was found.
        """
        if is_rehearsal(self._view()):  # otherwise the failed lookup would advise pointing the host at the rehearsal
            return (), Problem(CertificateProblem.CA_ERROR, f"a rehearsal orders no certificate for {host}")
        internet, http_port = self._ports.internet, get_ingress_settings(self._view()).http_port
        proxy_problem = await self._ports.wait_for_proxies(host)
        resolved = await probes.resolve_host(internet, host)
        addresses = self._filter_addresses(resolved)
        if resolved and not addresses:
            # With split-horizon DNS or an entry in /etc/hosts, the CA sees other addresses, so skip the check.
            return (), Problem(CertificateProblem.NO_PROXY, proxy_problem) if proxy_problem else None
        token, thumbprint = (
            encode_base64url(self._ports.entropy.bytes(TOKEN_BYTES)),
            self._get_account(client).thumbprint,
        )
        probe = partial(probes.probe_challenge, internet, host, addresses, http_port, token, thumbprint)
        record, started_at = steps.get_record(self._view(), host), trio.current_time()
        results = await probe()
        if not proxy_problem and self._balancer_slots.value:
            async with self._balancer_slots:
                node_addresses = self._list_node_addresses()
                while should_wait_for_balancer(record, results, node_addresses, trio.current_time() - started_at):
                    await trio.sleep(BALANCER_POLL_INTERVAL_S)
                    results = await probe()
        problem = evaluate_probes(host, results, self._list_node_addresses() if results else (), http_port)
        if problem is not None and addresses and proxy_problem:
            return addresses, Problem(CertificateProblem.NO_PROXY, proxy_problem)
        return addresses, problem

    async def _check_and_order(self, host: str, timers: HostTimers) -> None:
        client, kind = self._get_client(), StepKind.CHECK_ADDRESSES
        addresses, problem = await self._check_addresses(host, client)
        timers.check_at = trio.current_time() + CHECK_INTERVAL_S
        if problem is not None and not orders.should_order(
            steps.get_record(self._view(), host), problem, self._clock.now()
        ):
            await self._commit_for_step(
                host, kind, lambda view, now: orders.record_failed_check(view, host, problem, now)
            )
            return
        # Probe for a redirect loop before ordering, so that the command that waits for the certificate can report it.
        has_loop = problem is None and await self._probe_redirects(host, addresses, timers)
        async with self._order_slots:
            try:
                await client.fetch_directory(uses_cache=self._clock.is_synchronized)
                await self._register_account(client)
            except AcmeError as error:
                if client is self._get_client():
                    failure = self._decide_failure(host, client, error, follows_passed_check=problem is None)
                    await self._commit_for_step(host, kind, failure)
                return
            key = self._generate_key()

            def start_order(view: StoreView, now: Instant) -> Transaction:
                is_current = client is self._get_client() and self._clock.is_synchronized
                return orders.start_order(view, host, key, problem, self._queues, now) if is_current else ()

            await self._commit_for_step(host, kind, start_order)
            if (order := self._find_order(host, key)) is not None:
                await self._commit(lambda view, now: orders.record_redirect_check(view, host, has_loop, now))
                await self._run_order(host, client, order, timers)

    async def _continue_order(self, host: str, timers: HostTimers) -> None:
        client, order = self._get_client(), steps.get_record(self._view(), host).order
        if order is None or order.directory_url != client.directory_url:
            return
        if not order.url:
            await self._commit_for_order(host, order, lambda view, now: orders.discard_unplaced_order(view, host, now))
            timers.check_at = 0.0
            return
        await self._ports.wait_for_proxies(host)
        await self._run_order(host, client, order, timers)

    async def _run_order(self, host: str, client: AcmeClient, order: AcmeOrder, timers: HostTimers) -> None:
        """Send the order to the CA if it has no URL yet, complete it, and store the certificate or the failure."""
        account = self._get_account(client)
        try:
            await self._register_account(client)
            account = self._get_account(client)
            url = order.url or await self._place_order(host, client, account, order)
            if self._find_order(host, order.key) is None:
                return
            chain = await client.complete_order(account, url, host, order.key)
            try:
                certificate = validate_server_certificate(host, chain, order.key.encode(), self._clock.now())
            except CertificateError as error:
                raise AcmeError(f"the CA sent an unusable certificate: {error}", ends_order=True) from None
        except AcmeError as error:
            may_be_lost = account.url and error.status and error.type in ("accountDoesNotExist", "unauthorized")
            if may_be_lost and await self._recover_account(client, account):
                error.text = "the CA no longer knew the cluster's account, so a new one replaces it"
            await self._commit_for_order(host, order, self._decide_failure(host, client, error))
            return
        await self._commit_for_order(
            host, order, lambda view, now: orders.record_issuance(view, host, certificate, now)
        )
        # A CA whose renewal windows are always in the past must not cause renewals in a tight loop.
        timers.window_at = trio.current_time() + WINDOW_POLL_S_MIN
        log.info("obtained a certificate for %s", host)

    async def _place_order(self, host: str, client: AcmeClient, account: AcmeAccount, order: AcmeOrder) -> str:
        record = steps.get_record(self._view(), host)
        replaces = compute_certificate_id(record.chain) if record.directory_url == order.directory_url else ""
        url = await client.create_order(account, host, replaces)
        await self._commit_for_order(host, order, lambda view, now: orders.record_order_url(view, host, url, now))
        return url

    def _decide_failure(
        self, host: str, client: AcmeClient, error: AcmeError, *, follows_passed_check: bool = False
    ) -> Decision:
        """Log a failed attempt unless the same problem is already stored. Return a function for `_commit` that builds
        the transaction to record the failure.
        """
        caa_identity = "" if client.directory is None else client.directory.caa_identity
        problem = explain_acme_error(error, host, caa_identity, get_ingress_settings(self._view()).http_port)
        if problem.text != steps.get_record(self._view(), host).problem:
            log.warning("cannot obtain a certificate for %s: %s", host, error.text)
        return lambda view, now: orders.record_failure(
            view, host, error, problem, now, follows_passed_check=follows_passed_check
        )

    # --- hosts that have a certificate -----------------------------------------------------------------------------
    async def _monitor(self, host: str, timers: HostTimers) -> None:
        if trio.current_time() >= timers.redirect_at:
            addresses = self._filter_addresses(await probes.resolve_host(self._ports.internet, host))
            has_loop = await self._probe_redirects(host, addresses, timers)
            await self._commit_for_step(
                host, StepKind.MONITOR, lambda view, now: orders.record_redirect_check(view, host, has_loop, now)
            )
        if trio.current_time() >= timers.window_at:
            timers.window_at = trio.current_time() + WINDOW_POLL_S
            if steps.needs_automatic_certificate(self._view(), host):
                with suppress(AcmeError):  # the stored renewal time remains valid
                    await self._update_renewal_time(host, timers)

    async def _probe_redirects(self, host: str, addresses: Sequence[str], timers: HostTimers) -> bool:
        has_loop = await probes.probe_redirect_loop(self._ports.internet, host, addresses, self._list_node_addresses())
        timers.redirect_at = trio.current_time() + (CHECK_INTERVAL_S if has_loop else REDIRECT_CHECK_INTERVAL_S)
        return has_loop

    async def _update_renewal_time(self, host: str, timers: HostTimers) -> None:
        client, asked = self._get_client(), steps.get_record(self._view(), host)
        if asked.directory_url != client.directory_url:
            return
        async with self._order_slots:
            window = await client.fetch_renewal_window(compute_certificate_id(asked.chain))
        if window is None:
            return
        timers.window_at = trio.current_time() + window.poll_delay_s
        fraction = self._ports.entropy.uniform(0.0, 1.0)

        def decide(view: StoreView, now: Instant) -> Transaction:
            record = steps.get_record(view, host)
            if record.chain != asked.chain or record.is_custom:
                return ()
            return steps.save_record(view, evolve(record, renew_at=choose_renewal(record, window, fraction)), now)

        await self._commit(decide)
