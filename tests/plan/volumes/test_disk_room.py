"""Tests the rules for how much the cluster may write to a disk."""

from __future__ import annotations

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.disk_usage import DiskUsage
from swarm.plan.backups.restore_room import select_reported_room
from swarm.plan.conditions.disks import is_nearly_full
from swarm.plan.volumes.disk_room import DiskState, compute_last_reserve, compute_reserve, compute_room

MIB, GIB = 1 << 20, 1 << 30


@st.composite
def disks(draw: st.DrawFn) -> DiskState:
    size, inodes = draw(st.integers(MIB, 1 << 44)), draw(st.integers(1000, 1 << 30))
    return DiskState(DiskUsage(size, inodes), DiskUsage(draw(st.integers(0, size)), draw(st.integers(0, inodes))))


def test_reserve_grows_with_the_disk_up_to_a_limit() -> None:
    sizes = [200 * MIB, 10 * GIB, 1000 * GIB]
    reserves = [compute_reserve(DiskState(DiskUsage(size), DiskUsage(size))).size_bytes for size in sizes]
    assert reserves == [10 * MIB, 512 * MIB, GIB]


@given(disks())
def test_no_series_of_writes_takes_the_last_reserve(disk: DiskState) -> None:
    last, start = compute_last_reserve(disk), disk.free
    for _ in range(40):
        disk = evolve(disk, free=disk.free - compute_room(disk))
    assert disk.free == DiskUsage(min(last.size_bytes, start.size_bytes), min(last.inodes, start.inodes))
    assert last.size_bytes > 0 and last.inodes > 0


@given(disks())
def test_idle_snapshots_give_way_before_any_write_is_stopped(disk: DiskState) -> None:
    reserve = compute_reserve(disk)
    assert is_nearly_full(evolve(disk, free=evolve(disk.free, size_bytes=reserve.size_bytes)))
    assert is_nearly_full(evolve(disk, free=evolve(disk.free, inodes=reserve.inodes)))


def test_claimed_space_is_not_free_and_dynamic_inodes_are_unlimited() -> None:
    disk = DiskState(DiskUsage(200 * MIB), DiskUsage(100 * MIB), claimed_bytes=30 * MIB)
    assert DiskUsage(60 * MIB, 10**9).fits_in(compute_room(disk))
    assert not DiskUsage(61 * MIB).fits_in(compute_room(disk))


@given(st.lists(st.builds(DiskUsage, st.integers(0, 1 << 40), st.integers(0, 1 << 24)), min_size=1))
def test_reported_room_is_never_too_high_and_never_much_too_low(measurements: list[DiskUsage]) -> None:
    reported = None
    for room in measurements:
        reported = select_reported_room(room, reported)
        assert reported is not None and reported.fits_in(room)
        assert reported.size_bytes >= 0.94 * room.size_bytes - 2 * MIB


@given(st.integers(GIB, 1 << 40), st.lists(st.floats(0.98, 1.02)))
def test_wavering_free_space_is_reported_once(size_bytes: int, factors: list[float]) -> None:
    reported = select_reported_room(DiskUsage(size_bytes), None)
    assert all(select_reported_room(DiskUsage(int(size_bytes * it)), reported) == reported for it in factors)
