"""Tests that one lost server is one finding and one chat message, with the real commands in a simulated cluster."""

from __future__ import annotations

import json

import pytest
import trio
from attrs import evolve

from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.grouping import EFFECT_HOLD_S
from swarm.plan.conditions.steps import list_steps
from swarm.testing.world import World
from swarm.wire.messages.alerts import AddWebhook
from swarm.wire.messages.control import CreateService
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name
from tests.sim.test_fence_restores import list_written, run, run_scenario
from tests.sim.test_volume_restores import Scenario


async def add_receivers(it: Scenario) -> dict[str, list[dict]]:
    """Add a chat and a program as webhooks, and return the messages that each receives."""
    messages: dict[str, list[dict]] = {"chat": [], "program": []}

    async def receive(url, request) -> WebhookResponse:
        messages[url.rpartition("/")[2]].append(json.loads(request.body))
        return WebhookResponse(200)

    for node in it.world.nodes.values():
        node.machine.post_webhook = receive
    for name in messages:
        await it.world.ask("m1", AddWebhook(f"https://receiver.test/{name}", name, name == "program"), to="alerts")
    return messages


def list_entries(messages: list[dict]) -> list[tuple[str, str, str]]:
    return [(it["status"], it["kind"], it["name"]) for message in messages for it in message["alerts"]]


def test_doctor_and_why_state_a_lost_server_once_and_their_command_brings_the_service_back() -> None:
    async def story(it: Scenario) -> None:
        await it.world.crash(it.host, power=True)
        await trio.sleep(90)
        fence = f"swarm node fence {it.host} --restore"
        code, report = await run(it, "doctor")
        first = report.split("\n\n")[0]
        assert code == 1 and "1 finding" in report and first.startswith(f"{it.host}: ")
        assert first.index("start swarm") < first.index(fence) < first.index("node rm")
        _, why = await run(it, "svc why db")
        assert why.count(" is down") == 1 and why.count("lost") == 1 and fence in why
        _, alerts = await run(it, "alert status")
        assert alerts.splitlines()[2].startswith("  service-down")
        assert (await run(it, f"{fence.removeprefix('swarm ')} --yes"))[0] == 0 and list_written(it) == ["data"]
        assert "fence" not in (await run(it, "doctor"))[1]

    run_scenario(story)


@pytest.mark.parametrize("loses_leader", [False, True])
def test_lost_server_is_one_chat_message_and_later_effects_are_not_lost(loses_leader: bool) -> None:
    async def story(it: Scenario) -> None:
        messages, world = await add_receivers(it), it.world
        await world.crash(it.host, power=True)
        await trio.sleep(45)
        container = ContainerSpec("busybox", mounts=(Mount("/data", "data", read_only=True),))
        worker = ServiceSpec("worker", TaskSpec(container))
        await world.ask("m1", CreateService(worker))
        if loses_leader:
            await world.crash(leader := get_leader_name(world))
            world.start(leader)
        await trio.sleep(900)
        (message,) = messages["chat"]
        assert list_entries([message]) == [("firing", "node-down", it.host), ("firing", "service-down", "db")]
        assert message["message"].count("FIRING") == 1 and f"swarm node fence {it.host} --restore" in message["message"]
        assert "\u200b" not in message["text"], "the commands can be pasted"
        assert ("firing", "service-down", "worker") in list_entries(messages["program"])
        if not loses_leader:
            await trio.sleep(EFFECT_HOLD_S)
            assert list_entries(messages["chat"]) == list_entries(messages["program"]) and len(messages["chat"]) == 2
        else:
            await world.ask("m1", CreateService(evolve(worker, name="late")))
            await trio.sleep(90)
            assert list_entries(messages["chat"])[-1] == ("firing", "service-down", "late"), "a later outage is news"
        messages["chat"].clear()
        world.start(it.host)
        await trio.sleep(300)
        assert len(messages["chat"]) == 1 and not world.checkers.store.alerts.list_firing()

    run_scenario(story, managers=3 if loses_leader else 1)


def test_managers_that_a_forced_cluster_has_left_behind_are_not_to_be_started() -> None:
    async def story(world: World) -> None:
        await world.boot(managers=3, workers=0)
        await world.converge(60)
        await world.crash("m2", power=True)
        await trio.sleep(30)
        assert [it.on for it in list_node_steps(world, "m2") if it.on] == ["m2"]
        await world.crash("m3", power=True)
        await world.crash("m1")
        world.start("m1", force_new_cluster=True)
        await trio.sleep(60)
        for name in ("m2", "m3"):
            warning, remove = list_node_steps(world, name)
            assert "old disk" in warning.text and not warning.command and "node rm" in remove.command

    def list_node_steps(world: World, name: str) -> tuple:
        store = world.checkers.store
        return list_steps(
            store, "node-down", store.node(world.nodes[name].node_id), world.nodes["m1"].machine.clock.now()
        )

    assert_no_violations("1", story)
