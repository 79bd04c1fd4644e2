"""Tests that requests which would corrupt, fork or split data are refused, and that legitimate sharing is not."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest
from attrs import evolve

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import Instant, NodeId
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    ContainerSpec,
    Global,
    Mount,
    Placement,
    Replicated,
    ReplicatedJob,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.specs.autoscale import Autoscale, MetricKind, ScaleMetric
from swarm.model.stacks import VolumeCopies
from swarm.model.states import MountType, NodeState, TaskState, UpdateOrder, Writers
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.data_paths import list_written_paths
from swarm.model.volumes.inventory import DataMount, DataMountKind, ServedDatabase
from swarm.plan.autoscale import ScaleDecision, ScaleHistory
from swarm.plan.conditions.task_volumes import assess_second_servers
from swarm.plan.requests.one_off import check_one_off_command
from swarm.plan.requests.service_specs import normalize_service_spec
from swarm.plan.requests.services import rollback_service
from swarm.plan.scaling_revisions import limit_scale_up
from tests.plan.stacks.test_handovers import mounting
from tests.plan.stacks.world import StackWorld, declare, service
from tests.plan.volumes.world import World
from tests.plan.world import FAST

NAMED, BIND, ANONYMOUS = Mount("/d", "data"), Mount("/d", "/srv/db", MountType.BIND), Mount("/d")
STORAGE = pytest.mark.parametrize("mount", [NAMED, BIND, ANONYMOUS, None], ids=["named", "bind", "anonymous", "image"])
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST)
APART = Placement(max_replicas=1)
NODES = {"observe_databases": True}


@pytest.fixture(autouse=True, params=["observed", "release 0.3"])
def nodes_of_either_release(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NODES, "observe_databases", request.param == "observed")


def server(
    mount: Mount | None = NAMED, replicas: int = 1, name: str = "db", placement: Placement | None = None, **runtime: Any
) -> ServiceSpec:
    container = ContainerSpec(**{"image": "db:1", "mounts": (mount,) if mount else (), **runtime})
    return ServiceSpec(
        name, TaskSpec(container, restart=FAST, placement=placement or Placement()), Replicated(replicas)
    )


def known_server(*args: Any, tag: str = "1", **fields: Any) -> ServiceSpec:
    """Return a server that the leader can recognize: by its image's name if the nodes observe nothing."""
    return server(*args, **{"image": f"{'db' if NODES['observe_databases'] else 'postgres'}:{tag}", **fields})


def report_content(world: World, content: DirectoryContent = DirectoryContent.POSTGRESQL) -> None:
    """Store the records that the nodes would report for the running tasks of `db`."""
    for task in world.running("db"):
        source = "".join(path.source for path in list_written_paths(world.service("db").spec, task.slot))
        kind = DataMountKind.BIND if "/" in source else DataMountKind.NAMED if source else DataMountKind.IMAGE
        if not list_written_paths(world.service("db").spec):
            world.report(task.id, task.status.state, image_volumes=("/d",))
        record = DataMount(task.node_id, kind, source or task.id, "db", task.slot, "/d", content)
        if content.is_database and NODES["observe_databases"]:
            record = evolve(record, databases=(ServedDatabase(content, "", task.service_id, task.revision),))
        world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))


def run(
    spec: ServiceSpec, content: DirectoryContent | None = DirectoryContent.POSTGRESQL, nodes: str = "a b c"
) -> World:
    world = World(nodes)
    world.create(spec)
    world.run()
    if content is not None:
        report_content(world, content)
    return world


def request(world: World, spec: ServiceSpec) -> str:
    """Validate a spec as every request does, and return the warnings."""
    stored = world.store.get_service_by_name(spec.name)
    return "\n".join(normalize_service_spec(world.store, spec, stored, check_templates=lambda *_: None)[1])


