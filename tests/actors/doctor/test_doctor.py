"""`swarm doctor` in a simulated cluster: the leader queries every node, whichever manager the node is connected to."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.actors.doctor.examiner import EXAMINER_ACTOR_NAME, LOCKED_NOTICES_MAX
from swarm.actors.doctor.service_probes import PROBED_TASK_AGE_MIN_S
from swarm.model.addresses.published_ports import get_mesh_address
from swarm.model.ids import NodeId
from swarm.model.specs import (
    ContainerSpec,
    Global,
    NetworkAttachment,
    Placement,
    Port,
    ProcessSpec,
    Replicated,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import Availability, PublishMode, Role
from swarm.plan.conditions.rules import RECOVERY_HOLD_S
from swarm.plan.doctor.facts import Check, KernelTable, KernelTableName, MachineFacts
from swarm.plan.firewalls.facts import Denial, Firewall, InboundPort
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import draw_faults, heal, pick_manager
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.sim.images import make_sharing_executors
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, GetNode, ListNodes, UpdateNode
from swarm.wire.messages.doctor import ExaminationProgress, ExamineCluster, ExamineNode, ReportManagerLocked
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.node import NodeStatusView
from swarm.wire.routing.links import open_links
from tests.sim.intruder import DenyAllHandler
from tests.sim.plants.images import deploy
from tests.sim.storm.locking import set_autolock


async def examine(world: World, through: str, node: str = "") -> ExaminationProgress:
    """Run an examination through the given manager and return the final result."""
    async with world.stream(through, ExamineCluster(node), to="doctor") as inlet:
        items = [item async for item in inlet]
    *steps, result = items
    assert result.is_done and not any(step.is_done for step in steps)
    assert all(step.answered <= step.nodes for step in steps)
    assert result.nodes == (1 if node else len(world.nodes))
    return result


def summarize_findings(result: ExaminationProgress) -> set[tuple[str, str]]:
    return {(finding.node, finding.check) for finding in result.findings}


def test_any_manager_finds_problems_on_any_node() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        await world.converge(within_s=60)
        for name in ("m1", "m2", "m3"):
            result = await examine(world, name)
            assert (result.nodes, result.findings) == (5, ())
        full = KernelTable(KernelTableName.CONNECTIONS, 100, 100)
        world.nodes["w1"].machine.facts = MachineFacts(tables=(full,))
        world.nodes["w2"].machine.clock.skew_s = 30.0
        assert summarize_findings(await examine(world, "m2")) == {("w1", Check.KERNEL_TABLE), ("w2", Check.CLOCK)}
        assert summarize_findings(await examine(world, "m3", "w1")) == {("w1", Check.KERNEL_TABLE)}

    assert run_world("doctor", story).violations == []


def test_unwritable_raft_log_is_detected() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(within_s=60)
        world.nodes["m1"].machine.fill_disk(full=True)
        assert Check.LOG in {finding.check for finding in (await examine(world, "m1")).findings}
        world.nodes["m1"].machine.fill_disk(full=False)
        await world.converge(within_s=60)

    assert run_world("doctor", story).violations == []


def test_blocked_network_path_is_attributed_to_the_blocking_node() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        ports = (Port(target=80, published=8080, mode=PublishMode.INGRESS),)
        web = ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), Replicated(2), ports=ports)
        await world.ask("m1", CreateService(web))
        await world.converge(within_s=60)
        await trio.sleep(PROBED_TASK_AGE_MIN_S + 1)
        for node in world.nodes.values():
            node.machine.facts = MachineFacts(has_mesh=True)
        result = await examine(world, "m1")
        assert (result.findings, result.pairs_tried, result.pairs) == ((), 10, 10)
        assert result.ports_tried == 1 and result.write_s > 0

        numbers = {view.node.description.hostname: view.node.number for view in await world.ask("m1", ListNodes())}
        assert all(numbers.values())
        for name, node in world.nodes.items():
            others = [other for other in numbers if name != other and "w1" in (name, other)]
            node.machine.passing = {get_mesh_address(numbers[other], numbers[name]): 0 for other in others}
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.on, len(finding.peers)) == (Check.PACKETS, "w1", 4)
        assert (await examine(world, "m2", "w2")).findings[0].check == Check.PACKETS, "it names w1"

    assert run_world("doctor and the ways", story).violations == []


def test_blocked_network_is_reported_only_while_the_node_has_a_task_on_it() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(managers=3, workers=2)
        await world.ask("m1", CreateNetwork("back"))
        task = TaskSpec(ContainerSpec("web"), networks=(NetworkAttachment("back"),))
        await world.ask("m1", CreateService(ServiceSpec("web", task, Global())))
        await world.converge(within_s=60)
        for node in world.nodes.values():
            node.machine.facts = MachineFacts(networks=(1,))
        assert (await examine(world, "m2")).findings == ()
        numbers = {view.node.description.hostname: view.node.number for view in await world.ask("m1", ListNodes())}
        for name, node in world.nodes.items():
            node.machine.unheard = frozenset(
                numbers[other] for other in numbers if name != other and "w2" in (name, other)
            )
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.on, len(finding.peers)) == (Check.PACKETS, "w2", 4)

        # The node still reports the network after its task has gone, but the other nodes no longer answer it.
        drained = (await world.ask("m1", GetNode("w2"))).node
        await world.ask(
            "m1", UpdateNode(drained.id, drained.version, evolve(drained.spec, availability=Availability.DRAIN))
        )
        await world.converge(within_s=60)
        assert (await examine(world, "m2")).findings == ()

    assert run_world("doctor and a network", story).violations == []


def test_service_without_a_running_task_is_reported() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=0)
        task = TaskSpec(ProcessSpec(("serve",)), placement=Placement(constraints=("node.hostname==nowhere",)))
        await world.ask("m1", CreateService(ServiceSpec("worker", task)))
        await trio.sleep(5)
        assert summarize_findings(await examine(world, "m1")) == {("", Check.SERVICE)}

    assert run_world("doctor and a stuck service", story).violations == []


def test_published_port_closed_on_one_node_is_attributed_to_that_node() -> None:
    """The node's rules and devices look correct, and those are all that it can check by itself."""

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        ports = (Port(target=80, published=8080, mode=PublishMode.INGRESS),)
        await world.ask("m1", CreateService(ServiceSpec("web", TaskSpec(ProcessSpec(("serve",))), ports=ports)))
        await world.converge(within_s=60)
        await trio.sleep(PROBED_TASK_AGE_MIN_S + 1)
        world.network.closed.add("w1:8080")
        (finding,) = (await examine(world, "m2")).findings
        assert (finding.check, finding.node) == (Check.PUBLISHED_PORT, "w1") and "8080" in finding.text
        assert (await examine(world, "m2", "m1")).findings == ()

    assert run_world("doctor and a dead port", story).violations == []


