"""What requests about services change, decided on a real store without any actor."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import NodeStatus, Service, UpdateStatus
from swarm.model.rules.spec_changes import changed_fields
from swarm.model.specs import (
    ContainerSpec,
    Dependency,
    Global,
    NodeDescription,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    StartCondition,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import NodeState, UpdateOrder, UpdateState
from swarm.plan.requests import services as writes
from swarm.plan.requests.lookup import find_service
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import ME, NOW, World, check_spec, web


@pytest.fixture
def world() -> World:
    return World()


def refusal(error: pytest.ExceptionInfo[SwarmError]) -> tuple[ErrorCode, str]:
    return error.value.code, error.value.text


def test_a_service_is_created_with_its_first_revision(world: World) -> None:
    id = world.service(web())
    service = find_service(world.store, "WEB")
    assert (service.id, service.revision, service.previous) == (id, 1, None)
    (revision,) = world.store.revisions_of(id)
    assert (revision.number, revision.spec, revision.author, revision.note) == (1, web(), ME, "created")


def test_a_name_that_is_taken_is_refused_with_what_to_do(world: World) -> None:
    world.service(web())
    with pytest.raises(SwarmError) as error:
        writes.create_service(world.store, web(name="Web"), ME, NOW, world.ids)
    assert refusal(error)[0] is ErrorCode.EXISTS
    assert "svc update" in error.value.details["hint"]


def test_everything_wrong_with_a_spec_is_told_at_once(world: World) -> None:
    bad = web(name="-x-", mode=Replicated(-1), task=TaskSpec(ProcessSpec((), env=("=1",))))
    with pytest.raises(SwarmError) as error:
        check_spec(world.store, bad)
    code, text = refusal(error)
    assert code is ErrorCode.INVALID
    for words in ("-x-", "replicas is -1", "needs a command", "NAME=VALUE"):
        assert words in text


def test_an_unknown_placeholder_is_refused(world: World) -> None:
    with pytest.raises(SwarmError) as error:
        check_spec(world.store, web(task=TaskSpec(ProcessSpec(("echo", "{{.Task.Colour}}")))))
    assert error.value.code is ErrorCode.INVALID and "Colour" in error.value.text


def test_a_runtime_that_no_node_has_is_a_warning_and_not_a_refusal(world: World) -> None:
    world.node("a")
    assert check_spec(world.store, web()) == ()
    (warning,) = check_spec(world.store, web(task=TaskSpec(ContainerSpec("nginx"))))
    assert "docker" in warning


def test_limits_of_processes_that_no_node_enforces_are_a_warning(world: World) -> None:
    """`--limit-cpu` was dropped in silence by nodes that are not root's."""
    limits = ResourceRequirements(limits=Resources(nano_cpus=10**9, memory_bytes=1 << 30))
    limited = web(task=TaskSpec(ProcessSpec(("sleep", "9")), resources=limits))
    world.node("a")
    (warning,) = check_spec(world.store, limited)
    assert "whole task now: cpu, memory;" in warning and "root" in warning
    plugins = (("limit", "process/cpu"), ("limit", "process/memory"))
    world.node("b", description=NodeDescription(hostname="b", executors=("process",), plugins=plugins))
    assert check_spec(world.store, limited) == ()


def test_an_update_makes_the_next_revision_and_clears_the_update_status(world: World) -> None:
    id = world.service(web())
    before = find_service(world.store, id)
    spec = web(mode=Replicated(4), task=TaskSpec(ProcessSpec(("sleep", "10"))))
    world.apply(writes.update_service(world.store, id, before.version, spec, ME, NOW))
    after = find_service(world.store, id)
    assert (after.revision, after.previous, after.spec, after.update_status) == (2, 1, spec, None)
    newest = world.store.revision(id, RevisionNumber(2))
    assert newest is not None and newest.note == "replicas 1 to 4, command"


def test_of_two_updates_from_one_version_the_second_is_out_of_date(world: World) -> None:
    id = world.service(web())
    seen = find_service(world.store, id).version
    world.apply(writes.update_service(world.store, id, seen, web(mode=Replicated(2)), ME, NOW))
    with pytest.raises(SwarmError) as error:
        writes.update_service(world.store, id, seen, web(mode=Replicated(3)), ME, NOW)
    assert error.value.code is ErrorCode.OUT_OF_DATE


