"""Tests a restore from its request to its end, and everything that may happen to the volumes in between."""

from __future__ import annotations

from contextlib import suppress

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.actors.volumes.node_requests import build_requests_by_node
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.objects import Volume, VolumePrimary
from swarm.model.specs import Global, Mount, Placement
from swarm.model.states import Availability, NodeState, Role, VolumeReportState
from swarm.model.users import User, UserRole
from swarm.model.versions import compute_transaction_version
from swarm.model.volumes.markers import VolumeMarker
from swarm.plan.backups.restore_planner import RestoresPlanner
from swarm.plan.backups.restores import (
    CONFIRMATION_TIMEOUT_S,
    cancel_restore,
    choose_restore_node,
    list_unfinished_restores,
    map_retained_stagings,
    queue_restore,
)
from swarm.plan.requests.volume_directories import promote_directory
from swarm.plan.requests.volume_restores import (
    build_restore_view,
    cancel_restores,
    confirm_restore,
    find_restore,
    name_destinations,
    select_backup,
    start_restore,
)
from swarm.plan.requests.volumes import remove_volumes
from swarm.plan.volumes.directories import DirectoryRelation, classify_directory
from swarm.plan.volumes.events import find_volume_events
from swarm.plan.volumes.pruning import find_obsolete_directories
from swarm.plan.volumes.swap import ReplacedVolume, SwapPreview, build_swap_transaction, get_staging_id
from swarm.wire.messages.volume_restores import RestoreVolume
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.world import BackupWorld
from tests.plan.members import RAFT_MEMBER
from tests.plan.volumes.marker_world import OPAQUE, REPLICA, SUPERSEDED
from tests.plan.volumes.world import World, database

DOWNLOADED, SWAPPING = OperationPhase.DOWNLOADED, OperationPhase.SWAPPING
DONE, FAILED = OperationPhase.DONE, OperationPhase.FAILED
DEPLOYER = User("dana", UserRole.DEPLOYER, ("shop",))


def list_retained_stagings(view, node_id):
    return map_retained_stagings(view).get(node_id, ())


class _WorldWithPlanner(World):
    def __init__(self, nodes, *more):
        super().__init__(nodes, *more, RestoresPlanner())


class RestoreWorld(BackupWorld, _WorldWithPlanner):
    """A world whose service `db` runs on w1, and whose volumes have one backup. Tests complete the downloads by hand."""

    def __init__(self, *volumes):
        super().__init__()
        self.checks.append(RestoreWorld._check_swap)
        self.start_on("w1", mounting(*volumes or ["data"]))
        self.add_target()
        self.backup = self.add_backup("aaaaaaaa", self.now, *volumes, size_bytes=5)

    def _check_swap(self, event):
        before, after = event.before, event.after
        if isinstance(after, BackupOperation) and after.phase is SWAPPING and before.phase is not SWAPPING:
            assert before.phase is DOWNLOADED and before.is_confirmed

    def _promote(self, node, order):
        if order.promotion.source == "staged":
            assert order.promotion.location in list_retained_stagings(self.store, node)
            mounting_tasks = [task for task in self.store.tasks_of_node(node) if task.status.state.name == "RUNNING"]
            assert not mounting_tasks or order.volume not in ("data", "logs"), "a task still writes to the old data"
        super()._promote(node, order)

    def request(self, name="data", user=None, **fields):
        id = self.ids.new()
        self.commit(*start_restore(self.store, RestoreVolume(name, **fields), user, "alice", id, self.now))
        return id

    def download(self, id):
        self.commit(Update(evolve(self.operation(id), phase=DOWNLOADED)))
        self.pass_time(10)
        return self.operation(id)

    def confirm(self, id, name="data", user=None):
        self.apply(confirm_restore(self.store, name, id, user))
        self.pass_time(10)
        return self.operation(id)

    def restore_now(self, name="data", **fields):
        return self.download(self.request(name, is_confirmed=True, **fields))

    def generation(self, name="data"):
        return self.volume(name).homes[0].generation

    def preview(self, id):
        return build_restore_view(self.store, self.operation(id)).preview

    def change_node(self, name, **fields):
        self.commit(Update(evolve(self.store.node(name), **fields)))


