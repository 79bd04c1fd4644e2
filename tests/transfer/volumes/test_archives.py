"""Tests a node's side of imports and copies: the daemon's session and the transfer process's handler, on real files."""

from __future__ import annotations

import errno
import os
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from attrs import define, field

from swarm.actors.agent.tasks.volume_gate import NotAdmitted
from swarm.actors.volumes.messages import ServeVolumeArchive
from swarm.actors.volumes.node_archives import BATCH_BYTES, NodeArchives
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.model.volumes.archives import ArchiveAction, ArchiveGrant, VolumeArchiveSpec
from swarm.model.volumes.markers import PromotionSource, VolumePromotion, start_generation
from swarm.ports.volumes import procedures, tar_import
from swarm.ports.volumes.disk import DiskVolumeStorage, FolderEngine
from swarm.ports.volumes.storage import VolumeError
from swarm.runtime.errors import SwarmError
from swarm.transfer import messages as api
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.archives import VolumeArchives
from swarm.transfer.volumes.execution import catch_volume_errors
from swarm.wire.messages.exec import ExecInput, ExecOutput
from tests.plan.backups.test_health import make_service
from tests.ports.volumes.test_tar_archives import archive, member
from tests.transfer.volumes import folder_engine

GENERATION = start_generation("one")
OWN = {"uid": os.geteuid(), "gid": os.getegid()}
FILES = archive(member("a", data=b"1", **OWN), member("dir/b", data=b"2" * BATCH_BYTES, **OWN))


@define(eq=False)
class Client:
    """The client's end of a session, which is also the session's `Sink`."""

    input: trio.MemorySendChannel
    items: list = field(factory=list)
    error: SwarmError | None = None
    has_started: trio.Event = field(factory=trio.Event)
    disconnect: object = None

    async def send(self, item):
        self.items.append(item)
        self.has_started.set()

    def fail(self, error):
        self.error = error
        self.has_started.set()

    def close(self):
        pass

    def on_close(self, callback):
        self.disconnect = callback


class Node:
    """A node whose volume `data` has the file `old`."""

    def __init__(self, root):
        self.engine, self.storage = folder_engine.FolderEngine(root), DiskVolumeStorage(FolderEngine(root))
        procedures.promote(self.storage, "data", GENERATION, VolumePromotion(PromotionSource.NEW), {}, "")
        self.data = root / "data/_data"
        (self.data / "old").write_text("old")
        self.handler = VolumeArchives(EngineVolumes(self.engine))
        self.archives = NodeArchives(self, NodeDirectories(EngineVolumes(self.engine), None, None), "w1")

    async def ask_transfer(self, request):
        return await catch_volume_errors(self.handler.handle, request)

    @asynccontextmanager
    async def open(self, action, path="", volume="data"):
        sender, receiver = trio.open_memory_channel(10)
        client, grant = Client(sender), ArchiveGrant(volume, "id", GENERATION)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                self.archives.serve, ServeVolumeArchive(VolumeArchiveSpec(action, path), grant, receiver), client
            )
            await client.has_started.wait()
            yield client
        assert not self.handler.has_work

    async def run(self, action, path="", data=b"", volume="data"):
        async with self.open(action, path, volume) as client:
            await client.input.send(ExecInput(data, is_end=True))
        return client

    def assert_unchanged(self):
        assert os.listdir(self.data) == ["old"] and os.listdir(self.engine.root) == ["data"]
        assert not [name for name in os.listdir(self.data.parent) if name.startswith("_stag")]


@pytest.fixture
def node(tmp_path):
    return Node(tmp_path)


async def test_import_is_staged_with_the_mode_of_the_data_that_it_replaces(node):
    node.data.chmod(0o710)
    assert (await node.run(ArchiveAction.IMPORT, data=FILES)).items[-1] == ExecOutput(exit_code=0)
    staged = node.data.with_name("_staged-id")
    assert sorted(os.listdir(staged)) == ["a", "dir"] and staged.stat().st_mode & 0o777 == 0o710
    assert os.listdir(node.data) == ["old"]


