"""Tests a node's records of data directories."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import Instant, NodeId, ServiceId, Slot, TaskId
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import RETENTION_DAYS, DataMount, DataMountKind, ServedDatabase
from swarm.plan.volumes.ledger import MOUNTS_PER_NODE_MAX, DataLedger, LedgerEntry
from swarm.ports.volumes.directory_probe import compute_fingerprint

RETENTION_S = RETENTION_DAYS * 86_400
MOUNT = DataMount(
    NodeId("n"), DataMountKind.IMAGE, "v", "a_b_c", Slot(1), "/data", stack="a", service_id=ServiceId("s")
)


def use(ledger: DataLedger, task: str, at: float, *, is_running: bool = False, **fields: Any) -> str:
    mount = evolve(MOUNT, **fields)
    ledger.record_use(LedgerEntry(mount, mount.source), TaskId(task), Instant(at), is_running=is_running)
    return mount.id


@pytest.mark.parametrize(
    ("service_id", "name", "stack", "slot", "is_inherited"),
    [
        ("s", "a_b_c", "relabeled", 1, True),
        ("new", "a_b_c", "a", 1, True),
        ("s", "a_b_c", "a", 2, False),
        ("new", "a_b_c", "a_b", 1, False),
        ("new", "a_b_c", "", 1, False),
        ("new", "a_other", "a", 1, False),
    ],
)
def test_only_the_same_slot_of_the_same_stack_inherits(
    service_id: ServiceId, name: str, stack: str, slot: Slot, is_inherited: bool
) -> None:
    use(ledger := DataLedger(), "t", 1)
    assert bool(ledger.list_slot_volumes(service_id, name, stack, slot)) == is_inherited


@given(st.lists(st.sampled_from("xyz"), min_size=1, max_size=6), st.data())
def test_volume_used_last_is_inherited_in_any_order_of_observation(volumes: list[str], data: st.DataObject) -> None:
    ledger = DataLedger()
    for at, volume in data.draw(st.permutations(list(enumerate(volumes, 1)) * 2)):
        use(ledger, f"t{at}", at, source=volume)
    assert [entry.volume for entry in ledger.list_slot_volumes(MOUNT.service_id, "", "", Slot(1))] == volumes[-1:]


@pytest.mark.parametrize("content", DirectoryContent)
@pytest.mark.parametrize("parent", ["", "named"])
@pytest.mark.parametrize("kind", DataMountKind)
def test_only_empty_or_expired_anonymous_volumes_are_deleted(
    content: DirectoryContent, parent: str, kind: DataMountKind
) -> None:
    id = use(ledger := DataLedger(), "t", 1, parent_volume=parent, kind=kind)
    ledger.record_scan(id, content)
    ledger.age_volumes([id], RETENTION_S, Instant(2))  # the retention does not count while a container exists
    assert not ledger.may_delete(id, content)
    ledger.end_tasks((), [TaskId("t")], Instant(2))
    ledger.age_volumes([id], RETENTION_S - 1, Instant(10 * RETENTION_S))
    early = ledger.may_delete(id, content)
    ledger.age_volumes([id], 1, Instant(3))
    late = ledger.may_delete(id, content)
    is_anonymous = kind in ("anonymous", "image")
    assert early == (is_anonymous and content == "empty")
    assert late == (early or (is_anonymous and content == "files" and not parent))


@pytest.mark.parametrize("fields", [{}, {"kind": DataMountKind.NAMED, "service_name": "other"}])
def test_new_use_cancels_the_expiry(fields: dict[str, Any]) -> None:
    id = use(ledger := DataLedger(), "t", 1)
    ledger.end_tasks((), [TaskId("t")], Instant(2))
    ledger.record_scan(id, DirectoryContent.FILES)
    ledger.age_volumes([id], RETENTION_S, Instant(2))
    use(ledger, "u", 3, **fields)
    ledger.end_tasks((), [TaskId("u")], Instant(4))
    assert not ledger.may_delete(id, DirectoryContent.FILES)


def test_countdown_changes_no_report_and_ends_when_the_service_exists_again() -> None:
    id = use(ledger := DataLedger(), "t", 1)
    ledger.end_tasks((), [TaskId("t")], Instant(2))
    ledger.record_scan(id, DirectoryContent.FILES)
    for hour in range(1, 24 * RETENTION_DAYS + 1):
        ledger.age_volumes([id], 3600, Instant(hour * 3601))
        assert ledger.entries[id].mount.expires_at == RETENTION_S + 1
    ledger.age_volumes([], 3600, Instant(2 * RETENTION_S))
    assert ledger.entries[id].mount.expires_at is None and not ledger.may_delete(id, DirectoryContent.FILES)


def test_report_is_unchanged_by_a_failed_scan_and_by_the_removal_of_an_old_task() -> None:
    id = use(ledger := DataLedger(), "new", 5, is_running=True)
    ledger.record_scan(id, DirectoryContent.MYSQL)
    before = ledger.build_report()
    use(ledger, "old", 6, is_read_only=True)
    ledger.end_tasks((), [TaskId("old")], Instant(7))
    ledger.record_scan(id, DirectoryContent.UNKNOWN)
    assert ledger.build_report() == before


def test_limit_evicts_old_records_but_not_databases_or_anonymous_volumes() -> None:
    anonymous = use(ledger := DataLedger(), "t", 1)
    ids = [use(ledger, "t", 2 + n, kind=DataMountKind.NAMED, source=f"v{n}") for n in range(MOUNTS_PER_NODE_MAX)]
    ledger.record_scan(ids[0], DirectoryContent.REDIS)
    assert {mount.id for mount in ledger.build_report()} == set(ledger.entries) == {anonymous, ids[0], *ids[2:]}


@pytest.mark.parametrize("content", DirectoryContent)
def test_database_is_kept_even_if_its_mount_may_start_on_any_node(content: DirectoryContent) -> None:
    id = use(ledger := DataLedger(), "t", 1, is_disposable=True)
    ledger.end_tasks((), [TaskId("t")], Instant(2))
    assert ledger.may_delete(id, content) == (content in ("empty", "files"))


def test_only_ordinary_files_of_another_image_may_be_renewed(tmp_path: Path) -> None:
    entry = LedgerEntry(MOUNT, "v", initial_fingerprint="f", initial_image="old")
    assert entry.may_be_renewed("new") and evolve(entry, initial_image="").may_be_renewed("new")
    opened = ServedDatabase(DirectoryContent.FILES, "seed.sqlite")
    for kept in (
        evolve(entry, initial_image="new"),
        evolve(entry, initial_fingerprint=""),
        evolve(entry, initial_fingerprint=compute_fingerprint(str(tmp_path))),
        evolve(entry, mount=evolve(MOUNT, content=DirectoryContent.POSTGRESQL)),
        evolve(entry, mount=evolve(MOUNT, databases=(opened,))),
    ):
        assert not kept.may_be_renewed("new")


@pytest.mark.parametrize("run_s", [1, 86_400])
def test_long_run_proves_a_volume_although_nobody_saw_its_container_exit(run_s: float) -> None:
    ledger, task = DataLedger(), TaskId("t")
    ledger.record_use(LedgerEntry(MOUNT, "v", is_unproven=True), task, Instant(100), is_running=True)
    assert not ledger.entries[MOUNT.id].has_only_failed_starts
    ledger.end_tasks((), {task}, Instant(100 + run_s))
    assert ledger.entries[MOUNT.id].has_only_failed_starts == (run_s == 1)