@pytest.mark.parametrize("spec", [web(name="other"), web(mode=Global()), web(task=TaskSpec(ContainerSpec("nginx")))])
def test_name_mode_and_runtime_never_change(world: World, spec: ServiceSpec) -> None:
    id = world.service(web())
    with pytest.raises(SwarmError) as error:
        writes.update_service(world.store, id, find_service(world.store, id).version, spec, ME, NOW)
    assert error.value.code is ErrorCode.INVALID


def test_a_rollback_returns_to_the_previous_spec_as_a_new_revision_and_twice_is_forward_again(world: World) -> None:
    id = world.service(web())
    world.apply(
        writes.update_service(world.store, id, find_service(world.store, id).version, web(mode=Replicated(2)), ME, NOW)
    )
    for expected in (1, 2):
        _, group = writes.rollback_service(world.store, "web", None, ME, NOW)
        world.apply(group)
        service = find_service(world.store, id)
        assert service.spec.mode == Replicated(expected)
        assert service.update_status is not None
        assert service.update_status.state is UpdateState.ROLLBACK_STARTED
    assert service.revision == 4


@pytest.mark.parametrize("changes_login", [False, True])
def test_an_update_that_changes_nothing_keeps_the_way_back(world: World, changes_login: bool) -> None:
    """A pipeline that ran twice, `svc scale web=1`, a nightly deploy with a new password for the registry."""

    def spec(version: str, login: str = "") -> ServiceSpec:
        return web(task=TaskSpec(ContainerSpec("nginx", env=(f"VERSION={version}",), registry_auth=login)))

    def update(spec: ServiceSpec) -> Service:
        before = find_service(world.store, id)
        world.apply(writes.update_service(world.store, id, before.version, spec, ME, NOW))
        return find_service(world.store, id)

    id = world.service(spec("good"))
    update(spec("bad"))
    for number in range(3):
        after = update(spec("bad", f"night {number}" if changes_login else ""))
        assert after.previous == 1
    assert len(world.store.revisions_of(id)) == (5 if changes_login else 2)
    world.apply(writes.rollback_service(world.store, "web", None, ME, NOW)[1])
    assert find_service(world.store, id).spec == spec("good")


def test_a_paused_update_is_continued_by_the_same_spec_and_can_still_be_undone(world: World) -> None:
    id = world.service(web())
    bad = web(task=TaskSpec(ProcessSpec(("false",))))
    world.apply(writes.update_service(world.store, id, find_service(world.store, id).version, bad, ME, NOW))
    paused = evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.PAUSED))
    world.apply((Update(paused),))
    world.apply(writes.update_service(world.store, id, find_service(world.store, id).version, bad, ME, NOW))
    service = find_service(world.store, id)
    assert (service.update_status, service.revision, service.previous) == (None, 3, 1)


def test_a_rollback_without_an_earlier_revision_or_to_an_unknown_one_is_refused(world: World) -> None:
    world.service(web())
    with pytest.raises(SwarmError) as error:
        writes.rollback_service(world.store, "web", None, ME, NOW)
    assert error.value.code is ErrorCode.PRECONDITION
    with pytest.raises(SwarmError) as error:
        writes.rollback_service(world.store, "web", RevisionNumber(9), ME, NOW)
    assert error.value.code is ErrorCode.NOT_FOUND and "it has 1" in error.value.text


def test_a_rollback_after_an_automatic_one_says_so_and_names_the_way_to_other_revisions(world: World) -> None:
    id = world.service(web())
    before = find_service(world.store, id)
    world.apply(writes.update_service(world.store, id, before.version, web(mode=Replicated(2)), ME, NOW))
    world.apply((Update(evolve(find_service(world.store, id), previous=None)),))  # as an automatic rollback does
    with pytest.raises(SwarmError, match="service web was already rolled back automatically") as refused:
        writes.rollback_service(world.store, "web", None, ME, NOW)
    assert "swarm svc rollback web --to" in refused.value.details["hint"]


def test_a_rollback_of_a_job_begins_its_next_run_and_leaves_no_rollback_under_way(world: World) -> None:
    id = world.service(web(mode=ReplicatedJob(1, 1)))
    changed = web(mode=ReplicatedJob(2, 2))
    world.apply(writes.update_service(world.store, id, find_service(world.store, id).version, changed, ME, NOW))
    _, group = writes.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    service = find_service(world.store, id)
    assert (service.spec.mode, service.job_iteration, service.update_status) == (ReplicatedJob(1, 1), 2, None)


