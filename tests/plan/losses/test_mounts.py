"""Tests which changes to a stack are reported as leaving data behind, and that harmless ones are not."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.stacks import StackDeclaration
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.losses.nodes import list_node_losses
from tests.plan.stacks.world import StackWorld

PATH = "/srv/data"
NAMED, RENAMED, ANONYMOUS = Mount(PATH, "shop_data"), Mount(PATH, "shop_new"), Mount(PATH)
BIND = Mount(PATH, "/mnt/shop/data", MountType.BIND)
SHARE = evolve(NAMED, driver_options={"type": "nfs", "o": "addr=nas", "device": ":/export"})


def declare(*mounts, key="db", stack="shop", image="db:1"):
    spec = ServiceSpec(f"{stack}_{key}", TaskSpec(ContainerSpec(image, mounts=mounts)), labels={STACK_LABEL: stack})
    return StackDeclaration(stack, services=(spec,))


def ship(world, declaration, content=DirectoryContent.POSTGRESQL):
    """Deploy a service whose image has a volume at `PATH`, and report its mounts as a node would."""
    world.ship(declaration, prune=True)
    (spec,) = declaration.services
    mounts = {PATH: None} | {mount.target: mount for mount in spec.task.runtime.mounts}
    for target, mount in mounts.items():
        record = DataMount(
            "a",
            DataMountKind.IMAGE,
            f"{spec.name}{target}",
            spec.name,
            1,
            target,
            content,
            "shop",
            last_used_at=world.now,
        )
        if mount is not None and mount.source:
            kind = DataMountKind.BIND if mount.type is MountType.BIND else DataMountKind.NAMED
            record = evolve(
                record, kind=kind, source=mount.source.replace("{{.Task.Slot}}", "1"), subpath=mount.subpath
            )
        elif mount is not None:
            record = evolve(record, kind=DataMountKind.ANONYMOUS)
        if record.id not in {it.id for it in world.store.data_mounts.all()}:
            world.commit(Create(record))
    return world


def plan(world, declaration, prune=True):
    result = world.deploy(declaration, prune=prune, plan_only=True)
    assert not result.problems and {loss.text for loss in result.losses} <= set(result.warnings)
    return result.losses


MISTAKES = {
    "renamed volume": (declare(NAMED), declare(RENAMED), "name: shop_data"),
    "renamed volume of a slot": (declare(Mount(PATH, "shop_{{.Task.Slot}}")), declare(RENAMED), "volume shop_1"),
    "changed path": (declare(NAMED), declare(Mount("/data", "shop_data")), "mount volume shop_data at /srv/data"),
    "parent path": (declare(NAMED), declare(Mount("/srv", "shop_data")), "mounted at /srv instead"),
    "changed subpath": (declare(NAMED), declare(evolve(NAMED, subpath="v2")), "subpath v2"),
    "dropped subpath": (declare(evolve(NAMED, subpath="v1")), declare(NAMED), "subpath v1"),
    "changed bind source": (declare(BIND), declare(evolve(BIND, source="/mnt/other")), "/mnt/shop/data"),
    "removed mount": (declare(NAMED), declare(), "volume shop_data"),
    "volume over an image volume": (declare(), declare(NAMED), "anonymous volume"),
    "renamed service with an image volume": (declare(), declare(key="pg"), "keep the name shop_db"),
    "renamed service with an anonymous volume": (declare(ANONYMOUS), declare(ANONYMOUS, key="pg"), "shop_db"),
    "renamed service and volume": (declare(NAMED), declare(RENAMED, key="pg"), "name: shop_data"),
}


@pytest.mark.parametrize(("old", "new", "words"), MISTAKES.values(), ids=MISTAKES)
def test_empty_start_needs_a_confirmation_and_its_rollback_is_reported(old, new, words):
    world = ship(StackWorld(), old)
    (loss,) = plan(world, new)
    assert loss.needs_confirmation and PATH in loss.text and words in loss.text
    assert plan(world, new, prune=False) == (loss,)
    assert plan(ship(world, new), new) == ()
    rollback = world.roll_back_stack()
    assert rollback.losses and not rollback.problems


def test_switch_to_older_data_needs_a_confirmation():
    world = ship(ship(StackWorld(), declare(NAMED)), declare(RENAMED))
    (loss,) = plan(world, declare(NAMED))
    assert loss.needs_confirmation and "existing data in volume shop_data" in loss.text
    assert world.roll_back_stack().losses == (loss,)


@pytest.mark.parametrize(("old", "new", "words"), MISTAKES.values(), ids=MISTAKES)
def test_empty_directory_is_no_loss(old, new, words):
    assert plan(ship(StackWorld(), old, DirectoryContent.EMPTY), new) == ()


HARMLESS = {
    "new image": (NAMED, declare(NAMED, image="db:2")),
    "trailing slash": (NAMED, declare(Mount(f"{PATH}/", "shop_data"))),
    "second volume": (NAMED, declare(Mount("/logs", "shop_logs"), NAMED)),
    "renamed service": (NAMED, declare(NAMED, key="pg")),
    "parent of both paths": (BIND, declare(Mount("/srv", "/mnt/shop", MountType.BIND))),
    "renamed share": (SHARE, declare(evolve(SHARE, source="shop_new"))),
    "read-only": (evolve(BIND, read_only=True), declare()),
    "disposable": (evolve(NAMED, options=(ANYWHERE_VOLUME_OPTION,)), declare(RENAMED)),
    "second stack": (NAMED, declare(Mount(PATH, "test_data"), stack="test")),
}


@pytest.mark.parametrize(("old", "new"), HARMLESS.values(), ids=HARMLESS)
def test_harmless_change_is_silent(old, new):
    assert plan(ship(StackWorld(), declare(old)), new) == ()


def test_correcting_a_mount_point_hides_the_image_volume():
    losses = plan(ship(StackWorld(), declare(Mount("/srv", "shop_data"))), declare(NAMED))
    assert any(it.needs_confirmation and it.kind == "hidden" and "anonymous" in it.text for it in losses)


def test_volume_inside_a_mount_is_a_warning():
    (loss,) = plan(ship(StackWorld(), declare(NAMED)), declare(NAMED, Mount(f"{PATH}/wal", "shop_wal")))
    assert (loss.kind, loss.needs_confirmation) == ("hidden", False)


def test_volume_on_a_node_that_reports_nothing_counts_as_data():
    world = StackWorld()
    world.ship(declare(NAMED))
    assert [loss.needs_confirmation for loss in plan(world, declare(RENAMED))] == [True]


@pytest.mark.parametrize(("mount", "asks"), [(NAMED, False), (BIND, False), (ANONYMOUS, True)])
def test_pruning_asks_only_about_anonymous_data(mount, asks):
    world, other = ship(StackWorld(), declare(mount)), declare(key="web", image="web:1")
    assert [loss.needs_confirmation for loss in plan(world, other)] == [asks]
    assert plan(world, other, prune=False) == ()


def test_removed_stack_is_compared_by_its_last_mounts():
    world = ship(ship(StackWorld(), declare(NAMED, Mount("/old", "shop_old"))), declare(RENAMED))
    world.remove("shop_db")
    world.pass_time(60)
    for mistake in (declare(Mount(PATH, "store_new"), stack="store"), declare(Mount(PATH, "shop_third"))):
        (loss,) = plan(world, mistake)
        assert loss.needs_confirmation and "name: shop_new" in loss.text
    for fine in (declare(RENAMED), declare(RENAMED, stack="store"), declare(Mount(PATH, "blog_pg"), stack="blog")):
        assert plan(world, fine) == ()


@pytest.mark.parametrize("is_removed", [False, True])
def test_another_stack_counts_as_renamed_only_once_it_is_gone(is_removed):
    world = ship(StackWorld(), declare(NAMED))
    world.commit(Create(Volume("shop_old", homes=(VolumePrimary("a"),))))
    if not is_removed:
        world.create(declare(key="web").services[0])
    world.remove("shop_db")
    world.pass_time(60)
    assert bool(plan(world, declare(Mount(PATH, "store_data"), stack="store"))) == is_removed
    warnings = world.deploy(declare(Mount("/old", "store_old"), key="pg", stack="store"), plan_only=True).warnings
    assert any("name: shop_old" in it for it in warnings) == is_removed


def test_node_removal_lists_untracked_data():
    world = ship(StackWorld(), declare(BIND))
    (loss,) = list_node_losses(world.store, "a")
    assert BIND.source in loss.text and list_node_losses(world.store, "b") == ()


LAYOUTS = st.dictionaries(st.sampled_from([PATH, "/a", "/b"]), st.sampled_from(["", "shop_x", "shop_y"]))


@given(LAYOUTS, LAYOUTS)
def test_exactly_the_changed_mount_points_are_reported(old, new):
    world = ship(StackWorld(), declare(*map(Mount, old, old.values())))
    losses = plan(world, declare(*map(Mount, new, new.values())))
    image = {} if PATH in old else {PATH: ""}
    assert len(losses) == sum((image | new).get(path) != source for path, source in (image | old).items())


@pytest.mark.parametrize(("old", "new"), [((NAMED,), (RENAMED,)), ((), ()), ((BIND,), ())])
def test_database_of_a_removed_service_is_reported_when_it_returns_under_another_name(old, new):
    world = ship(StackWorld(), declare(*old))
    world.remove("shop_db")
    world.pass_time(60)
    (loss,) = plan(world, declare(*new, key="pg"))
    assert loss.needs_confirmation and "shop_db" in loss.text and PATH in loss.text
    assert plan(world, declare(*old, key="pg" if old else "db")) == ()
    assert plan(ship(world, declare(*new, key="pg")), declare(*new, key="pg")) == ()