@pytest.mark.parametrize(
    ("firewall", "remedy"), [("", "iptables -I INPUT -p tcp --dport 4243 -s "), ("ufw", "ufw prepend allow from ")]
)
def test_closed_transfer_port_is_detected_on_a_node_with_images(
    monkeypatch: pytest.MonkeyPatch, firewall: str, remedy: str
) -> None:
    async def deny_all(_self: object, ports: list[InboundPort]) -> tuple[Denial, ...]:
        return tuple([Denial(port, Firewall(firewall)) for port in ports if firewall])

    monkeypatch.setattr("swarm.testing.sim.ports.SimPorts.find_firewall_denials", deny_all)
    if firewall:  # The addresses of simulated nodes are host names.
        monkeypatch.setattr("swarm.plan.doctor.firewall_remedies.get_node_address", lambda _: "10.0.0.1")

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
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
        assert finding.remedy.startswith(remedy)

    assert run_world("doctor and the port for images", story).violations == []


def test_unreachable_manager_is_detected() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=2)
        await world.converge(within_s=60)
        leader = world.leader
        assert leader is not None
        lonely = next(name for name in ("m1", "m2", "m3") if name != leader.name)
        for name in ("w1", "w2"):
            world.network.block(name, lonely)
        await trio.sleep(30)  # the workers that were connected to it find another manager
        (finding,) = (await examine(world, leader.name)).findings
        assert (finding.check, finding.on, finding.peers) == (Check.MANAGER_PORT, lonely, ("w1", "w2"))

    assert run_world("doctor and a lonely manager", story).violations == []


def test_role_changes_produce_no_findings() -> None:
    """The promoted nodes reconnect with their new certificates and become voters one at a time."""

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


def test_down_nodes_are_reported_without_waiting_for_them() -> None:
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
        assert summarize_findings(result) == {("", Check.MANAGERS), (lost, Check.STATE), ("w1", Check.STATE)}

    assert run_world("doctor and the dead", story).violations == []


