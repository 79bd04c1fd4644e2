"""Fails releases with the real command line on a simulated cluster, and checks what serves and what later commands say."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

import pytest
import trio
from attrs import evolve

from swarm.model.stacks import StackDeclaration
from swarm.model.users import UserRole
from swarm.ports.entropy import SeededEntropy
from swarm.testing.holds import finalize_node, hold_machine
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.stacks import DeployStack
from tests.plan.stacks.world import declare
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import assert_no_violations, get_leader_name
from tests.sim.test_reply_canaries import get_service, log_in
from tests.sim.test_safe_releases import BAD_VERSIONS

SITE = {"x-routes": ["shop.test:80,tls=off"], "volumes": ["uploads:/uploads"]}
RETURNED = "the previous version was started again, and serves"


class Operator:
    """Deploys the service `shop_web`. The tag of its image selects one of `scripts`."""

    def __init__(self, world: World, shell: CommandLine) -> None:
        self.world, self.shell = world, shell
        self.scripts = {**BAD_VERSIONS, "crash": TaskScript(runs_s=0.3, exit_code=1, listens_s=None)}

    def run(self, line: str, code: int = 0, stdin: str = "") -> str:
        result, text = self.shell.run(line.split(), stdin)
        assert result == code, text
        return text

    def deploy(self, tag: str, flags: str = "", code: int = 0, others: dict | None = None, **keys: object) -> str:
        file = {"services": {"web": {"image": f"web:{tag}", **keys}, **(others or {})}, "volumes": {"uploads": {}}}
        return self.run(f"stack deploy shop -f - --resolve-image=never {flags}", code, json.dumps(file))

    def sleep(self, seconds: float) -> None:
        self.shell.call(trio.sleep, seconds)

    def list_images(self) -> list[str]:
        machines = [node.machine.tasks for node in self.world.nodes.values()]
        return sorted(it.spec.task.runtime.image for machine in machines for it in machine.list_running())


def operate(
    story: Callable[[Operator], None], managers: int = 1, workers: int = 0, *, is_held=False, moves_volumes=False
) -> None:
    async def scenario(world: World) -> None:
        operator, hooks = Operator(world, CommandLine(world)), EngineHooks()
        world.executors = make_sharing_executors(world, hooks)
        world.script = lambda it: operator.scripts.get(it.spec.task.runtime.image.partition(":")[2], TaskScript())
        if is_held:
            world.on_machine = hold_machine
        if moves_volumes:
            world.on_machine = SimVolumes(world, hooks, SeededEntropy(world.seed)).attach_disk
        await world.boot(managers, workers)
        await operator.shell.host(lambda: story(operator))

    assert_no_violations("1", scenario)


def test_unchanged_file_waits_for_a_service_that_was_once_rolled_back() -> None:
    def story(operator: Operator) -> None:
        settings = {"deploy": {"update_config": {"failure_action": "rollback"}}}
        operator.deploy("1", **settings)
        assert "rolled back" in operator.deploy("crash", code=1, **settings)
        operator.run("node drain m1 --stop-pinned")
        operator.scripts["1"] = TaskScript(start_s=10)
        operator.run("node activate m1")
        assert "1 of 1 running and stable" in operator.deploy("1", **settings)

    operate(story)


@pytest.mark.parametrize("version", BAD_VERSIONS)
def test_site_with_a_volume_returns_to_its_previous_version(version: str) -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        text = operator.deploy(version, "--timeout=5m", code=1, **SITE)
        assert operator.list_images() == ["web:1"] and RETURNED in text
        operator.deploy("2", **SITE)
        assert operator.list_images() == ["web:2"]

    operate(story)


def test_only_the_site_returns_and_a_rollback_then_restores_the_rest() -> None:
    def story(operator: Operator) -> None:
        for tag in "12":
            operator.deploy(tag, others={"worker": {"image": f"worker:{tag}"}}, **SITE)
        operator.deploy("crash", code=1, others={"worker": {"image": "worker:3"}}, **SITE)
        assert operator.list_images() == ["web:2", "worker:3"]
        operator.run("stack rollback shop")
        assert operator.list_images() == ["web:2", "worker:2"]

    operate(story)


@pytest.mark.parametrize("first_to_fail", ["web", "worker"])
def test_rollback_of_the_stack_on_failure_includes_a_site_that_has_returned(first_to_fail: str) -> None:
    def story(operator: Operator) -> None:
        operator.scripts["late"] = TaskScript(runs_s=3, exit_code=1, listens_s=None)
        operator.deploy("1", others={"worker": {"image": "worker:1"}}, **SITE)
        web, worker = ("crash", "late") if first_to_fail == "web" else ("late", "crash")
        others = {"worker": {"image": f"worker:{worker}"}}
        assert "runs release 1 again" in operator.deploy(web, "--on-failure=rollback", 1, others, **SITE)
        assert operator.list_images() == ["web:1", "worker:1"]

    operate(story)


def test_rollback_after_a_failed_update_of_a_service_ends_on_the_previous_version() -> None:
    def story(operator: Operator) -> None:
        for tag in "12":
            operator.deploy(tag, **SITE)
        assert RETURNED in operator.run("svc update shop_web --image web:crash --no-resolve-image", 1)
        assert "changes nothing" in operator.run("svc rollback shop_web")
        assert operator.list_images() == ["web:2"]

    operate(story)


def test_release_that_overtakes_another_returns_to_the_version_that_served() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        operator.deploy("never-listens", "--detach", **SITE)
        operator.sleep(10)
        operator.deploy("crash", code=1, **SITE)
        assert operator.list_images() == ["web:1"]

    operate(story)


def test_site_returns_across_a_change_of_leader() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        operator.deploy("never-listens", "--detach", **SITE)
        operator.sleep(30)
        leader = get_leader_name(operator.world)
        operator.shell.call(operator.world.crash, leader)
        operator.sleep(3)
        operator.shell.evaluate(lambda: operator.world.start(leader))
        operator.sleep(180)
        assert operator.list_images() == ["web:1"] and "failed" in operator.run("stack history shop")

    operate(story, managers=3)


def test_site_stays_down_if_the_user_asks_to_pause() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        assert "shop.test is down" in operator.deploy("crash", "--on-failure=pause", 1, **SITE)
        operator.sleep(60)
        assert "web:1" not in operator.list_images()

    operate(story)


def test_site_that_was_down_before_the_release_is_not_rolled_back() -> None:
    def story(operator: Operator) -> None:
        operator.scripts["1"] = TaskScript(runs_s=30, exit_code=1)
        operator.deploy("1", **SITE)
        operator.scripts["1"] = operator.scripts["crash"]
        operator.sleep(35)
        assert "update paused" in operator.deploy("crash", code=1, **SITE)

    operate(story)


@pytest.mark.parametrize("version", ["crashes-soon", "never-listens"])
def test_previous_version_does_not_return_to_a_database_that_the_new_one_has_opened(version: str) -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE, command="postgres")
        text = operator.deploy(version, "--timeout=5m", 1, **SITE, command="postgres")
        assert "may have changed a database" in text and "swarm stack rollback shop" in text
        operator.sleep(60)
        assert "web:1" not in operator.list_images()
        operator.run("stack rollback shop")
        assert operator.list_images() == ["web:1"]

    operate(story)


@pytest.mark.parametrize(
    "site",
    [SITE, {"x-routes": SITE["x-routes"], "ports": [{"target": 22, "published": 2222, "mode": "host"}]}],
    ids=["volume", "host port"],
)
@pytest.mark.parametrize(
    ("tag", "keys"),
    [
        ("2", {"deploy": {"resources": {"reservations": {"memory": "9000G"}}}}),
        ("2", {"deploy": {"placement": {"constraints": ["node.labels.zone==nowhere"]}}}),
        ("missing", {}),
    ],
    ids=["no room", "no node", "no image"],
)
def test_release_whose_task_cannot_start_leaves_the_previous_version_serving(site: dict, tag: str, keys: dict) -> None:
    def story(operator: Operator) -> None:
        operator.scripts["missing"] = TaskScript(prepare_error="no such image")
        operator.deploy("1", **site)
        operator.deploy(tag, code=1, **site, **keys)
        operator.sleep(15)
        assert operator.list_images() == ["web:1"]

    operate(story)


@pytest.mark.parametrize("command", ["svc rollback shop_web", "stack rollback shop"])
def test_rollback_to_a_version_that_no_longer_starts_is_undone(command: str) -> None:
    def story(operator: Operator) -> None:
        for tag in "12":
            operator.deploy(tag, **SITE)
        operator.scripts["1"] = operator.scripts["crash"]
        assert RETURNED in operator.run(command, 1)
        assert operator.list_images() == ["web:2"]
        if command.startswith("svc"):  # a second attempt must not pass for a success
            assert "--to REVISION" in operator.run(command, 1)

    operate(story)


def test_update_pauses_if_the_previous_version_does_not_start_either() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        operator.scripts["1"] = operator.scripts["crash"]
        assert "shop.test is down" in operator.deploy("crash", code=1, **SITE)
        operator.sleep(120)
        assert len(operator.run("svc history shop_web --quiet").split()) == 3

    operate(story)


def test_scaling_while_the_site_returns_does_not_roll_the_stack_back() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", others={"db": {"image": "db:1"}}, **SITE)
        operator.scripts["1"] = TaskScript(listens_s=30)
        operator.deploy("crash", "--detach", others={"db": {"image": "db:2"}}, **SITE)
        operator.sleep(15)
        operator.run("svc scale shop_web=2 --detach")
        operator.sleep(120)
        assert operator.list_images() == ["db:2", "web:1", "web:1"]
        assert RETURNED in operator.run("stack history shop")

    operate(story)


def test_site_returns_with_the_shortest_task_history() -> None:
    def story(operator: Operator) -> None:
        operator.run("cluster update --task-history-limit 1")
        operator.deploy("1", **SITE)
        assert RETURNED in operator.deploy("crashes-soon", code=1, **SITE)
        operator.sleep(5)
        assert len(operator.run("task ls --all --quiet").split()) == 1

    operate(story)


def test_site_returns_on_the_node_that_a_drain_has_moved_it_to() -> None:
    def story(operator: Operator) -> None:
        operator.run("node drain m1")
        operator.deploy("1", **SITE)
        operator.run("node activate m1")
        operator.deploy("never-listens", "--detach", **SITE)
        operator.sleep(10)
        operator.run("node drain w1 --detach")
        operator.sleep(400)
        assert operator.list_images() == ["web:1"] and operator.world.nodes["m1"].machine.tasks.list_running()

    operate(story, workers=1, moves_volumes=True)


def test_site_returns_after_a_restore_of_a_backup_from_the_middle_of_the_release() -> None:
    def story(operator: Operator) -> None:
        world = operator.world
        operator.run("node drain m1")
        operator.deploy("1", **SITE)
        operator.deploy("never-listens", "--detach", **SITE)
        operator.sleep(10)
        backup = operator.shell.call(world.backup, "m1")
        operator.shell.call(partial(world.crash, "m1", power=True))
        operator.shell.evaluate(lambda: world.replace("m1"))
        operator.shell.call(world.restore, "m1", backup)
        operator.shell.evaluate(lambda: world.start("m1"))
        operator.sleep(300)
        assert operator.list_images() == ["web:1"]

    operate(story, workers=1)


def test_what_if_describes_the_same_site_after_it_has_returned() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        before = operator.shell.run(["what-if", "lose", "m1"])
        operator.deploy("crash", code=1, **SITE)
        assert operator.shell.run(["what-if", "lose", "m1"]) == before and "shop_web" in before[1]

    operate(story, managers=3)


def test_update_pauses_until_the_upgrade_of_the_managers_is_finalized() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        text = operator.deploy("crash", code=1, **SITE)
        assert "shop.test is down" in text and "swarm stack rollback shop" in text
        operator.run("stack rollback shop")
        operator.shell.call(finalize_node, operator.world, "m1")
        operator.sleep(30)
        assert RETURNED in operator.deploy("crash", code=1, **SITE)

    operate(story, is_held=True)


def test_site_of_a_deployer_returns() -> None:
    async def deploy(world: World, declaration: StackDeclaration) -> None:
        async with log_in(world, UserRole.DEPLOYER) as link:
            await link.ref("stacks").ask(DeployStack(declaration, supports_routes=True), timeout_s=30)

    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        spec = get_service(operator.world, "shop_web").spec
        crashing = evolve(spec, task=evolve(spec.task, runtime=evolve(spec.task.runtime, image="web:crash")))
        operator.shell.call(deploy, operator.world, declare(crashing))
        operator.sleep(60)
        assert operator.list_images() == ["web:1"] and RETURNED in operator.run("stack history shop")

    operate(story, managers=2)


def test_rollback_of_a_service_changes_nothing_if_it_was_scaled_while_it_returned() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        operator.scripts["1"] = TaskScript(listens_s=30)
        operator.run("svc update shop_web --image web:crash --no-resolve-image --detach")
        operator.sleep(15)
        operator.run("svc scale shop_web=2 --detach")
        operator.sleep(120)
        assert "changes nothing" in operator.run("svc rollback shop_web")

    operate(story)


def test_new_service_that_crashes_is_no_rollback_target_after_a_partial_deploy() -> None:
    def story(operator: Operator) -> None:
        crashing = {"worker": {"image": "worker:crash"}}
        operator.deploy("1")
        operator.deploy("1", code=1, others=crashing)
        operator.deploy("2", "web", others=crashing)
        operator.deploy("3", others={"worker": {"image": "worker:3"}})
        operator.run("stack rollback shop --timeout=60s")
        assert operator.list_images() == ["web:2"]

    operate(story)
