"""Volume moves and replicas on real ext4, XFS and btrfs: durability across a power loss, and extended attributes."""

from __future__ import annotations

import base64
import errno
import os
import random
import struct
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE

import pytest

from swarm.model.volumes.markers import DirectoryRole, start_generation
from swarm.ports.storage import disk
from swarm.ports.volumes import arrivals, procedures, replica_records, tree_copy, tree_files, tree_receiver
from swarm.ports.volumes.disk import open_folder_storage
from swarm.ports.volumes.tree_copy import TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from tests.ports.storage.loop_disks import FILE_SYSTEM_PARAMS, LoopDisk, mount_new_disk
from tests.ports.volumes.test_tree_copy import apply_random_change, content, copy, group_hard_links

DATE = "2026-12-24"
ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
NET_BIND_SERVICE = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)
"""A value of `security.capability`."""


@pytest.fixture(autouse=True)
def trust_fresh_timestamps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the sender skip unchanged files at once. A receiver that rewrites every file also syncs every file."""
    monkeypatch.setattr(tree_copy, "TIMESTAMP_GRANULARITY_NS", -(10**9))


def encode_acl(user: int) -> bytes:
    """Return an ACL that gives this user full access and the owning group none."""
    entries = ((0x01, 7, -1), (0x02, 7, user), (0x04, 0, -1), (0x10, 7, -1), (0x20, 0, -1))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def is_private(attribute: str) -> bool:
    """Return whether only one kind of file system can have this attribute."""
    return attribute.startswith(("trusted.SGI_ACL", "btrfs."))


def snapshot(root: Path) -> dict[str, object]:
    """Return everything that a transfer must preserve."""
    found: dict[str, object] = {"hard links": group_hard_links(root)}
    for name, facts in content(root).items():
        keys = [key for key in os.listxattr(root / name, follow_symlinks=False) if not is_private(key)]
        found[name] = facts, {key: os.getxattr(root / name, key, follow_symlinks=False) for key in keys}
    return found


def make_volume(loop_disk: LoopDisk, name: str = "volume") -> Path:
    data = loop_disk.path / name / "_data"
    data.mkdir(parents=True)
    return data


def make_tree(root: Path) -> Path:
    for directory in ("base/1", "base/5", "empty", "wal"):
        (root / directory).mkdir(parents=True)
    for name in ("version", "base/1/table", "base/5/table", "wal/1"):
        (root / name).write_text(name)
    (root / "base/link").symlink_to("1")
    return root


def replicate(sender: TreeSender, data: Path, name: str, base: str = "") -> None:
    """Store a replica beside `data`. It is incremental if `base` names the previous one."""
    receiver = TreeReceiver(replica_records.create_partial_replica(data, base)[0], sender.number if base else 0)
    copy(sender, receiver)
    replica_records.commit_replica(data, name, "host", "origin")


def complete_move(data: Path) -> None:
    procedures.install_moved_data(*open_folder_storage(data), start_generation("first"), "next", "ticket", DATE)


# --- power loss ---------------------------------------------------------------------------------------------------------
def test_power_loss_discards_only_unflushed_writes(loop_disk: LoopDisk) -> None:
    """Without this, the tests below could not fail."""
    (loop_disk.path / "flushed").write_text("kept")
    loop_disk.flush()
    (loop_disk.path / "unflushed").write_text("lost")
    loop_disk.lose_power()
    assert [path.read_text() for path in loop_disk.path.glob("*flushed") if path.stat().st_size] == ["kept"]


@pytest.mark.needs("unshare")
def test_power_loss_works_while_another_namespace_has_the_mount(loop_disk: LoopDisk) -> None:
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", "echo; cat"], stdin=PIPE, stdout=PIPE) as holder:
        assert holder.stdout is not None and holder.stdout.readline()
        loop_disk.lose_power()
        (loop_disk.path / "file").write_text("writable again")


def test_incremental_replica_survives_power_loss(loop_disk: LoopDisk, tmp_path: Path) -> None:
    # One level down, so that syncing the root of the replica does not happen to log the unchanged directories.
    sender, data = TreeSender(make_tree(tmp_path / "source/data").parent), make_volume(loop_disk)
    replicate(sender, data, "first")
    loop_disk.flush()
    (sender.root / "data/wal/1").write_text("changed")
    replicate(sender, data, "second", base="first")
    loop_disk.lose_power()
    assert snapshot(data.with_name("_copy-second")) == snapshot(sender.root)


LAST_CHANGES: dict[str, Callable[[Path], object]] = {
    "content": lambda root: (root / "wal/1").write_text("changed"),
    "owner": lambda root: os.chown(root / "base/1/table", 99, 99),
    "mode": lambda root: (root / "empty").chmod(0o700),
    "time": lambda root: os.utime(root / "base/5/table", (1, 1)),
    "acl": lambda root: os.setxattr(root / "base/5", DEFAULT_ACL, encode_acl(1234)),
    "link-owner": lambda root: os.lchown(root / "base/link", 7, 8),
}


@pytest.mark.parametrize("change", LAST_CHANGES)
def test_last_pass_of_move_survives_power_loss(loop_disk: LoopDisk, tmp_path: Path, change: str) -> None:
    sender, data = TreeSender(make_tree(tmp_path / "source")), make_volume(loop_disk)
    receiver = TreeReceiver(arrivals.create_staging_directory(data))
    copy(sender, receiver)
    loop_disk.flush()
    LAST_CHANGES[change](sender.root)
    copy(sender, receiver)
    complete_move(data)
    loop_disk.lose_power()
    assert snapshot(data) == snapshot(sender.root)


def test_move_of_many_files_survives_power_loss(loop_disk: LoopDisk, tmp_path: Path) -> None:
    sender, data = TreeSender(make_tree(tmp_path / "source")), make_volume(loop_disk)
    for number in range(tree_receiver.INDIVIDUAL_FSYNCS_MAX + 1):
        (sender.root / "wal" / str(number)).write_text("row")
    copy(sender, TreeReceiver(arrivals.create_staging_directory(data)))
    complete_move(data)
    loop_disk.lose_power()
    assert snapshot(data) == snapshot(sender.root)


def test_small_last_pass_does_not_wait_for_other_writers(
    loop_disk: LoopDisk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The service is down during the last pass, and syncfs would also flush the writes of every other container."""
    sender, data = TreeSender(make_tree(tmp_path / "source")), make_volume(loop_disk)
    for number in range(tree_receiver.INDIVIDUAL_FSYNCS_MAX + 1):
        (sender.root / "wal" / str(number)).write_text("row")
    receiver = TreeReceiver(arrivals.create_staging_directory(data))
    copy(sender, receiver)
    (sender.root / "wal/1").write_text("changed")
    monkeypatch.setattr(disk, "sync_file_system", lambda path: pytest.fail(f"syncfs of {path}"))
    copy(sender, receiver)