def test_hanging_machine_check_times_out_and_is_reported() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=2)
        await world.converge(within_s=60)

        async def hang(state: object) -> MachineFacts:
            await trio.sleep_forever()
            raise AssertionError

        ports = world.nodes["w1"].ports
        assert ports is not None
        ports.check_machine = hang  # type: ignore[method-assign]
        assert ("w1", Check.DISK_ROOM) in summarize_findings(await examine(world, "m1"))

    assert run_world("doctor and a hanging disk", story).violations == []


def test_outdated_node_is_reported() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await world.converge(within_s=60)
        examiner = world.nodes["w1"].find_actor(f"node/{EXAMINER_ACTOR_NAME}")

        async def refuse() -> NodeStatusView:
            raise SwarmError(ErrorCode.INVALID, "no message 'examiner.examine' is known here")

        examiner._read_status = refuse
        result = await examine(world, "m2")
        assert summarize_findings(result) == {("w1", Check.VERSION)}
        assert "too old" in result.findings[0].text

    assert run_world("doctor and an old node", story).violations == []


def test_concurrent_examination_reports_that_it_is_waiting() -> None:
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


def test_unknown_node_name_is_rejected() -> None:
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
def test_examinations_are_harmless_during_node_and_network_faults(seed: str) -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=3)

        async def ask_again_and_again() -> None:
            while True:
                await trio.sleep(world.entropy.uniform(0.1, 5.0))
                try:
                    with trio.move_on_after(world.entropy.uniform(0.1, 20.0)):  # operators may give up waiting
                        async with world.stream(pick_manager(world), ExamineCluster(), to="doctor") as inlet:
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
        assert (await examine(world, pick_manager(world))).nodes == len(world.nodes)

    outcome = run_world(f"doctor in a storm {seed}", story)
    assert outcome.violations == []
    assert outcome.probes["examined"] > 0


def test_manager_waiting_for_its_unlock_key_is_reported_as_locked() -> None:
    """The other nodes can only see that the manager does not respond, so it notifies them of the reason, and each of
    them reports it.
    """

    async def story(world: World) -> None:
        await world.boot(managers=3, workers=1)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        leader = world.leader
        assert leader is not None
        first, second = (name for name in ("m1", "m2", "m3") if name != leader.name)
        # no operator is there to unlock them
        world.nodes[first].on_locked = world.nodes[second].on_locked = lambda node: None
        await world.crash(first)
        await trio.sleep(60)
        assert "is down" in (await examine(world, leader.name, first)).findings[0].text
        world.start(first)
        await trio.sleep(3)
        result = await examine(world, leader.name)
        assert {(finding.on, finding.remedy) for finding in result.findings} == {(first, "swarm unlock")}
        assert summarize_findings(result) == {("", Check.MANAGERS), (first, Check.STATE)}

        await world.crash(second)
        world.start(second)
        await trio.sleep(3)
        alone = await world.ask(leader.name, ExamineNode(), to=EXAMINER_ACTOR_NAME)
        assert set(alone.locked) == {world.nodes[first].node_id, world.nodes[second].node_id}
        for name in (first, second):
            await world.key_keepers.unlock_manager(world.nodes[name])
        await world.converge(60)
        assert summarize_findings(await examine(world, leader.name)) == {(first, Check.STATE)}, "its alert still fires"
        await trio.sleep(RECOVERY_HOLD_S + 15)
        assert (await examine(world, leader.name)).findings == ()

    assert run_world("doctor and the locked", story).violations == []


def test_anonymous_locked_notices_are_bounded_and_apply_only_to_managers() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=1, workers=1)
        await world.converge(60)
        worker = world.nodes["w1"]
        assert worker.ports is not None
        async with (
            worker.ports.open_net() as net,
            open_links(net, DenyAllHandler(), clock=SimClock(), entropy=SeededEntropy("strange")) as links,
        ):
            link = await links.dial(world.nodes["m1"].machine.address, anonymous=True, timeout_s=10)
            for number in range(2 * LOCKED_NOTICES_MAX):
                await link.ref(EXAMINER_ACTOR_NAME).tell(ReportManagerLocked(NodeId(f"{number:0>25}")))
            await link.ref(EXAMINER_ACTOR_NAME).tell(ReportManagerLocked(NodeId("x" * 10_000)))
            await link.ref(EXAMINER_ACTOR_NAME).tell(ReportManagerLocked(worker.node_id))
            link.close("done")
        assert (await world.ask("m1", ExamineNode(), to=EXAMINER_ACTOR_NAME)).locked == ()
        examiner = world.nodes["m1"].find_actor(f"node/{EXAMINER_ACTOR_NAME}")
        assert len(examiner._locked) <= LOCKED_NOTICES_MAX

    assert run_world("doctor and strangers", story).violations == []
