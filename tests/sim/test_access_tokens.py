"""Tests access tokens in a whole cluster: revocation, expiry, last use, and what a token may not obtain."""

from __future__ import annotations

from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.control.credential_usage import STORE_DELAY_S
from swarm.actors.control.users import UsersApi
from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key
from swarm.ca.credentials import Credentials
from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.states import Role
from swarm.model.users import UserRole
from swarm.model.versions import compute_transaction_version
from swarm.plan.user_logins import revoke_credentials
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World, run_world
from swarm.wire.local_link import open_link_over_transport
from swarm.wire.messages.control import CreateService, GetToken, ListServices
from swarm.wire.messages.events import FollowEvents
from swarm.wire.messages.locks import GetUnlockKey
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.users import (
    CreateAccessToken,
    ExchangeAccessToken,
    ListUsers,
    LogIn,
    RemoveUsers,
    RenewLogin,
    RevokeAccessTokens,
    WriteUser,
)
from tests.actors.engine_api.users.laptops import Laptop, log_in
from tests.sim.scenario_helpers import get_leader_name
from tests.sim.test_audit import build_spec, read_log

KEY = generate_key(bytes(KEY_RANDOM_BYTES))


async def exchange(world: World, token: str, manager: str = "m1", request_type: Any = ExchangeAccessToken) -> Laptop:
    """Exchange the token for a certificate, as a runner or `swarm login` does."""
    ports, address = world.nodes[manager].ports, world.nodes[manager].machine.address
    assert ports is not None
    async with ports.open_net() as net:
        transport = await net.dial(address, anonymous=True, timeout_s=10)
        async with open_link_over_transport(transport, address) as link:
            issued = await link.ask(request_type(token, create_csr(KEY)), timeout_s=10)
    return Laptop(world, issued.name, Credentials(issued.pem, KEY, issued.root_pem))


async def ask(client: Laptop, request: Any, manager: str = "m1") -> Any:
    """Return the reply to a request, or the text of its refusal."""
    async with client.link(manager) as link:
        try:
            return await link.ask(request, timeout_s=10)
        except SwarmError as error:
            return error.text


async def create_token(world: World, expires_s: float = 86400) -> Any:
    return await world.ask("m1", CreateAccessToken("anna", expires_s), to="people")


@pytest.mark.parametrize("ending", ["revoke", "expire", "remove", "invite"])
def test_ended_token_closes_its_streams_and_its_certificate_is_refused(ending: str) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await world.ask("m1", WriteUser("anna"), to="people")
        created, other = await create_token(world, 60), await create_token(world)
        ended: set[tuple[str, str]] = set()

        async def follow(name: str, runner: Laptop, manager: str) -> None:
            async with runner.link(manager) as link:
                with suppress(SwarmError):
                    async with link.stream(FollowEvents()) as events:
                        async for _ in events:
                            pass
                ended.add((name, manager))

        runners = {"ended": await exchange(world, created.token, "m2"), "other": await exchange(world, other.token)}
        async with trio.open_nursery() as nursery:
            for name, runner in runners.items():
                for manager in ("m1", "m2"):
                    nursery.start_soon(follow, name, runner, manager)
            await trio.sleep(2)
            await create_token(world)
            await trio.sleep(2)
            assert not ended
            if ending == "expire":
                clocks = [world.nodes[name].machine.clock.now() for name in ("m1", "m2")]
                await trio.sleep(created.credential.expires_at - min(clocks))
            else:
                requests = {
                    "revoke": RevokeAccessTokens("anna", (created.credential.id,)),
                    "remove": RemoveUsers(("anna",)),
                    "invite": WriteUser("anna", is_new=False, revokes=True),
                }
                await world.ask("m1", requests[ending], to="people")
            await trio.sleep(1)
            names = ["ended"] if ending in ("revoke", "expire") else ["ended", "other"]
            assert ended == {(name, manager) for name in names for manager in ("m1", "m2")}
            nursery.cancel_scope.cancel()
        if ending == "remove":
            await world.ask("m1", WriteUser("anna"), to="people")
        for manager in ("m1", "m2"):
            assert "this access token" in await ask(runners["ended"], ListServices(), manager)
        with pytest.RaisesGroup(pytest.RaisesExc(SwarmError, match="this access token"), flatten_subgroups=True):
            await exchange(world, created.token)

    assert run_world("1", story).violations == []


