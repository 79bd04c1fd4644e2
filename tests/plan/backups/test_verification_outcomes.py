"""Tests repeated, canceled and interrupted verifications, and the limits that a passed one admits."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.backups.verification import StartReport
from swarm.model.changes import Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.states import Availability, TaskState
from swarm.model.users import User, UserRole
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMountKind
from swarm.plan.backups.verifications import START_TIMEOUT_S, list_running_verifications
from swarm.plan.requests.volume_verifications import (
    COMMAND_BYTES_MAX,
    build_verification_view,
    cancel_verifications,
    find_verification,
    start_verification,
)
from swarm.wire.messages.volume_restores import VerifyBackup
from tests.plan.backups.test_verifications import FAILED, FILES, INCONCLUSIVE, STARTED, VerifyWorld, add_bind
from tests.plan.volumes.world import database


def start_copy(**fields):
    world = VerifyWorld()
    world.request(**fields)
    world.download(FILES)
    return world


def report_task(world, state=TaskState.RUNNING, **fields):
    world.report(world.operation(world.id).verification.task_id, state, **fields)


def read_result(world):
    world.run()
    return build_verification_view(world.store, find_verification(world.store, world.id, None)).result


def catch_code(function, *arguments, **options):
    with pytest.raises(SwarmError) as refusal:
        function(*arguments, **options)
    return refusal.value.code


def drain_node(world):
    node = world.store.node("w1")
    world.commit(Update(evolve(node, spec=evolve(node.spec, availability=Availability.DRAIN))))


INTERRUPTIONS = {
    "canceled": lambda world: world.commit(*cancel_verifications(world.store, "data", "w1", world.now)[1]),
    "drained": drain_node,
    "removed": lambda world: world.remove("db"),
    "no such image": lambda world: report_task(world, TaskState.REJECTED, error="no such image"),
    "out of memory": lambda world: report_task(
        world, TaskState.FAILED, start_report=StartReport(False, is_out_of_memory=True)
    ),
    "did not start in": lambda world: world.pass_time(START_TIMEOUT_S + 1),
}


@pytest.mark.parametrize("reason", INTERRUPTIONS)
def test_interruption_removes_the_task_and_is_not_blamed_on_the_backup(reason):
    world = start_copy()
    INTERRUPTIONS[reason](world)
    result = read_result(world)
    assert result.outcome is INCONCLUSIVE and reason in result.reason
    assert world.repository().verifications.verdict is None
    assert world.operation(world.id).is_finished and not any(it.is_verification for it in world.store.tasks())


@pytest.mark.parametrize("has_started", [True, False])
def test_failed_download_counts_against_the_backup_only_if_it_had_started(has_started):
    world = VerifyWorld()
    world.request()
    (operation,) = list_running_verifications(world.store)
    world.id = operation.id
    if has_started:
        world.commit(Update(evolve(operation, started_at=world.now)))
    world.fail(world.id, "a pack is missing")
    assert read_result(world).outcome is (FAILED if has_started else INCONCLUSIVE)
    assert ("verify-failed" in world.problems()) is has_started


def test_failed_check_command_shows_its_output_but_raises_no_alarm():
    world = start_copy(command=("psql",))
    report_task(world, start_report=StartReport(True, output=("no such table",), check_exit_code=1))
    result = read_result(world)
    assert (result.outcome, result.output) == (FAILED, ("no such table",)) and not world.problems()


def test_passed_verification_lists_what_it_has_not_proven():
    world = start_copy()
    world.record_mount(DataMountKind.BIND, "uploads", DirectoryContent.FILES)
    report_task(world, start_report=StartReport(True, has_health_check=False))
    result = read_result(world)
    assert result.outcome is STARTED
    health, files = result.limits
    assert "no health check" in health and "/uploads" in files


def test_same_request_joins_the_running_verification_and_a_different_one_is_refused():
    world = start_copy()
    world.add_backup("bbbbbbbb", world.now - 60, size_bytes=5)
    for node in ("", "w1"):
        assert start_verification(world.store, VerifyBackup("data", node=node), "w1", "new", world.now) == (
            world.id,
            (),
        )
    for fields in ({"node": "w2"}, {"command": ("true",)}, {"snapshot": "bbbbbbbb"}):
        assert catch_code(world.request, **fields) is ErrorCode.PRECONDITION


def test_check_command_is_limited_in_bytes():
    assert catch_code(VerifyWorld().request, command=("é" * (COMMAND_BYTES_MAX // 2 + 1),)) is ErrorCode.INVALID


def test_other_volumes_and_operations_are_not_found():
    world = start_copy()
    assert catch_code(cancel_verifications, world.store, "other", "w1", world.now) is ErrorCode.NOT_FOUND
    for id in ("unknown", world.queue()):
        assert catch_code(find_verification, world.store, id, None) is ErrorCode.NOT_FOUND


def test_deployer_needs_exec_rights_for_a_command_and_cancels_only_their_own_verification():
    world = VerifyWorld(add_bind(database("shop_db", "shop_data")), "shop_data")
    people = (User("dana", UserRole.DEPLOYER, ("shop",)), User("eve", UserRole.DEPLOYER, ("blog",)))
    world.commit(Update(evolve(world.store.cluster, people=people)))
    assert catch_code(world.request, "@dana", command=("true",)) is ErrorCode.DENIED
    world.request("@dana")
    assert catch_code(cancel_verifications, world.store, "shop_data", "@eve", world.now) is ErrorCode.DENIED
    world.commit(*cancel_verifications(world.store, "shop_data", "@dana", world.now)[1])
    assert not list_running_verifications(world.store)