def mounting(*volumes, name="db", constraints=()):
    spec = database(name)
    runtime = evolve(spec.task.runtime, mounts=tuple([Mount(f"/{volume}", volume) for volume in volumes]))
    return evolve(spec, task=evolve(spec.task, runtime=runtime, placement=Placement(constraints)))


def test_service_runs_until_the_confirmation_and_then_restarts_on_a_new_generation():
    world = RestoreWorld("data", "logs")
    (task,), old = world.running("db"), world.generation()
    id = world.request()
    assert world.download(id).phase is DOWNLOADED and world.running("db") == [task]
    assert list_retained_stagings(world.store, "w1") == (id,)
    assert world.preview(id) == SwapPreview("w1", (ReplacedVolume("data", "w1"), ReplacedVolume("logs", "w1")), ("db",))
    world.new_leader()
    assert world.confirm(id).phase is DONE
    assert world.where() == ["w1"] and world.running("db")[0].id != task.id
    assert world.generation().descends_from(old) and not world.generation().has_all_writes_of(old)
    assert find_obsolete_directories(world.volume()) == []
    assert build_restore_view(world.store, world.operation(id)).set_aside == (
        "data.lost-2026-12-26",
        "logs.lost-2026-12-26",
    )
    assert list_retained_stagings(world.store, "w1") == ()
    assert confirm_restore(world.store, "data", id, None) == ()


def test_swap_needs_the_backups_version_and_is_an_event():
    world = RestoreWorld()
    older = evolve(world.store.node("w3").description, version=Feature.BACKUPS)
    world.change_node("w3", role=Role.MANAGER, manager=RAFT_MEMBER, description=older)
    old, swap = world.volume(), build_swap_transaction(world.store, ["data"], "w1", "x", world.now, world.ids)
    assert compute_transaction_version(swap) == Feature.BACKUPS
    world.commit(*swap)
    (event,) = find_volume_events(world.store, old, world.volume(), world.now)
    assert event.text == "restored or imported data on w1 becomes the primary directory"
    assert list_retained_stagings(world.store, "w1") == ("x",), "an import has no operation"


def test_replica_of_the_replaced_data_is_not_failed_over_to():
    world = RestoreWorld()
    world.replicate(on_loss="copy")
    world.held.add("copies")
    assert world.volume().copies.kept and world.restore_now().phase is DONE
    assert not world.volume().copies.kept
    world.fence("w1")
    assert world.where() == [] and world.homes() == ["w1"]


def test_unmarked_leftovers_are_not_included_in_restored_data():
    world = RestoreWorld()
    world.put("w2", VolumeMarker(REPLICA, snapshot="s"), "old")
    world.commit(Create(Volume("old", (VolumePrimary("gone", "gone"),))))
    world.add_backup("bbbbbbbb", world.now, "old")
    assert world.restore_now("old").phase is DONE
    (replica,) = [it for it in world.volume("old").directories if it.location == "s"]
    assert classify_directory(world.volume("old"), replica) is DirectoryRelation.UNKNOWN


@pytest.mark.parametrize("loss", ["down", "fenced", "removed"])
def test_volume_of_a_lost_node_is_restored_on_another(loss):
    world = RestoreWorld()
    world.silent.add("w1")
    world.set_node("w1", state=NodeState.DOWN)
    {"down": world.run, "fenced": lambda: world.fence("w1"), "removed": lambda: world.remove_node("w1")}[loss]()
    world.set_node("w2", availability=Availability.DRAIN)
    id = world.request(is_confirmed=True)
    assert world.preview(id).volumes == (ReplacedVolume("data", "w1", True, loss == "down"),)
    assert world.download(id).phase is DONE and world.homes() == world.where() == ["w3"]
    if loss != "removed":
        world.silent.clear()
        world.set_node("w1", state=NodeState.READY)
        world.pass_time(10)
        assert world.marker("w1") is None and world.where() == ["w3"], "the returning node sets its data aside"