@pytest.mark.parametrize(("action", "volume"), [("import", "data"), ("import", "new"), ("copy-in", "data")])
async def test_truncated_or_abandoned_upload_leaves_nothing(node, action, volume):
    assert "incomplete" in (await node.run(ArchiveAction(action), data=FILES[:-1024], volume=volume)).error.text
    node.assert_unchanged()
    for disconnects, closes_input in ((True, False), (False, True), (True, True)):
        async with node.open(ArchiveAction(action), volume=volume) as client:
            await client.input.send(ExecInput(FILES))
            while not list(node.engine.root.glob(f"{volume}/_staging-id/{volume}/a")):
                await trio.sleep(0.005)
            await trio.testing.wait_all_tasks_blocked()
            if closes_input:
                client.input.close()
            if disconnects:
                client.disconnect()
        assert client.items == [ExecOutput()]
        node.assert_unchanged()


async def test_full_disk_is_reported_before_the_upload_ends(node, monkeypatch):
    def fill_disk(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tar_import, "set_metadata", fill_disk)
    async with node.open(ArchiveAction.IMPORT) as client:
        await client.input.send(ExecInput(FILES))
    assert "does not fit on the node's disk" in client.error.text
    node.assert_unchanged()


async def test_copied_files_can_be_read_back(node):
    assert (await node.run(ArchiveAction.COPY_IN, "/", FILES)).error is None
    assert sorted(os.listdir(node.data)) == ["a", "dir", "old"]
    assert (await node.run(ArchiveAction.STAT, "dir")).items[0].found.is_directory
    assert (await node.run(ArchiveAction.STAT, "a/b")).items[0].found is None
    assert b"dir/b" in b"".join(item.data for item in (await node.run(ArchiveAction.COPY_OUT, "dir")).items)


async def test_copy_never_follows_a_link_out_of_the_volume(node):
    (node.data / "up").symlink_to("..")
    before = sorted(os.listdir(node.data.parent))
    for action, path in (("stat", "up/_data"), ("copy-out", "up/_data"), ("copy-in", "up"), ("copy-in", "..")):
        assert (await node.run(ArchiveAction(action), path, FILES)).error is not None
    assert sorted(os.listdir(node.data.parent)) == before


@pytest.mark.parametrize("event", ["container", "move"])
async def test_copy_fails_whole_if_the_volume_is_taken_during_the_upload(node, event):
    async with node.open(ArchiveAction.COPY_IN) as client:
        if event == "container":
            node.engine.users.append("by-hand")
        else:
            procedures.start_final_pass(node.storage, "data")
            procedures.supersede(node.storage, "data", GENERATION.token, "two")
        await client.input.send(ExecInput(FILES, is_end=True))
    assert ("by-hand" if event == "container" else "moved or replaced") in client.error.text
    node.assert_unchanged()


async def test_move_cannot_complete_without_files_that_were_copied_after_its_final_pass(node):
    async with node.open(ArchiveAction.COPY_IN) as client:
        procedures.start_final_pass(node.storage, "data")
        await trio.sleep(0.02)  # file times have the resolution of a kernel tick
        await client.input.send(ExecInput(FILES, is_end=True))
    assert client.error is None
    with pytest.raises(VolumeError, match="written to after the final copy pass"):
        procedures.supersede(node.storage, "data", GENERATION.token, "two")


@pytest.mark.parametrize("event", ["none", "write", "task"])
async def test_unused_volume_is_exported_in_place_if_no_snapshot_fits(node, event):
    ask, directories = node.ask_transfer, node.archives._directories

    async def ask_with_full_disk(request):
        if isinstance(request, api.SnapshotRequest):
            return api.Failure(api.FailureKind.NO_SPACE, "no room")
        if isinstance(request, api.ReadArchive) and event == "write":
            (node.data / "old").write_text("changed")
        if isinstance(request, api.ReadArchive) and event == "task":
            spec = make_service("data")
            with pytest.raises(NotAdmitted, match="export of volume data to stop"):
                await directories.admit(SimpleNamespace(spec=spec, service_id="s", slot=1), is_starting=True)
            await trio.sleep_forever()
        return await ask(request)

    node.ask_transfer = ask_with_full_disk
    client = await node.run(ArchiveAction.EXPORT)
    data = b"".join(item.data for item in client.items)
    assert (client.error is None) == (b"./old" in data) == (event == "none")
    assert not directories.unused_volumes.interrupt(["data"])