def test_promoted_replica_survives_power_loss(loop_disk: LoopDisk, tmp_path: Path) -> None:
    sender, data = TreeSender(make_tree(tmp_path / "source")), make_volume(loop_disk)
    (data / "stale").write_text("stale")
    replicate(sender, data, "first")
    storage, volume = open_folder_storage(data)
    procedures.install_replicas(storage, [volume], "first", DATE, ["next"])
    loop_disk.lose_power()
    assert snapshot(data) == snapshot(sender.root)
    (mounted,) = [one for one in procedures.scan(storage, volumes=[volume]) if one.is_mounted_path]
    assert (mounted.marker.role, mounted.marker.successor) == (DirectoryRole.INCOMING, "next")
    assert (loop_disk.path / f"{volume}.lost-{DATE}/_data/stale").read_text() == "stale"


def test_quarantined_data_survives_power_loss(loop_disk: LoopDisk) -> None:
    data = make_tree(make_volume(loop_disk))
    expected = snapshot(data)
    name = procedures.quarantine_volume(*open_folder_storage(data), f"volume.lost-{DATE}")
    loop_disk.lose_power()
    assert snapshot(loop_disk.path / name / "_data") == expected and not any(data.iterdir())


def change_randomly(root: Path, draw: random.Random) -> None:
    """Change some names and contents, and the metadata of some entries."""
    for _ in range(draw.randrange(12)):
        apply_random_change(root, draw)
    paths = sorted(root.rglob("*"))
    for path in draw.sample(paths, min(len(paths), draw.randrange(3))):
        kind = draw.choice(("owner", "mode", "acl", "acl", "compression"))
        if kind == "owner" or path.is_symlink():
            os.lchown(path, draw.randrange(100), draw.randrange(100))
        elif kind == "mode":
            path.chmod(draw.randrange(0o10000))
        elif kind == "compression":
            with suppress(OSError):  # only btrfs has it
                os.setxattr(path, "btrfs.compression", b"zstd")
        else:
            name = draw.choice((ACCESS_ACL, DEFAULT_ACL)) if path.is_dir() else ACCESS_ACL
            os.setxattr(path, name, encode_acl(draw.randrange(100)))


