"""Tests `swarm import compose` with the real command line on a simulated cluster, and interrupts it at each step.

`compose_host.py` checks throughout that there are never two writers, and that no task starts on an outdated copy.
"""

from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from math import inf
from unittest.mock import patch

import pytest
import trio
from attrs import evolve

from swarm.actors.context import NodeContext
from swarm.actors.node import lifecycle
from swarm.commands.common.context import Context
from swarm.commands.takeover import images
from swarm.model.compose_projects import ImportAction
from swarm.model.features import Feature
from swarm.plan.images.access import may_assign_image_name
from swarm.plan.images.uploads import find_image_by_name
from swarm.ports.storage.paths import HELD_VERSION_FILE
from swarm.testing.sim.images import SimImageMover
from swarm.testing.tasks import TaskScript
from swarm.testing.world import run_world
from swarm.transfer.compose.projects import ComposeProjects
from swarm.transfer.messages import Failure, FailureKind
from swarm.wire.messages.compose_imports import RunImportStep
from swarm.wire.messages.control import RemoveService
from swarm.wire.messages.stacks import DeployStack
from swarm.wire.messages.volumes import RemoveVolumes, UpdateVolume
from tests.sim.command_line import CommandLine
from tests.sim.compose_host import ANONYMOUS, DIGESTS, FILE, ORIGINAL, RETIRED, ComposeHost

IMPORT = "import compose shop --yes --timeout 40s"


class Killed(BaseException):
    """Ends a command as SIGKILL does, without running its handlers."""


class Operator:
    def __init__(self, host, shell):
        self.host, self.shell, self.world = host, shell, host.world

    def run(self, line, code=0, stdin=""):
        actual, text = self.shell.run(line.split(), stdin)
        assert actual == code, text
        return text

    @contextmanager
    def after(self, moment, act):
        """Call `act` once the reply to the first request of this kind has arrived."""
        original, seen = Context.ask_or_raise, []

        def ask(context, request, timeout_s):
            reply = original(context, request, timeout_s)
            kind = request.step.action if isinstance(request, RunImportStep) else type(request)
            if kind == moment and not seen and not getattr(request, "plan_only", False):
                seen.append(request)
                act()
            return reply

        with patch.object(Context, "ask_or_raise", ask):
            yield
        assert seen, f"the command never reached {moment}"

    def kill_import(self, moment):
        with self.after(moment, partial(raise_error, Killed)), suppress(Killed):
            self.shell.run(IMPORT.split())

    def leave_stack_running(self):
        self.kill_import(DeployStack)
        self.shell.call(trio.sleep, 20)

    def crash(self, name):
        name = name or self.world.leader.name
        self.shell.call(self.world.crash, name)
        self.shell.call(trio.sleep, 3)
        self.shell.evaluate(partial(self.world.start, name))

    def assert_imported(self):
        assert self.host.containers == RETIRED and self.host.placeholders == ["shop_default"]
        assert sorted(name.split(".")[0] for name in self.host.list_tasks()) == ["shop_db", "shop_web"]
        assert "already been imported" in self.run(IMPORT)

    def assert_untouched(self):
        assert self.host.containers == ORIGINAL and not self.host.list_tasks() and not self.host.placeholders
        assert "shop" not in self.run("stack ls") + self.run("volume ls")


def raise_error(error):
    raise error


@pytest.fixture
def operate(tmp_path):
    def operate(act, managers=1, hosts=("w1",), is_held=False):
        async def scenario(world):
            host, shell = ComposeHost(world, tmp_path / "records", hosts), CommandLine(world)

            def attach_and_hold(machine):
                host.volumes.attach_disk(machine)
                machine.files[HELD_VERSION_FILE] = b"%d\n" % Feature.COMPOSE_IMPORTS

            if is_held:
                world.on_machine = attach_and_hold
            await world.boot(managers, 1)
            host.install()
            await trio.sleep(15)
            await shell.host(partial(act, Operator(host, shell)))

        assert run_world("1", scenario).violations == []

    return operate


def test_plan_changes_nothing_and_a_later_deploy_keeps_the_import(operate):
    def act(operator):
        plan = [line.split()[:3] for line in operator.run("import compose shop --plan").splitlines()]
        assert ["adopt", "volume", "shop_media"] in plan and ["copy", "volume", "shop_db"] in plan
        assert "--yes" in operator.run("import compose shop", 2)
        operator.assert_untouched()
        assert "nothing keeps Compose from starting shop-web-1 beside" in operator.run(IMPORT)
        operator.assert_imported()
        (record,) = operator.world.checkers.store.stacks.get_paths("shop").records
        assert (record.key, record.source) == ("./db", "shop_db")
        assert "nothing to change" in operator.run("stack deploy shop -f - --resolve-image never", stdin=FILE)
        assert "has finished" in operator.run(f"{IMPORT} --undo", 1)
        operator.host.containers["web"] = True, "no", 0
        assert "docker compose -p shop stop" in operator.run(IMPORT, 1)

    operate(act)


