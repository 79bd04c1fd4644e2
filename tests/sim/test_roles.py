"""Stories with a plot about who is a manager: promotions, demotions, members of Raft, certificates, addresses."""

from __future__ import annotations

import gc
import json

import pytest
import trio
from attrs import evolve

from swarm.actors.store.messages import ProposeChanges
from swarm.actors.store.store import StoreActor
from swarm.ca.certificates import serial_of, validity_of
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
    begun,
    change,
    change_node,
    holds,
    holds_for_clients,
    leader_of,
    manager_of,
    spec_of,
)


def test_everybody_is_promoted_and_demoted_again() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 2, 4)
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

    holds_for_clients("roles", story)


@pytest.mark.parametrize("least", [2, 1, 0])
def test_promote_and_demote_storms_lose_no_node(least: int) -> None:
    """Nodes knew only managers that had been demoted since, and stayed DOWN for good."""
    refused = 0

    async def story(world: World) -> None:
        nonlocal refused
        await begun(world, 3, 2, 4)
        for _ in range(60):
            await trio.sleep(world.entropy.uniform(0.0, 1.5))
            name = tuple(world.nodes)[world.entropy.integer(0, 4)]
            managers = sum(one.spec.desired_role is Role.MANAGER for one in world.checkers.store.nodes())
            try:
                node = (await world.ask(manager_of(world), GetNode(name))).node
                role = Role.MANAGER if node.spec.desired_role is Role.WORKER else Role.WORKER
                if role is Role.WORKER and managers <= least:
                    continue
                spec = evolve(node.spec, desired_role=role)
                await world.ask(manager_of(world), UpdateNode(node.id, node.version, spec))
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
        holds(f"storm {seed}", story)
    assert refused or least


def test_a_node_that_was_cut_off_finds_a_manager_that_was_demoted_and_promoted_again() -> None:
    """It dialled only the managers that it was told of last, and was lost for good."""

    async def move(world: World, source: str, target: str) -> None:
        await change_node(world, target, desired_role=Role.MANAGER)
        await trio.sleep(10)
        await change_node(world, source, desired_role=Role.WORKER)
        await trio.sleep(20)

    async def story(world: World) -> None:
        await begun(world, 1, 2, 2)
        await move(world, "m1", "w2")
        await world.converge(60)
        for other in ("m1", "w2"):
            world.network.block("w1", other)
            world.network.block(other, "w1")
        await move(world, "w2", "m1")
        assert leader_of(world) == "m1"
        world.network.heal()
        await world.converge(60)

    holds("cut off", story)


def test_managers_that_move_on_from_node_to_node_are_followed_by_all() -> None:
    """A node that was between two sessions came back to managers that were gone, and had never heard of the next ones."""

    async def story(world: World) -> None:
        await begun(world, 1, 8, 4)
        for _ in range(30):
            for role in (Role.MANAGER, Role.WORKER):
                await trio.sleep(world.entropy.uniform(0.0, 1.5))
                others = [node for node in world.checkers.store.nodes() if node.spec.desired_role is not role]
                node = others[world.entropy.integer(0, len(others) - 1)]
                try:
                    spec = evolve(node.spec, desired_role=role)
                    await world.ask(manager_of(world), UpdateNode(node.id, node.version, spec))
                except SwarmError as error:  # NOT_LEADER: the manager that was asked has just become a worker
                    assert error.code in (ErrorCode.PRECONDITION, ErrorCode.OUT_OF_DATE, ErrorCode.NOT_LEADER)
        await world.converge(120)

    for seed in range(6):
        holds(f"moving {seed}", story)


def test_the_leader_is_demoted_at_once_while_others_have_been_managers_for_long() -> None:
    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        await trio.sleep(10)
        leader = leader_of(world)
        id = (await world.ask(leader, GetNode(leader))).node.id
        began = trio.current_time()
        await change_node(world, leader, desired_role=Role.WORKER)
        while next(node for node in world.checkers.store.nodes() if node.id == id).role is Role.MANAGER:
            await trio.sleep(0.1)
        assert trio.current_time() - began < 2

    holds("demoted leader", story)


def test_a_demoted_manager_lets_go_of_the_clusters_state() -> None:
    """It kept the whole store of its time as a manager for as long as it was a worker. Its disk is not to keep it either."""

    def stores() -> int:
        gc.collect()
        return sum(type(found) is StoreActor for found in gc.get_objects())

    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        before = stores()
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await trio.sleep(15)
        machine = world.nodes["w1"].machine
        assert stores() == before + 1 and "raft/data.key" in machine.files and machine.log.entries
        await change_node(world, "w1", desired_role=Role.WORKER)
        await trio.sleep(15)
        assert stores() == before
        assert "raft/data.key" not in machine.files and not machine.log.entries

    holds("demoted", story)


