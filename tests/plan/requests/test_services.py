"""Tests what service requests change, using a real store and no actors."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.ids import Instant, RevisionNumber
from swarm.model.objects import NodeStatus, Service, UpdateStatus
from swarm.model.rules.spec_changes import describe_spec_changes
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
from swarm.plan.requests import services as service_requests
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


def test_duplicate_name_is_rejected_with_a_hint_to_update(world: World) -> None:
    world.service(web())
    with pytest.raises(SwarmError) as error:
        service_requests.create_service(world.store, web(name="Web"), ME, NOW, world.ids)
    assert refusal(error)[0] is ErrorCode.EXISTS
    assert "svc update" in error.value.details["hint"]


def test_all_spec_errors_are_reported_together(world: World) -> None:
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


def test_runtime_that_no_node_has_is_a_warning_not_an_error(world: World) -> None:
    world.node("a")
    assert check_spec(world.store, web()) == ()
    (warning,) = check_spec(world.store, web(task=TaskSpec(ContainerSpec("nginx"))))
    assert "docker" in warning


def test_process_limits_that_no_node_enforces_cause_a_warning(world: World) -> None:
    """Regression test: nodes that do not run as root silently ignored `--limit-cpu`."""
    limits = ResourceRequirements(limits=Resources(nano_cpus=10**9, memory_bytes=1 << 30))
    limited = web(task=TaskSpec(ProcessSpec(("sleep", "9")), resources=limits))
    world.node("a")
    (warning,) = check_spec(world.store, limited)
    assert "all processes of a task: cpu, memory;" in warning and "root" in warning
    plugins = (("limit", "process/cpu"), ("limit", "process/memory"))
    world.node("b", description=NodeDescription(hostname="b", executors=("process",), plugins=plugins))
    assert check_spec(world.store, limited) == ()


def test_update_creates_the_next_revision_and_clears_the_update_status(world: World) -> None:
    id = world.service(web())
    before = find_service(world.store, id)
    spec = web(mode=Replicated(4), task=TaskSpec(ProcessSpec(("sleep", "10"))))
    world.apply(service_requests.update_service(world.store, id, before.version, spec, ME, NOW))
    after = find_service(world.store, id)
    assert (after.revision, after.previous, after.spec, after.update_status) == (2, 1, spec, None)
    newest = world.store.revision(id, RevisionNumber(2))
    assert newest is not None and newest.note == "replicas 1 to 4, command"


def test_second_update_from_the_same_version_is_out_of_date(world: World) -> None:
    id = world.service(web())
    seen = find_service(world.store, id).version
    world.apply(service_requests.update_service(world.store, id, seen, web(mode=Replicated(2)), ME, NOW))
    with pytest.raises(SwarmError) as error:
        service_requests.update_service(world.store, id, seen, web(mode=Replicated(3)), ME, NOW)
    assert error.value.code is ErrorCode.OUT_OF_DATE


@pytest.mark.parametrize("spec", [web(name="other"), web(mode=Global()), web(task=TaskSpec(ContainerSpec("nginx")))])
def test_name_mode_and_runtime_never_change(world: World, spec: ServiceSpec) -> None:
    id = world.service(web())
    with pytest.raises(SwarmError) as error:
        service_requests.update_service(world.store, id, find_service(world.store, id).version, spec, ME, NOW)
    assert error.value.code is ErrorCode.INVALID


def test_rollback_creates_a_revision_and_a_second_rollback_undoes_it(world: World) -> None:
    id = world.service(web())
    world.apply(
        service_requests.update_service(
            world.store, id, find_service(world.store, id).version, web(mode=Replicated(2)), ME, NOW
        )
    )
    for expected in (1, 2):
        _, group = service_requests.rollback_service(world.store, "web", None, ME, NOW)
        world.apply(group)
        service = find_service(world.store, id)
        assert service.spec.mode == Replicated(expected)
        assert service.update_status is not None
        assert service.update_status.state is UpdateState.ROLLBACK_STARTED
    assert service.revision == 4


@pytest.mark.parametrize("changes_login", [False, True])
def test_no_op_update_keeps_the_rollback_target(world: World, changes_login: bool) -> None:
    """Examples are a pipeline that runs twice, `svc scale web=1`, and a nightly deployment with a new registry password."""

    def spec(version: str, login: str = "") -> ServiceSpec:
        return web(task=TaskSpec(ContainerSpec("nginx", env=(f"VERSION={version}",), registry_auth=login)))

    def update(spec: ServiceSpec) -> Service:
        before = find_service(world.store, id)
        world.apply(service_requests.update_service(world.store, id, before.version, spec, ME, NOW))
        return find_service(world.store, id)

    id = world.service(spec("good"))
    update(spec("bad"))
    for number in range(3):
        after = update(spec("bad", f"night {number}" if changes_login else ""))
        assert after.previous == 1
    assert len(world.store.revisions_of(id)) == (5 if changes_login else 2)
    world.apply(service_requests.rollback_service(world.store, "web", None, ME, NOW)[1])
    assert find_service(world.store, id).spec == spec("good")


def test_same_spec_resumes_a_paused_update_and_keeps_the_rollback_target(world: World) -> None:
    id = world.service(web())
    bad = web(task=TaskSpec(ProcessSpec(("false",))))
    world.apply(service_requests.update_service(world.store, id, find_service(world.store, id).version, bad, ME, NOW))
    paused = evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.PAUSED))
    world.apply((Update(paused),))
    world.apply(service_requests.update_service(world.store, id, find_service(world.store, id).version, bad, ME, NOW))
    service = find_service(world.store, id)
    assert (service.update_status, service.revision, service.previous) == (None, 3, 1)


def test_a_rollback_without_an_earlier_revision_or_to_an_unknown_one_is_refused(world: World) -> None:
    world.service(web())
    with pytest.raises(SwarmError) as error:
        service_requests.rollback_service(world.store, "web", None, ME, NOW)
    assert error.value.code is ErrorCode.PRECONDITION
    with pytest.raises(SwarmError) as error:
        service_requests.rollback_service(world.store, "web", RevisionNumber(9), ME, NOW)
    assert error.value.code is ErrorCode.NOT_FOUND and "the stored revisions are 1" in error.value.text


def test_rollback_after_an_automatic_one_is_rejected_with_a_hint(world: World) -> None:
    id = world.service(web())
    before = find_service(world.store, id)
    world.apply(service_requests.update_service(world.store, id, before.version, web(mode=Replicated(2)), ME, NOW))
    world.apply((Update(evolve(find_service(world.store, id), previous=None)),))  # as an automatic rollback does
    with pytest.raises(SwarmError, match="service web was already rolled back automatically") as refused:
        service_requests.rollback_service(world.store, "web", None, ME, NOW)
    assert "swarm svc rollback web --to" in refused.value.details["hint"]


def test_job_rollback_starts_a_new_run_and_sets_no_update_status(world: World) -> None:
    id = world.service(web(mode=ReplicatedJob(1, 1)))
    changed = web(mode=ReplicatedJob(2, 2))
    world.apply(
        service_requests.update_service(world.store, id, find_service(world.store, id).version, changed, ME, NOW)
    )
    _, group = service_requests.rollback_service(world.store, "web", None, ME, NOW)
    world.apply(group)
    service = find_service(world.store, id)
    assert (service.spec.mode, service.job_iteration, service.update_status) == (ReplicatedJob(1, 1), 2, None)


def test_changed_fields_are_named_after_their_flags() -> None:
    before = web()
    after = evolve(before, task=evolve(before.task, force_update=1), replace_after_s=3.0)
    assert describe_spec_changes(before, after) == ["forced", "replace after"]


def test_any_update_of_a_job_runs_it_again(world: World) -> None:
    id = world.service(web(mode=ReplicatedJob(1, 1)))
    before = find_service(world.store, id)
    world.apply(service_requests.update_service(world.store, id, before.version, before.spec, ME, Instant(2000.0)))
    after = find_service(world.store, id)
    assert (after.job_iteration, after.last_execution) == (1, 2000.0)


@pytest.mark.parametrize(
    ("replicas", "order", "warned"),
    [(1, UpdateOrder.START_FIRST, False), (2, UpdateOrder.START_FIRST, True), (2, UpdateOrder.STOP_FIRST, False)],
)
def test_start_first_update_that_can_never_start_causes_a_warning(
    replicas: int, order: UpdateOrder, warned: bool, world: World
) -> None:
    for name in "ab":
        world.node(name, description=NodeDescription(executors=("process",)), status=NodeStatus(NodeState.READY))
    spec = web(mode=Replicated(replicas), ports=(Port(80, 8080),), update=UpdateConfig(order=order))
    warnings = check_spec(world.store, spec)
    assert any("use --update-order stop-first" in warning for warning in warnings) is warned


# --- dependencies ------------------------------------------------------------------------------------------------------
def test_dependency_cycle_is_rejected_on_create_and_on_rollback(world: World) -> None:
    web_id = world.service(web(name="web", after=(Dependency("app"),)))
    app = web(name="app", after=(Dependency("db"),))
    assert check_spec(world.store, app)[-1] == "there is no service db yet; the tasks will wait until it exists"
    world.service(app)
    with pytest.raises(SwarmError) as error:
        check_spec(world.store, web(name="db", after=(Dependency("Web"),)))
    text = "these services would form a dependency cycle: db after Web after app after db"
    assert refusal(error) == (ErrorCode.INVALID, text)
    world.service(web(name="db"))
    service = find_service(world.store, "web")
    world.apply(service_requests.update_service(world.store, web_id, service.version, web(name="web"), ME, NOW))
    db = find_service(world.store, "db")
    world.apply(
        service_requests.update_service(
            world.store, db.id, db.version, web(name="db", after=(Dependency("web"),)), ME, NOW
        )
    )
    with pytest.raises(SwarmError, match="web after app after db after web"):
        service_requests.rollback_service(world.store, "web", RevisionNumber(1), ME, NOW)


def test_unsatisfiable_start_condition_causes_a_warning(world: World) -> None:
    world.service(web(name="db"))
    warnings = check_spec(world.store, web(after=(Dependency("db", StartCondition.COMPLETED),)))
    assert warnings[-1].startswith("db is not a job and never completes")


@pytest.mark.parametrize(
    ("after", "says"),
    [
        ([Dependency("web")], "cannot depend on itself"),
        ([Dependency("db"), Dependency("DB", StartCondition.HEALTHY)], "depends on 'DB' twice"),
        ([Dependency("db", healthy=2)], "only valid with the condition `healthy`"),
        ([Dependency("db", StartCondition.HEALTHY, -1)], "cannot wait for -1 healthy tasks"),
        ([Dependency("")], "requires a service name"),
    ],
)
def test_invalid_dependencies_are_rejected(world: World, after: list[Dependency], says: str) -> None:
    with pytest.raises(SwarmError, match=says):
        check_spec(world.store, web(after=tuple(after)))


def test_history_records_the_change_message(world: World) -> None:
    id, group = service_requests.create_service(world.store, web(), ME, NOW, world.ids, "ticket 12")
    world.apply(group)
    service = find_service(world.store, id)
    world.apply(
        service_requests.update_service(world.store, id, service.version, web(labels={"a": "b"}), ME, NOW, "ticket 13")
    )
    world.apply(service_requests.rollback_service(world.store, "web", None, ME, NOW, "ticket 14")[1])
    notes = [revision.note for revision in world.store.revisions_of(id)]
    assert notes[0] == "created (ticket 12)"
    assert notes[1].endswith("(ticket 13)") and notes[2] == "rolled back to revision 1 (ticket 14)"


@pytest.mark.parametrize("message", ["a\nb", "\x1b[1m", "x" * 201])
def test_change_message_must_be_one_short_line(world: World, message: str) -> None:
    with pytest.raises(SwarmError, match="--message"):
        service_requests.create_service(world.store, web(), ME, NOW, world.ids, message)
