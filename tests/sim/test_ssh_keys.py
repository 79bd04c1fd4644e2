"""Tests that the managers' SSH accounts follow the users' keys through role changes, outages, restores and upgrades."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.states import Role
from swarm.model.users import SshAccountProblem, UserRole
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import GetNode, UpdateNode
from swarm.wire.messages.doctor import ExamineCluster
from swarm.wire.messages.users import CheckSshAccounts, RemoveUsers, SshAccountView, WriteUser
from tests.actors.engine_api.users.laptops import log_in
from tests.sim.scenario_helpers import assert_no_violations
from tests.ssh_keys import make_ssh_key

A, B = make_ssh_key(1), make_ssh_key(2)


def read_keys(world: World) -> dict[str, set[str]]:
    """Return the keys of each machine that has any."""
    return {name: {*keys} for name, node in world.nodes.items() if (keys := node.machine.ssh_account.keys)}


async def write_user(world: World, request: WriteUser) -> tuple[SshAccountView, ...]:
    await world.ask("m1", request, to="people")
    return await world.ask("m1", CheckSshAccounts(), to="people")


async def set_role(world: World, name: str, role: Role) -> None:
    node = (await world.ask("m1", GetNode(name))).node
    await world.ask("m1", UpdateNode(node.id, node.version, evolve(node.spec, desired_role=role)))
    await world.converge(within_s=60)


async def follow_roles(world: World) -> None:
    await world.boot(managers=3, workers=1)
    accounts = await write_user(world, WriteUser("anna", ssh_keys=(f"{A} laptop",)))
    assert accounts == tuple(map(SshAccountView, ("m1", "m2", "m3")))
    assert read_keys(world) == {"m1": {A}, "m2": {A}, "m3": {A}}
    await set_role(world, "w1", Role.MANAGER)
    await set_role(world, "m3", Role.WORKER)
    assert read_keys(world) == {"m1": {A}, "m2": {A}, "w1": {A}}

    await world.stop("m2")
    assert read_keys(world)["m2"] == {A}, "a restart does not lock anybody out"
    await world.ask("m1", RemoveUsers(("anna",)), to="people")
    accounts = await write_user(world, WriteUser("bob", ssh_keys=(B,)))
    assert [account.node for account in accounts if not account.has_answered] == ["m2"]
    world.start("m2")
    await world.converge(within_s=60)
    assert read_keys(world) == {"m1": {B}, "m2": {B}, "w1": {B}}
    await world.leave("m2")
    assert read_keys(world) == {"m1": {B}, "w1": {B}}


def test_keys_are_on_exactly_the_managers() -> None:
    assert_no_violations("1", follow_roles)


async def restart_without_quorum(world: World) -> None:
    await world.boot(managers=3, workers=0)
    await write_user(world, WriteUser("anna", ssh_keys=(A,)))
    await write_user(world, WriteUser("anna", is_new=False, ssh_keys=(B,), removes_ssh_keys=True))
    for name in ("m2", "m1", "m3"):
        await world.crash(name)
    world.start("m2")
    await trio.sleep(20)
    assert read_keys(world)["m2"] == {B}
    world.start("m1")
    world.start("m3")
    await world.converge(within_s=90)


def test_manager_that_starts_with_an_outdated_state_leaves_its_keys_alone() -> None:
    assert_no_violations("1", restart_without_quorum)


async def change_keys(world: World) -> None:
    await world.boot(managers=1, workers=0)
    deployer = await log_in(world, "anna", UserRole.DEPLOYER, "shop")
    change = WriteUser("anna", is_new=False)
    for request, expected in (
        (evolve(change, ssh_keys=(A,)), {A}),
        (evolve(change, ssh_keys=(B,)), {A, B}),
        (evolve(change, stacks=("blog",)), {A, B}),
        (evolve(change, ssh_keys=(B,), removes_ssh_keys=True), {B}),
    ):
        await write_user(world, request)
        assert read_keys(world) == {"m1": expected}
    async with deployer.link() as link:
        for request in (evolve(change, ssh_keys=(A,)), CheckSshAccounts()):
            with pytest.raises(SwarmError, match="admin"):
                await link.ask(request, timeout_s=10)
    await write_user(world, evolve(change, revokes=True, ssh_keys=(A,)))
    assert read_keys(world) == {"m1": {A}}
    await write_user(world, evolve(change, revokes=True))
    assert read_keys(world) == {}


def test_only_admins_change_keys_and_a_revocation_removes_them() -> None:
    assert_no_violations("1", change_keys)


async def restore_removed_user(world: World) -> None:
    await world.boot(managers=1, workers=0)
    await write_user(world, WriteUser("anna", ssh_keys=(A,)))
    await write_user(world, WriteUser("bob", ssh_keys=(B,)))
    backup = await world.backup("m1")
    await world.ask("m1", RemoveUsers(("bob",)), to="people")
    await world.crash("m1")
    world.replace("m1")
    await world.restore("m1", backup)
    world.start("m1")
    await world.converge(within_s=30, stays_s=1)
    assert read_keys(world) == {}
    await write_user(world, WriteUser("anna", is_new=False, ssh_keys=(B,)))
    assert read_keys(world) == {"m1": {B}}, "her former key may have been stolen since the backup"


def test_restore_brings_back_no_key() -> None:
    assert_no_violations("1", restore_removed_user)


async def report_problems(world: World) -> None:
    async def examine() -> list[tuple[str, bool]]:
        async with world.stream("m1", ExamineCluster(), to="doctor") as items:
            findings = [item async for item in items][-1].findings
        return [(finding.node, finding.is_suggestion) for finding in findings if "SSH" in finding.text]

    await world.boot(managers=3, workers=0)
    m1, m2, m3 = (node.machine.ssh_account for node in world.nodes.values())
    m2.write_error, m3.server_problem = "the disk is full", SshAccountProblem("sshd refuses it", "fix")
    assert await examine() == [], "nobody has a key"
    accounts = await write_user(world, WriteUser("anna", ssh_keys=(A,)))
    assert [account.problem for account in accounts] == [None, SshAccountProblem(m2.write_error), m3.server_problem]
    assert await examine() == [("m2", True), ("m3", True)]
    m1.server_problem = m3.server_problem
    assert await examine() == [("m1", False), ("m2", False), ("m3", False)]
    m2.write_error = ""
    await trio.sleep(61)
    assert read_keys(world)["m2"] == {A}
    m2.write_error = "the disk is read-only"
    await world.ask("m1", RemoveUsers(("anna",)), to="people")
    assert await examine() == [("m2", True)], "the last key is still there"


def test_problems_are_reported_and_writes_are_retried() -> None:
    assert_no_violations("1", report_problems)