@pytest.mark.parametrize("failure", [{"is_web_broken": True}, {"copy_error": "the disk is full"}])
def test_failure_restores_the_project_and_the_next_attempt_copies_again(operate, failure):
    def act(operator):
        with patch.multiple(operator.host, **failure):
            text = operator.run(IMPORT, 1)
        assert "under Docker Compose again" in text
        assert (
            ("kept in /srv/shop/db.before-undo" in text) == bool(operator.host.writes) == ("is_web_broken" in failure)
        )
        operator.assert_untouched()
        operator.run(IMPORT)
        operator.assert_imported()

    operate(act)


FORWARD = [ImportAction.STOP, ImportAction.COPY, UpdateVolume, ImportAction.BEGIN_DEPLOY, DeployStack]
BACKWARD = [ImportAction.BEGIN_UNDO, RemoveService, ImportAction.COPY_BACK, RemoveVolumes, ImportAction.RESTART]


@pytest.mark.parametrize("moment", [*FORWARD, ImportAction.FINISH])
def test_second_run_continues_a_killed_import(operate, moment):
    def act(operator):
        operator.kill_import(moment)
        operator.run(IMPORT)
        operator.assert_imported()

    operate(act)


def test_killed_import_can_be_undone(operate):
    def act(operator):
        for moment in FORWARD:
            operator.kill_import(moment)
            operator.run(f"{IMPORT} --undo")
            operator.assert_untouched()

    operate(act)


def test_undo_says_so_if_the_containers_are_gone(operate):
    def act(operator):
        operator.kill_import(ImportAction.COPY)
        operator.host.containers.clear()
        text = operator.run(f"{IMPORT} --undo")
        assert "docker compose up" in text and "under Docker Compose again" not in text

    operate(act)


@pytest.mark.parametrize("volume", ["shop_media", "shop_db"])
def test_undo_does_not_start_the_project_on_a_volume_that_has_moved(operate, volume):
    def act(operator):
        operator.leave_stack_running()
        with patch.object(operator.host, "checks_copies", False):
            operator.run(f"volume move {volume} m1")
            assert f"swarm volume move {volume} w1" in operator.run(f"{IMPORT} --undo", 1)
            assert operator.host.containers == RETIRED and len(operator.host.list_tasks()) == 2
            operator.run(f"volume move {volume} w1")
        operator.run(f"{IMPORT} --undo")
        operator.assert_untouched()

    operate(act)


def test_undo_copies_nothing_back_if_the_stack_never_ran(operate):
    def act(operator):
        operator.kill_import(ImportAction.BEGIN_DEPLOY)
        operator.host.copy_back_error = "no room"
        operator.run(f"{IMPORT} --undo")
        assert not operator.host.former_content

    operate(act)


def test_undo_that_cannot_copy_back_leaves_the_stack_until_the_obstacle_is_gone(operate):
    def act(operator):
        with patch.multiple(operator.host, is_web_broken=True, copy_back_error="no room"):
            for line in (IMPORT, f"{IMPORT} --undo --plan"):
                text = operator.run(line, 1)
                assert "no room" in text and "--undo --no-copy-back" in text
                assert operator.host.containers == RETIRED and "shop_db" in operator.run("svc ls")
        assert "before-undo" in operator.run(f"{IMPORT} --undo")
        operator.assert_untouched()

    operate(act)


def test_undo_does_not_replace_the_data_of_a_project_that_has_run_again(operate):
    def act(operator):
        operator.leave_stack_running()
        operator.run("stack rm shop")
        operator.host.may_lose_writes = True
        operator.shell.call(operator.host.start, "db")
        assert "docker stop shop-db-1" in operator.run(f"{IMPORT} --undo", 1)
        operator.shell.call(operator.host.stop, "db")
        assert "both have changed" in operator.run(f"{IMPORT} --undo", 1)
        assert "in the Docker volumes shop_db" in operator.run(f"{IMPORT} --undo --no-copy-back")
        operator.assert_untouched()
        assert not operator.host.former_content

    operate(act)


@pytest.fixture
def older_node():
    async def find_project(self, name):
        project = await original(self, name)
        return evolve(project, can_copy_back=False, record=project.record and evolve(project.record, copies=None))

    original = ComposeProjects._find_project
    with patch.object(ComposeProjects, "_find_project", find_project):
        yield