def test_blocked_volume_is_restored():
    world = RestoreWorld()
    world.disks["w1"].clear()
    world.restart_task()
    assert "is missing on w1" in world.problem()
    assert world.restore_now().phase is DONE and world.where() == ["w1"]


def test_removed_volume_is_restored():
    world = RestoreWorld()
    world.remove("db")
    world.pass_time(60)
    world.apply(remove_volumes(world.store, ["data"], now=world.now)[1])
    id = world.request(node="w2", is_confirmed=True)
    assert world.preview(id) == SwapPreview("w2", (ReplacedVolume("data"),))
    assert world.download(id).phase is DONE
    world.create(database())
    world.run()
    assert world.where() == ["w2"]


def test_restore_under_a_new_name_stops_nothing_and_needs_no_confirmation():
    world = RestoreWorld("data", "logs")
    tasks, old = world.running("db"), world.volume()
    operation = world.download(world.request(new_name="check"))
    assert (operation.phase, operation.destinations) == (DONE, ("check", "check-logs"))
    assert world.homes("check") == world.homes("check-logs") == ["w1"]
    assert world.running("db") == tasks and world.volume().homes == old.homes
    with pytest.raises(SwarmError, match="volume check already exists"):
        world.request(new_name="check")


def test_new_name_that_a_service_takes_during_the_download_is_not_replaced():
    world = RestoreWorld()
    id = world.request(new_name="check")
    world.create(database("other", "check"))
    assert world.download(id).error == "volume check was created during the restore; no data was replaced"


@pytest.mark.parametrize(
    ("new_name", "error"),
    [("data", "in the backup"), ("logs", "in the backup"), ("a/b", "a/b"), ("x.lost-2026-12-24", "reserved")],
)
def test_bad_new_name_is_refused(new_name, error):
    with pytest.raises(SwarmError, match=error):
        name_destinations(["data", "logs"], "data", new_name)


def test_empty_destination_skips_a_volume():
    world = RestoreWorld("data", "logs")
    old = world.generation("logs")
    world.commit(*queue_restore(world.store, world.backup, ["data", ""], "w1", "op", world.now, is_confirmed=True))
    assert world.preview("op").unchanged == ("logs",)
    assert world.download("op").phase is DONE and world.generation("logs") == old


def test_backup_is_selected_by_time_or_id():
    world = RestoreWorld()
    start = int(world.now)
    world.add_backup("bbbbbbbb", start + 100.5, "data", "logs")
    world.add_backup("cccccccc", start + 200)

    def select(at=None, snapshot="", name="data"):
        return select_backup(world.store, name, at, snapshot, world.now).backup.snapshot[0]

    assert [select(), select(start + 99), select(start + 100), select(start + 200)] == ["c", "a", "b", "c"]
    assert select(snapshot="bbbbbbbb") == select(snapshot="b" * 64) == "b"
    for arguments, error in [
        ((start - 5,), "the oldest is from"),
        ((None, "b"), "has no backup 'b'"),
        ((start, "bbbbbbbb"), "either"),
        ((float("nan"),), "either"),
        ((None, "", "other"), "has no backups"),
    ]:
        with pytest.raises(SwarmError, match=error):
            select(*arguments)


def test_unconfirmed_download_expires_after_a_day():
    world = RestoreWorld()
    id = world.request()
    world.download(id)
    world.pass_time(CONFIRMATION_TIMEOUT_S - 60)
    world.new_leader()
    assert world.operation(id).phase is DOWNLOADED
    world.pass_time(120)
    assert list_retained_stagings(world.store, "w1") == ()
    with pytest.raises(SwarmError, match="not confirmed within a day"):
        world.confirm(id)


def _start_move(world):
    world.held.add("tasks")
    world.move("w2")


def _lose_node(world):
    world.set_node("w1", state=NodeState.DOWN)