@pytest.mark.parametrize("file_system", FILE_SYSTEM_PARAMS)
def test_random_transfers_survive_power_loss(file_system: str, tmp_path: Path, seeds) -> None:
    for seed in seeds(budget_s=5):
        # A new disk for each seed, so that a seed can be repeated alone.
        with mount_new_disk(file_system, tmp_path / f"target-{seed}") as target:
            run_random_transfers(tmp_path, target, seed)


@pytest.mark.needs("btrfs")
@pytest.mark.parametrize("file_system", FILE_SYSTEM_PARAMS)
def test_random_transfers_from_btrfs_survive_power_loss(file_system: str, tmp_path: Path, seeds) -> None:
    for seed in seeds(budget_s=5):
        with (
            mount_new_disk("btrfs", tmp_path / f"source-{seed}") as source,
            mount_new_disk(file_system, tmp_path / f"target-{seed}") as target,
        ):
            run_random_transfers(source.path, target, seed)


@pytest.mark.needs("btrfs", "xfs")
@pytest.mark.parametrize(
    ("forgotten", "symptom"),
    [("_LOCAL_ATTRIBUTE_PREFIXES", "posix_acl"), ("_HINT_ATTRIBUTE_PREFIXES", "btrfs.compression")],
)
def test_random_transfers_find_planted_bugs(tmp_path: Path, monkeypatch, forgotten: str, symptom: str) -> None:
    """The planted bugs drop ACLs on XFS and make a transfer fail on a btrfs attribute."""
    monkeypatch.setattr(tree_files, forgotten, ())
    with (
        mount_new_disk("btrfs", tmp_path / "source") as source,
        mount_new_disk("xfs", tmp_path / "target") as target,
        pytest.raises((AssertionError, OSError), match=symptom),
    ):
        for seed in range(20):
            run_random_transfers(source.path, target, seed)


def run_random_transfers(folder: Path, loop_disk: LoopDisk, seed: int) -> None:
    """Move and replicate a randomly changing tree from `folder` to the disk, with a power loss after each transfer."""
    draw, source = random.Random(seed), make_tree(folder / f"source-{seed}/data").parent
    mover, replicator, holder, base = (
        TreeSender(source),
        TreeSender(source),
        make_volume(loop_disk, f"replicated-{seed}"),
        "",
    )
    for number in range(4):
        data = make_volume(loop_disk, f"moved-{seed}-{number}")
        receiver = TreeReceiver(arrivals.create_staging_directory(data))
        for _ in range(draw.randint(1, 3)):
            if draw.random() < 0.5:
                loop_disk.flush()
            change_randomly(source, draw)
            copy(mover, receiver)
        complete_move(data)
        loop_disk.lose_power()
        assert snapshot(data) == snapshot(source)

        replicate(replicator, holder, str(number), base)
        base = str(number)
        loop_disk.lose_power()
        assert snapshot(holder.with_name(f"_copy-{base}")) == snapshot(source)


