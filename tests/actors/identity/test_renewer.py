"""The certificate renewer renews on schedule and immediately after a role change, backs off after failures, and never
stores a foreign certificate.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from attrs import define, field

import swarm.actors.identity.renewer as renewer
from swarm.actors.identity.messages import CredentialsChanged, DiskLocked, RenewCertificateNow, TrustRoots
from swarm.actors.identity.renewer import GetRenewalStatus, Renewer
from swarm.ca import certificates as pki
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.unlock_key import UNLOCK_KEY_BYTES
from swarm.model.ids import ClusterId, NodeId
from swarm.model.states import Role
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import Scope, open_scope
from swarm.runtime.turn import Turn
from swarm.testing.doubles.memory_files import MemoryFiles
from swarm.wire.messages.ca import IssuedCertificate, RenewCertificate, RenewExpiredCertificate, RetireCertificates
from tests.actors.clocks import TrioClock

START = 1.8e9
DAY = 86400.0
SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
ROOT_KEY = pki.generate_key(b"r" * pki.KEY_RANDOM_BYTES)
ROOT = pki.create_root_certificate(ROOT_KEY, SERIAL, START)
NEXT_KEY = pki.generate_key(b"s" * pki.KEY_RANDOM_BYTES)
NEXT_ROOT = pki.create_root_certificate(NEXT_KEY, SERIAL, START)


@pytest.fixture(autouse=True)
def looks_rarely(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lengthen the clock check interval. One check per minute over months of virtual time takes a real minute, and the
    renewals here are days apart.
    """
    monkeypatch.setattr(renewer, "CLOCK_CHECK_INTERVAL_S", 6 * 3600.0)


class NodeActor(Actor):
    def __init__(self, told: list[CredentialsChanged]) -> None:
        self.told = told

    @handles(CredentialsChanged)
    def changed(self, message: CredentialsChanged, _turn: Turn[None]) -> None:
        self.told.append(message)


@define
class Authority:
    """A stand-in for the managers' CA. `fail` decides whether each attempt fails."""

    role: PeerRole = PeerRole.WORKER
    node_id: str = "n"
    asked: list[tuple[float, bool]] = field(factory=list)
    fail: Callable[[int], SwarmError | None] = lambda attempt: None
    retired: list[bytes] = field(factory=list)
    """The certificates received in requests to retire all older ones."""
    key_of: bytes = ROOT_KEY
    root: bytes = ROOT
    life_s: float = 90 * DAY
    """The lifetime of issued certificates, in seconds. With persistent failures, the renewer makes a few hundred
    attempts per day.
    """

    async def __call__(self, request: object, *, anonymous: bool, timeout_s: float) -> IssuedCertificate | None:
        await trio.sleep(0.01)
        self.asked.append((trio.current_time(), anonymous))
        problem = self.fail(len(self.asked))
        if problem is not None:
            raise problem
        if isinstance(request, RetireCertificates):
            self.retired.append(request.certificate_pem)
            return None
        assert isinstance(request, RenewCertificate | RenewExpiredCertificate)
        assert isinstance(request, RenewExpiredCertificate) == anonymous
        return IssuedCertificate(NodeId(self.node_id), issue_leaf(request.csr_pem, self), self.root)


def issue_leaf(csr: bytes, by: Authority, role: PeerRole | None = None) -> bytes:
    now = TrioClock(START).now() if trio.lowlevel.in_trio_run() else START
    return pki.CertificateAuthority(by.root, by.key_of).issue(
        csr, node_id=by.node_id, cluster_id="c", role=role or by.role, expiry_s=by.life_s, serial=SERIAL, now=now
    )


@define
class World:
    state: StateDir
    authority: Authority
    told: list[CredentialsChanged]


async def start(scope: Scope, life_s: float = 90 * DAY) -> tuple[World, object]:
    state, authority = StateDir(MemoryFiles()), Authority(life_s=life_s)
    key = pki.generate_key(b"k" * pki.KEY_RANDOM_BYTES)
    state.save_node(NodeFile(NodeId("n"), ClusterId("c"), Role.WORKER))
    state.save_credentials(Credentials(issue_leaf(pki.create_csr(key), authority), key, ROOT))
    told: list[CredentialsChanged] = []
    node = await scope.start("node", lambda: NodeActor(told))
    ref = await scope.start("renewer", lambda: Renewer(state, authority, node, TrioClock(START), SystemEntropy()))
    return World(state, authority, told), ref


async def test_renewal_happens_between_50_and_80_percent_of_the_lifetime(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_scope("node") as scope:
        world, _ = await start(scope)
        before = world.state.require_credentials()
        await trio.sleep(44 * DAY)
        assert world.authority.asked == []
        await trio.sleep(29 * DAY)
        assert len(world.authority.asked) == 1
        after = world.state.require_credentials()
        assert after.key_pem != before.key_pem and after.certificate_pem != before.certificate_pem
        assert [changed.credentials for changed in world.told] == [after]
        await trio.sleep(300 * DAY)
        assert len(world.authority.asked) >= 5


async def test_role_change_triggers_renewals_until_the_certificate_has_the_role(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope)
        await ref.tell(RenewCertificateNow(PeerRole.MANAGER))
        await trio.sleep(10)
        assert len(world.authority.asked) >= 2, "the authority still says worker: again, with pauses"
        gaps = [b - a for (a, _), (b, _) in zip(world.authority.asked, world.authority.asked[1:], strict=False)]
        assert all(gap >= 0.5 for gap in gaps)
        world.authority.role = PeerRole.MANAGER
        await trio.sleep(60)
        count = len(world.authority.asked)
        assert world.told[-1].peer.role is PeerRole.MANAGER
        await ref.tell(RenewCertificateNow(PeerRole.MANAGER))
        await trio.sleep(10 * DAY)
        assert len(world.authority.asked) == count


async def test_failed_renewals_are_retried_with_backoff(autojump_clock: trio.testing.MockClock) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope)
        world.authority.fail = lambda attempt: (
            SwarmError(ErrorCode.UNAVAILABLE, "no manager answers") if attempt < 8 else None
        )
        await trio.sleep(73 * DAY)
        times = [at for at, _ in world.authority.asked]
        assert len(times) == 8 and times[7] - times[0] < 200
        assert times[7] - times[6] > times[1] - times[0]
        view = await ref.ask(GetRenewalStatus(), timeout_s=1)
        assert view.failures == 0 and view.problem == ""


