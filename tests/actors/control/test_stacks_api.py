"""Tests for the `stacks` actor and the `releases` planner on a simulated cluster."""

from __future__ import annotations

from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.control import stacks_api
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.stacks_api import UPLOAD_TTL_S
from swarm.model.hidden import get_registry_auth, replace_registry_auth
from swarm.model.specs.networks import NetworkSpec
from swarm.model.specs.services import get_image
from swarm.model.stack_fragments import batch_declaration
from swarm.model.stacks import ReleaseResult, StackDeclaration, StackFile
from swarm.model.states import FileKind
from swarm.model.users import UserRole
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.messages.stacks import (
    DeployStack,
    ListReleases,
    RemoveStack,
    RollbackStack,
    UploadStackFragment,
    WatchRelease,
)
from tests.plan.stacks.world import LABELS, PASSWORD, declare, secret, service
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_networks import simulated_containers
from tests.sim.test_reply_canaries import ask_as_admin, get_service, log_in


async def list_results(world: World) -> list[ReleaseResult]:
    return [view.release.result for view in await ask_as_admin(world, ListReleases("shop"))]


def test_large_declaration_is_uploaded_in_fragments_and_staged() -> None:
    files = tuple([StackFile(FileKind.CONFIG, f"shop_{number}", bytes(450_000), LABELS) for number in range(5)])

    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(1, 0)
        *batches, last = batch_declaration(declare(service("web", "web:1"), files=files), 1_000_000)
        abandoned = await ask_as_admin(world, UploadStackFragment(batches[0]))
        await trio.sleep(UPLOAD_TTL_S + 1)
        with pytest.raises(SwarmError, match="was interrupted"):
            await ask_as_admin(world, DeployStack(last, upload=abandoned.id))
        upload = ""
        for batch in batches:
            upload = (await ask_as_admin(world, UploadStackFragment(batch, upload))).id
        assert len((await ask_as_admin(world, DeployStack(last, upload=upload))).steps) == 6
        await trio.sleep(15)
        assert await list_results(world) == [ReleaseResult.SUCCEEDED]
        assert (await ask_as_admin(world, RemoveStack("shop"))).had_releases
        assert not world.checkers.store.stacks.list_parts("shop")

    assert_no_violations("large", story)


def test_deployer_is_checked_as_for_single_requests_and_can_roll_back() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 0)
        private = replace_registry_auth(service("web", "registry.example/web:1"), "bG9naW4=")
        await ask_as_admin(world, DeployStack(declare(private)))
        await trio.sleep(15)
        async with log_in(world, UserRole.DEPLOYER) as link:
            stacks = link.ref("stacks")
            with pytest.raises(SwarmError, match="may not change stack 'bank'"):
                await stacks.ask(DeployStack(StackDeclaration("bank"), plan_only=True), timeout_s=30)
            network, file = (
                NetworkSpec("shop_net", "192.168.0.0/24", LABELS),
                StackFile(FileKind.SECRET, "shop_pw", b"", LABELS, "", "vault"),
            )
            refused = await stacks.ask(DeployStack(declare(networks=(network,), files=(file,))), timeout_s=30)
            assert [problem.code for problem in refused.problems] == ["denied", "denied"]

            # The admin's credentials must not be sent to another registry.
            started = await stacks.ask(DeployStack(declare(service("web", "other.example/web:2"))), timeout_s=30)
            async with stacks.stream(WatchRelease("shop", started.release)) as inlet:
                reports = [report async for report in inlet]
            assert reports[-1].release.result is ReleaseResult.SUCCEEDED and reports[-1].services[0].progress.converged
            assert get_registry_auth(get_service(world, "shop_web").spec) == "" and "credentials" in started.warnings[0]
            assert (await stacks.ask(RollbackStack("shop"), timeout_s=30)).restores == 1
        await trio.sleep(30)
        assert await list_results(world) == [ReleaseResult.SUCCEEDED] * 3

    assert_no_violations("deployer", story)


def test_deploy_is_validated_again_if_the_running_release_advances_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    def declare_chain(first: int, others: int) -> DeployStack:
        return DeployStack(
            declare(service("a", f"a:{first}"), service("b", f"b:{others}", "a"), service("c", f"c:{others}", "b"))
        )

    async def story(world: World) -> None:
        async def wait_for_image(name: str, image: str) -> None:
            while get_image(get_service(world, name).spec) != image:
                await trio.sleep(0.1)

        async def run_slowly(work: Any) -> Any:
            result = await run_in_slices(work)
            await wait_for_image("shop_b", "b:2")
            return result

        world.executors = simulated_containers
        await world.boot(1, 0)
        await ask_as_admin(world, declare_chain(1, 1))
        await trio.sleep(15)
        await ask_as_admin(world, declare_chain(2, 2))
        await wait_for_image("shop_a", "a:2")
        monkeypatch.setattr(stacks_api, "run_in_slices", run_slowly)
        await ask_as_admin(world, declare_chain(3, 1))
        await trio.sleep(60)
        assert get_image(get_service(world, "shop_b").spec) == "b:1"

    assert_no_violations("overtaken", story)


def test_deployer_cannot_regain_a_secret_driver_by_a_rollback() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 0)
        web = service("web", "web:1", replicas=0, files=(PASSWORD,))
        for file in (evolve(secret(b""), driver="vault"), secret(b"plain")):
            assert (await ask_as_admin(world, DeployStack(declare(web, files=(file,))))).problems == ()
            await trio.sleep(15)
        async with log_in(world, UserRole.DEPLOYER) as link:
            refused = await link.ref("stacks").ask(RollbackStack("shop"), timeout_s=30)
            assert [problem.code for problem in refused.problems] == ["denied"]

    assert_no_violations("driver", story)
