"""Root rotation: what the CA signs while it is in progress, and how a node switches to the new root."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.identity.messages import RenewCertificateNow, TrustRoots
from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.roots import cross_sign, hash_root_key
from swarm.model.changes import Update
from swarm.model.ids import Instant
from swarm.model.objects import Cluster, JoinTokens, RootRotation
from swarm.runtime.errors import SwarmError
from swarm.runtime.scope import open_scope
from swarm.testing.doubles.local_store import HoldProposals
from swarm.wire.messages.ca import GetRootCertificate, IssuedCertificate, RenewCertificate, RenewExpiredCertificate
from tests.actors.identity import test_renewer as renewing
from tests.actors.identity.test_authority import (
    CLUSTER,
    NOW,
    ROOT,
    ROOT_KEY,
    WORKER,
    AuthorityHarness,
    caller,
    key,
    make_join_request,
    open_authority,
)

SERIAL = bytes(pki.SERIAL_RANDOM_BYTES)
NEW_KEY = key(77)
NEW = pki.create_root_certificate(NEW_KEY, SERIAL, NOW)
LINK = cross_sign(NEW, ROOT, ROOT_KEY, SERIAL)
ROTATION = RootRotation(NEW, NEW_KEY, LINK, JoinTokens("new w", "new m"), Instant(NOW), 3600.0)


def rotate(here: AuthorityHarness) -> None:
    assert here.store.cluster is not None
    here.change(Update(evolve(here.store.cluster, rotation=ROTATION)))


def verify_and_get_issuer(issued: IssuedCertificate, roots: bytes) -> str:
    pki.verify_chain(issued.pem, roots, NOW)
    return pki.hash_issuer_key(issued.pem, roots)


async def test_old_token_admits_nodes_with_a_certificate_from_the_new_root(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_authority() as here:
        rotate(here)
        assert (await here.ca.ask(GetRootCertificate(), timeout_s=5)).pem == ROOT, "the token names this one"
        issued = await here.ca.ask(make_join_request(WORKER), timeout_s=5)
        assert issued.root_pem == ROOT + NEW
        assert verify_and_get_issuer(issued, ROOT) == hash_root_key(ROOT)
        assert verify_and_get_issuer(issued, ROOT + NEW) == verify_and_get_issuer(issued, NEW) == hash_root_key(NEW)


async def test_join_racing_with_the_start_of_rotation_gets_the_new_root(autojump_clock: trio.testing.MockClock) -> None:
    """If the certificate were signed before the rotation started and the node written after, the rotation would not
    wait for that node.
    """
    async with open_authority() as here:
        await here.store_ref.ask(HoldProposals(True), timeout_s=1)
        async with trio.open_nursery() as nursery:
            found: list[IssuedCertificate] = []

            async def join() -> None:
                found.append(await here.ca.ask(make_join_request(), timeout_s=5))

            nursery.start_soon(join)
            await trio.sleep(1)
            rotate(here)
            await here.store_ref.ask(HoldProposals(False), timeout_s=1)
        assert verify_and_get_issuer(found[0], NEW) == hash_root_key(NEW)


async def test_valid_and_expired_certificates_are_renewed_by_the_new_root(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_authority() as here:
        first = await here.ca.ask(make_join_request(), timeout_s=5)
        rotate(here)
        again = await here.ca.ask(RenewCertificate(pki.create_csr(key(6))), timeout_s=5, caller=caller(first.node_id))
        assert verify_and_get_issuer(again, NEW) == hash_root_key(NEW)
        here.clock.at += 2 * 86400
        late = await here.ca.ask(RenewExpiredCertificate(first.pem, pki.create_csr(key(5))), timeout_s=5)
        assert pki.hash_issuer_key(late.pem, NEW) == hash_root_key(NEW)


async def test_certificate_from_the_retired_root_is_not_renewed(autojump_clock: trio.testing.MockClock) -> None:
    async with open_authority() as here:
        first = await here.ca.ask(make_join_request(), timeout_s=5)
        done: Cluster = evolve(CLUSTER, root_certificate=NEW, root_key=NEW_KEY, version=here.store.cluster.version)  # type: ignore[union-attr]
        here.change(Update(done))
        with pytest.raises(SwarmError, match="another cluster"):
            await here.ca.ask(RenewExpiredCertificate(first.pem, pki.create_csr(key(5))), timeout_s=5)


async def test_node_trusts_the_new_root_and_renews_until_signed_by_it(
    autojump_clock: trio.testing.MockClock,
) -> None:
    new, wanted = renewing.NEXT_ROOT, hash_root_key(renewing.NEXT_ROOT)
    async with open_scope("node") as scope:
        world, ref = await renewing.start(scope)
        await ref.tell(TrustRoots(renewing.ROOT + new))  # type: ignore[attr-defined]
        await ref.tell(RenewCertificateNow(PeerRole.WORKER, wanted))  # type: ignore[attr-defined]
        await trio.sleep(10)
        assert len(world.authority.asked) >= 2, "it still gets certificates of the old one"
        world.authority.root, world.authority.key_of = new, renewing.NEXT_KEY
        await trio.sleep(60)
        kept, count = world.state.require_credentials(), len(world.authority.asked)
        assert pki.hash_issuer_key(kept.certificate_pem, kept.root_pem) == wanted
        await ref.tell(TrustRoots(new))  # type: ignore[attr-defined]
        await ref.tell(RenewCertificateNow(PeerRole.WORKER, wanted))  # type: ignore[attr-defined]
        await trio.sleep(10 * renewing.DAY)
        assert (len(world.authority.asked), world.state.require_credentials().root_pem) == (count, new)