def test_what_changed_is_told_in_the_words_of_the_flags() -> None:
    before = web()
    after = evolve(before, task=evolve(before.task, force_update=1), replace_after_s=3.0)
    assert changed_fields(before, after) == ["forced", "replace after"]


def test_any_update_of_a_job_runs_it_again(world: World) -> None:
    id = world.service(web(mode=ReplicatedJob(1, 1)))
    before = find_service(world.store, id)
    world.apply(writes.update_service(world.store, id, before.version, before.spec, ME, Instant(2000.0)))
    after = find_service(world.store, id)
    assert (after.job_iteration, after.last_execution) == (1, 2000.0)


@pytest.mark.parametrize(
    ("replicas", "order", "warned"),
    [(1, UpdateOrder.START_FIRST, False), (2, UpdateOrder.START_FIRST, True), (2, UpdateOrder.STOP_FIRST, False)],
)
def test_an_update_that_can_never_begin_is_told_before(
    replicas: int, order: UpdateOrder, warned: bool, world: World
) -> None:
    for name in "ab":
        world.node(name, description=NodeDescription(executors=("process",)), status=NodeStatus(NodeState.READY))
    spec = web(mode=Replicated(replicas), ports=(Port(80, 8080),), update=UpdateConfig(order=order))
    warnings = check_spec(world.store, spec)
    assert any("use --update-order stop-first" in warning for warning in warnings) is warned


# --- what services come after ------------------------------------------------------------------------------------------
def test_a_circle_is_refused_with_all_its_names_whoever_closes_it(world: World) -> None:
    web_id = world.service(web(name="web", after=(Dependency("app"),)))
    app = web(name="app", after=(Dependency("db"),))
    assert check_spec(world.store, app)[-1] == "there is no service db yet; the tasks wait until it is there"
    world.service(app)
    with pytest.raises(SwarmError) as error:
        check_spec(world.store, web(name="db", after=(Dependency("Web"),)))
    text = "these services would wait for each other for good: db after Web after app after db"
    assert refusal(error) == (ErrorCode.INVALID, text)
    world.service(web(name="db"))
    service = find_service(world.store, "web")
    world.apply(writes.update_service(world.store, web_id, service.version, web(name="web"), ME, NOW))
    db = find_service(world.store, "db")
    world.apply(
        writes.update_service(world.store, db.id, db.version, web(name="db", after=(Dependency("web"),)), ME, NOW)
    )
    with pytest.raises(SwarmError, match="web after app after db after web"):
        writes.rollback_service(world.store, "web", RevisionNumber(1), ME, NOW)


def test_a_condition_that_nothing_meets_is_told(world: World) -> None:
    world.service(web(name="db"))
    warnings = check_spec(world.store, web(after=(Dependency("db", StartCondition.COMPLETED),)))
    assert warnings[-1].startswith("db is no job and never completes")


@pytest.mark.parametrize(
    ("after", "says"),
    [
        ([Dependency("web")], "cannot come after itself"),
        ([Dependency("db"), Dependency("DB", StartCondition.HEALTHY)], "comes after 'DB' twice"),
        ([Dependency("db", healthy=2)], "a number goes with the condition healthy only"),
        ([Dependency("db", StartCondition.HEALTHY, -1)], "-1 healthy tasks cannot be waited for"),
        ([Dependency("")], "without a name"),
    ],
)
def test_wrong_dependencies_are_refused(world: World, after: list[Dependency], says: str) -> None:
    with pytest.raises(SwarmError, match=says):
        check_spec(world.store, web(after=tuple(after)))


def test_the_history_says_why(world: World) -> None:
    id, group = writes.create_service(world.store, web(), ME, NOW, world.ids, "ticket 12")
    world.apply(group)
    service = find_service(world.store, id)
    world.apply(writes.update_service(world.store, id, service.version, web(labels={"a": "b"}), ME, NOW, "ticket 13"))
    world.apply(writes.rollback_service(world.store, "web", None, ME, NOW, "ticket 14")[1])
    notes = [revision.note for revision in world.store.revisions_of(id)]
    assert notes[0] == "created (ticket 12)"
    assert notes[1].endswith("(ticket 13)") and notes[2] == "rolled back to revision 1 (ticket 14)"


@pytest.mark.parametrize("message", ["a\nb", "\x1b[1m", "x" * 201])
def test_a_reason_is_one_short_line(world: World, message: str) -> None:
    with pytest.raises(SwarmError, match="--message"):
        writes.create_service(world.store, web(), ME, NOW, world.ids, message)