@STORAGE
def test_second_replica_of_a_database_is_refused(mount: Mount | None) -> None:
    world = run(server(mount))
    autoscaled = evolve(server(mount), autoscale=Autoscale(1, 2, (ScaleMetric(MetricKind.COMMAND, 1, "id"),)))
    for spec in (server(mount, 2), autoscaled):
        with pytest.raises(SwarmError, match="PostgreSQL"):
            request(world, spec)
    assert "new replica" in request(world, server(mount, 2, placement=APART))
    request(world, server(evolve(mount or ANONYMOUS, writers=Writers.MANY), 2))
    request(run(server(mount), DirectoryContent.FILES), server(mount, 2))
    world.scale(0, "db")
    world.run()
    with pytest.raises(SwarmError, match="PostgreSQL"):
        request(world, server(mount, 2))


@STORAGE
@pytest.mark.parametrize(
    "other", [Mount("/d", "other"), Mount("/d/", "/srv/other", MountType.BIND)], ids=["to named", "to bind"]
)
def test_other_storage_permits_no_second_replica_of_a_database(mount: Mount | None, other: Mount) -> None:
    world = run(known_server(mount))
    autoscaled = evolve(known_server(other), autoscale=Autoscale(1, 2, (ScaleMetric(MetricKind.COMMAND, 1, "id"),)))
    for spec in (
        known_server(other, 2),
        known_server(other, 2, tag="2"),
        autoscaled,
        evolve(known_server(other), mode=Global()),
    ):
        with pytest.raises(SwarmError, match=r"other replaces .* would hold a PostgreSQL database"):
            request(world, spec)
    for spec in (
        known_server(other),
        known_server(other, 2, placement=APART),
        known_server(other, 2, image="web:1"),
        known_server(other, 2, env=("PGDATA=/d/{{.Task.Slot}}",)),
        known_server(evolve(other, writers=Writers.MANY), 2),
        known_server(Mount("/d", "data-{{.Task.Slot}}"), 2),
    ):
        request(world, spec)
    request(run(known_server(mount), DirectoryContent.FILES), known_server(other, 2))
    request(run(evolve(known_server(mount), mode=Global())), evolve(known_server(other), mode=Global()))
    request(run(known_server()), known_server(evolve(other, target="/logs"), 2))


@pytest.mark.parametrize(("old", "placement"), [(Mount("/d", "data-{{.Task.Slot}}"), None), (BIND, APART)])
def test_separate_databases_cannot_move_to_common_storage(old: Mount, placement: Placement | None) -> None:
    world = run(known_server(old, 2, placement=placement))
    for mount in (Mount("/d", "other"), Mount("/d", "/srv/other", MountType.BIND)):
        with pytest.raises(SwarmError, match="at once"):
            request(world, known_server(mount, 2))
        request(world, known_server(mount, 2, placement=APART))


def test_existing_replicas_can_move_to_another_path_but_not_grow() -> None:
    world, moved = run(known_server(BIND, 2)), evolve(BIND, source="/mnt/new")
    request(world, known_server(moved, 2))
    with pytest.raises(SwarmError, match="3 tasks at once"):
        request(world, known_server(moved, 3))
    share = Mount("/d", "share", driver_options={"type": "nfs", "o": "addr=nas", "device": ":/db"})
    with pytest.raises(SwarmError, match="2 tasks at once"):
        request(world, known_server(share, 2))


@STORAGE
@pytest.mark.parametrize(("content", "replicas"), [(DirectoryContent.REDIS, 1), (DirectoryContent.FILES, 3)])
def test_autoscaler_adds_no_server(mount: Mount | None, content: DirectoryContent, replicas: int) -> None:
    world = run(server(mount), content)
    assert (
        limit_scale_up(world.store, world.service("db"), ScaleDecision(3, "", ScaleHistory(3, ()))).replicas == replicas
    )


@pytest.mark.parametrize("mode", [Replicated(2), ReplicatedJob(2, 2), Global()])
def test_database_cannot_return_in_a_mode_with_several_tasks(mode: Any) -> None:
    world = run(server())
    world.remove("db")
    world.run()
    request(world, evolve(server(), mode=ReplicatedJob(1, 5)))
    with pytest.raises(SwarmError, match="at once"):
        request(world, evolve(server(), mode=mode))