def test_a_node_dies_at_the_moment_in_which_it_becomes_a_member() -> None:
    """Seed 1 with --nodes 1,3 at 79ea673: its number was on disk before anything was in its log, and it never started again."""

    async def story(world: World) -> None:
        await begun(world, 1, 2, 2)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        files = world.nodes["w1"].machine.files
        while not json.loads(files["node.json"])["raft_id"]:
            await trio.sleep(0.0002)
        await world.crash("w1")
        world.start("w1")
        await world.converge(120)

    holds("birth", story)


@pytest.mark.parametrize("after_s", [0.002, 0.005, 0.01, 0.02, 0.05])
def test_a_node_dies_while_it_becomes_a_manager(after_s: float) -> None:
    async def story(world: World) -> None:
        await begun(world, 1, 2, 2)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        while world.nodes["w1"].actor("node/manager/listener") is None:
            await trio.sleep(0.0002)
        await trio.sleep(after_s)
        await world.crash("w1")
        world.start("w1")
        await world.converge(120)

    holds("birth", story)


def test_a_member_that_was_taken_out_before_it_had_a_log_joins_again() -> None:
    """Seed 2063: it has nobody to ask for a vote, so nobody told it, and it waited for a leader for good."""

    async def story(world: World) -> None:
        await begun(world, 1, 2, 2)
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

    holds("untold", story)


def test_a_manager_whose_machine_has_moved_tells_the_others_where_it_is() -> None:
    """With an address that nobody had typed it came back under the old one, and heard no leader for good."""

    async def story(world: World) -> None:
        await begun(world, 3, 2, 4)
        node = world.nodes["m3"]
        member = json.loads(node.machine.files["node.json"])["raft_id"]
        await world.stop("m3")
        file = json.loads(node.machine.files["node.json"])
        node.machine.files["node.json"] = json.dumps({**file, "advertise": "elsewhere:4242"}).encode()
        world.start("m3")
        await node.ready.wait()
        assert json.loads(node.machine.files["node.json"])["advertise"] == node.machine.address

        front = node.actor("node/node")
        front._node.file = evolve(front._node.file, advertise="elsewhere:4242")  # as if it had moved while it ran
        for other in ("m1", "m2"):
            world.network.block("m3", other)
            world.network.block(other, "m3")
        await trio.sleep(60)
        world.network.heal()
        await world.converge(60)
        file = json.loads(node.machine.files["node.json"])
        assert (file["advertise"], file["raft_id"]) == (node.machine.address, member)

    holds("moved", story)


def test_a_cluster_that_slept_for_months_goes_on_by_itself() -> None:
    """Virtual machines that were suspended together: wall clocks jump past every certificate's end, timers know nothing of it."""

    async def story(world: World) -> None:
        await begun(world, 3, 2, 4)
        patient = evolve(spec_of(4), replace_after_s=300)  # renewing takes up to two minutes
        await change(world, patient)
        await world.converge(60)
        running = world.running()
        for node in world.nodes.values():
            node.machine.clock.skew_s += 100 * 86400.0
        await trio.sleep(120)
        assert world.running() == running
        await change(world, evolve(patient, mode=Replicated(6)))
        await world.converge(60)

    holds("asleep", story)


def test_every_node_is_on_record_with_its_certificate_the_founder_and_a_restored_manager_too() -> None:
    """Without its end, the node would stay in the list of the removed for ever."""

    async def recorded(world: World) -> None:
        for name in ("m1", "w1"):
            files, node = world.nodes[name].machine.files, (await world.ask("m1", GetNode(name))).node
            certificate = decode_identity(files["pki/node.pem"], files["pki/roots.pem"]).certificate_pem
            assert node.certificate_serial == serial_of(certificate)
            assert node.certificate_expires_at == validity_of(certificate).not_after

    async def story(world: World) -> None:
        await begun(world, 1, 1, 1)
        await recorded(world)
        backup = await world.backup("m1")
        await world.crash("m1")
        world.replace("m1")
        await world.restore("m1", backup)
        world.start("m1")
        await world.converge(60)
        await recorded(world)

    holds("records", story)


def test_secrets_and_configs_reach_a_new_manager_and_one_that_is_made_from_a_backup() -> None:
    """By the log, by a snapshot and by a backup; the largest that there may be."""
    files = [
        ClusterFile(kind, "big", FileNumber(number), bytes((number,)) * FILE_BYTES_MAX[kind])
        for kind in FileKind
        for number in (1, 2)
    ]

    def held(world: World, name: str) -> dict[str, bytes]:
        view = world.nodes[name].actor("node/manager/store").view()
        return {file.id: file.data for file in view.files.all()}

    async def story(world: World) -> None:
        await begun(world, 1, 1, 1)
        await world.compact_often(5, 1)
        groups = tuple((Create(file),) for file in files)
        store = world.nodes["m1"].actor("node/manager/store").ref
        await store.ask(ProposeChanges(groups), timeout_s=60)
        wanted = {file.id: file.data for file in files[1::2]}  # the old ones are not used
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

    holds("files", story)