@pytest.mark.parametrize(
    ("disturb", "error"),
    [
        (lambda world: world.move("w2"), "volume data is on w2 now"),
        (_start_move, "volume data is moving to w2"),
        (_lose_node, "node w1 is down"),
        (lambda world: world.commit(Delete(Kind.BACKUP_REPOSITORY, world.backup.repository)), "target was removed"),
        (lambda world: world.remove_node("w1"), "has left the cluster"),
        (lambda world: world.declare(mounting("data", "logs")), "volume logs is now used together with data"),
    ],
)
def test_change_during_the_download_fails_the_restore_and_replaces_nothing(disturb, error):
    world = RestoreWorld()
    old, id = world.generation(), world.request(is_confirmed=True)
    disturb(world)
    assert error in world.download(id).error
    assert world.generation().has_all_writes_of(old)


def test_lost_node_that_returns_during_the_download_keeps_the_volume():
    world = RestoreWorld()
    _lose_node(world)
    id = world.request(is_confirmed=True)
    world.set_node("w1", state=NodeState.READY)
    assert "volume data is on w1 now" in world.download(id).error


def test_swap_waits_for_a_disconnected_node():
    world = RestoreWorld()
    id = world.request(is_confirmed=True)
    world.set_node("w1", state=NodeState.DISCONNECTED)
    assert world.download(id).phase is DOWNLOADED
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(10)
    assert world.operation(id).phase is DONE


def test_restore_on_a_named_node_relocates_the_service():
    world = RestoreWorld()
    assert world.restore_now(node="w2").phase is DONE
    assert world.where() == ["w2"] and world.marker("w1") is None, "the former primary node sets its data aside"


def test_unsuitable_node_is_refused():
    world = RestoreWorld()
    world.add_node("old", version=Feature.BACKUPS - 1)
    world.add_node("new")
    world.add_node("bare")
    world.change_node("bare", description=evolve(world.store.node("bare").description, executors=("process",)))
    world.put("w3", VolumeMarker(OPAQUE))
    world.send_report("w3")
    world.set_node("w2", availability=Availability.DRAIN)
    errors = {"old": "older", "new": "not reported", "bare": "no Docker", "w3": "cannot change", "w2": "cannot run"}
    for node, error in errors.items():
        with pytest.raises(SwarmError, match=error):
            world.request(node=node)
    world.add_node("m1", version=Feature.BACKUPS - 1, role=Role.MANAGER)
    with pytest.raises(SwarmError, match="upgrade all managers"):
        world.request()


def test_volume_that_is_not_in_the_backup_decides_the_node():
    world = RestoreWorld()
    world.declare(mounting("data", "logs"))
    world.pass_time(60)
    with pytest.raises(SwarmError, match="volume logs is used together with data, but is on w1 and not on w2"):
        world.request(node="w2")
    assert world.preview(world.request()).unchanged == ("logs",)


def test_restores_without_a_primary_node_spread_over_the_eligible_nodes():
    world = RestoreWorld()
    for name in "abc":
        world.add_backup(name * 8, world.now, name)
    assert [world.operation(world.request(name)).node_id for name in "ab"] == ["w2", "w3"]
    world.create(mounting("c", name="picky", constraints=("node.hostname==gone",)))
    with pytest.raises(SwarmError, match="no node can take volume c: service picky cannot run"):
        world.request("c")
    assert choose_restore_node(world.store, ["c"], allows_unsuitable=True).id == "w1"
    for node in ("w1", "w2", "w3"):
        world.change_node(node, volume_report=VolumeReportState.AWAITED)
    with pytest.raises(SwarmError, match="it needs an active node"):
        choose_restore_node(world.store, ["c"], allows_unsuitable=True)


def test_second_restore_is_refused_until_the_first_is_canceled():
    world = RestoreWorld()
    concurrent = start_restore(world.store, RestoreVolume("data"), None, "bob", "other", world.now)
    first, rehearsal = world.request(), world.request(new_name="check")
    with pytest.raises(AssertionError):
        world.commit(*concurrent)
    with pytest.raises(SwarmError, match="already being restored"):
        world.request()
    for expected in (first, rehearsal):
        canceled, changes = cancel_restores(world.store, "data", "", None, "alice", world.now)
        world.commit(*changes)
        assert [it.id for it in canceled] == [expected]
    with pytest.raises(SwarmError, match="is not being restored"):
        cancel_restores(world.store, "data", first, None, "alice", world.now)
    assert world.restore_now().phase is DONE