def test_declared_single_writer_needs_no_report() -> None:
    with pytest.raises(SwarmError, match="writers=one"):
        request(World("a"), server(evolve(NAMED, writers=Writers.ONE), 2))


@pytest.mark.parametrize(
    "spec",
    [
        server(Mount("/d", "data-{{.Task.Slot}}")),
        server(evolve(NAMED, options=(ANYWHERE_VOLUME_OPTION,))),
        server(env=("PGDATA=/d/{{.Task.Slot}}",)),
        server(env=("PGDATA=/d/{{.Task.ID}}",)),
        server(env=("SLOT={{.Task.Slot}}",), args=("sh", "-c", "postgres -D /d/$SLOT")),
    ],
)
def test_replicas_with_their_own_directories_can_be_added(spec: ServiceSpec) -> None:
    request(run(spec), evolve(spec, mode=Replicated(3)))


def test_global_server_may_have_a_directory_for_each_task_on_a_network_share() -> None:
    spec = server(env=("PGDATA=/d/{{.Task.Slot}}",))
    world = run(spec)
    (record,) = world.store.data_mounts.all()
    world.commit(Update(evolve(record, is_shared=True)))
    world.remove("db")
    request(world, evolve(spec, mode=Global()))


def test_placeholder_in_an_unrelated_setting_gives_no_replica_its_own_database() -> None:
    spec = server(env=("LOG=/d/{{.Task.Slot}}.log",))
    with pytest.raises(SwarmError, match="at once"):
        request(run(spec), evolve(spec, mode=Replicated(2)))


def test_existing_replicas_can_be_updated_but_not_restored() -> None:
    world = run(server(replicas=2), nodes="a")
    request(world, server(replicas=2, image="db:2"))
    world.scale(1, "db")
    with pytest.raises(SwarmError, match="at once"):
        rollback_service(world.store, "db", None, NodeId("a"), world.now)


@STORAGE
def test_separate_databases_can_be_scaled_with_a_warning(mount: Mount | None) -> None:
    assert "separate data" in request(run(server(mount, 2, placement=APART)), server(mount, 3))


def scale_down(world: World, replicas: int) -> None:
    """Scale `db` down a day later, and report that the slots have stopped one after another."""
    world.pass_time(86_400)
    world.scale(replicas, "db")
    world.run()
    for record in list(world.store.data_mounts.all()):
        if record.is_in_use and record.slot not in {task.slot for task in world.running("db")}:
            world.commit(Update(evolve(record, is_in_use=False, last_used_at=Instant(world.now + 30 * record.slot))))


@pytest.mark.parametrize("mount", [BIND, ANONYMOUS, None])
@pytest.mark.parametrize("steps", [(1,), (1, 0)])
def test_database_that_returned_to_one_replica_cannot_fork_again(mount: Mount | None, steps: tuple[int, ...]) -> None:
    world = run(server(mount, 2))
    for replicas in steps:
        scale_down(world, replicas)
    with pytest.raises(SwarmError, match="at once"):
        request(world, server(mount, 2))
    request(world, server(mount, 2, placement=APART))


@pytest.mark.parametrize("mount", [BIND, ANONYMOUS, None])
def test_separate_databases_can_be_stopped_and_started_again(mount: Mount | None) -> None:
    world = run(server(mount, 3))
    for replicas in (2, 0):
        scale_down(world, replicas)
        assert "separate data" in request(world, server(mount, 3))


@pytest.mark.parametrize("mount", [NAMED, BIND])
def test_other_service_is_refused_only_if_it_is_the_same_server(mount: Mount) -> None:
    world = run(server(mount))
    with pytest.raises(SwarmError, match="beside db"):
        request(world, server(mount, name="pg", image="db:2"))
    assert "writable" in request(world, server(mount, 2, name="dump", args=("pg_dump",)))
    assert "writable" in request(world, server(mount, name="pg", env=("PGDATA=/d/new",)))
    assert request(world, server(evolve(mount, read_only=True), name="pg")) == ""
    world.scale(0, "db")
    assert request(world, server(mount, name="pg")) == ""


