"""Joining, renewal and a session over real TLS on loopback, using the production components and real certificates."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio
from attrs import define, evolve

from swarm.actors.dispatcher.dispatcher import Dispatcher
from swarm.actors.identity.authority import CertificateAuthorityActor
from swarm.actors.identity.join import NodeIdentity, NodeSettings, bootstrap_cluster, join, renew_expired
from swarm.actors.manager.listener import GetBoundAddress, ListenerActor
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    create_root_certificate,
    generate_key,
    parse_peer,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token
from swarm.model.changes import Create
from swarm.model.ids import Instant, Version
from swarm.model.objects import Cluster, JoinTokens
from swarm.model.specs import ClusterSettings, NodeDescription
from swarm.model.states import NodeState, Role
from swarm.model.store.store import Store
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import LocalStoreActor
from swarm.testing.doubles.memory_files import MemoryFiles
from swarm.wire.messages.dispatcher import NodeHeartbeat, OpenSession, SessionChanged, SessionOpened
from swarm.wire.routing.link import Link
from swarm.wire.routing.links import Links, open_links
from swarm.wire.routing.router import open_router
from swarm.wire.websocket.net import WebsocketNet, open_net
from tests.actors.identity.test_authority import call_unreachable_external_ca

pytestmark = pytest.mark.integration
ENTROPY, CLOCK = SystemEntropy(), SystemClock()


@define
class ShiftedClock:
    """The system clock, shifted by `by_s` seconds."""

    by_s: float = 0.0

    def now(self) -> Instant:
        return Instant(time.time() + self.by_s)

    def monotonic(self) -> float:
        return trio.current_time()


@define
class Dialler:
    net: WebsocketNet
    links: Links

    def trust(self, root_pem: bytes) -> None:
        self.net.set_credentials(Credentials(b"", b"", root_pem) if root_pem else None)

    async def dial(self, address: str, *, timeout_s: float) -> Link:
        return await self.links.dial(address, anonymous=True, timeout_s=timeout_s)


@define
class Manager:
    address: str
    store: Store
    cluster: Cluster
    clock: ShiftedClock


@asynccontextmanager
async def open_manager(expiry_s: float = 90 * 86400.0) -> AsyncIterator[Manager]:
    """Run a leader with a store, a certificate authority, a dispatcher and a listening port."""
    clock, state, store = ShiftedClock(), StateDir(MemoryFiles()), Store()
    made = bootstrap_cluster(state, NodeSettings(), clock=ShiftedClock(-4 * 3600.0), entropy=ENTROPY)
    founding = state.load_bootstrap()
    assert founding is not None
    root = founding.root_certificate
    tokens = JoinTokens(*(generate_token(root, ENTROPY.bytes(SECRET_RANDOM_BYTES)) for _ in range(2)))
    settings = ClusterSettings(certificate_expiry_s=expiry_s)
    cluster = Cluster(made.node.cluster_id, settings, root, founding.root_key, tokens)
    store.apply([(Create(cluster),)], Version(1))
    async with AsyncExitStack() as stack:
        net = await stack.enter_async_context(open_net(made.credentials))
        router = await stack.enter_async_context(open_router(ENTROPY))
        router.me = parse_peer(made.credentials.certificate_pem)
        router.enter_manager_role(lambda: True, _no_other_leader)
        links = await stack.enter_async_context(open_links(net, router, clock=CLOCK, entropy=ENTROPY))
        scope = await stack.enter_async_context(open_scope("manager"))
        store_ref = await scope.start("store", lambda: LocalStoreActor(store))
        router.register(
            "ca",
            await scope.start(
                "ca",
                lambda: CertificateAuthorityActor(store_ref, clock, ENTROPY, call_unreachable_external_ca),
            ),
        )
        router.register(
            "dispatcher", await scope.start("dispatcher", lambda: Dispatcher(store_ref, CLOCK, ENTROPY, None))
        )
        listener = await scope.start("listener", lambda: ListenerActor(net, "127.0.0.1:0", links))
        yield Manager(await listener.ask(GetBoundAddress(), timeout_s=60), store, cluster, clock)


async def _no_other_leader() -> Link:
    raise SwarmError(ErrorCode.UNAVAILABLE, "there is one manager")


@asynccontextmanager
async def open_dialer() -> AsyncIterator[Dialler]:
    async with (
        open_net() as net,
        open_router(ENTROPY) as router,
        open_links(net, router, clock=CLOCK, entropy=ENTROPY) as links,
    ):
        yield Dialler(net, links)


async def do_join(here: Manager, dialler: Dialler, state: StateDir, token: str) -> NodeIdentity:
    return await join(state, here.address, token, NodeSettings(), dialer=dialler, clock=CLOCK, entropy=ENTROPY)


@pytest.mark.parametrize("role", list(Role))
async def test_a_machine_joins_and_opens_a_session(role: Role) -> None:
    async with open_manager() as here, open_dialer() as dialler:
        token = here.cluster.tokens.manager if role is Role.MANAGER else here.cluster.tokens.worker
        made = await do_join(here, dialler, StateDir(MemoryFiles()), token)
        assert made.node.role is role
        dialler.net.set_credentials(made.credentials)
        link = await dialler.links.dial(here.address, timeout_s=60)
        dispatcher = link.ref("dispatcher")
        async with dispatcher.stream(OpenSession(NodeDescription(hostname="h"))) as inlet:
            opened = await inlet.receive()
            assert isinstance(opened, SessionOpened)
            news = await inlet.receive()
            assert isinstance(news, SessionChanged) and news.node.id == made.node.node_id
            await dispatcher.ask(NodeHeartbeat(opened.session_id), timeout_s=60)
            node = here.store.node(made.node.node_id)
            assert node is not None
            assert (node.status.state, node.status.address) == (NodeState.READY, "127.0.0.1")
        with trio.fail_after(60):
            while True:
                node = here.store.node(made.node.node_id)
                assert node is not None
                if node.status.state is NodeState.DISCONNECTED:
                    break
                await trio.sleep(0.01)


async def test_token_of_another_cluster_is_rejected_before_it_is_sent() -> None:
    other = create_root_certificate(generate_key(b"o" * KEY_RANDOM_BYTES), bytes(SERIAL_RANDOM_BYTES), time.time())
    async with open_manager() as here, open_dialer() as dialler:
        with pytest.raises(SwarmError, match="not for the cluster at this address"):
            await do_join(here, dialler, StateDir(MemoryFiles()), generate_token(other, b"x" * SECRET_RANDOM_BYTES))


async def test_join_to_a_closed_port_reports_connection_refused() -> None:
    async with open_manager() as here, open_dialer() as dialler:
        nobody = evolve(here, address="127.0.0.1:1")
        with pytest.raises(SwarmError, match="connection refused") as caught:
            await do_join(nobody, dialler, StateDir(MemoryFiles()), here.cluster.tokens.worker)
        assert caught.value.code is ErrorCode.UNAVAILABLE


async def test_certificate_expired_in_real_time_is_renewed() -> None:
    """A CA whose clock is three hours behind issues a one-hour certificate, so OpenSSL considers it expired."""
    async with open_manager(expiry_s=3600.0) as here, open_dialer() as dialler:
        here.clock.by_s = -3 * 3600.0
        state = StateDir(MemoryFiles())
        behind = ShiftedClock(-3 * 3600.0)
        made = await join(
            state, here.address, here.cluster.tokens.worker, NodeSettings(), dialer=dialler, clock=behind,
            entropy=ENTROPY,
        )  # fmt: skip
        here.clock.by_s = 0.0
        assert parse_peer(made.credentials.certificate_pem).expires_at < time.time()
        fresh = await renew_expired(state, (here.address,), dialer=dialler, clock=CLOCK)
        peer = parse_peer(fresh.certificate_pem)
        assert peer.node_id == made.node.node_id and peer.role is PeerRole.WORKER and peer.expires_at > time.time()
        dialler.net.set_credentials(fresh)
        link = await dialler.links.dial(here.address, timeout_s=60)
        async with link.ref("dispatcher").stream(OpenSession(NodeDescription())) as inlet:
            assert isinstance(await inlet.receive(), SessionOpened)
