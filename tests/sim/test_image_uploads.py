"""Tests image uploads that go through a follower without an engine to a worker, and uploads that end early."""

from __future__ import annotations

from collections.abc import Iterable

import pytest
import trio

from swarm.executors.base import Executor
from swarm.model.audit import AuditResult
from swarm.model.specs import ContainerSpec, Platform, ServiceSpec, TaskSpec
from swarm.model.users import UserRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.images import SharingExecutor, SimImageMover
from swarm.testing.sim.machine import SimMachine, simulated_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.image_uploads import CompleteUpload, SendLayerChunk, UploadImage
from swarm.wire.messages.images import LookUpImage, SpreadImage
from swarm.wire.messages.users import RemoveUsers
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_reply_canaries import ask_as_admin, log_in

DIGEST = f"sha256:{'1' * 64}"
IMAGE = UploadImage("shop-web", DIGEST, (DIGEST,), Platform("amd64", "linux"))
TIMEOUT_S = 60


async def boot_with_one_engine(world: World, host: str = "w1") -> list[SimImageMover]:
    """Start three managers and a worker, of which only `host` has an engine. Return its transfer services."""
    movers = []

    def make_executors(machine: SimMachine) -> Iterable[Executor]:
        if machine.name != host:
            return simulated_executors(machine)
        executor = SharingExecutor(machine, world)
        movers.append(executor.mover)
        return (*simulated_executors(machine), executor)

    world.executors = make_executors
    await world.boot(managers=3, workers=1)
    await world.converge(within_s=30, stays_s=1)
    return movers


async def upload_and_deploy(world: World) -> None:
    movers = await boot_with_one_engine(world)
    async with log_in(world, UserRole.DEPLOYER) as deployer, log_in(world, UserRole.ADMIN) as admin:
        uploads = deployer.ref("uploads")
        async with uploads.stream(IMAGE) as tickets:
            ticket = await tickets.receive()
            chunk = SendLayerChunk(ticket.upload_id, DIGEST, b"", is_last=True)
            with pytest.raises(SwarmError, match="interrupted"):  # an upload belongs to the user who opened it
                await admin.ref("uploads").ask(chunk, timeout_s=TIMEOUT_S)
            await uploads.ask(chunk, timeout_s=TIMEOUT_S)
            assert await uploads.ask(CompleteUpload(ticket.upload_id), timeout_s=TIMEOUT_S) == DIGEST
        images = deployer.ref("images")
        assert await images.ask(LookUpImage("shop-web", "shop_web"), timeout_s=TIMEOUT_S) == DIGEST
        for link, digest in ((deployer, DIGEST), (admin, "")):  # a stack that the admin creates is not the deployer's
            lookup = LookUpImage("shop-web", "shop_prod_web", "shop_prod")
            assert await link.ref("images").ask(lookup, timeout_s=TIMEOUT_S) == digest
        assert await images.ask(SpreadImage(DIGEST), timeout_s=TIMEOUT_S) == ("w1",)
        spec = ServiceSpec("shop_web", TaskSpec(ContainerSpec(f"shop-web:latest@{DIGEST}")))
        await deployer.ref("control").ask(CreateService(spec), timeout_s=TIMEOUT_S)
    await world.converge(within_s=60)
    assert not movers[-1].uploads
    pages = world.checkers.store.audit.list_pages()
    records = [one for page in pages for one in page.records if one.action == "image.upload"]
    assert [(one.objects, one.result) for one in records] == [(("image/shop-web",), AuditResult.ALLOWED)]


def test_deployer_uploads_through_a_manager_without_an_engine() -> None:
    assert_no_violations("1", upload_and_deploy)


async def upload_across_elections(world: World) -> None:
    movers = await boot_with_one_engine(world, "m2")  # the client's manager, so that no crashed node relays the upload
    async with log_in(world, UserRole.DEPLOYER) as deployer:
        uploads = deployer.ref("uploads")
        async with uploads.stream(IMAGE) as tickets:
            ticket = await tickets.receive()
            # The client's manager has no quorum for a while, so the upload ends when there is no leader.
            for name in ("m1", "m3"):
                await world.crash(name)
            await trio.sleep(5)
            await uploads.ask(SendLayerChunk(ticket.upload_id, DIGEST, b"", is_last=True), timeout_s=TIMEOUT_S)

            async def restart_managers() -> None:
                await trio.sleep(20)
                for name in ("m1", "m3"):
                    world.start(name)

            world.start_soon(restart_managers)
            assert await uploads.ask(CompleteUpload(ticket.upload_id), timeout_s=2 * TIMEOUT_S) == DIGEST
        assert await deployer.ref("images").ask(LookUpImage("shop-web", "shop_web"), timeout_s=TIMEOUT_S) == DIGEST
    await world.converge(within_s=60)
    assert not movers[-1].uploads


def test_upload_survives_a_leader_change() -> None:
    assert_no_violations("1", upload_across_elections)


async def interrupt_uploads(world: World) -> None:
    movers = await boot_with_one_engine(world)
    async with log_in(world, UserRole.VIEWER) as viewer, log_in(world, UserRole.DEPLOYER) as deployer:
        uploads = deployer.ref("uploads")
        for link, request in ((viewer, IMAGE), (deployer, UploadImage("blog-web"))):
            with pytest.raises(SwarmError) as refused:
                async with link.ref("uploads").stream(request) as tickets:
                    await tickets.receive()
            assert refused.value.code is ErrorCode.DENIED
        async with uploads.stream(UploadImage("shop-web", DIGEST, (DIGEST,), plan_only=True)) as tickets:
            chunk = SendLayerChunk((await tickets.receive()).upload_id, DIGEST, b"")
            with pytest.raises(SwarmError, match="dry run"):
                await uploads.ask(chunk, timeout_s=TIMEOUT_S)
        await trio.sleep(1)
        assert not movers[-1].uploads, "closing the stream discards the upload"
        async with uploads.stream(IMAGE) as tickets:
            await tickets.receive()
            with pytest.raises(SwarmError, match="sent nothing"):
                await tickets.receive()
        async with uploads.stream(IMAGE) as tickets:
            await tickets.receive()
            assert movers[-1].uploads
            await ask_as_admin(world, RemoveUsers(("deployer",)))
            await trio.sleep(3)
            assert not movers[-1].uploads, "removing the user discards the upload"
    assert not world.nodes["w1"].machine.images


def test_refused_idle_and_revoked_uploads_leave_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.actors.images.uploads.UPLOAD_IDLE_TIMEOUT_S", 10.0)
    assert_no_violations("1", interrupt_uploads)