def test_undo_of_an_older_node_needs_the_choice_to_do_without_the_writes(operate, older_node):
    def act(operator):
        assert "--no-copy-back" in operator.run(f"{IMPORT} --plan")
        operator.host.is_web_broken = True
        assert "older version" in operator.run(IMPORT, 1)
        assert operator.host.containers == RETIRED
        operator.host.may_lose_writes = True
        operator.run(f"{IMPORT} --undo --no-copy-back")
        assert "under Docker Compose again" in operator.run(f"{IMPORT} --no-copy-back", 1)
        operator.assert_untouched()

    operate(act)


def test_older_node_restarts_the_project_if_no_task_has_written_to_a_copy(operate, older_node):
    def act(operator):
        operator.host.db_script = TaskScript(prepare_error="no such device")
        assert "under Docker Compose again" in operator.run(IMPORT, 1)
        operator.assert_untouched()

    operate(act)


def test_older_node_does_not_restart_the_project_after_a_write_during_the_undo(operate, older_node):
    def act(operator):
        def start_database():
            operator.host.db_script = TaskScript()
            operator.shell.call(trio.sleep, 70)

        operator.host.db_script = TaskScript(prepare_error="no such device")
        with operator.after(ImportAction.BEGIN_UNDO, start_database):
            assert "older version" in operator.run(IMPORT, 1)
        assert operator.host.containers == RETIRED

    operate(act)


def test_older_node_restarts_the_project_if_the_deploy_was_not_accepted(operate, older_node):
    def act(operator):
        with operator.after(ImportAction.BEGIN_DEPLOY, partial(raise_error, SystemExit(1))):
            assert "under Docker Compose again" in operator.run(IMPORT, 1)
        operator.assert_untouched()

    operate(act)


def test_held_cluster_copies_back(operate):
    def act(operator):
        operator.host.is_web_broken = True
        assert "kept in /srv/shop/db.before-undo" in operator.run(IMPORT, 1)
        operator.assert_untouched()

    operate(act, is_held=True)


def test_second_import_has_the_writes_of_a_stack_that_was_removed_by_hand(operate):
    def act(operator):
        operator.leave_stack_running()
        operator.run("stack rm shop")
        operator.run(IMPORT)
        operator.assert_imported()
        assert operator.host.writes and len(operator.host.copies) == 2

    operate(act)


@pytest.mark.parametrize(("victim", "managers"), [("w1", 1), ("", 3)], ids=["node", "leader"])
def test_copy_back_survives_a_daemon_crash(operate, victim, managers):
    def act(operator):
        operator.leave_stack_running()
        with operator.after(ImportAction.COPY_BACK, partial(operator.crash, victim)):
            operator.run(f"{IMPORT} --undo")
        operator.assert_untouched()

    operate(act, managers)


def test_imported_anonymous_volume_comes_back_after_the_stack_is_removed(operate):
    def act(operator):
        operator.host.file = file = FILE.replace(', volumes: ["media:/media"]', "")
        operator.host.web_mounts = [{"Type": "volume", "Name": "a" * 64, "Source": ANONYMOUS, "Destination": "/media"}]
        operator.run(IMPORT)
        before = operator.run("volume ls")
        operator.run("stack rm shop")
        text = operator.run("stack deploy shop -f - --resolve-image never --strict", stdin=file)
        assert "with the imported volume shop_web_media-" in text and "without the data" not in text
        assert [it.split()[:3] for it in operator.run("volume ls").splitlines()] == [
            it.split()[:3] for it in before.splitlines()
        ]

    operate(act)


@pytest.mark.parametrize("moment", BACKWARD)
def test_second_run_completes_a_killed_undo_first(operate, moment):
    def act(operator):
        with patch.object(operator.host, "is_web_broken", True):
            operator.kill_import(moment)
        operator.run(IMPORT)
        operator.assert_imported()

    operate(act)


def test_second_run_never_copies_over_a_stack_that_has_run(operate):
    def act(operator):
        operator.kill_import(DeployStack)
        operator.shell.call(trio.sleep, 30)
        tasks = operator.host.list_tasks()
        operator.run(IMPORT)
        assert len(operator.host.copies) == 1 and operator.host.list_tasks() == tasks

    operate(act)


def test_ctrl_c_starts_the_project_again_before_the_deploy_and_then_says_how_to_go_on(operate):
    def act(operator):
        for moment in (ImportAction.STOP, ImportAction.COPY):
            with operator.after(moment, partial(raise_error, KeyboardInterrupt)):
                operator.run(IMPORT, 130)
            operator.assert_untouched()
        with operator.after(DeployStack, partial(raise_error, KeyboardInterrupt)):
            assert "`swarm import compose shop --undo`" in operator.run(IMPORT, 3)
        operator.run(IMPORT)
        operator.assert_imported()

    operate(act)