def test_constraint_does_not_hide_the_database_that_a_service_is_tied_to() -> None:
    world = run(server(BIND))
    elsewhere = Placement(constraints=(f"node.hostname != {world.where()[0]}",))
    with pytest.raises(SwarmError, match="at once"):
        request(world, server(BIND, 2, placement=elsewhere))


def test_second_server_is_refused_while_the_first_restarts() -> None:
    world = run(server(BIND))
    (record,) = world.store.data_mounts.all()
    world.commit(Update(evolve(record, is_in_use=False)))
    here = Placement(constraints=(f"node.id == {record.node_id}",))
    with pytest.raises(SwarmError, match="beside db"):
        request(world, server(BIND, name="pg", placement=here))
    world.commit(Create(evolve(record, node_id=min({"a", "b"} - {record.node_id}))))  # the service has moved
    assert request(world, server(BIND, name="pg", placement=here)) == ""


def test_successor_of_a_stopped_server_gets_no_second_replica() -> None:
    world = run(server(BIND))
    scale_down(world, 0)
    with pytest.raises(SwarmError, match="at once"):
        request(world, server(BIND, 2, name="pg"))
    request(world, server(BIND, 2, name="pg", placement=APART))


def test_server_with_its_own_database_on_another_node_does_not_compete() -> None:
    world = run(server(BIND))
    (record,) = world.store.data_mounts.all()
    other = min({"a", "b"} - {record.node_id})
    world.commit(
        Create(evolve(record, node_id=other, service_name="pg", service_id="gone", is_in_use=False, databases=()))
    )
    assert request(world, server(BIND, name="pg")) == ""
    here = Placement(constraints=(f"node.id == {record.node_id}",))
    for spec in (server(BIND, 2, "pg", APART), evolve(server(BIND, 1, "pg", here), mode=Global())):
        with pytest.raises(SwarmError, match="beside db"):
            request(world, spec)


def test_global_service_does_not_claim_a_node_that_it_has_left() -> None:
    world = run(evolve(server(BIND), mode=Global()), nodes="a")
    (record,) = world.store.data_mounts.all()
    world.declare(evolve(server(BIND, placement=Placement(constraints=("node.hostname != a",))), mode=Global()))
    world.commit(Update(evolve(record, is_in_use=False)))
    assert request(world, server(BIND, name="pg")) == ""


def test_sidecar_does_not_let_a_start_script_fork_its_host_path() -> None:
    world = run(server(BIND, args=("/start.sh",)))
    (record,) = world.store.data_mounts.all()
    world.create(server(BIND, name="dump", args=("pg_dump",)))
    world.commit(Create(evolve(record, service_name="dump", service_id=world.service("dump").id, databases=())))
    with pytest.raises(SwarmError, match="at once"):
        request(world, server(BIND, 2, args=("/start.sh",)))


def test_well_known_server_gets_no_second_replica_on_a_database_that_a_tool_has_mounted() -> None:
    with pytest.raises(SwarmError, match="at once"):
        request(run(server(BIND, args=("pg_dump",))), server(BIND, 2, name="pg", image="postgres:17"))


@pytest.mark.parametrize("is_started", [False, True])
def test_successor_counts_as_a_server_before_its_node_reports_it(is_started: bool) -> None:
    world = run(server(BIND))
    elsewhere = Placement(constraints=(f"node.hostname != {world.where()[0]}",))
    scale_down(world, 0)
    world.create(server(BIND, name="standby", placement=elsewhere))
    assert request(world, server(BIND)) == ""
    world.create(server(BIND, name="pg"))
    if is_started:
        world.run()
    with pytest.raises(SwarmError, match="beside pg"):
        request(world, server(BIND))


