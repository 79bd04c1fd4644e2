"""Tests manager roles in scripted scenarios: promotions, demotions, Raft membership, certificates, and addresses."""

from __future__ import annotations

import gc
import json

import pytest
import trio
from attrs import evolve

from swarm.actors.store.messages import ProposeChanges
from swarm.actors.store.store import StoreActor
from swarm.ca.certificates import parse_serial, parse_validity
from swarm.ca.key_files import decode_identity
from swarm.model.changes import Create
from swarm.model.ids import FileNumber
from swarm.model.objects import ClusterFile
from swarm.model.rules.secret_rules import FILE_BYTES_MAX
from swarm.model.specs import Replicated
from swarm.model.states import FileKind, Role
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import GetNode, UpdateNode
from tests.sim.scenario_helpers import (
    assert_linearizable,
    assert_no_violations,
    boot_with_web_service,
    change_node,
    find_live_manager,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


def test_all_nodes_can_be_promoted_and_demoted_repeatedly() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 4)
        for _ in range(2):
            for name in ("w1", "w2"):
                await change_node(world, name, desired_role=Role.MANAGER)
            await world.converge(60, stays_s=1)
            for name in ("m1", "m2", "m3"):
                await change_node(world, name, desired_role=Role.WORKER)
            await world.converge(120, stays_s=1)
            for name in ("m1", "m2", "m3"):
                await change_node(world, name, desired_role=Role.MANAGER)
            for name in ("w1", "w2"):
                await change_node(world, name, desired_role=Role.WORKER)
            await world.converge(120, stays_s=1)

    assert_linearizable("roles", story)


@pytest.mark.parametrize("least", [2, 1, 0])
def test_promote_and_demote_storms_lose_no_node(least: int) -> None:
    """Regression test: nodes knew only managers that had since been demoted, and stayed DOWN forever."""
    refused = 0

    async def story(world: World) -> None:
        nonlocal refused
        await boot_with_web_service(world, 3, 2, 4)
        for _ in range(60):
            await trio.sleep(world.entropy.uniform(0.0, 1.5))
            name = tuple(world.nodes)[world.entropy.integer(0, 4)]
            managers = sum(one.spec.desired_role is Role.MANAGER for one in world.checkers.store.nodes())
            try:
                node = (await world.ask(find_live_manager(world), GetNode(name))).node
                role = Role.MANAGER if node.spec.desired_role is Role.WORKER else Role.WORKER
                if role is Role.WORKER and managers <= least:
                    continue
                spec = evolve(node.spec, desired_role=role)
                await world.ask(find_live_manager(world), UpdateNode(node.id, node.version, spec))
            except SwarmError as error:
                assert error.code in (
                    ErrorCode.PRECONDITION,
                    ErrorCode.OUT_OF_DATE,
                    ErrorCode.UNAVAILABLE,
                    ErrorCode.NOT_LEADER,
                )
                refused += error.code is ErrorCode.PRECONDITION
            else:
                assert role is Role.MANAGER or managers > 1, "the only manager was to be demoted"
        await world.converge(120)

    for seed in range(4):
        assert_no_violations(f"storm {seed}", story)
    assert refused or least


def test_partitioned_node_finds_manager_that_was_demoted_and_promoted_again() -> None:
    """Regression test: the node dialed only the managers that it had last been told about, and was lost forever."""

    async def move(world: World, source: str, target: str) -> None:
        await change_node(world, target, desired_role=Role.MANAGER)
        await trio.sleep(10)
        await change_node(world, source, desired_role=Role.WORKER)
        await trio.sleep(20)

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 2, 2)
        await move(world, "m1", "w2")
        await world.converge(60)
        for other in ("m1", "w2"):
            world.network.block("w1", other)
            world.network.block(other, "w1")
        await move(world, "w2", "m1")
        assert get_leader_name(world) == "m1"
        world.network.heal()
        await world.converge(60)

    assert_no_violations("cut off", story)


