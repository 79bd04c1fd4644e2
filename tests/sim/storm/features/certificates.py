"""Orders certificates for the routed hosts from a CA that fails, hangs and loses responses, and sets custom ones.

Invariants: no rate limit is exceeded; a host has at most one open order; the CA validates only an order whose URL is
committed; a stored chain matches its key and host; and in the end every host with TLS has a certificate or is rate limited.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import trio

from swarm.ca.server_certificates import validate_server_certificate
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.plan.certificates.address_check import BALANCER_WAIT_S
from swarm.plan.certificates.steps import get_record, needs_automatic_certificate
from swarm.plan.ingress.proxy_state import ProxyState
from swarm.ports.network.internet import InternetError, InternetRequest, InternetResponse
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.acme_ca import DAY_S, FakeAcmeCa, RefusedError
from swarm.testing.doubles.certificate_signer import make_test_key
from swarm.testing.doubles.internet import SimInternet, make_proxy_server
from swarm.testing.sim.machine import SimClock, SimMachine
from swarm.wire.messages.certificates import ListCertificates, RemoveCertificates, RenewCertificate, SetCertificate
from tests.sim.storm.features.base import Action, Feature

LOAD_BALANCER = "203.0.113.5"
SETTLE_S = 120.0


class Certificates(Feature):
    name = "certificates"
    requires = ("routes",)

    def before_boot(self) -> None:
        self._clock = SimClock()
        self._forward = make_proxy_server(self._pick_proxy_state)
        self._forwards_at = 0.0
        self._internet = SimInternet(servers={LOAD_BALANCER: self._balance})
        self._ca = FakeAcmeCa(self._internet, self._clock.now)
        self._ca.before, self._ca.after = self._fail_request, self._lose_response
        self._internet.servers[self._ca.url.split("/")[2]] = self._serve
        self._committed_orders: set[str] = set()
        self.world.checkers.on_event.append(self._check_event)

    def equip(self, machine: SimMachine) -> None:
        machine.internet = self._internet

    def _pick_proxy_state(self) -> ProxyState | None:
        """Return the state of a random running proxy, which may lag behind the store."""
        states = [node.machine.proxy.served for node in self.world.nodes.values() if node.machine.proxy.served]
        return self.draw.pick(states) if states else None

    async def _balance(self, request: InternetRequest) -> InternetResponse:
        if self.story.is_calm or trio.current_time() >= self._forwards_at:
            return await self._forward(request)
        if self.draw.one_in(2):
            raise InternetError("connection reset by peer")
        return InternetResponse(503)

    async def _serve(self, request: InternetRequest) -> InternetResponse:
        if "/challenge/" in request.url and request.url.replace("/challenge/", "/order/") not in self._committed_orders:
            self.world.checkers.fail(f"{request.url} was validated before its order was committed")
        return await self._ca.serve(request)

    async def _fail_request(self, resource: str) -> None:
        await trio.sleep(self.draw.uniform(0.0, 0.3))
        if not self.story.is_calm and self.draw.one_in(10):
            self._ca.forget_nonces()
        if not self.story.is_calm and self.draw.one_in(30):
            raise RefusedError(503, "serverInternal", "The service is busy", self.draw.uniform(0.0, 5.0))

    async def _lose_response(self, resource: str) -> None:
        if not self.story.is_calm and self.draw.one_in(30):
            await trio.sleep(self.draw.uniform(0.0, 20.0))
            raise InternetError("connection reset by peer")

    def actions(self) -> Sequence[Action]:
        requests = (self.renew, self.set_custom, self.remove_custom, self.list_certificates)
        return (self.publish_dns, self.restart_balancer, *requests)

    def _list_hosts(self) -> list[str]:
        return sorted(self.store.routes.list_hosts())

    async def publish_dns(self) -> None:
        self._internet.records |= dict.fromkeys(self._list_hosts(), (LOAD_BALANCER,))
        await trio.lowlevel.checkpoint()

    async def restart_balancer(self) -> None:
        """Forward nothing until the load balancer's health checks have passed."""
        self._forwards_at = trio.current_time() + self.draw.uniform(0.0, 2 * BALANCER_WAIT_S)
        await trio.lowlevel.checkpoint()

    async def renew(self) -> None:
        await self.story.ask(RenewCertificate(self.draw.pick(self._list_hosts())))

    async def set_custom(self) -> None:
        host, key = self.draw.pick(self._list_hosts()), make_test_key(self.draw.integer(1, 1000))
        chain = self._ca.signer.issue_for_key([host], key, self._clock.now() - DAY_S, 400 * DAY_S)
        await self.story.ask(SetCertificate(host, chain.encode(), key.encode()))

    async def remove_custom(self) -> None:
        await self.story.ask(RemoveCertificates((self.draw.pick(list(self.store.certificates.all())).host,)))

    async def list_certificates(self) -> None:
        await self.story.ask(ListCertificates())

    def restored(self) -> None:
        # The restored store lacks the orders placed since the backup, so the leader can no longer stay within the CA's
        # rate limits. Turn them off.
        self._ca.has_limits = False

    def _check_event(self, event: Event) -> None:
        before, after = event.before, event.after
        if not isinstance(after, HostCertificate):
            if event.kind is Kind.SERVICE and not self.draw.one_in(3):
                self._internet.records |= dict.fromkeys(self._list_hosts(), (LOAD_BALANCER,))
            return
        old = before if isinstance(before, HostCertificate) else HostCertificate(after.host)
        if after.order is not None:
            self._committed_orders.add(after.order.url)
            if old.order is not None and old.order.key != after.order.key:
                self.world.checkers.fail(f"{after.host} has two open orders")
        if after.chain and (after.chain, after.key) != (old.chain, old.key):
            validate_server_certificate(after.host, after.chain.encode(), after.key.encode(), after.not_before)
            self.world.checkers.probe("certificate set" if after.is_custom else "certificate issued")

    def _list_hosts_without_certificate(self) -> list[str]:
        records = [get_record(self.store, host) for host in self._list_hosts()]
        return [
            record.host
            for record in records
            if needs_automatic_certificate(self.store, record.host)
            and not record.chain
            and record.problem_kind is not CertificateProblem.RATE_LIMIT
        ]

    async def check(self) -> None:
        """Check that every host gets its certificate. Request renewals as an admin, in order to skip the backoff."""
        await self.publish_dns()
        has_proxy = self._pick_proxy_state() is not None
        with trio.move_on_after(SETTLE_S):
            while missing := self._list_hosts_without_certificate() if has_proxy else []:
                for host in missing:
                    with suppress(SwarmError):
                        await self.story.ask_as_admin(RenewCertificate(host))
                await trio.sleep(10.0)
        if missing:
            problems = {host: get_record(self.store, host).problem for host in missing}
            self.world.checkers.fail(f"no certificate after healing: {problems}")
        for violation in self._ca.violations:
            self.world.checkers.fail(violation)