def test_same_path_on_another_node_is_another_directory() -> None:
    world = run(server(BIND))
    elsewhere = Placement(constraints=(f"node.hostname != {world.where()[0]}",))
    assert request(world, server(BIND, name="pg", placement=elsewhere)) == ""


@pytest.mark.parametrize("command", [(), ("postgres",), ("-c", "fsync=off")])
def test_one_off_task_does_not_start_the_server_again(command: tuple[str, ...]) -> None:
    world = run(server())
    with pytest.raises(SwarmError, match="second server"):
        check_one_off_command(world.store, "db", OneOffSpec(command))
    check_one_off_command(world.store, "db", OneOffSpec(("psql",)))
    world.scale(0, "db")
    check_one_off_command(world.store, "db", OneOffSpec(command))


@STORAGE
@pytest.mark.parametrize("field", ["update", "rollback"])
def test_start_first_gets_a_note(mount: Mount | None, field: Any) -> None:
    assert "uses stop-first" in request(run(server(mount)), evolve(server(mount), **{field: START_FIRST}))


def test_start_first_on_unrecognized_data_earns_no_warning() -> None:
    spec = evolve(server(), update=START_FIRST)
    assert request(World("a"), spec) == ""
    assert request(run(spec, DirectoryContent.FILES), evolve(server(image="db:2"), update=START_FIRST)) == ""


@pytest.mark.parametrize("before", [None, server(), server(None, 3)], ids=["new", "scaled", "mount added"])
@pytest.mark.parametrize(("placement", "homes", "warning"), [(None, 1, "on one node"), (APART, 3, "separate, empty")])
def test_volume_is_split_only_on_request(
    before: ServiceSpec | None, placement: Placement | None, homes: int, warning: str
) -> None:
    world = World("a b c") if before is None else run(before, None)
    spec = evolve(server(replicas=3, placement=placement), update=UpdateConfig(parallelism=0))
    warnings = request(world, spec)
    (world.create if before is None else world.declare)(spec)
    world.pass_time(60)
    assert len(world.where()) == 3 and len(set(world.where())) == len(world.homes()) == homes
    assert warning in warnings and request(world, spec) == ""


def test_split_volume_stays_split() -> None:
    world = run(server(replicas=2, placement=APART), None)
    world.declare(server(replicas=3, image="db:2"))
    world.pass_time(60)
    assert world.where() == world.homes() == ["a", "b", "c"]


def test_split_is_refused_for_a_volume_with_copies() -> None:
    world, copies = StackWorld(), (VolumeCopies("data", 1, may_create=True),)
    together = mounting(service("web", "web:1", replicas=2), NAMED)
    apart = evolve(together, task=evolve(together.task, placement=APART))
    for _ in range(2):  # first the rule is new, and then the split
        (problem,) = world.deploy(declare(apart, copies=copies), plan_only=True).problems
        assert "separate volume data" in problem.text
        world.ship(declare(together, copies=copies))


def test_declared_writer_may_have_a_sidecar() -> None:
    mount = evolve(NAMED, writers=Writers.ONE)
    world, other = run(server(mount), None), server(mount, name="dump", image="other:1", args=("dump",))
    assert "mount it writable" in request(world, other)
    request(world, evolve(other, mode=ReplicatedJob(1, 1)))
    request(world, server(evolve(mount, writers=Writers.MANY), name="backup", image="other:1"))
    check_one_off_command(world.store, "db", OneOffSpec(("client",)))


@pytest.mark.parametrize("mount", [BIND, ANONYMOUS, None])
def test_doctor_reports_a_database_that_its_first_deploy_forked(mount: Mount | None) -> None:
    def examine(world: World) -> list[str]:
        return [finding.text for finding in assess_second_servers(world.store, world.service("db"), world.now)]

    world = run(server(mount, 2))
    (text,) = examine(world)
    assert "separate data" in text
    world.scale(1, "db")
    assert not examine(world)
    assert not examine(run(server(mount, 2, placement=APART)))
    assert not examine(run(server(mount, 2), DirectoryContent.FILES))


