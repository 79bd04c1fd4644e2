"""Runs the real certificate issuer against the fake CA, with a store that needs no Raft, so that months pass quickly."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import trio
from attrs import evolve

from swarm.actors.certificates.issuer import CertificateIssuer
from swarm.actors.certificates.worker import CertificatePorts
from swarm.actors.store.messages import ProposeChanges
from swarm.model.certificates import HostCertificate
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.ids import ClusterId, Instant, ServiceId
from swarm.model.objects import Cluster, JoinTokens, Service
from swarm.model.specs import ContainerSpec, Route, ServiceSpec, TaskSpec
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.store import Store
from swarm.plan.certificates import steps
from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState, Site
from swarm.ports.entropy import SeededEntropy
from swarm.runtime import LocalRef, Restart, open_scope
from swarm.testing.doubles.acme_ca import FakeAcmeCa
from swarm.testing.doubles.internet import SimInternet, make_proxy_server
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.testing.sim.deterministic import run_seeded
from swarm.testing.sim.machine import SimClock

HOST, ADDRESS = "shop.example.com", "203.0.113.5"


class _StoredSites(Mapping[str, Site]):
    """A proxy's routed hosts, read directly from the store so that the proxy is always up to date."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def __getitem__(self, host: str) -> Site:
        if host not in self._store.routes.list_hosts():
            raise KeyError(host)
        return Site(host, answers_challenges=self._store.certificates.is_automatic(host))

    def __iter__(self) -> Iterator[str]:
        return iter(self._store.routes.list_hosts())

    def __len__(self) -> int:
        return len(self._store.routes.list_hosts())


class Harness:
    """A cluster with one proxy at `ADDRESS`, whose leader can be replaced at any moment."""

    def __init__(self, nursery: trio.Nursery, actor: LocalStoreActor, ref: LocalRef, seed: str) -> None:
        self.store, self.store_actor, self.store_ref = actor.store, actor, ref
        self.clock = SimClock()
        """The leader's clock. The CA's clock is always right."""
        self.entropy = SeededEntropy(seed)
        self.internet = SimInternet(servers={ADDRESS: make_proxy_server(self._get_proxy_state)})
        self.ca = FakeAcmeCa(self.internet, self.now)
        self.proxy_problem = ""
        self._nursery = nursery
        self._leader = trio.CancelScope()
        self._term = 0

    def now(self) -> Instant:
        return Instant(self.clock.epoch_s + trio.current_time())

    def _get_proxy_state(self) -> ProxyState:
        settings = get_ingress_settings(self.store)
        account = self.store.certificates.get_account(settings.acme_url)
        thumbprint = "" if account is None else account.thumbprint
        return ProxyState(ProxySettings(settings.http_port, thumbprint=thumbprint), _StoredSites(self.store))

    def stop_leader(self) -> None:
        """Stop the issuer abruptly, as if the leader had crashed."""
        self._leader.cancel()

    def elect(self) -> None:
        """Replace the issuer with a new one, which knows only what is in the store."""
        self.stop_leader()
        self._leader, self._term = trio.CancelScope(), self._term + 1
        self._nursery.start_soon(self._lead, self._leader, self._term)

    async def _lead(self, cancel: trio.CancelScope, term: int) -> None:
        async def wait_for_proxies(host: str) -> str:
            return self.proxy_problem

        ports = CertificatePorts(
            self.store_ref, lambda: self.store, term, self.clock, self.entropy, self.internet, wait_for_proxies
        )
        with cancel:
            async with open_scope(f"leader-{term}") as scope:
                await scope.start("issuer", lambda: CertificateIssuer(ports), restart=Restart.NEVER)
                await trio.sleep_forever()

    async def commit(self, transaction: Transaction) -> None:
        assert await self.store_ref.ask(ProposeChanges((transaction,)), timeout_s=1) == (None,)

    async def route(self, *hosts: str, has_dns: bool = True, has_tls: bool = True) -> None:
        """Create a service with a route for each host."""
        changes: list[Change] = []
        for host in hosts:
            if has_dns:
                self.internet.records[host] = (ADDRESS,)
            spec = ServiceSpec(host, TaskSpec(ContainerSpec("app")), routes=(Route(host, 80, has_tls=has_tls),))
            changes.append(Create(Service(ServiceId(host), spec)))
        await self.commit(tuple(changes))

    async def unroute(self, host: str) -> None:
        await self.commit((Delete(Kind.SERVICE, host),))

    async def configure(self, **fields: Any) -> None:
        cluster = self.store.cluster
        assert cluster is not None
        settings = evolve(cluster.settings, ingress=evolve(cluster.settings.ingress, **fields))
        await self.commit((Update(evolve(cluster, settings=settings)),))

    def get(self, host: str = HOST) -> HostCertificate:
        return steps.get_record(self.store, host)

    def count_writes(self) -> int:
        return len(self.store_actor.proposals)


def run_harness(scenario: Callable[[Harness], Awaitable[None]], seed: str = "1") -> None:
    """Run a scenario in virtual time, and check that it exceeded none of the CA's rate limits."""

    async def run() -> None:
        async with open_scope("harness") as scope, trio.open_nursery() as nursery:
            actor = LocalStoreActor(Store())
            harness = Harness(nursery, actor, await scope.start("store", lambda: actor), seed)
            cluster = Cluster(ClusterId("c"), root_certificate=b"", root_key=b"", tokens=JoinTokens("", ""))
            await harness.commit((Create(cluster),))
            harness.elect()
            await scenario(harness)
            assert harness.ca.violations == []
            harness.stop_leader()

    run_seeded(seed, run)