def start_held_swap():
    world = RestoreWorld()
    world.held.add("promotions")
    operation = world.restore_now()
    assert operation.phase is SWAPPING and world.where() == []
    return world, operation.id


def test_swap_can_be_neither_canceled_nor_overtaken():
    world, id = start_held_swap()
    assert cancel_restore(world.store, world.operation(id), "no", world.now) == ()
    with pytest.raises(SwarmError, match="already being replaced"):
        cancel_restores(world.store, "data", "", None, "alice", world.now)
    world.commit(Update(evolve(world.operation(id), phase=FAILED)))
    with pytest.raises(SwarmError, match="is being replaced"):
        world.request()
    assert list_retained_stagings(world.store, "w1") == (id,), "the promotion still needs the data"


def test_swap_outlasts_an_outage_of_its_node():
    world, id = start_held_swap()
    _lose_node(world)
    world.run()
    assert world.operation(id).error == "node w1 is down, and completes the swap when it returns"
    world.held.clear()
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)
    assert (world.operation(id).phase, world.operation(id).error, world.where()) == (DONE, "", ["w1"])


def test_swap_waits_for_a_downgraded_node_and_says_so():
    world, id = start_held_swap()
    description = world.store.node("w1").description
    world.change_node("w1", description=evolve(description, version=Feature.BACKUPS - 1))
    world.held.clear()
    world.pass_time(60)
    assert "w1" not in build_requests_by_node(world.store), "the node could decode none of its volume requests"
    assert "upgrade it" in world.operation(id).error and world.where() == []
    world.change_node("w1", description=description)
    world.pass_time(60)
    assert (world.operation(id).phase, world.where()) == (DONE, ["w1"])


def test_swap_fails_if_its_node_is_removed():
    world, id = start_held_swap()
    world.remove_node("w1")
    world.run()
    assert "the node left the cluster" in world.operation(id).error


@pytest.mark.parametrize("way_out", ["restore", "promote"])
def test_stuck_swap_has_a_way_out(way_out):
    world, id = start_held_swap()
    (primary,) = world.volume().homes
    stuck = evolve(primary, promotion=evolve(primary.promotion, error="deleted"))
    world.commit(Update(evolve(world.volume(), homes=(stuck,))))
    world.run()
    assert world.operation(id).error == "node w1 cannot complete the swap: deleted"
    if way_out == "restore":
        world.restore_now()
    else:
        world.apply(promote_directory(world.store, world.volume(), PromoteDirectory("data", "w1"), world.ids))
    world.held.clear()
    world.pass_time(60)
    assert "was removed or given other data" in world.operation(id).error
    assert world.where() == ["w1"] and list_retained_stagings(world.store, "w1") == ()


def test_deployer_restores_only_what_is_entirely_their_own():
    world = RestoreWorld()
    world.create(mounting("shop_a", name="shop_db"))
    world.pass_time(10)
    world.add_backup("11111111", world.now, "shop_a", "bank_b")
    world.add_backup("22222222", world.now + 1, "shop_a")

    def assert_denied(error, call, *arguments, **fields):
        with pytest.raises(SwarmError, match=error) as refusal:
            call(*arguments, **fields)
        assert refusal.value.code is ErrorCode.DENIED

    assert_denied("volume data is in none", world.request, "data", DEPLOYER, new_name="shop_copy")
    assert_denied("volume bank_b is in none", world.request, "shop_a", DEPLOYER, snapshot="11111111")
    assert_denied("volume bank_c is in none", world.request, "shop_a", DEPLOYER, new_name="bank_c")
    assert_denied("only admins move", world.request, "shop_a", DEPLOYER, node="w2")
    foreign, own = world.request(), world.request("shop_a", DEPLOYER)
    assert_denied("in none", find_restore, world.store, foreign, DEPLOYER)
    assert_denied("in none", cancel_restores, world.store, "data", "", DEPLOYER, "dana", world.now)
    with pytest.raises(SwarmError, match="does not replace"):
        world.confirm(own, "shop_other", DEPLOYER)
    with pytest.raises(SwarmError, match="there is no restore"):
        world.confirm("unknown", "shop_a", DEPLOYER)
    world.create(mounting("shop_a", name="bank_report"))
    assert_denied("service bank_report of another stack", world.confirm, own, "shop_a", DEPLOYER)