@pytest.mark.parametrize("source", ["/srv", "/srv/db"])
@pytest.mark.parametrize("image", ["postgres:17", "pgvector/pgvector:pg17", "postgis/postgis:17-3.5"])
def test_application_that_mounts_another_services_database_is_no_server(source: str, image: str) -> None:
    world = run(server(BIND, image=image), nodes="a")
    web = evolve(server(evolve(BIND, source=source), name="web", image="web:1"), update=START_FIRST)
    world.create(web)
    world.run()
    (task,) = world.running("web")
    (record,) = world.store.data_mounts.all()
    world.commit(Create(evolve(record, source=source, service_name="web", service_id=task.service_id, databases=())))
    request(world, evolve(web, mode=Replicated(2)))
    check_one_off_command(world.store, "web", OneOffSpec())
    with pytest.raises(SwarmError, match="at once"):
        request(world, server(BIND, 2, image="postgres:17"))
    updated = evolve(server(evolve(BIND, source=source), name="web", image="web:2"), update=START_FIRST)
    assert "stop-first" not in request(world, updated)
    world.declare(updated)
    world.settle()
    assert len(world.live("web")) == 2


@pytest.mark.parametrize("source", ["/srv", "/srv/db"])
@pytest.mark.parametrize("state", ["running", "stopped", "removed", "outside the cluster"])
@pytest.mark.parametrize("image", ["postgres:17", "db:1"])
def test_application_can_move_a_path_with_another_servers_database(source: str, state: str, image: str) -> None:
    world = run(server(BIND, image=image), nodes="a")
    (record,) = world.store.data_mounts.all()
    world.create(server(evolve(BIND, source=source), name="web", image="web:1"))
    own = evolve(record, source=source, service_name="web", service_id=world.service("web").id, databases=())
    world.commit(Create(own), Update(evolve(record, is_in_use=state == "running")))
    if state in ("removed", "outside the cluster"):
        world.remove("db")
        world.run()
    if state == "outside the cluster":
        world.commit(Delete(Kind.DATA_MOUNT, record.id))
    request(world, server(evolve(BIND, source="/mnt/new"), 3, name="web", image="web:1"))


def test_successor_of_a_well_known_server_gets_no_second_replica_on_other_storage(monkeypatch) -> None:
    monkeypatch.setitem(NODES, "observe_databases", True)
    world = run(server(BIND), nodes="a")
    (record,) = world.store.data_mounts.all()
    world.create(server(BIND, 0, name="old", image="postgres:17"))
    old = world.service("old")
    seen = tuple(evolve(it, service_id=old.id, revision=old.revision) for it in record.databases)
    world.commit(Create(evolve(record, service_name="old", service_id=old.id, databases=seen, is_in_use=False)))
    with pytest.raises(SwarmError, match="would hold"):
        request(world, server(evolve(BIND, source="/mnt/new"), 2))


def test_rename_with_a_new_start_script_needs_prune() -> None:
    def scripted(mount: Mount = NAMED, image: str = "db:2") -> ServiceSpec:
        return evolve(service("pg", image), task=server(mount, image=image, command=("/start.sh",)).task)

    world, old = StackWorld(), mounting(service("db", "db:1"), NAMED)
    world.ship(declare(old))
    assert not world.deploy(declare(scripted()), plan_only=True).problems, "ordinary files can be shared"
    (task,) = world.running(old.name)
    record = DataMount(task.node_id, DataMountKind.NAMED, "data", old.name, task.slot, "/d", DirectoryContent.MYSQL)
    world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))
    for new in (scripted(), mounting(service("pg", "db:1"), NAMED)):
        (problem,) = world.deploy(declare(new), plan_only=True).problems
        assert "--prune" in problem.text + problem.hint
    # A sidecar is declared beside its server, or in a second file for the same stack.
    for specs in ([old, scripted()], [scripted(evolve(NAMED, target="/source"))], [scripted(image="backup:1")]):
        assert not world.deploy(declare(*specs), plan_only=True).problems
    assert world.ship(declare(scripted()), prune=True).error == ""


