"""`swarm doctor` in a simulated cluster: the leader asks every node, whichever manager that is linked to."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.doctor.examiner import ACTOR, LOCKED_MAX
from swarm.actors.doctor.service_probes import SETTLED_S
from swarm.model.addresses.published_ports import mesh_address
from swarm.model.ids import NodeId
from swarm.model.specs import Port, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import PublishMode, Role
from swarm.plan.doctor.facts import Check, KernelTable, MachineFacts, TableName
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import draw_faults, heal, manager
from swarm.testing.sim.images import sharing_images
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, ListNodes, UpdateNode
from swarm.wire.messages.doctor import Examination, ExamineCluster, ExamineNode, WaitsForKey
from swarm.wire.messages.node import NodeStatusView
from swarm.wire.routing.links import open_links
from tests.sim.intruder import Deaf
from tests.sim.plants.images import deploy
from tests.sim.storm.locking import set_autolock


async def examine(world: World, through: str, node: str = "") -> Examination:
    """The result of an examination that an operator asked for at this manager."""
    async with world.stream(through, ExamineCluster(node), to="doctor") as inlet:
        items = [item async for item in inlet]
    *steps, result = items
    assert result.is_done and not any(step.is_done for step in steps)
    assert all(step.answered <= step.nodes for step in steps)
    assert result.nodes == (1 if node else len(world.nodes))
    return result


def found(result: Examination) -> set[tuple[str, str]]:
    return {(finding.node, finding.check) for finding in result.findings}


def test_any_manager_finds_what_is_wrong_on_any_node() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        await world.converge(within_s=60)
        for name in ("m1", "m2", "m3"):
            result = await examine(world, name)
            assert (result.nodes, result.findings) == (5, ())
        full = KernelTable(TableName.CONNECTIONS, 100, 100)
        world.nodes["w1"].machine.facts = MachineFacts(tables=(full,))
        world.nodes["w2"].machine.clock.skew_s = 30.0
        assert found(await examine(world, "m2")) == {("w1", Check.KERNEL_TABLE), ("w2", Check.CLOCK)}
        assert found(await examine(world, "m3", "w1")) == {("w1", Check.KERNEL_TABLE)}

    assert run_world("doctor", story).violations == []


def test_a_log_that_takes_no_change_is_found() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(within_s=60)
        world.nodes["m1"].machine.fill_disk(full=True)
        assert Check.LOG in {finding.check for finding in (await examine(world, "m1")).findings}
        world.nodes["m1"].machine.fill_disk(full=False)
        await world.converge(within_s=60)

    assert run_world("doctor", story).violations == []


def test_a_way_that_is_closed_is_found_at_the_node_that_closes_it() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        ports = (Port(target=80, published=8080, mode=PublishMode.INGRESS),)
        web = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), Replicated(2), ports=ports)
        await world.ask("m1", CreateService(web))
        await world.converge(within_s=60)
        await trio.sleep(SETTLED_S + 1)
        for node in world.nodes.values():
            node.machine.facts = MachineFacts(has_mesh=True)
        result = await examine(world, "m1")
        assert (result.findings, result.pairs_tried, result.pairs) == ((), 10, 10)
        assert result.ports_tried == 1 and result.write_s > 0

        numbers = {view.node.description.hostname: view.node.number for view in await world.ask("m1", ListNodes())}
        assert all(numbers.values())
        for name, node in world.nodes.items():
            others = [other for other in numbers if name != other and "w1" in (name, other)]
            node.machine.passing = {mesh_address(numbers[other], numbers[name]): 0 for other in others}
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.on, len(finding.peers)) == (Check.PACKETS, "w1", 4)
        assert (await examine(world, "m2", "w2")).findings[0].check == Check.PACKETS, "it names w1"

        for node in world.nodes.values():
            node.machine.facts = MachineFacts(networks=(1,))
        assert (await examine(world, "m2")).findings == ()
        for name, node in world.nodes.items():
            node.machine.unheard = frozenset(
                numbers[other] for other in numbers if name != other and "w2" in (name, other)
            )
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.on, len(finding.peers)) == (Check.PACKETS, "w2", 4)

    assert run_world("doctor and the ways", story).violations == []


def test_a_port_that_is_closed_at_one_node_is_found_there() -> None:
    """Its rules and devices look right, which is all that the node itself can tell."""

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        ports = (Port(target=80, published=8080, mode=PublishMode.INGRESS),)
        await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), ports=ports)))
        await world.converge(within_s=60)
        await trio.sleep(SETTLED_S + 1)
        world.network.closed.add("w1:8080")
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.node) == (Check.PUBLISHED_PORT, "w1") and "8080" in finding.text
        assert (await examine(world, "m2", "m1")).findings == ()

    assert run_world("doctor and a dead port", story).violations == []


def test_a_closed_port_for_images_is_found_at_a_node_that_has_some() -> None:
    async def story(world: World) -> None:
        world.executors = sharing_images(world)
        await world.boot(managers=3, workers=1)
        await world.converge(within_s=60)
        await deploy(world, 1)
        await world.converge(within_s=60)
        assert (await examine(world, "m2")).findings == ()
        nodes = [view.node.description for view in await world.ask("m1", ListNodes())]
        name = next(node.hostname for node in nodes if node.images)
        world.network.closed.add(f"{name}:4243")
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.on, finding.is_suggestion) == (Check.TRANSFER_PORT, name, True)
        assert finding.remedy.startswith("iptables -I INPUT -p tcp --dport 4243 -s ")

    assert run_world("doctor and the port for images", story).violations == []


def test_a_manager_that_others_cannot_connect_to_is_found() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        await world.converge(within_s=60)
        leader = world.leader
        assert leader is not None
        lonely = next(name for name in ("m1", "m2", "m3") if name != leader.name)
        for name in ("w1", "w2"):
            world.network.block(name, lonely)
        await trio.sleep(30)  # those that were connected there look for another manager
        (finding,) = (await examine(world, leader.name)).findings
        assert (finding.check, finding.on, finding.peers) == (Check.MANAGER_PORT, lonely, ("w1", "w2"))

    assert run_world("doctor and a lonely manager", story).violations == []


def test_a_change_of_roles_is_no_problem() -> None:
    """The nodes connect again with their new certificates, and become voters one after the other."""

    async def story(world: World) -> None:
        await world.boot(managers=1, workers=2)
        await world.converge(within_s=60)
        assert all(finding.is_suggestion for finding in (await examine(world, "m1")).findings)
        for view in await world.ask("m1", ListNodes()):
            spec = evolve(view.node.spec, desired_role=Role.MANAGER)
            await world.ask("m1", UpdateNode(view.node.id, view.node.version, spec))
        for _ in range(6):
            assert (await examine(world, "m1")).findings == ()
            await trio.sleep(0.3)

    assert run_world("doctor and new managers", story).violations == []


def test_nodes_that_are_down_are_named_and_not_waited_for() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await world.converge(within_s=60)
        leader = world.leader
        assert leader is not None
        lost = next(name for name in ("m1", "m2", "m3") if name != leader.name)
        await world.crash(lost)
        await world.crash("w1")
        await trio.sleep(60)
        began = trio.current_time()
        result = await examine(world, leader.name)
        assert trio.current_time() - began < 5
        assert found(result) == {("", Check.MANAGERS), (lost, Check.STATE), ("w1", Check.STATE)}

    assert run_world("doctor and the dead", story).violations == []


def test_a_node_that_hangs_costs_its_own_time_limit() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=2)
        await world.converge(within_s=60)

        async def hang(state: object) -> MachineFacts:
            await trio.sleep_forever()
            raise AssertionError

        ports = world.nodes["w1"].ports
        assert ports is not None
        ports.check_machine = hang  # type: ignore[method-assign]
        assert ("w1", Check.DISK_ROOM) in found(await examine(world, "m1"))

    assert run_world("doctor and a hanging disk", story).violations == []


def test_a_node_of_an_older_version_is_named() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await world.converge(within_s=60)
        examiner = world.nodes["w1"].actor(f"node/{ACTOR}")

        async def refuse() -> NodeStatusView:
            raise SwarmError(ErrorCode.INVALID, "no message 'examiner.examine' is known here")

        examiner._read_status = refuse
        result = await examine(world, "m2")
        assert found(result) == {("w1", Check.VERSION)}
        assert "too old" in result.findings[0].text

    assert run_world("doctor and an old node", story).violations == []


def test_a_second_operator_learns_what_the_command_waits_for() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(within_s=60)
        waited: list[bool] = []

        async def ask() -> None:
            async with world.stream("m1", ExamineCluster(), to="doctor") as inlet:
                items = [item async for item in inlet]
            assert items[-1].is_done
            waited.append(any(item.nodes == 0 for item in items))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            nursery.start_soon(ask)
        assert waited == [False, True]

    assert run_world("doctor for two", story).violations == []


def test_a_name_that_nobody_has_is_refused() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        try:
            await examine(world, "m1", "nobody")
        except SwarmError as error:
            assert error.code is ErrorCode.NOT_FOUND
        else:
            raise AssertionError("it was examined")

    assert run_world("doctor of nobody", story).violations == []


@pytest.mark.parametrize("seed", ["1", "2"])
def test_examinations_do_no_harm_while_machines_and_the_network_fail(seed: str) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=3)

        async def ask_again_and_again() -> None:
            while True:
                await trio.sleep(world.entropy.uniform(0.1, 5.0))
                try:
                    with trio.move_on_after(world.entropy.uniform(0.1, 20.0)):  # operators lose patience, too
                        async with world.stream(manager(world), ExamineCluster(), to="doctor") as inlet:
                            async for item in inlet:
                                world.checkers.probe("examined" if item.is_done else "step")
                except SwarmError as error:
                    world.checkers.probe(f"refused {error.code.value}")

        with trio.move_on_after(120.0):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(draw_faults, world)
                nursery.start_soon(ask_again_and_again)
        await heal(world)
        await world.converge(within_s=240)
        assert (await examine(world, manager(world))).nodes == len(world.nodes)

    outcome = run_world(f"doctor in a storm {seed}", story)
    assert outcome.violations == []
    assert outcome.probes["examined"] > 0


def test_a_manager_that_waits_for_its_key_is_found_to_be_locked() -> None:
    """Others only know that it does not answer, so it tells them why, and each of them passes that on."""

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        leader = world.leader
        assert leader is not None
        first, second = (name for name in ("m1", "m2", "m3") if name != leader.name)
        world.nodes[first].on_locked = world.nodes[second].on_locked = lambda node: None  # nobody is there
        await world.crash(first)
        await trio.sleep(60)
        assert "is down" in (await examine(world, leader.name, first)).findings[0].text
        world.start(first)
        await trio.sleep(3)
        result = await examine(world, leader.name)
        assert {(finding.on, finding.remedy) for finding in result.findings} == {(first, "swarm unlock")}
        assert found(result) == {("", Check.MANAGERS), (first, Check.STATE)}

        await world.crash(second)
        world.start(second)
        await trio.sleep(3)
        alone = await world.ask(leader.name, ExamineNode(), to=ACTOR)
        assert set(alone.locked) == {world.nodes[first].node_id, world.nodes[second].node_id}
        for name in (first, second):
            await world.key_keepers.open(world.nodes[name])
        await world.converge(60)
        assert (await examine(world, leader.name)).findings == ()

    assert run_world("doctor and the locked", story).violations == []


def test_strangers_claims_of_locked_managers_are_limited_and_count_for_managers_alone() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(60)
        worker = world.nodes["w1"]
        assert worker.ports is not None
        async with (
            worker.ports.open_net() as net,
            open_links(net, Deaf(), clock=SimClock(), entropy=SeededEntropy("strange")) as links,
        ):
            link = await links.dial(world.nodes["m1"].machine.address, anonymous=True, timeout_s=10)
            for number in range(2 * LOCKED_MAX):
                await link.ref(ACTOR).tell(WaitsForKey(NodeId(f"{number:0>25}")))
            await link.ref(ACTOR).tell(WaitsForKey(NodeId("x" * 10_000)))
            await link.ref(ACTOR).tell(WaitsForKey(worker.node_id))
            link.close("done")
        assert (await world.ask("m1", ExamineNode(), to=ACTOR)).locked == ()
        examiner = world.nodes["m1"].actor(f"node/{ACTOR}")
        assert len(examiner._locked) <= LOCKED_MAX

    assert run_world("doctor and strangers", story).violations == []
