"""Tests scripted scenarios with full or hanging disks, and with daemons that are killed between two writes."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.states import Role
from swarm.ports.storage.files import StateDirError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.disk import SimFiles
from swarm.testing.world import World
from swarm.wire.messages.control import GetNode, UpdateNode
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.scenario_helpers import (
    assert_linearizable,
    assert_no_violations,
    boot_with_web_service,
    change_node,
    get_leader_name,
    make_web_spec,
    update_web_service,
)


def test_leader_with_full_disk_is_replaced() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 4)
        old = get_leader_name(world)
        world.nodes[old].machine.fill_disk(full=True)
        await update_web_service(world, make_web_spec(6))
        await trio.sleep(15)
        assert get_leader_name(world) != old
        world.nodes[old].machine.fill_disk(full=False)
        await world.converge(120)

    assert_linearizable("disk", story)


def test_write_without_quorum_of_disks_times_out_with_clear_error() -> None:
    """Regression test: the error used to be `node/manager/store did not answer ProposeChanges in time`."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 2, 1, 1)
        other = next(name for name in ("m1", "m2") if name != get_leader_name(world))
        node = (await world.ask("m1", GetNode("w1"))).node
        world.nodes[other].machine.fill_disk(full=True)
        with pytest.raises(SwarmError, match="too few managers wrote the change") as caught:
            await world.ask(
                get_leader_name(world), UpdateNode(node.id, node.version, evolve(node.spec, labels={"a": "b"}))
            )
        assert caught.value.code is ErrorCode.TIMEOUT
        world.nodes[other].machine.fill_disk(full=False)
        await world.converge(60)

    assert_linearizable("two disks", story)


def test_error_names_the_full_disk_of_the_only_manager() -> None:
    """Regression test: every write failed after 20 s with `too few managers have written the change`."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        node = (await world.ask("m1", GetNode("w1"))).node
        change = UpdateNode(node.id, node.version, evolve(node.spec, labels={"a": "b"}))
        world.nodes["m1"].machine.fill_disk(full=True)
        began = trio.current_time()
        with pytest.raises(SwarmError, match=r"No space left.* may still take effect"):
            await world.ask("m1", change)
        assert trio.current_time() - began < 3, "the first refusal took 20 s"
        began = trio.current_time()
        with pytest.raises(SwarmError, match=r"the only manager cannot write to its disk: .*No space left"):
            await world.ask("m1", change)
        assert trio.current_time() - began < 1
        world.nodes["m1"].machine.fill_disk(full=False)
        await trio.sleep(20)
        await world.converge(60)

    assert_linearizable("one disk", story)


@pytest.mark.parametrize("room", [2, 3, 4])
def test_full_disk_only_delays_a_promotion(room: int) -> None:
    """This holds however long the disk stays full. Each attempt used to add another Raft member because the data key
    could not be written.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        node, written = world.nodes["w1"], list[str]()

        class Filling(dict[str, bytes]):
            def __setitem__(self, name: str, data: bytes) -> None:
                super().__setitem__(name, data)
                written.append(name)
                if len(written) == room:
                    node.machine.fill_disk(full=True)

        node.machine.files = Filling(node.machine.files)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await trio.sleep(20)
        assert node.machine.is_full and node.exits == 0
        assert world.leader is not None and world.leader.raft is not None
        assert len(world.leader.raft.membership.members) == 3
        node.machine.files = dict(node.machine.files)
        node.machine.fill_disk(full=False)
        await world.converge(60)

    assert_no_violations("promotion", story)


def test_demoted_node_restarted_with_full_disk_recovers() -> None:
    """Regression test: its Raft member ID was still on disk, so it never started again, even after space was freed."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        node = world.nodes["w1"]
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await world.converge(60)
        node.machine.fill_disk(full=True)
        await change_node(world, "w1", desired_role=Role.WORKER)
        await trio.sleep(15)
        await world.stop("w1")
        world.start("w1")
        await trio.sleep(15)
        assert "disk is full" in node.waiting
        node.machine.fill_disk(full=False)
        await world.converge(60)

    assert_no_violations("demotion", story)


def test_leader_with_hanging_disk_is_replaced() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 2, 4)
        victim = get_leader_name(world)
        disk = world.nodes[victim].machine.log
        usual, disk.latency_s = disk.latency_s, 40.0
        began = trio.current_time()
        await update_web_service(world, make_web_spec(6))
        assert trio.current_time() - began < 20, "another one leads, and its operators do not have to know"
        notes = (await world.ask(victim, GetNodeStatus(), to="node")).notes
        assert any("has not completed" in note for note in notes)
        disk.latency_s = usual
        await world.converge(90)

    assert_linearizable("hanging disk", story)


def test_full_disk_at_any_write_of_a_role_change_does_not_stop_the_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a worker that was being promoted exited, and a former manager kept its member ID without its log
    and never started again.
    """
    write = SimFiles.write
    left, full_until = 0, 0.0

    def refusing(self: SimFiles, name: str, data: bytes, *, mode: int = 0o600) -> None:
        nonlocal left, full_until
        if self.machine.name == "w1":
            left -= 1
            full_until = trio.current_time() + 8 if not left else full_until
            if trio.current_time() < full_until:
                raise StateDirError(ErrorCode.UNAVAILABLE, f"{name} cannot be written: the disk is full")
        write(self, name, data, mode=mode)

    monkeypatch.setattr(SimFiles, "write", refusing)

    async def story(world: World) -> None:
        nonlocal left
        await world.boot(1, 1)
        left = number
        for role in (Role.MANAGER, Role.WORKER):
            await change_node(world, "w1", desired_role=role)
            await world.converge(60, stays_s=1)
        assert not world.nodes["w1"].exits

    for number in range(1, 100):
        left, full_until = 0, 0.0
        assert_no_violations(f"full from write {number} on", story)
        if left > 0:
            assert number > 8, "two changes of role take more"
            return


def test_daemon_killed_after_any_file_change_recovers(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node joins, is promoted, and is demoted again. A member ID without a log used to be treated as permanent data
    loss.
    """
    write, remove = SimFiles.write, SimFiles.remove
    killed, left = trio.Event(), 0

    def count(files: SimFiles) -> None:
        nonlocal left
        if files.machine.name != "w1" or files.life.revoked or killed.is_set():
            return
        left -= 1
        if not left:
            files.life.revoked = True
            killed.set()

    def counted_write(self: SimFiles, name: str, data: bytes, *, mode: int = 0o600) -> None:
        write(self, name, data, mode=mode)
        count(self)

    def counted_remove(self: SimFiles, name: str) -> None:
        remove(self, name)
        count(self)

    monkeypatch.setattr(SimFiles, "write", counted_write)
    monkeypatch.setattr(SimFiles, "remove", counted_remove)

    async def start_again(world: World) -> None:
        await killed.wait()
        await world.crash("w1")
        world.start("w1")

    async def story(world: World) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(start_again, world)
            await world.boot(1, 1)
            for role in (Role.MANAGER, Role.WORKER):
                await change_node(world, "w1", desired_role=role)
                await world.converge(60, stays_s=1)
            assert not world.nodes["w1"].exits
            nursery.cancel_scope.cancel()

    for number in range(1, 100):
        killed, left = trio.Event(), number
        assert_no_violations(f"killed after change {number}", story)
        if not killed.is_set():
            assert number > 15, "joining and two changes of role take more"
            return