async def test_expired_certificate_is_renewed_over_an_anonymous_link(autojump_clock: trio.testing.MockClock) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope, life_s=DAY)
        world.authority.fail = lambda attempt: (
            SwarmError(ErrorCode.UNAVAILABLE, "off") if trio.current_time() < 1.1 * DAY else None
        )
        await trio.sleep(1.05 * DAY)
        assert (await ref.ask(GetRenewalStatus(), timeout_s=1)).problem == "off"
        key = world.state.require_credentials().key_pem
        await trio.sleep(0.1 * DAY)
        assert world.authority.asked[-1][1] is True
        assert world.state.require_credentials().key_pem == key, "proved by its own key"
        assert world.told[-1].peer.expires_at > TrioClock(START).now()


async def test_host_suspended_past_expiry_renews_at_the_next_clock_check(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_scope("node") as scope:
        world, _ = await start(scope)
        await trio.sleep(DAY)
        monkeypatch.setattr(TrioClock, "skew", 100 * DAY)
        await trio.sleep(renewer.CLOCK_CHECK_INTERVAL_S + 1)
        assert [anonymous for _, anonymous in world.authority.asked] == [True]
        assert world.told[-1].peer.expires_at > TrioClock(START).now()


@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        (lambda by: setattr(by, "node_id", "other"), "belongs to a different node"),
        (lambda by: (setattr(by, "root", NEXT_ROOT), setattr(by, "key_of", NEXT_KEY)), "another cluster"),
    ],
)
async def test_certificate_for_another_node_or_cluster_is_discarded(
    spoil: Callable[[Authority], None], says: str, autojump_clock: trio.testing.MockClock
) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope, life_s=DAY)
        before = world.state.require_credentials()
        spoil(world.authority)
        await trio.sleep(0.81 * DAY)
        assert says in (await ref.ask(GetRenewalStatus(), timeout_s=1)).problem
        assert world.state.require_credentials() == before and world.told == []


async def test_new_roots_are_accepted_only_if_they_verify_the_nodes_certificate(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope)
        for roots in (NEXT_ROOT, b"junk", ROOT):
            await ref.tell(TrustRoots(roots))
        await trio.sleep(1)
        assert world.told == [] and world.state.require_credentials().root_pem == ROOT
        await ref.tell(TrustRoots(ROOT + NEXT_ROOT))
        await trio.sleep(1)
        assert world.told[-1].credentials.root_pem == ROOT + NEXT_ROOT == world.state.require_credentials().root_pem


def lock(state: StateDir, generation: int) -> None:
    """Encrypt the state directory with the unlock key of the given generation."""
    state.vault.apply_lock(generation, bytes([generation]) * UNLOCK_KEY_BYTES, SystemEntropy())
    for _ in state.vault.rewrite_files():
        pass


async def test_locking_the_disk_rotates_the_key_and_retires_older_certificates(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope)
        world.authority.role = PeerRole.MANAGER
        await ref.tell(RenewCertificateNow(PeerRole.MANAGER))
        await trio.sleep(60)
        for generation in (1, 2):
            before, asked = world.state.require_credentials(), len(world.authority.asked)
            lock(world.state, generation)
            await ref.tell(DiskLocked())
            await trio.sleep(5)
            after = world.state.require_credentials()
            assert after.key_pem != before.key_pem
            assert world.authority.retired == [after.certificate_pem] and not world.state.vault.needs_new_certificate
            assert len(world.authority.asked) == asked + 2
            world.authority.retired.clear()
            await ref.tell(DiskLocked())
            await trio.sleep(DAY)
            assert world.state.require_credentials() == after


async def test_retiring_older_certificates_is_retried_until_the_managers_support_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_scope("node") as scope:
        world, ref = await start(scope)
        world.authority.role = PeerRole.MANAGER
        await ref.tell(RenewCertificateNow(PeerRole.MANAGER))
        await trio.sleep(60)
        lock(world.state, 1)
        begun = len(world.authority.asked) + 1
        world.authority.fail = lambda attempt: (
            SwarmError(ErrorCode.PRECONDITION, "an older version") if attempt > begun else None
        )
        await ref.tell(DiskLocked())
        await trio.sleep(DAY)
        new, tries = world.state.require_credentials(), len(world.authority.asked)
        assert 10 < tries < 60 and world.state.vault.needs_new_certificate, "it asks once an hour in the end"
        world.authority.fail = lambda attempt: None
        await trio.sleep(3600)
        assert world.authority.retired == [new.certificate_pem] and not world.state.vault.needs_new_certificate
