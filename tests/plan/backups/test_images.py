"""Tests which images are backed up, restored and forgotten."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import KEEP_ALL
from swarm.model.backups.recovery import RecoveryState
from swarm.model.backups.repositories import Backup, OperationFailure
from swarm.model.changes import Delete, Kind, Update
from swarm.model.specs import ContainerSpec, HostedImage, ServiceSpec, SharedName, TaskSpec
from swarm.model.states import NodeState
from swarm.plan.backups.image_planner import RETRY_DELAY_S, SETTLE_S, ImageBackupsPlanner
from swarm.plan.backups.images import (
    describe_pending_image,
    find_expired_image_backups,
    find_needed_images,
    format_images_tag,
    parse_images_tag,
)
from swarm.plan.backups.operations import fail_operation, list_unfinished_operations
from swarm.plan.backups.recovery_status import build_recovery_status
from swarm.plan.images.holders import is_image_lost
from swarm.plan.images.needs import extract_digest
from tests.plan.backups.world import TARGET, BackupWorld
from tests.plan.volumes.world import World

BACK_UP, RESTORE = OperationKind.BACK_UP_IMAGE, OperationKind.RESTORE_IMAGE


def app(version, name="app"):
    return ServiceSpec(name, TaskSpec(ContainerSpec(f"app:latest@sha256:{version}")))


class ImageWorld(BackupWorld):
    """A world with the `image-backups` planner. Its service `app` runs version 1, which was built on w1."""

    def __init__(self, **target):
        self.disks, self.held, self.waits = {}, set(), {}
        World.__init__(self, "w1 w2", ImageBackupsPlanner())
        self.hold("w1", 1)
        self.create(app(1))
        self.add_target(**target)
        self.run()

    def hold(self, node, *versions, names=()):
        stored = self.store.node(node)
        images = tuple(HostedImage(f"sha256:{version}", "app:latest", 1, names=names) for version in versions)
        self.commit(Update(evolve(stored, description=evolve(stored.description, images=images))))

    def queued(self):
        self.run()
        return [(it.kind, it.image[-1], it.node_id) for it in list_unfinished_operations(self.store)]

    def change_repository(self, path="images", **fields):
        self.commit(Update(evolve(self.repository(path=path), **fields)))

    def end(self, error=""):
        """End the oldest operation, and the sync that follows it."""
        operation = list_unfinished_operations(self.store)[0]
        backup = Backup(operation.repository, operation.id, self.now, images=(extract_digest(operation.image),))
        if error:
            self.fail(operation.id, error)
        else:
            self.finish(operation.id, backup if operation.kind is BACK_UP else None)
        self.change_repository(needs_sync=False)
        self.run()

    def state(self):
        return build_recovery_status(self.store).items[0].state

    def expired(self):
        return [it.snapshot for it in find_expired_image_backups(self.store, self.store.backups.get_target(TARGET))]


def test_current_and_previous_images_are_backed_up_once_and_registry_images_never():
    world = ImageWorld()
    world.create(app(9, "from-registry"))
    assert world.queued() == [(BACK_UP, "1", "w1")] and world.state() is RecoveryState.REPLACED
    world.end()
    world.hold("w2", 2, 3)
    for version in (2, 3):
        world.declare(app(version))
        assert world.queued() == [(BACK_UP, str(version), "w2")]
        world.end()
        world.pass_time(2 * SETTLE_S)
    assert world.queued() == [] and sorted(find_needed_images(world.store)) == ["sha256:2", "sha256:3"]


def test_read_only_target_gets_no_backup_and_a_removed_target_ends_the_planning():
    world = ImageWorld(is_read_only=True)
    assert world.queued() == []
    world.commit(Delete(Kind.BACKUP_TARGET, TARGET))
    assert world.queued() == [] and not describe_pending_image(world.store, "sha256:1")


def test_failed_backup_is_retried_later_on_another_holder_and_does_not_block_other_images():
    world = ImageWorld()
    world.hold("w2", 1, 2)
    world.create(app(2, "other"))
    world.end("disk full")
    assert world.queued() == [(BACK_UP, "2", "w2")]
    world.end()
    assert world.queued() == []
    world.pass_time(RETRY_DELAY_S)
    assert world.queued() == [(BACK_UP, "1", "w2")]


def test_image_is_backed_up_again_when_another_stack_uploads_it():
    world = ImageWorld()
    world.end()
    world.pass_time(SETTLE_S)
    world.hold("w1", 1, names=(SharedName("app:latest", world.now),))
    assert world.queued() == []
    world.hold("w1", 1)
    world.hold("w2", 1, names=(SharedName("blog-app:latest", world.now + 5, True, "bob"),))
    assert world.queued() == []
    world.pass_time(5)
    world.end()
    world.pass_time(2 * SETTLE_S)
    assert world.queued() == [] and len(world.store.backups.list_backups(f"{TARGET}/images")) == 2


def test_image_without_a_live_holder_is_restored_while_tasks_wait():
    world = ImageWorld()
    world.end()
    world.set_node("w1", state=NodeState.DOWN)
    assert world.queued() == [(RESTORE, "1", "w2")] and world.state() is RecoveryState.RESTORING
    world.remove_node("w1")
    assert not is_image_lost(world.store, "app:latest@sha256:1")
    world.end("Access Denied")
    reason = describe_pending_image(world.store, "sha256:1")
    assert reason == "it is being restored from offsite; the last attempt failed: Access Denied"
    world.pass_time(RETRY_DELAY_S)
    world.end()
    assert world.queued() == [], "the node has not reported the image yet"
    world.hold("w2", 1)
    world.pass_time(2 * SETTLE_S)
    assert world.queued() == [] and world.state() is RecoveryState.RESTORED
    world.remove_node("w2")
    assert world.queued() == [] and world.state() is RecoveryState.WAITING_FOR_NODE


def test_tasks_wait_for_the_sync_only_if_their_image_was_built():
    world = ImageWorld()
    world.hold("w1", 2)
    world.declare(app(2))
    world.create(app(9, "from-registry"))
    world.end("disk full")
    world.remove_node("w1")
    assert not describe_pending_image(world.store, "sha256:2") and world.state() is RecoveryState.NO_BACKUP
    world.change_repository(needs_sync=True, maintenance_failure=OperationFailure("timeout", world.now))
    assert "searched" in describe_pending_image(world.store, "sha256:2")
    assert not describe_pending_image(world.store, "sha256:9")
    assert build_recovery_status(world.store).items[0].reason == "timeout"


def test_nothing_expires_while_the_catalog_may_be_incomplete():
    world = ImageWorld()
    world.end()
    world.add_backup("unused", 1.0, path="images", images=("sha256:7",))
    world.add_backup("foreign", 1.0, path="images")
    assert world.expired() == []
    world.add_backup("cluster", 1.0, path="cluster")
    assert world.expired() == ["unused"]
    world.change_repository("cluster", needs_sync=True)
    assert world.expired() == []
    world.change_repository("cluster", needs_sync=False)
    operation = world.queue(OperationKind.BACK_UP_CLUSTER, path="cluster")
    assert world.expired() == []
    world.finish(operation)
    world.change_target(cluster_keep=KEEP_ALL)
    assert world.expired() == []


@settings(max_examples=25, deadline=None)
@given(st.lists(st.integers(1, 5), max_size=8), st.lists(st.sets(st.integers(1, 5)), min_size=1, max_size=3))
def test_exactly_one_backup_of_each_needed_image_is_kept(stored, cluster_backups):
    world = ImageWorld()
    world.change_repository(needs_sync=False)
    for number, versions in enumerate(cluster_backups):
        images = parse_images_tag(format_images_tag(f"sha256:{version}" for version in versions))
        world.add_backup(f"c{number}", float(number), path="cluster", images=images)
    for number, version in enumerate(stored):
        world.add_backup(str(number), float(number), path="images", images=(f"sha256:{version}",))
    kept = [version for number, version in enumerate(stored) if str(number) not in world.expired()]
    assert sorted(kept) == sorted({1}.union(*cluster_backups) & set(stored))


def test_failure_that_is_dated_in_the_future_does_not_delay_the_retry():
    world = ImageWorld()
    world.end()
    world.remove_node("w1")
    world.run()
    (restore,) = list_unfinished_operations(world.store)
    world.commit(*fail_operation(world.store, restore, "the clock is wrong", world.now + 365 * 86400))
    assert world.queued() == [(RESTORE, "1", "w2")]
    world.end("Access Denied")
    assert world.queued() == [], "a later failure must still be followed by a delay"