@pytest.mark.parametrize("mount", [NAMED, BIND, ANONYMOUS])
@pytest.mark.parametrize("writers", [Writers.ONE, Writers.MANY])
def test_setting_does_not_drive_a_task_off_its_older_node(mount: Mount, writers: Writers) -> None:
    world, declared = run(server(mount), None), server(evolve(mount, writers=writers))
    request(world, declared)
    node = world.store.node(world.running("db")[0].node_id)
    assert node is not None
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.DATA_SAFETY - 1))))
    request(world, server(mount, image="db:2"))
    with pytest.raises(SwarmError, match="older version"):
        request(world, declared)
    world.report(world.running("db")[0].id, TaskState.FAILED)
    with pytest.raises(SwarmError, match="older version"):
        request(world, declared)


OTHER = Mount("/d/", "/srv/other", MountType.BIND)
postgres = partial(server, image="postgres:1")


def stop_using(world: World, at: float, **changes: Any) -> None:
    """Store the records that the nodes would report after the tasks of `db` have stopped."""
    for record in world.store.data_mounts.list_for_service("db"):
        if record.is_in_use:
            world.commit(Update(evolve(record, is_in_use=False, last_used_at=Instant(at), **changes)))


def remove(world: World, at: float = 1000, **changes: Any) -> World:
    world.remove("db")
    world.run()
    stop_using(world, at, **changes)
    return world


@STORAGE
@pytest.mark.parametrize("other", [Mount("/d", "other"), OTHER])
def test_removed_database_returns_on_other_storage_with_one_replica(mount: Mount | None, other: Mount) -> None:
    world = remove(run(postgres(mount)))
    with pytest.raises(SwarmError, match=r"other replaces .* would hold a PostgreSQL database"):
        request(world, postgres(other, 2))
    for spec in (
        postgres(other),
        postgres(other, 2, placement=APART),
        server(other, 2, image="web:1"),
        server(other, 2, image="mysql:8"),
        postgres(Mount("/d", "data-{{.Task.Slot}}"), 2),
    ):
        request(world, spec)
    if mount in (NAMED, BIND):  # otherwise the image's volume at /d still has the database
        request(world, postgres(evolve(other, target="/logs"), 2))


@pytest.mark.parametrize("content", [DirectoryContent.POSTGRESQL, DirectoryContent.EMPTY])
@pytest.mark.parametrize(("first", "last"), [(NAMED, BIND), (BIND, NAMED)])
def test_only_the_last_directory_of_a_removed_service_counts(first: Mount, last: Mount, content) -> None:
    world = remove(run(postgres(first)))
    world.create(postgres(last))
    world.run()
    report_content(world, content)
    remove(world, at=2000)
    if not content.is_database:
        assert "database" not in request(world, postgres(OTHER, 2))
        return
    with pytest.raises(SwarmError, match=f"other replaces [a-z ]+ {last.source} and") as caught:
        request(world, postgres(OTHER, 2))
    assert "former storage" in caught.value.details["hint"]


GIVEN_UP = ServedDatabase(DirectoryContent.POSTGRESQL, "", is_given_up=True)


@pytest.mark.parametrize("changes", [{"is_read_only": True, "databases": ()}, {"databases": (GIVEN_UP,)}])
def test_database_that_a_removed_service_did_not_serve_limits_nothing(changes) -> None:
    assert "PostgreSQL" not in request(remove(run(postgres(BIND)), **changes), postgres(OTHER, 2))


@pytest.mark.parametrize("is_scaled_down", [False, True])
def test_removed_replicas_return_on_other_storage_unless_one_was_left(is_scaled_down: bool) -> None:
    world = run(postgres(BIND, 2))
    if is_scaled_down:
        (second,) = world.store.data_mounts.list_for_slot("db", 2)
        world.commit(Update(evolve(second, is_in_use=False, last_used_at=Instant(1))))
    remove(world)
    with pytest.raises(SwarmError, match="would hold") if is_scaled_down else nullcontext():
        request(world, postgres(OTHER, 2))