def test_token_obtains_no_credential_and_users_manage_only_their_own_tokens() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=2, workers=0)
        await world.ask("m1", WriteUser("anna", UserRole.ADMIN), to="people")
        admin_token = await create_token(world)
        runner = await exchange(world, admin_token.token)
        for request in (
            RenewLogin(create_csr(KEY)),
            CreateAccessToken("anna", 60),
            WriteUser("eve", UserRole.ADMIN),
            GetToken(Role.MANAGER),
            GetUnlockKey(),
            RotateRoot(),
        ):
            assert "an access token cannot" in await ask(runner, request, "m2")
        async with runner.docker() as docker:
            await docker.client.stream.send_all(b"GET /swarm HTTP/1.1\r\nHost: x\r\n\r\n")
            assert (await docker.client.stream.receive_some()).startswith(b"HTTP/1.1 403")
        bob = await log_in(world, "bob", UserRole.DEPLOYER, "shop")
        for request in (CreateAccessToken("anna", 60), RevokeAccessTokens("anna", (admin_token.credential.id,))):
            assert "requires an admin" in await ask(bob, request)
        own = await ask(bob, CreateAccessToken("bob", 600))
        runner = await exchange(world, own.token, "m2")
        assert "bob may not" in await ask(runner, CreateService(build_spec("bank")), "m2")
        await ask(runner, CreateService(build_spec("shop_web")), "m2")
        records = await read_log(world, credential=own.credential.id)
        assert [(record.user, record.result) for record in records] == [("@bob", "denied"), ("@bob", "ok")]
        (record,) = await read_log(world, action="user.create-token", user="bob", results=("ok",))
        assert record.credential.startswith("login/")

    assert run_world("1", story).violations == []


def test_last_use_is_listed_without_a_write_per_request_and_survives_the_leader() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        laptop = await log_in(world, "anna", UserRole.VIEWER)
        created = await create_token(world)
        leader = get_leader_name(world)
        follower = next(name for name in world.nodes if name != leader)

        async def list_last_uses() -> dict[str, float]:
            (user,) = await world.ask(follower, ListUsers(), to="people")
            return {credential.kind: credential.last_used_at for credential in user.credentials}

        before, cluster = await list_last_uses(), world.checkers.store.cluster
        assert before["token"] == 0 and before["login"] > 0
        await trio.sleep(5)
        for _ in range(3):
            assert await ask(await exchange(world, created.token, follower), ListServices(), follower) == ()
            await ask(laptop, ListServices(), follower)
        after = await list_last_uses()
        assert after["token"] > 0 and after["login"] > before["login"] and world.checkers.store.cluster == cluster
        await trio.sleep(STORE_DELAY_S + 1)
        await world.crash(leader)
        await trio.sleep(10)
        assert (await list_last_uses())["token"] == after["token"]
        await exchange(world, created.token, follower)

    assert run_world("1", story).violations == []


def test_root_rotation_ends_tokens_and_login_records() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await ask(await log_in(world, "anna", UserRole.VIEWER), ListServices())
        await create_token(world)
        cluster = world.checkers.store.cluster
        assert compute_transaction_version((Update(cluster),)) == Feature.ACCESS_TOKENS
        await world.ask("m1", RotateRoot(), to="roots")
        await trio.sleep(30)
        (user,) = await world.ask("m1", ListUsers(), to="people")
        assert user.credentials == ()

    assert run_world("1", story).violations == []


def test_new_login_does_not_revive_a_revoked_login_whose_certificate_starts_at_the_same_time() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        await trio.sleep(1 - world.nodes["m1"].machine.clock.now() % 1)  # the rest happens within one second
        stolen = await log_in(world, "anna", UserRole.VIEWER)
        invitation = await world.ask("m1", WriteUser("anna", is_new=False, revokes=True), to="people")
        laptop = await exchange(world, invitation.token, request_type=LogIn)
        assert await ask(laptop, ListServices()) == ()
        assert "no longer valid" in await ask(stolen, ListServices())
        await world.ask("m1", WriteUser("anna", is_new=False, revokes=True), to="people")
        assert "no longer valid" in await ask(laptop, ListServices())

    assert run_world("1", story).violations == []


def test_revocation_that_only_the_read_barrier_reveals_prevents_renewal(monkeypatch: pytest.MonkeyPatch) -> None:
    """A lagging manager authorizes the request, and its barrier returns before it has closed the user's links."""

    async def read_view_with_revocation(api: UsersApi) -> Any:
        cluster = api._local_view().cluster
        users = tuple(revoke_credentials(user, api._clock.now()) for user in cluster.people)
        return SimpleNamespace(cluster=evolve(cluster, people=users))

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        stolen = await log_in(world, "anna", UserRole.VIEWER)
        monkeypatch.setattr(UsersApi, "_read_latest_view", read_view_with_revocation)
        assert "no longer valid" in str(await ask(stolen, RenewLogin(create_csr(KEY))))

    assert run_world("1", story).violations == []