def test_all_nodes_follow_as_the_manager_role_moves_between_nodes() -> None:
    """Regression test: a node that was between two sessions returned to managers that were gone, and had never heard of
    their successors.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 8, 4)
        for _ in range(30):
            for role in (Role.MANAGER, Role.WORKER):
                await trio.sleep(world.entropy.uniform(0.0, 1.5))
                others = [node for node in world.checkers.store.nodes() if node.spec.desired_role is not role]
                node = others[world.entropy.integer(0, len(others) - 1)]
                try:
                    spec = evolve(node.spec, desired_role=role)
                    await world.ask(find_live_manager(world), UpdateNode(node.id, node.version, spec))
                # NOT_LEADER: the manager that received the request has just become a worker
                except SwarmError as error:
                    assert error.code in (ErrorCode.PRECONDITION, ErrorCode.OUT_OF_DATE, ErrorCode.NOT_LEADER)
        await world.converge(120)

    for seed in range(6):
        assert_no_violations(f"moving {seed}", story)


def test_leader_is_demoted_promptly_when_other_managers_are_established() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        await trio.sleep(10)
        leader = get_leader_name(world)
        id = (await world.ask(leader, GetNode(leader))).node.id
        began = trio.current_time()
        await change_node(world, leader, desired_role=Role.WORKER)
        while next(node for node in world.checkers.store.nodes() if node.id == id).role is Role.MANAGER:
            await trio.sleep(0.1)
        assert trio.current_time() - began < 2

    assert_no_violations("demoted leader", story)


def test_demoted_manager_releases_cluster_state_from_memory_and_disk() -> None:
    """Regression test: a demoted manager kept its whole store for as long as it was a worker. Its disk must not keep
    the state either.
    """

    def stores() -> int:
        gc.collect()
        return sum(type(found) is StoreActor for found in gc.get_objects())

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        before = stores()
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await trio.sleep(15)
        machine = world.nodes["w1"].machine
        assert stores() == before + 1 and "raft/data.key" in machine.files and machine.log.entries
        await change_node(world, "w1", desired_role=Role.WORKER)
        await trio.sleep(15)
        assert stores() == before
        assert "raft/data.key" not in machine.files and not machine.log.entries

    assert_no_violations("demoted", story)


def test_node_recovers_from_crash_right_after_becoming_a_raft_member() -> None:
    """Seed 1 with --nodes 1,3 at 79ea673: the Raft ID was persisted while the log was still empty, and the node never
    started again.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 2, 2)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        files = world.nodes["w1"].machine.files
        while not json.loads(files["node.json"])["raft_id"]:
            await trio.sleep(0.0002)
        await world.crash("w1")
        world.start("w1")
        await world.converge(120)

    assert_no_violations("birth", story)


@pytest.mark.parametrize("after_s", [0.002, 0.005, 0.01, 0.02, 0.05])
def test_node_recovers_from_crash_during_promotion(after_s: float) -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 2, 2)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        while world.nodes["w1"].find_actor("node/manager/listener") is None:
            await trio.sleep(0.0002)
        await trio.sleep(after_s)
        await world.crash("w1")
        world.start("w1")
        await world.converge(120)

    assert_no_violations("birth", story)