def _download_all(world):
    for operation in list_unfinished_restores(world.store):
        if operation.phase is OperationPhase.QUEUED:
            world.download(operation.id)


def _confirm_all(world):
    for operation in list_unfinished_restores(world.store):
        world.confirm(operation.id)


STEPS = {
    "request": lambda world, node: world.request(),
    "restore on": lambda world, node: world.request(node=node, is_confirmed=True),
    "download": lambda world, node: _download_all(world),
    "confirm": lambda world, node: _confirm_all(world),
    "cancel": lambda world, node: world.apply(cancel_restores(world.store, "data", "", None, "a", world.now)[1]),
    "move": lambda world, node: world.move(node),
    "fence": lambda world, node: (world.silent.add(node), world.fence(node)),
    "hold": lambda world, node: world.held.symmetric_difference_update({"promotions"}),
    "new leader": lambda world, node: world.new_leader(),
}


@settings(max_examples=20, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(sorted(STEPS)), st.sampled_from(["w1", "w2"])), min_size=3, max_size=10))
def test_every_restore_ends_and_only_a_swap_loses_writes(steps):
    world = RestoreWorld("data", "logs")
    original = world.generation()
    for name, node in [("request", ""), *steps]:
        with suppress(SwarmError):
            STEPS[name](world, node)
        world.run()
        pending = {get_staging_id(world.volume(volume).homes[0]) for volume in ("data", "logs")}
        assert len(pending - {""}) <= 1, "the volumes of a group come from one backup"
    world.held.clear()
    world.silent.clear()
    for node in ("w1", "w2"):
        world.set_node(node, state=NodeState.READY)
    _download_all(world)
    world.pass_time(CONFIRMATION_TIMEOUT_S + 60)
    assert list_unfinished_restores(world.store) == [] and len(world.where()) == 1
    assert not any(list_retained_stagings(world.store, node) for node in world.disks)
    has_swapped = any(operation.generations for operation in world.store.backups.list_operations())
    assert world.generation().has_all_writes_of(original) is not has_swapped
    assert not has_swapped or any(it.marker.role is SUPERSEDED and it.set_aside_as for it in world.volume().directories)


def test_backup_from_the_future_is_restored_only_on_request_or_as_a_last_resort():
    def select(**fields):
        id = world.request(**fields)
        world.apply(cancel_restore(world.store, world.operation(id), "canceled", world.now))
        return world.operation(id).snapshot[0]

    world = RestoreWorld()
    future = world.add_backup("ffffffff", world.now + 365 * 86400)
    assert [select(), select(snapshot=future.snapshot), select(at=future.at)] == ["a", "f", "f"]
    world.commit(Delete(Kind.BACKUP, world.backup.id))
    assert select() == "f"


def test_global_service_that_is_added_during_the_download_fails_the_restore():
    world = RestoreWorld()
    (task,), id = world.running("db"), world.request(is_confirmed=True)
    world.create(database("dump", mode=Global()))
    world.pass_time(10)
    operation = world.download(id)
    assert operation.phase is FAILED and "service dump uses it" in operation.error
    assert world.running("db") == [task]


def test_swap_that_a_later_global_service_blocks_names_that_service():
    world = RestoreWorld()
    world.held.add("promotions")
    id = world.restore_now().id
    world.create(database("dump", mode=Global()))
    world.pass_time(10)
    assert not world.operation(id).error, "the node may have swapped before the task started"
    (primary,) = world.volume().homes
    primary = evolve(primary, promotion=evolve(primary.promotion, error="volume data is still used by 4f1c"))
    world.commit(Update(evolve(world.volume(), homes=(primary,))))
    world.run()
    assert "remove service dump or its mount of data" in world.operation(id).error
