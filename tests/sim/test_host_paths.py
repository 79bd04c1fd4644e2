"""Tests finding the nodes that have a path, and placing tasks with bind mounts on them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from unittest.mock import patch

import pytest
import trio
from attrs import evolve

from swarm.actors.control import stacks_api
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S
from swarm.executors.base import ExecutorError
from swarm.model.reports.blockers import BlockerPolicy
from swarm.model.reports.host_checks import FindingKind, HostFinding, PathFacts, PathLocation, PathLocations, TaskCheck
from swarm.model.specs import BIND_CREATE_SOURCE, Global, Placement, Replicated, ServiceSpec, UpdateConfig
from swarm.model.specs.services import get_image
from swarm.model.states import FailureAction, TaskState, UpdateState
from swarm.model.store.node_names import format_node_name
from swarm.model.users import UserRole
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.containers import SimulatedContainers, simulated_containers
from swarm.testing.sim.images import SharingExecutor, make_sharing_executors
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService, UpdateService
from swarm.wire.messages.host_checks import CheckPaths, LocatePaths
from swarm.wire.messages.stacks import DeployStack
from tests.plan.blockers.test_blockers import BIND, PORT, mounting, web, with_new_image
from tests.plan.stacks.world import declare
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_reply_canaries import ask_as_admin, get_service, log_in


def remove_path(world: World, path: str, *names: str) -> None:
    for name in names:
        world.nodes[name].machine.tasks.missing_paths.add(path)


def test_path_is_unknown_on_a_node_that_does_not_answer() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 2)
        await trio.sleep(10)
        remove_path(world, "/srv/a", "m1", "m2", "w2")
        remove_path(world, "/srv/b", "m1", "m2", "w1", "w2")
        request = LocatePaths(("/srv/a", "/srv/b"))
        expected = (PathLocation("/srv/a", ("w1",)), PathLocation("/srv/b"))
        assert await ask_as_admin(world, request) == PathLocations(True, expected)

        await world.crash("w2")
        for delay_s in (0, 60):  # before and after the leader notices
            await trio.sleep(delay_s)
            expected = (PathLocation("/srv/a", ("w1",), ("w2",)), PathLocation("/srv/b", (), ("w2",)))
            assert await ask_as_admin(world, request) == PathLocations(True, expected)

    assert_no_violations("unknown", story)


def test_no_node_is_asked_for_a_user_who_may_not_bind() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 0)
        await trio.sleep(10)
        sent: list[object] = []
        world.checkers.on_message.append(sent.append)
        for role in (UserRole.VIEWER, UserRole.DEPLOYER, UserRole.ADMIN):
            async with log_in(world, role) as link:
                reply = await link.ref("stacks").ask(LocatePaths(("/etc",)), timeout_s=30)
            is_admin = role is UserRole.ADMIN
            assert reply == PathLocations(is_admin, (PathLocation("/etc", ("m1", "m2")),) if is_admin else ())
            assert (CheckPaths(("/etc",)) in sent) == is_admin

    assert_no_violations("deployer", story)


async def boot_without_path(world: World, *names: str) -> None:
    world.executors = simulated_containers
    await world.boot(1, 2)
    await trio.sleep(10)
    remove_path(world, BIND.source, *names)


def list_tasks(world: World) -> list[tuple[str, TaskState]]:
    """Return the node and state of every task that the service has had."""
    store = world.checkers.store
    tasks = store.tasks_of_service(get_service(world, "shop_web").id)
    return [(task.node_id and format_node_name(store, task.node_id), task.status.state) for task in tasks]


@pytest.mark.parametrize("holder", ["m1", "w1", "w2"])
@pytest.mark.parametrize(("is_stack", "creates"), [(True, False), (False, False), (True, True)])
def test_first_task_goes_to_the_node_that_has_the_source(holder: str, is_stack: bool, creates: bool) -> None:
    spec = mounting(evolve(BIND, options=(BIND_CREATE_SOURCE,) * creates))

    async def story(world: World) -> None:
        await boot_without_path(world, *{"m1", "w1", "w2"} - {holder})
        await ask_as_admin(world, DeployStack(declare(spec)) if is_stack else CreateService(spec))
        await trio.sleep(15)
        assert list_tasks(world) == [(holder, TaskState.RUNNING)]
        assert get_service(world, "shop_web").spec.task == spec.task

    assert_no_violations("holder", story)


def test_blocked_deploy_changes_nothing_and_a_detached_one_starts_once_the_path_exists() -> None:
    async def story(world: World) -> None:
        await boot_without_path(world, "m1", "w1", "w2")
        request = DeployStack(declare(mounting(BIND)), on_blockers=BlockerPolicy.REFUSE)
        refused = await ask_as_admin(world, request)
        await trio.sleep(5)
        assert [it.key for it in refused.blockers] == ["volumes"] and not refused.release
        assert not world.checkers.store.services() and not world.checkers.store.stacks.all()

        detached = await ask_as_admin(world, evolve(request, on_blockers=BlockerPolicy.REPORT))
        await trio.sleep(40)
        assert detached.blockers == refused.blockers and list_tasks(world) == [("", TaskState.PENDING)]
        unchanged = await ask_as_admin(world, request)
        assert [it.stops_deploy for it in unchanged.blockers] == [False]

        await world.crash("m1")
        world.start("m1")
        world.nodes["w2"].machine.tasks.missing_paths.clear()
        await trio.sleep(60)
        assert list_tasks(world) == [("w2", TaskState.RUNNING)]

        await ask_as_admin(world, RemoveService(get_service(world, "shop_web").id))
        await trio.sleep(60)
        assert not any(node.missing_paths for node in world.checkers.store.nodes())

    assert_no_violations("blocked", story)


@pytest.mark.parametrize("mode", [Replicated(1), Global()])
def test_update_to_a_missing_source_is_rolled_back(mode: Replicated | Global) -> None:
    old = web(mode=mode, update=UpdateConfig(failure_action=FailureAction.ROLLBACK))

    async def story(world: World) -> None:
        await boot_without_path(world, "m1", "w1", "w2")
        await ask_as_admin(world, CreateService(old))
        await trio.sleep(15)
        service, count = get_service(world, "shop_web"), len(list_tasks(world))
        await ask_as_admin(world, UpdateService(service.id, service.version, evolve(old, task=mounting(BIND).task)))
        await trio.sleep(20)
        assert [state for _, state in list_tasks(world)].count(TaskState.RUNNING) == count
        service = get_service(world, "shop_web")
        assert service.spec.task == old.task and service.update_status is not None
        assert service.update_status.state is UpdateState.ROLLBACK_COMPLETED

    assert_no_violations("rollback", story)


def test_update_is_not_failed_by_an_outdated_answer() -> None:
    async def story(world: World) -> None:
        await boot_without_path(world, "m1", "w1", "w2")
        await ask_as_admin(world, CreateService(web()))
        await ask_as_admin(world, CreateService(mounting(BIND, name="idle", replicas=0)))
        await trio.sleep(15)
        service = get_service(world, "shop_web")
        await ask_as_admin(world, UpdateService(service.id, service.version, mounting(BIND)))
        world.nodes["w2"].machine.tasks.missing_paths.clear()  # as a job of the same release would
        await trio.sleep(20)
        assert ("w2", TaskState.RUNNING) in list_tasks(world) and len(list_tasks(world)) == 2

    assert_no_violations("outdated", story)


def test_answer_that_a_node_cannot_confirm_keeps_no_task_down(monkeypatch: pytest.MonkeyPatch) -> None:
    check_paths, hung_share = SimulatedContainers.check_paths, trio.Event()

    async def check_until_share_hangs(self: SimulatedContainers, paths: list[str]) -> PathFacts:
        return PathFacts() if hung_share.is_set() else await check_paths(self, paths)

    monkeypatch.setattr(SimulatedContainers, "check_paths", check_until_share_hangs)

    async def story(world: World) -> None:
        await boot_without_path(world, "m1", "w1", "w2")
        await ask_as_admin(world, CreateService(mounting(BIND)))
        await trio.sleep(15)
        assert list_tasks(world) == [("", TaskState.PENDING)]
        hung_share.set()
        for node in world.nodes.values():
            node.machine.tasks.missing_paths.clear()
        await trio.sleep(15)
        assert [state for _, state in list_tasks(world)] == [TaskState.RUNNING]

    assert_no_violations("unconfirmed", story)


def test_slow_search_for_blockers_does_not_make_a_deploy_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async def search_forever(*args: object) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(stacks_api, "add_blockers", search_forever)

    async def story(world: World) -> None:
        await boot_without_path(world)
        started_s = trio.current_time()
        result = await ask_as_admin(world, DeployStack(declare(web()), on_blockers=BlockerPolicy.REFUSE))
        assert trio.current_time() - started_s < DAEMON_REQUEST_TIMEOUT_S
        assert result.release and "blockers" in result.warnings[-1]

    assert_no_violations("slow", story)


@pytest.mark.parametrize(
    ("specs", "lacking", "is_blocked"),
    [
        ([with_new_image(web())], ["w1"], True),
        ([with_new_image(web())], ["m1", "w2"], False),
        ([with_new_image(web(task={"placement": Placement(("node.hostname!=w1",))}))], ["w1"], False),
        # A new service's image is pulled beside another service's task, but only if the release changes a service.
        ([web(ports=PORT), with_new_image(web(name="new"))], ["w1"], True),
        ([web(), with_new_image(web(name="new"))], ["w1"], False),
    ],
)
def test_missing_image_blocks_the_releases_that_fail_to_pull_it(
    specs: list[ServiceSpec], lacking: list[str], is_blocked: bool
) -> None:
    async def check_tasks(self: SharingExecutor, checks: Sequence[TaskCheck]) -> tuple[HostFinding, ...]:
        names = [it.spec.name for it in checks if it.checks_image and is_missing(self, get_image(it.spec))]
        return tuple([HostFinding(name, FindingKind.IMAGE, "web:2", may_clear=True) for name in names])

    async def prefetch_image(self: SharingExecutor, image: str, registry_auth: str) -> None:
        if is_missing(self, image):
            raise ExecutorError("no registry answers")

    def is_missing(executor: SharingExecutor, image: str) -> bool:
        return image == "web:2" and executor.machine.name in lacking

    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(1, 2)
        await trio.sleep(10)
        for spec in (web(task={"placement": Placement(("node.hostname==w1",))}), web()):
            await ask_as_admin(world, DeployStack(declare(spec)))
            await trio.sleep(15)
        assert list_tasks(world) == [("w1", TaskState.RUNNING)]
        result = await ask_as_admin(world, DeployStack(declare(*specs), on_blockers=BlockerPolicy.REPORT))
        await trio.sleep(30)
        release = world.checkers.store.stacks.get_latest_release("shop")
        assert release is not None and ("cannot get image" in release.error) == is_blocked
        assert [(it.stops_deploy, it.may_clear) for it in result.blockers] == [(True, False)] * is_blocked

    with patch.multiple(SharingExecutor, check_tasks=check_tasks, prefetch_image=prefetch_image):
        assert_no_violations("image", story)


def test_only_node_gets_its_directory_once_and_not_from_a_plan() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 1)
        await trio.sleep(10)
        remove_path(world, BIND.source, "m1", "m2", "w1")
        spec = mounting(BIND, task={"placement": Placement(constraints=("node.hostname == w1",))})
        request = DeployStack(declare(spec), on_blockers=BlockerPolicy.REFUSE, creatable_paths=(BIND.source,))

        def list_holders() -> list[str]:
            return [name for name, it in world.nodes.items() if BIND.source not in it.machine.tasks.missing_paths]

        plan = await ask_as_admin(world, evolve(request, plan_only=True))
        assert not plan.blockers and plan.notes == ("would create the empty directory /srv/data on w1",)
        other = web(name="other", task={"placement": Placement(constraints=("node.hostname == nowhere",))})
        assert not (await ask_as_admin(world, evolve(request, declaration=declare(spec, other)))).release
        async with log_in(world, UserRole.DEPLOYER) as link:
            with suppress(SwarmError):
                assert not (await link.ref("stacks").ask(request, timeout_s=30)).release
        assert list_holders() == []

        assert (await ask_as_admin(world, request)).notes == ("created the empty directory /srv/data on w1",)
        await trio.sleep(15)
        assert list_holders() == ["w1"] and list_tasks(world) == [("w1", TaskState.RUNNING)]

        remove_path(world, BIND.source, "w1")  # as if its disk were not mounted
        refused = await ask_as_admin(world, evolve(request, declaration=declare(with_new_image(spec))))
        assert refused.blockers and not refused.release and list_holders() == []

    assert_no_violations("created", story)