@pytest.mark.parametrize(("victim", "managers"), [("w1", 1), ("", 3)], ids=["node", "leader"])
def test_import_survives_a_daemon_crash_at_each_step(operate, victim, managers):
    def act(operator):
        with ExitStack() as crashes:
            for moment in (ImportAction.STOP, ImportAction.COPY, UpdateVolume, DeployStack):
                crashes.enter_context(operator.after(moment, partial(operator.crash, victim)))
            operator.run("import compose shop --yes")
        operator.assert_imported()

    operate(act, managers)


def test_project_that_is_started_during_the_copy_is_not_deployed(operate):
    def act(operator):
        with operator.after(ImportAction.COPY, partial(operator.shell.call, operator.host.start, "db")):
            assert "ran again during the import" in operator.run(IMPORT, 1)
        operator.assert_untouched()

    operate(act)


def test_two_projects_of_one_name_need_a_choice(operate):
    def act(operator):
        assert "--node" in operator.run(IMPORT, 1)
        assert "no node has" in operator.run("import compose other", 1)
        operator.run(f"{IMPORT} --node w1")
        assert operator.host.containers == RETIRED

    operate(act, hosts=("w1", "m1"))


@pytest.mark.parametrize(
    ("obstacle", "remedy"),
    [
        ("node pause w1", "--availability active"),
        ("volume update shop_db --home m1", "swarm volume rm shop_db"),
        ("node update w1 --refuse binds", "refuses access to its files"),
        ("network create shop_other --label com.docker.stack.namespace=shop", "swarm stack rm shop"),
    ],
)
def test_obstacle_is_found_before_the_project_stops(operate, obstacle, remedy):
    def act(operator):
        operator.run(obstacle)
        assert remedy in operator.run(IMPORT, 1)
        assert operator.host.containers == ORIGINAL and operator.host.starts["db"] == 1

    operate(act)


def test_service_that_could_not_be_placed_is_found_before_the_project_stops(operate):
    def act(operator):
        for setting, remedy in [
            ("placement: {constraints: [node.role==manager]}", "exclude w1"),
            ("resources: {reservations: {memory: 9000G}}", "lower"),
        ]:
            operator.host.file = FILE.replace("{image: db,", f"{{image: db, deploy: {{{setting}}},")
            assert remedy in operator.run(IMPORT, 1)
        assert operator.host.containers == ORIGINAL and operator.host.starts["db"] == 1

    operate(act)


def test_older_managers_are_named(operate, monkeypatch):
    monkeypatch.setattr(lifecycle, "NodeContext", partial(NodeContext, version=Feature.COMPOSE_IMPORTS - 1))

    def act(operator):
        assert "must be upgraded" in operator.run(IMPORT, 1)

    operate(act)


@pytest.mark.parametrize("is_pulled", [True, False])
def test_copy_of_a_registrys_image_does_not_take_over_its_tag(operate, is_pulled):
    def act(operator):
        operator.host.is_pulled, image = is_pulled, f"web:latest@{DIGESTS['web']}"
        with patch.object(images, "pin_digest_if_in_registry", return_value=None):
            operator.run(IMPORT)
        assert "nothing to change" in operator.run("stack deploy shop -f - --resolve-image never", stdin=FILE)
        operator.run(f"svc create --name other --mode global --no-resolve-image --image {image}")
        operator.shell.call(trio.sleep, 15)
        store = operator.world.checkers.store
        assert DIGESTS["web"] in operator.world.nodes["m1"].machine.images
        assert find_image_by_name(store, "web", "blog_web", "blog") == ("" if is_pulled else DIGESTS["web"])
        assert may_assign_image_name(store, image) != is_pulled

    operate(act)


@pytest.mark.parametrize("other_node", ["ready", "slow", "failing", "down"])
def test_image_of_a_service_that_may_move_is_copied_before_the_stop_if_possible(operate, other_node):
    async def fetch(*_):
        await trio.sleep(inf if other_node == "slow" else 0)
        return Failure(FailureKind.ENGINE_REFUSED, "the disk is full")

    def act(operator):
        operator.host.file, operator.host.web_mounts = FILE.replace(', volumes: ["media:/media"]', ""), []
        with ExitStack() as stack:
            if other_node == "down":
                operator.shell.call(operator.world.crash, "m2" if operator.world.leader.name == "m3" else "m3")
            elif other_node != "ready":
                stack.enter_context(patch.object(SimImageMover, "_fetch_image", fetch))
            operator.kill_import(ImportAction.STOP)
        held = {digest for name, it in operator.world.nodes.items() if name != "w1" for digest in it.machine.images}
        assert [*held] == [DIGESTS["web"]] * (other_node in ("ready", "down"))

    operate(act, managers=3 if other_node == "down" else 1)
