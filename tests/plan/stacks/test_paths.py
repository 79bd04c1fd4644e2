"""Tests the records of project paths, and the leader's part of turning a bind mount into a volume."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Task
from swarm.model.path_records import list_current_records, replace_origins
from swarm.model.reports.host_checks import PathFacts
from swarm.model.specs import Mount, Replicated
from swarm.model.stacks import PathCopy, PathKind, PathRecord, ReleaseResult, StackDeclaration, StackPaths
from swarm.model.states import MountType, TaskState, VolumeReportState
from swarm.model.users import User, UserRole
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.plan.requests.services import create_service
from swarm.plan.stacks import history, path_copies, path_records
from swarm.plan.volumes.copied_paths import describe_copy_wait, keep_copied_paths
from tests.plan.stacks.test_handovers import mounting
from tests.plan.stacks.world import StackWorld, declare, job, service

A, B = NodeId("a"), NodeId("b")
BIND = Mount("/d", "/srv/data", MountType.BIND)
BOUND = PathRecord("./data", PathKind.BIND, "/srv/data")
COPIED = PathRecord("./data", PathKind.VOLUME, "shop_data", "./data", origin="/srv/data")
SPECS = (mounting(job("migrate", "migrate:1"), BIND), mounting(service("web", "web:1", "migrate"), BIND))
CONVERSION = declare(
    *(replace_origins(spec, [COPIED]) for spec in SPECS),
    paths=(COPIED, BOUND),
    path_copies=(PathCopy("shop_data", "/srv/data", A, "a"),),
)


class PathWorld(StackWorld):
    """A world whose placement holds tasks back during a copy, as the scheduler does."""

    def _takes(self, node: Node, task: Task) -> bool:
        is_held = describe_copy_wait(self.store, self.store.service(task.service_id), self.store.spec_of(task))
        return not is_held and super()._takes(node, task)


def make_world(declaration: StackDeclaration = declare(*SPECS, paths=(BOUND,))) -> StackWorld:  # noqa: B008  # frozen
    world = PathWorld()
    world.ship(declaration)
    return world


def change_node(world: StackWorld, id: NodeId, **fields: Any) -> None:
    node = world.store.node(id)
    world.commit(Update(evolve(node, description=evolve(node.description, **fields))))


def list_sources(world: StackWorld) -> list[str]:
    return [it.source for it in list_current_records(path_records.read_paths(world.store, "shop").records)]


def start_copy(world: StackWorld) -> PathCopy:
    world.commit(Update(evolve(world.store.node(A), volume_report=VolumeReportState.RECEIVED)))
    assert not world.deploy(CONVERSION).problems
    world.pass_time(30)
    ((_, copy),) = path_copies.list_due_copies(world.store)
    assert not world.running_ids()
    return copy


def check_copy(world: StackWorld) -> Any:
    facts = dict.fromkeys((A, B), PathFacts(("/srv/data",)))
    return path_copies.check_copy(world.store, "shop", "/srv/data", "shop_data", facts)


# --- records -------------------------------------------------------------------------------------------------------
def test_record_follows_the_specs_through_a_rollback() -> None:
    world, other = make_world(), evolve(BOUND, source="/srv/other")
    world.ship(
        declare(mounting(service("web", "web:1"), evolve(BIND, source="/srv/other")), paths=(other,)), prune=True
    )
    assert list_sources(world) == ["/srv/other"]
    world.roll_back_stack()
    world.finish()
    assert world.store.stacks.get_paths("shop").records[0] == evolve(BOUND, is_written=True)


def test_choice_that_no_spec_has_is_not_recorded() -> None:
    world = make_world(declare(service("web", "web:1"), paths=(BOUND,)))
    assert world.store.stacks.get_paths("shop") is None


def test_deployer_cannot_give_a_key_to_a_host_path() -> None:
    world, user = make_world(declare(*SPECS)), User("anna", UserRole.DEPLOYER)
    declaration = declare(*SPECS, paths=(BOUND,))
    assert not path_records.propose_records(world.store, declaration, user, starts_release=False)
    assert path_copies.check_requester(world.store, user).is_permanent
    world.commit(*path_records.propose_records(world.store, declaration, None, starts_release=False))
    assert list_sources(world) == ["/srv/data"]


def test_deployer_cannot_make_rollbacks_replace_a_host_path() -> None:
    own = mounting(service("own", "own:1"), Mount("/d", "shop_data", labels={PATH_LABEL: "./data"}))
    world, user = make_world(declare(*SPECS, own)), User("anna", UserRole.DEPLOYER)
    declaration = declare(*SPECS, own, paths=(COPIED,))
    world.commit(*path_records.propose_records(world.store, declaration, user, starts_release=False))
    spec = world.store.get_service_by_name("shop_web").spec
    assert list_sources(world) == ["shop_data"] and keep_copied_paths(world.store, spec) == spec


def test_deploy_of_an_older_client_discards_the_records_in_use() -> None:
    world = make_world()
    world.ship(declare(SPECS[0], mounting(service("web", "web:2", "migrate"), BIND)))
    assert list_sources(world) == []


def test_only_the_latest_removed_stacks_keep_their_records() -> None:
    world, written = StackWorld(), evolve(BOUND, is_written=True)
    for number in range(path_records.REMOVED_STACKS_MAX + 2):
        world.commit(Create(StackPaths(f"s{number}", (BOUND if number else written,))))
    world.commit(*path_records.maintain_paths(world.store, "s0"))
    assert [it.name for it in world.store.stacks.list_paths()][:2] == ["s0", "s3"]


# --- copies --------------------------------------------------------------------------------------------------------
def test_copy_switches_every_service_without_running_a_job_again() -> None:
    world = make_world()
    old, runs = world.store.get_service_by_name("shop_web").spec, world.runs()
    world.commit(*path_copies.record_copy_result(world.store, "shop", start_copy(world), ""))
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert world.runs() == runs and list_sources(world) == ["shop_data"]
    assert describe_copy_wait(world.store, world.store.get_service_by_name("shop_web"), old)
    assert world.deploy(CONVERSION).problems, "a deploy that was planned before the switch must not copy again"


def test_deploy_that_chose_its_paths_before_the_switch_does_not_return_to_the_directory() -> None:
    world = make_world()
    world.commit(*path_copies.record_copy_result(world.store, "shop", start_copy(world), ""))
    world.finish()
    assert "deploy again" in world.deploy(declare(*SPECS, paths=(BOUND,))).problems[0].text
    assert not world.deploy(declare(*SPECS, paths=(BOUND, COPIED))).problems, "this client knew of the volume"


@pytest.mark.parametrize("is_read_only", [False, True])
def test_idle_service_of_another_stack_is_not_left_on_the_directory_silently(is_read_only: bool) -> None:
    world, mount = make_world(), Mount("/d", "/srv/data/pg", MountType.BIND, is_read_only)
    spec = evolve(mounting(service("dump", "dump:1"), mount), name="dump", labels={}, mode=Replicated(0))
    world.commit(*create_service(world.store, spec, A, world.now, world.ids)[1])
    world.commit(Update(evolve(world.store.node(A), volume_report=VolumeReportState.RECEIVED)))
    world.commit(Create(DataMount(A, DataMountKind.BIND, mount.source, "dump", 1, "/d", is_read_only=is_read_only)))
    result = world.deploy(CONVERSION)
    assert bool(result.problems) != is_read_only
    assert any("service dump" in it for it in (*result.warnings, *(problem.text for problem in result.problems)))


def test_reader_on_another_node_does_not_decide_which_directory_is_copied() -> None:
    world = make_world(declare(mounting(service("web", "web:1"), evolve(BIND, read_only=True)), paths=(BOUND,)))
    (other,) = {A, B} - {check_copy(world).node_id}
    record = DataMount(other, DataMountKind.BIND, "/srv/data", "shop_db", 1, "/d", DirectoryContent.FILES, "shop")
    world.commit(Create(record))
    assert check_copy(world).node_id == other


def test_task_that_slips_in_discards_the_attempt() -> None:
    world = make_world()
    copy, web = start_copy(world), world.store.get_service_by_name("shop_web")
    task = Task("late", web.id, web.revision, 2, node_id=A)
    world.commit(Create(evolve(task, status=evolve(task.status, state=TaskState.RUNNING))))
    world.commit(*path_copies.record_copy_result(world.store, "shop", copy, ""))
    world.pass_time(30)
    ((_, again),) = path_copies.list_due_copies(world.store)
    assert again.attempt != copy.attempt and not world.running_ids() and list_sources(world) == ["/srv/data"]
    assert not path_copies.record_copy_result(world.store, "shop", copy, "")


def test_canceled_release_lets_the_old_tasks_return() -> None:
    world = make_world()
    start_copy(world)
    world.commit(*history.cancel_release(world.store, "shop", "the cluster was restored", world.now))
    world.finish()
    assert world.images("web") == ["web:1"] and not world.store.stacks.get_paths("shop").copies


@pytest.mark.parametrize("obstacle", ["older node", "written volume", "two nodes"])
def test_impossible_copy_is_found_beforehand(obstacle: str) -> None:
    world = make_world()
    node_id = check_copy(world).node_id
    assert node_id
    if obstacle == "older node":
        change_node(world, node_id, version=Feature.PATH_RECORDS - 1)
    elif obstacle == "written volume":
        world.commit(
            Create(DataMount(A, DataMountKind.NAMED, "shop_data", "shop_web", 1, "/d", DirectoryContent.FILES))
        )
    else:
        world = StackWorld()
    assert check_copy(world).is_permanent and not check_copy(world).node_id
