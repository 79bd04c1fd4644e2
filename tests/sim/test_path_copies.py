"""Turns a bind mount into a volume with the real command line on a simulated cluster, and interrupts the copy."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
import trio

from swarm.model.cron.runs import RunState
from swarm.model.path_records import list_binds
from swarm.ports.entropy import SeededEntropy
from swarm.testing import volumes
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.tasks import TaskScript
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.transfer.messages import FailureKind
from tests.sim.command_line import CommandLine
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_project_paths import Operator

FILE = """
services:
  db: {image: db, volumes: ["./data:/data"], deploy: {update_config: {failure_action: rollback}}}
  web: {image: web, depends_on: [db], volumes: ["./data:/files", "./media:/media"]}
"""
AS_VOLUMES = FILE + "x-paths: {./data: volume, ./media: volume}"


class Site(Operator):
    """A stack whose directories are on w1. The scenario fails if a task starts on a directory after a volume was used."""

    volumes: SimVolumes
    has_used_volume = False
    may_leave_node = False

    def check_start(self, machine, task) -> None:
        is_bound = bool(list_binds(task.workload.spec))
        is_elsewhere = machine.name != "w1" and (is_bound or not self.may_leave_node)
        if is_elsewhere or (is_bound and self.has_used_volume):
            self.world.checkers.fail(f"{task.workload.name} started on {machine.name} without the newest data")
        self.has_used_volume |= not is_bound

    def list_sources(self, node: str = "w1") -> set[str]:
        """Return the last component of the sources that the running tasks mount."""
        running = self.world.nodes[node].machine.tasks.list_running()
        assert sorted(work.spec.name for work in running) == ["photos_db", "photos_web"]
        return {Path(mount.source).name for work in running for mount in work.spec.task.runtime.mounts}

    def begin_copy(self) -> None:
        (self.project / "compose.yaml").write_text(AS_VOLUMES)
        line = f"stack deploy photos -f {self.project}/compose.yaml --resolve-image=never --detach"
        assert self.shell.run(line.split())[0] == 0
        self.shell.call(self._wait_for_attempt)

    async def _wait_for_attempt(self) -> None:
        with trio.fail_after(60):
            while not any(copy.attempt for copy in self.world.checkers.store.stacks.get_paths("photos").copies):
                await trio.sleep(0.2)
        await trio.sleep(2)


@pytest.fixture
def operate(tmp_path):
    def operate(story, managers=1):
        async def scenario(world: World) -> None:
            shell, hooks = CommandLine(world), EngineHooks()
            site = Site(world, shell, tmp_path / "one")
            world.executors = make_sharing_executors(world, hooks)
            site.volumes = SimVolumes(world, hooks, SeededEntropy(world.seed))
            world.on_machine = site.volumes.attach_disk
            world.script = lambda work: (
                TaskScript(runs_s=0.1, exit_code=1) if "broken" in work.spec.task.runtime.image else TaskScript()
            )
            hooks.on_start.append(site.check_start)
            await world.boot(managers=managers, workers=1)
            for node in world.nodes.values():
                paths = {f"{tmp_path}/{checkout}/{name}" for checkout in ("one", "two") for name in ("data", "media")}
                node.machine.tasks.missing_paths = set() if node.name == "w1" else paths
            site.write("data/README.md", "x")
            await shell.host(lambda: (site.deploy(FILE), story(site)))

        assert_no_violations("1", scenario)

    return operate


def test_copy_is_planned_and_no_rollback_returns_to_the_directory(operate) -> None:
    def story(it: Site) -> None:
        plan = it.deploy(AS_VOLUMES, "--plan --strict")
        assert "create copy photos_data of" in plan and "warning" not in plan and "empty" not in plan
        assert it.list_sources() == {"data", "media"}
        assert "warning" not in it.deploy(AS_VOLUMES, "--strict")
        assert it.deploy(AS_VOLUMES) == "nothing to change" and it.deploy(FILE).startswith("nothing to change")
        for line in ("stack rollback photos", "svc rollback photos_db", "svc rollback photos_web --to 1"):
            it.run(line)
            assert it.list_sources() == {"photos_data", "photos_media"}

    operate(story)


def test_release_that_fails_after_the_copy_rolls_back_onto_the_volume(operate) -> None:
    def story(it: Site) -> None:
        assert "rolled back" in it.deploy(AS_VOLUMES.replace("image: db", "image: broken"), code=1)
        assert it.list_sources() == {"photos_data", "photos_media"}

    operate(story)


def test_failed_copy_changes_nothing_and_the_next_deploy_copies_again(operate) -> None:
    def story(it: Site) -> None:
        it.volumes.copy_error = "the disk is full"
        assert "the disk is full" in it.deploy(AS_VOLUMES, code=1)
        assert it.list_sources() == {"data", "media"} and "photos" not in it.run("volume ls")
        assert "service" not in it.deploy(FILE)
        it.volumes.copy_error = ""
        it.deploy(AS_VOLUMES)
        assert it.list_sources() == {"photos_data", "photos_media"}

    operate(story)


def test_copy_that_is_interrupted_every_time_is_given_up(operate) -> None:
    def story(it: Site) -> None:
        it.volumes.copy_error, it.volumes.copy_failure = "the transfer process exited", FailureKind.TEMPORARY
        it.begin_copy()
        it.shell.call(trio.sleep, 60)
        assert it.list_sources() == {"data", "media"}
        assert "the transfer process exited" in it.run("stack history photos --format json")

    operate(story)


def test_tasks_that_wait_for_the_copy_do_not_wait_forever(operate, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volumes, "HOST_COPY_S", 70)
    text = FILE + '  dump: {image: dump, volumes: ["./data:/d"], x-schedule: "* * * * *"}\n'

    def story(it: Site) -> None:
        it.world.script = lambda work: TaskScript(runs_s=0.1, exit_code=0) if "dump" in work.spec.name else TaskScript()
        it.deploy(text)
        it.deploy(AS_VOLUMES.replace(FILE, text), "--detach")
        assert "did not start" in it.shell.run(["run", "--detach", "photos_web", "true"])[1]
        it.shell.call(trio.sleep, 10)
        store = it.world.checkers.store
        assert not [task for task in store.pending_tasks() if task.is_live]
        assert {run.state for run in store.get_service_by_name("photos_dump").runs if run.number} == {
            RunState.COMPLETED
        }

    operate(story)


def test_drain_during_the_copy_moves_the_services_with_their_data(operate) -> None:
    def story(it: Site) -> None:
        it.begin_copy()
        it.may_leave_node = True
        it.run("what-if drain w1")
        it.run("node update w1 --availability drain")
        it.shell.call(trio.sleep, 60)
        assert it.list_sources("m1") == {"photos_data", "photos_media"}

    operate(story)


@pytest.mark.parametrize("victim", ["leader", "w1"])
def test_copy_survives_a_crash(operate, victim: str) -> None:
    def story(it: Site) -> None:
        it.begin_copy()
        name = it.world.leader.name if victim == "leader" else victim
        it.shell.call(it.world.crash, name)
        it.shell.call(trio.sleep, 3)
        it.shell.evaluate(partial(it.world.start, name))
        it.shell.call(trio.sleep, 60)
        assert it.list_sources() == {"photos_data", "photos_media"}
        assert it.deploy(AS_VOLUMES) == "nothing to change"

    operate(story, managers=3 if victim == "leader" else 1)


def test_deploy_that_supersedes_a_copy_gets_the_directory_back(operate) -> None:
    def story(it: Site) -> None:
        it.begin_copy()
        it.deploy(FILE)
        assert it.list_sources() == {"data", "media"}

    operate(story)


def test_removed_stack_returns_to_its_directory_from_another_checkout_and_can_copy_it(operate) -> None:
    def story(it: Site) -> None:
        first, it.project = it.project, it.project.with_name("two")
        it.write("data/README.md", "x")
        it.run("stack rm photos")
        assert f"./data stays a bind mount of {first}/data" in it.deploy(FILE)
        it.run("stack rm photos")
        assert f"of {first}/data on w1" in it.deploy(AS_VOLUMES)
        assert it.list_sources() == {"photos_data", "photos_media"}

    operate(story)


def test_stack_that_was_removed_without_records_returns_to_its_directory(operate, monkeypatch) -> None:
    monkeypatch.setattr("swarm.plan.stacks.validation.propose_records", lambda *_, **__: ())

    def story(it: Site) -> None:
        assert it.world.checkers.store.stacks.get_paths("photos") is None
        first, it.project = it.project, it.project.with_name("two")
        it.write("data/README.md", "x")
        it.run("stack rm photos")
        assert f"./data stays a bind mount of {first}/data" in it.deploy(FILE, "--plan")
        assert f"of {first}/data on w1" in it.deploy(AS_VOLUMES, "--plan")

    operate(story)


def test_copy_is_refused_before_anything_stops(operate) -> None:
    def story(it: Site) -> None:
        tasks = it.run("stack ps photos -q")
        other = f"  dump: {{image: dump, volumes: ['{it.project}/data:/d']}}\nx-paths"
        assert "photos_dump would go on using" in it.deploy(AS_VOLUMES.replace("x-paths", other), code=1)
        elsewhere = AS_VOLUMES.replace("deploy: {", "deploy: {placement: {constraints: [node.hostname==m1]}, ")
        assert "exclude w1" in it.deploy(elsewhere, code=1)
        assert it.run("stack ps photos -q") == tasks

    operate(story)
