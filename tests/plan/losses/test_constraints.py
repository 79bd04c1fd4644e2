"""Tests the warnings about constraints that keep a service away from a database at its host path."""

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.specs import Replicated
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind, ServedDatabase
from swarm.plan.losses.mounts import list_mount_losses
from tests.plan.losses.test_mounts import BIND, declare, plan, ship
from tests.plan.stacks.world import StackWorld
from tests.plan.volumes.test_departed import remove
from tests.plan.volumes.tie_world import TieWorld, pin


def declare_on(node, mount=BIND, **names):
    declaration = declare(mount, **names)
    return evolve(declaration, services=(pin(declaration.services[0], node),))


@pytest.fixture
def world():
    return ship(StackWorld(), declare_on("a"))


@pytest.mark.parametrize("prune", [True, False])
def test_renamed_service_on_another_node_needs_a_confirmation_once(world, prune):
    renamed = declare_on("b", key="pg")
    (loss,) = plan(world, renamed, prune)
    assert loss.needs_confirmation and f"{BIND.source} on a" in loss.text
    world.ship(renamed, prune=prune)
    assert plan(world, renamed, prune) == ()


def test_renamed_service_that_is_pinned_before_its_first_start_needs_a_confirmation(world):
    renamed = declare(BIND, key="pg")
    world.ship(evolve(renamed, services=(evolve(renamed.services[0], mode=Replicated(0)),)), prune=True)
    (loss,) = plan(world, declare_on("b", key="pg"))
    assert loss.needs_confirmation


def test_second_stack_on_another_node_gets_only_a_warning(world):
    (loss,) = plan(world, declare_on("b", stack="site"))
    assert not loss.needs_confirmation and BIND.source in loss.text


def test_service_that_finds_or_waits_for_its_database_gets_no_warning(world):
    assert plan(world, declare_on("a", key="pg")) == plan(world, declare_on("b")) == ()


def test_standby_in_the_same_file_gets_no_warning(world):
    primary = declare_on("a", key="primary")
    ship(world, primary)
    assert plan(world, evolve(primary, services=(*primary.services, *declare_on("b", key="standby").services))) == ()


def test_ordinary_files_and_read_only_mounts_get_no_warning(world):
    assert plan(world, declare_on("b", evolve(BIND, read_only=True), stack="site")) == ()
    assert plan(ship(StackWorld(), declare_on("a"), DirectoryContent.FILES), declare_on("b", stack="site")) == ()


@pytest.mark.parametrize("key", ["db", "primary"])
def test_standby_that_is_deployed_with_its_primary_gets_no_warning(world, key):
    primary, standby = declare_on("a", key=key), declare_on("b", key="standby", image="standby:1")
    assert plan(world, evolve(primary, services=primary.services + standby.services)) == ()


def test_neither_a_stopped_server_nor_a_tool_counts_as_a_primary(world):
    (old,), new = declare_on("a").services, declare_on("b", key="pg")
    tool = evolve(old, name="shop_dump", task=evolve(old.task, runtime=evolve(old.task.runtime, args=("pg_dump",))))
    (loss,) = plan(world, evolve(new, services=(evolve(old, mode=Replicated(0)), tool, *new.services)))
    assert loss.needs_confirmation


def test_database_on_a_host_that_has_left_counts():
    remove(world := TieWorld())
    (loss,) = list_mount_losses(
        world.store, [pin(evolve(world.service("db").spec, name="pg"), "w2")], [world.service("db")]
    )
    assert loss.needs_confirmation and "on w1" in loss.text


def test_only_user_of_a_database_is_its_primary_whatever_its_command(world):
    (old,), new = declare_on("a").services, declare_on("b", key="standby")
    primary = evolve(old, task=evolve(old.task, runtime=evolve(old.task.runtime, args=("/primary.sh",))))
    assert plan(world, evolve(new, services=(primary, *new.services))) == ()


@pytest.mark.parametrize(("is_observed", "count"), [(True, 1), (False, 0)])
def test_sidecar_of_an_observed_server_is_no_primary(is_observed, count):
    world, (db,), (sidecar,) = StackWorld(), declare_on("a").services, declare_on("a", key="side", image="a:1").services
    renamed = declare_on("b", key="pg")
    world.ship(evolve(renamed, services=(db, sidecar)))
    for name in (db.name, sidecar.name):
        (task,), content = world.running(name), DirectoryContent.POSTGRESQL
        record = DataMount("a", DataMountKind.BIND, BIND.source, name, 1, BIND.target, content, "shop", task.service_id)
        seen = (ServedDatabase(content, "", task.service_id, task.revision),) if is_observed and name == db.name else ()
        world.commit(Create(evolve(record, is_in_use=True, databases=seen)))
    result = world.deploy(evolve(renamed, services=(sidecar, *renamed.services)), prune=True, plan_only=True)
    assert len(result.losses) == len(result.problems) == count
