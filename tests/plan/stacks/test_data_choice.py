"""Tests which databases the revisions of a release may serve."""

from __future__ import annotations

from swarm.model.stacks import FailurePolicy, ReleaseResult
from swarm.model.states import TaskState
from swarm.model.volumes.inventory import DataChoice
from tests.plan.stacks.world import StackWorld, declare, list_steps, service


def get_choices(world, *names):
    services = [world.service(f"shop_{name}") for name in names]
    return [world.store.revision(it.id, it.revision).data_choice for it in services]


def make_world():
    world = StackWorld()
    world.ship(declare(service("db", "db:1"), service("web", "web:1", "db")))
    return world


def test_choice_survives_a_new_leader():
    world = make_world()
    new = declare(service("db", "db:2"), service("web", "web:2", "db"), service("queue", "queue:1"))
    world.deploy(new, allows_any_data=True)
    world.new_leader()
    world.finish()
    assert get_choices(world, "db", "web", "queue") == [DataChoice.ANY] * 3


def test_rollback_returns_to_earlier_databases_unless_its_author_allows_any():
    world = make_world()
    world.ship(declare(service("db", "db:2")), prune=True)
    world.roll_back_stack()
    world.finish()
    assert get_choices(world, "db", "web") == [DataChoice.RETURN] * 2
    world.roll_back_stack(2, allows_any_data=True)
    world.finish()
    assert get_choices(world, "db") == [DataChoice.ANY]


def test_automatic_rollback_does_not_inherit_the_choice():
    world = make_world()
    world.broken.add("crash")
    new = declare(service("db", "db:2"), service("web", "crash", "db"))
    assert world.ship(new, FailurePolicy.ROLLBACK, allows_any_data=True).result is ReleaseResult.ROLLED_BACK
    assert get_choices(world, "db") == [DataChoice.RETURN]


def test_repeating_a_deploy_with_the_choice_changes_only_a_service_that_lacks_its_database():
    world, same = make_world(), declare(service("db", "db:1"), service("web", "web:1", "db"))
    assert world.deploy(same, allows_any_data=True).steps == ()
    world.report(world.running("shop_db")[0].id, TaskState.FAILED, has_left_database=True)
    assert world.deploy(same, plan_only=True).steps == ()
    assert list_steps(world.deploy(same, allows_any_data=True)) == ["update shop_db"]
    assert world.finish().result is ReleaseResult.SUCCEEDED
    assert get_choices(world, "db", "web") == [DataChoice.ANY, DataChoice.KEEP]
