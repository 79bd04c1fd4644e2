"""Tests how the nodes' observations decide which service is a database's server."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.errors import SwarmError
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import Replicated, ServiceSpec
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind, ServedDatabase
from swarm.plan.backups.verdicts import list_consumers
from swarm.plan.conditions.task_volumes import assess_second_servers
from swarm.plan.requests.one_off import check_one_off_command
from swarm.plan.volumes.exclusive import DatabaseRole, find_database_role, list_service_paths
from tests.plan.volumes.test_writer_checks import request, server
from tests.plan.volumes.world import World

OFFICIAL, CUSTOM, SCRIPTED = server(image="postgres:17"), server(), server(args=("/start.sh",))
AGENT, TOOL = server(name="side", image="agent:1"), server(name="side", args=("dump",))
SERVER, UNKNOWN, COMPANION, BYSTANDER = DatabaseRole


def start(*specs: ServiceSpec, **seen: str) -> World:
    """Run services on a PostgreSQL volume. `seen` has the database that each has used, with `N` for its slot."""
    world, content = World("a"), DirectoryContent.POSTGRESQL
    for spec in specs:
        world.create(spec)
    world.run()
    for name, task in [(spec.name, task) for spec in specs for task in world.running(spec.name)]:
        paths = [seen[name].replace("N", str(task.slot))] if name in seen else []
        databases = tuple(ServedDatabase(content, path, task.service_id, task.revision) for path in paths)
        record = DataMount("a", DataMountKind.NAMED, "data", name, task.slot, "/d", content, databases=databases)
        world.commit(Create(evolve(record, service_id=task.service_id, is_in_use=True)))
    return world


def find_role(world: World, spec: ServiceSpec) -> DatabaseRole:
    (data,) = list_service_paths(world.store, spec)
    return find_database_role(world.store, spec, data)


def examine(world: World, name: str) -> list[str]:
    return [finding.text for finding in assess_second_servers(world.store, world.service(name), world.now)]


@pytest.mark.parametrize("db", [OFFICIAL, CUSTOM, SCRIPTED])
@pytest.mark.parametrize("sidecar", [AGENT, TOOL])
def test_observed_server_keeps_one_replica_and_its_sidecar_may_have_more(db: ServiceSpec, sidecar: ServiceSpec) -> None:
    world = start(db, sidecar, db="")
    assert (find_role(world, db), find_role(world, sidecar)) == (SERVER, BYSTANDER)
    assert [it.is_server for it in list_consumers(world.store, ["data"])] == [True, False]
    request(world, evolve(sidecar, mode=Replicated(2)))
    with pytest.raises(SwarmError, match="at once"):
        request(world, evolve(db, mode=Replicated(2)))


@pytest.mark.parametrize("seen", [{}, {"db": "", "side": ""}], ids=["release 0.3", "the sidecar enters the directory"])
@pytest.mark.parametrize(
    ("db", "sidecar", "roles"),
    [
        (OFFICIAL, AGENT, (SERVER, BYSTANDER)),
        (OFFICIAL, TOOL, (SERVER, BYSTANDER)),
        (CUSTOM, AGENT, (UNKNOWN, UNKNOWN)),
        (CUSTOM, TOOL, (UNKNOWN, COMPANION)),
        (SCRIPTED, AGENT, (COMPANION, UNKNOWN)),
    ],
)
def test_specs_decide_if_observations_do_not(
    db: ServiceSpec, sidecar: ServiceSpec, roles: tuple[DatabaseRole, ...], seen: dict[str, str]
) -> None:
    world = start(db, sidecar, **seen)
    assert (find_role(world, db), find_role(world, sidecar)) == roles
    assert not examine(world, "db") and not examine(world, "side")
    world.scale(0, "db")
    request(world, db)


def test_observation_follows_the_program() -> None:
    world = start(SCRIPTED, TOOL, db="")
    assert find_role(world, evolve(SCRIPTED, name="renamed")) is SERVER
    assert find_role(world, server(args=("/other.sh",))) is UNKNOWN
    check_one_off_command(world.store, "db", OneOffSpec(("psql",)))
    with pytest.raises(SwarmError, match="second server"):
        check_one_off_command(world.store, "db", OneOffSpec())


def test_well_known_server_is_refused_beside_an_observed_start_script() -> None:
    world = start(SCRIPTED, db="")
    with pytest.raises(SwarmError, match="beside db"):
        request(world, evolve(OFFICIAL, name="pg"))
    request(world, server(name="pg", image="postgres:17", env=("PGDATA=/d/other",)))


def test_server_is_refused_in_the_subdirectory_where_another_was_seen() -> None:
    with pytest.raises(SwarmError, match="beside db"):
        request(start(CUSTOM, db="18/docker"), server(name="pg", env=("PGDATA=/d/18/docker",)))


def test_replicas_that_are_seen_in_their_own_subdirectories_can_be_added() -> None:
    world = start(server(replicas=2), db="N")
    assert "separate data" not in request(world, server(replicas=3)) and not examine(world, "db")


def test_doctor_reports_two_observed_servers_despite_a_sidecar() -> None:
    world = start(CUSTOM, evolve(CUSTOM, name="pg"), AGENT, db="", pg="")
    (text,) = examine(world, "db")
    assert "db.1 and pg.1" in text and not examine(world, "side")