# --- extended attributes ------------------------------------------------------------------------------------------------
def test_attributes_are_kept_after_every_pass(loop_disk: LoopDisk, other_loop_disk: LoopDisk) -> None:
    """XFS lists each ACL under a second name. Removing that name removed the ACL in every other pass."""
    source = make_tree(make_volume(other_loop_disk))
    os.setxattr(source / "version", ACCESS_ACL, encode_acl(1234))
    os.setxattr(source / "wal", DEFAULT_ACL, encode_acl(1234))
    os.setxattr(source / "base/1/table", "security.capability", NET_BIND_SERVICE)
    os.setxattr(source / "base/5/table", "user.key", b"\0\1")
    os.setxattr(source / "base/link", "trusted.key", b"", follow_symlinks=False)
    sender, receiver = TreeSender(source), TreeReceiver(make_volume(loop_disk))
    changes: list[Callable[[], object]] = [
        lambda: None,
        lambda: None,
        lambda: os.setxattr(source / "version", ACCESS_ACL, encode_acl(5678)),
        lambda: (source / "version").rename(source / "base/version"),
        lambda: (source / "base/5/table").rename(source / "wal/inherits-nothing"),
        lambda: os.removexattr(source / "wal", DEFAULT_ACL),
        lambda: os.removexattr(source / "base/version", ACCESS_ACL),
    ]
    for change in changes:
        change()
        copy(sender, receiver)
        assert snapshot(receiver.root) == snapshot(source)
        if loop_disk.file_system != "xfs":
            assert not [key for path in receiver.root.rglob("*") for key in os.listxattr(path) if "SGI_ACL" in key]


def test_private_attributes_from_older_sender_are_ignored(loop_disk: LoopDisk) -> None:
    path = loop_disk.path / "file"
    path.touch()
    sent = {ACCESS_ACL: encode_acl(1), "trusted.SGI_ACL_FILE": b"stale", "security.evm": b"\2signed elsewhere"}
    tree_files.set_attributes(path, {name: base64.b64encode(value).decode() for name, value in sent.items()})
    assert os.getxattr(path, ACCESS_ACL) == encode_acl(1)
    assert set(os.listxattr(path)) - {"security.selinux"} == (
        {ACCESS_ACL, "trusted.SGI_ACL_FILE"} if loop_disk.file_system == "xfs" else {ACCESS_ACL}
    )


@pytest.mark.needs("btrfs")
def test_btrfs_compression_is_kept_where_it_is_supported(loop_disk: LoopDisk, tmp_path: Path) -> None:
    with mount_new_disk("btrfs", tmp_path / "source") as source_disk:
        source = make_volume(source_disk)
        os.setxattr(source, "btrfs.compression", b"zstd")
        sender, receiver = TreeSender(make_tree(source)), TreeReceiver(make_volume(loop_disk))
        copy(sender, receiver)
        assert content(receiver.root) == content(source)
        assert ("btrfs.compression" in os.listxattr(receiver.root)) == (loop_disk.file_system == "btrfs")


@pytest.mark.needs("xfs", "ext4")
def test_error_names_attribute_that_target_cannot_store(tmp_path: Path) -> None:
    with mount_new_disk("xfs", tmp_path / "source") as source, mount_new_disk("ext4", tmp_path / "target") as target:
        sender = TreeSender(make_tree(make_volume(source)))
        os.setxattr(
            sender.root / "version", "user.large", bytes(10_000)
        )  # ext4 has one block for all attributes of a file
        with pytest.raises(OSError, match=r"cannot set the extended attribute user\.large .*version"):
            copy(sender, TreeReceiver(make_volume(target)))


def test_attributes_that_cannot_be_listed_are_not_dropped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(path: Path, *, follow_symlinks: bool) -> list[str]:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "listxattr", fail)
    code = errno.ENOTSUP
    assert tree_files.read_attributes(tmp_path, follow_symlinks=False) == {}
    code = errno.EIO
    with pytest.raises(OSError, match="Input/output error"):
        tree_files.read_attributes(tmp_path, follow_symlinks=False)
