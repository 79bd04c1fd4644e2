"""Tests that the losses in a reply tell a deployer nothing about another stack's directories."""

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.users import User, UserRole
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from tests.plan.losses.test_constraints import declare_on
from tests.plan.losses.test_mounts import ANONYMOUS, BIND, NAMED, PATH, RENAMED, declare, ship
from tests.plan.stacks.world import StackWorld


def plan_as_deployer(world, declaration, *stacks, has_power=False):
    world.set_users(User("anna", UserRole.DEPLOYER, stacks, has_power=has_power))
    return world.deploy(declaration, author="@anna", plan_only=True)


def test_denied_deploy_does_not_tell_what_a_host_path_holds():
    probe, world = declare_on("b", stack="site"), ship(StackWorld(), declare_on("a"))
    denied = plan_as_deployer(world, probe, "site")
    assert [problem.code for problem in denied.problems] == ["denied"]
    assert denied == plan_as_deployer(StackWorld(), probe, "site")
    assert plan_as_deployer(world, probe, "site", has_power=True).losses


def test_denied_update_does_not_tell_whether_a_host_path_has_data():
    def probe(content):
        world = ship(StackWorld(), declare(NAMED))
        world.commit(Create(DataMount("a", DataMountKind.BIND, BIND.source, "bank_db", 1, PATH, content, "bank")))
        result = plan_as_deployer(world, declare(BIND), "shop")
        return result.problems, result.warnings, result.losses

    assert probe(DirectoryContent.POSTGRESQL) == probe(DirectoryContent.EMPTY)


def test_deployer_is_warned_about_own_data():
    (loss,) = plan_as_deployer(ship(StackWorld(), declare(NAMED)), declare(RENAMED), "shop").losses
    assert loss.needs_confirmation


@pytest.mark.parametrize(
    ("mount", "kind", "device", "is_public"),
    [
        (ANONYMOUS, DataMountKind.ANONYMOUS, "", False),
        (NAMED, DataMountKind.NAMED, "/mnt/bank", False),
        (NAMED, DataMountKind.NAMED, "", True),
    ],
)
def test_removed_namesake_in_another_stack_reveals_only_named_volumes(mount, kind, device, is_public):
    world = StackWorld()
    record = DataMount("a", kind, "bank_data", "bank_db", 1, PATH, DirectoryContent.POSTGRESQL, "bank")
    world.commit(Create(evolve(record, device=device)))
    assert plan_as_deployer(world, declare(mount), "shop", "bank").losses
    assert bool(plan_as_deployer(world, declare(mount), "shop").losses) == is_public