def test_member_removed_before_it_had_a_log_rejoins() -> None:
    """Seed 2063: the member had no peers to request votes from, so it never learned of its removal and waited for a
    leader forever.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 2, 2)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        files = world.nodes["w1"].machine.files
        while not json.loads(files["node.json"])["raft_id"]:
            await trio.sleep(0.0002)
        world.network.block("w1", "m1")
        world.network.block("m1", "w1")
        for role in (Role.WORKER, Role.MANAGER):
            await change_node(world, "w1", desired_role=role)
            await trio.sleep(5)
        world.network.heal()
        await world.converge(120)

    assert_no_violations("untold", story)


def test_manager_with_changed_address_advertises_the_new_one() -> None:
    """Regression test: a manager whose address had been auto-detected came back under the old address, and never heard
    from a leader again.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 4)
        node = world.nodes["m3"]
        member = json.loads(node.machine.files["node.json"])["raft_id"]
        await world.stop("m3")
        file = json.loads(node.machine.files["node.json"])
        node.machine.files["node.json"] = json.dumps({**file, "advertise": "elsewhere:4242"}).encode()
        world.start("m3")
        await node.ready.wait()
        assert json.loads(node.machine.files["node.json"])["advertise"] == node.machine.address

        front = node.find_actor("node/node")
        # simulate an address change while the daemon is running
        front._node.file = evolve(front._node.file, advertise="elsewhere:4242")
        for other in ("m1", "m2"):
            world.network.block("m3", other)
            world.network.block(other, "m3")
        await trio.sleep(60)
        world.network.heal()
        await world.converge(60)
        file = json.loads(node.machine.files["node.json"])
        assert (file["advertise"], file["raft_id"]) == (node.machine.address, member)

    assert_no_violations("moved", story)


def test_cluster_suspended_for_months_recovers_by_itself() -> None:
    """When virtual machines are suspended together, their wall clocks jump past every certificate's expiry without
    their timers noticing.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 4)
        patient = evolve(make_web_spec(4), replace_after_s=300)  # renewing takes up to two minutes
        await update_web_service(world, patient)
        await world.converge(60)
        running = world.get_running_task_ids()
        for node in world.nodes.values():
            node.machine.clock.skew_s += 100 * 86400.0
        await trio.sleep(120)
        assert world.get_running_task_ids() == running
        await update_web_service(world, evolve(patient, mode=Replicated(6)))
        await world.converge(60)

    assert_no_violations("asleep", story)


def test_certificates_are_recorded_for_bootstrap_joined_and_restored_nodes() -> None:
    """Without a recorded certificate expiry, a removed node would stay on the list of removed nodes forever."""

    async def recorded(world: World) -> None:
        for name in ("m1", "w1"):
            files, node = world.nodes[name].machine.files, (await world.ask("m1", GetNode(name))).node
            certificate = decode_identity(files["pki/node.pem"], files["pki/roots.pem"]).certificate_pem
            assert node.certificate_serial == parse_serial(certificate)
            assert node.certificate_expires_at == parse_validity(certificate).not_after

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        await recorded(world)
        backup = await world.backup("m1")
        await world.crash("m1")
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.converge(60)
        await recorded(world)

    assert_no_violations("records", story)


def test_secrets_and_configs_reach_promoted_and_restored_managers() -> None:
    """Transfers files of the maximum size through the log, a snapshot, and a backup."""
    files = [
        ClusterFile(kind, "big", FileNumber(number), bytes((number,)) * FILE_BYTES_MAX[kind])
        for kind in FileKind
        for number in (1, 2)
    ]

    def held(world: World, name: str) -> dict[str, bytes]:
        view = world.nodes[name].find_actor("node/manager/store").view()
        return {file.id: file.data for file in view.files.all()}

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        await world.compact_often(5, 1)
        groups = tuple((Create(file),) for file in files)
        store = world.nodes["m1"].find_actor("node/manager/store").ref
        await store.ask(ProposeChanges(groups), timeout_s=60)
        wanted = {file.id: file.data for file in files[1::2]}  # the old versions are unused
        await world.converge(60)
        assert held(world, "m1") == wanted
        snapshot = world.nodes["m1"].machine.log.snapshot
        assert snapshot is not None and sum(map(len, snapshot.chunks)) > sum(map(len, wanted.values()))
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await world.converge(60)
        assert held(world, "w1") == wanted
        await change_node(world, "w1", desired_role=Role.WORKER)
        await world.converge(60)
        backup = await world.backup("m1")
        await world.crash("m1")
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.converge(60)
        assert held(world, "m1") == wanted

    assert_no_violations("files", story)