def test_replica_that_stopped_after_the_remaining_one_started_does_not_count() -> None:
    world = run(postgres(BIND, 2))
    (second,) = world.store.data_mounts.list_for_slot("db", 2)
    world.commit(Update(evolve(second, is_in_use=False, last_used_at=Instant(86_400))))
    world.remove("db")
    world.run()
    with pytest.raises(SwarmError, match="would hold"):
        request(world, postgres(OTHER, 2))


@pytest.mark.parametrize(("down_at", "is_refused"), [(1_000, True), (86_000, False), (172_800, True)])
def test_replica_on_a_down_node_counts_as_running_until_the_node_went_down(down_at: int, is_refused: bool) -> None:
    world = run(postgres(BIND, 2))
    world.remove("db")
    world.run()
    (first,), (second,) = (world.store.data_mounts.list_for_slot("db", slot) for slot in (1, 2))
    node = world.store.node(first.node_id)
    world.commit(Update(evolve(node, status=evolve(node.status, state=NodeState.DOWN, since=Instant(down_at)))))
    world.commit(Update(evolve(second, is_in_use=False, last_used_at=Instant(86_400))))
    with pytest.raises(SwarmError, match="would hold") if is_refused else nullcontext():
        request(world, postgres(OTHER, 2))


SHARE = Mount("/d", "share", driver_options={"type": "nfs"})


@pytest.mark.parametrize("spec", [postgres(OTHER, 3), postgres(SHARE, 2)], ids=["more", "on a share"])
def test_removed_replicas_neither_grow_nor_share_a_directory_on_other_storage(spec: ServiceSpec) -> None:
    with pytest.raises(SwarmError, match="would hold"):
        request(remove(run(postgres(BIND, 2, placement=APART))), spec)


def test_directory_does_not_replace_itself() -> None:
    per_node = Mount("/d", "/srv/{{.Node.Hostname}}", MountType.BIND)
    world = run(postgres(per_node), None)
    (task,) = world.running("db")
    record = DataMount(task.node_id, DataMountKind.BIND, "/srv/a", "db", task.slot, "/d", DirectoryContent.POSTGRESQL)
    world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))
    assert "replaces" not in request(world, postgres(per_node, 4))

    world = run(postgres(BIND))
    (record,) = world.store.data_mounts.all()
    departed = evolve(record, node_id=NodeId("departed"), departed_host="a")
    world.commit(Delete(Kind.DATA_MOUNT, record.id), Create(departed))
    assert "replaces" not in request(world, postgres(BIND, 2))


def test_cache_is_not_held_to_a_database_whose_mount_it_dropped_earlier() -> None:
    world = run(server(NAMED, image="redis:7"), DirectoryContent.REDIS)
    world.declare(server(Mount("/d", type=MountType.TMPFS), 3, image="redis:7"))
    stop_using(world, 1000)
    world.run()
    assert "Redis" not in request(world, server(Mount("/d", "cache"), 3, image="redis:7"))


def test_removed_replicas_with_separate_volumes_are_not_brought_together() -> None:
    world = remove(run(postgres(Mount("/d", "data-{{.Task.Slot}}"), 3)))
    with pytest.raises(SwarmError, match="would hold"):
        request(world, postgres(OTHER, 3))


@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.parametrize("is_removed", [False, True])
def test_second_replica_is_refused_until_a_node_reports_the_new_storage(replicas: int, is_removed: bool) -> None:
    world = run(postgres(BIND))
    if is_removed:
        remove(world).create(postgres(OTHER, replicas))
    else:
        world.declare(postgres(OTHER, replicas))
        stop_using(world, 1000)
    world.run()
    with pytest.raises(SwarmError, match="would hold"):
        request(world, postgres(OTHER, 2))
