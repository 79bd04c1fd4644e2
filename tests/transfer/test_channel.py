"""Every request, result and frame survives the channel between the daemon and the transfer process."""

from __future__ import annotations

from contextlib import aclosing
from typing import Any, get_args

import pytest
import trio
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from swarm.model.compose_projects import (
    HostFile,
    HostPath,
    HostPathKind,
    ImportAction,
    ImportStep,
    StepStatus,
)
from swarm.model.specs import Platform, SharedName
from swarm.model.volumes.markers import Generation
from swarm.transfer import channel as frames
from swarm.transfer import messages as api

GENERATION = Generation("id", 2, "two", ("one",), ("one", "m1"))
IMAGE = api.ImageSummary("sha256:a", "app:1", "id", 5 << 32, True, 1.5)
UNUSED = api.UnusedImage("id", ("app:1",), 3)
EXCHANGES: list[tuple[Any, object]] = [
    (api.GetImageInventory(), api.ImageInventory((IMAGE,), 4243, "/var/lib/docker", False)),
    (api.ShareImage("app"), IMAGE),
    (api.FetchImage("app@sha256:a", ("w1:1",), "w2:1", False), IMAGE),
    (api.FetchImage("app@sha256:a", (), "w2:1", False, (SharedName("app:1", 5.0, True),)), IMAGE),
    (
        api.BeginUpload("u", "app:1", "sha256:a", ("sha256:b",), Platform("arm64", "linux"), ("sha256:c",)),
        api.MissingLayers(("sha256:b",)),
    ),
    (api.ExportImage("sha256:a", "/state/image", (SharedName("app:1", 5.0, True, "anna"),)), api.Done()),
    (api.ImportImage("sha256:a", "/state/image"), IMAGE),
    (api.WriteUpload("u", "sha256:b", b"\x00\xff", True), api.Done()),
    (api.FinishUpload("u", b"{}"), IMAGE),
    (api.AbortUpload("u"), api.Done()),
    (api.GetImageProvenance("app"), api.ImageProvenance(None, ("sha256:b",), "")),
    (api.ResolveDigest("app", "anna", "secret"), api.ResolvedDigest("sha256:a")),
    (api.MarkImagesUsed(("sha256:a",)), api.Done()),
    (api.ReleaseImage("sha256:a"), api.ImageRemoval(False)),
    (api.ListUnusedImages(), api.UnusedLocalImages((UNUSED,))),
    (api.RemoveUnusedImage(UNUSED), api.ImageRemoval(True)),
    (api.SendVolume("data", "t"), api.Done()),
    (api.SendVolume("data", "t", GENERATION, "three", ()), api.Done()),
    (api.ReceiveVolume("data", "t", "w1:1", True, GENERATION, "three"), api.Done()),
    (api.CleanUpMove("data"), api.Done()),
    (api.SendSnapshot(("data", "log"), "t", "w2", {"data": GENERATION, "log": None}), api.Done()),
    (api.ReceiveSnapshot(("data",), "t", "w1:1", "m1", {"data": GENERATION}), api.ReplicaReceived(0.5, 0.1)),
    (api.ActivateReplicas(("data",), "m1", "2026-12-24", ("three",)), api.Done()),
    (api.QuarantineVolume("data", "data.lost", "two"), api.VolumeQuarantined("data.lost-2")),
    (api.UpdateBackupSnapshot(("data",), {"data": GENERATION}), api.SnapshotHeld({"data": "/s/data"}, 0.5, 0.1)),
    (api.HoldSnapshot("e1", ("data",), {"data": None}), api.SnapshotHeld({"data": "/s/data"}, 0.5)),
    (api.StatVolumePath(api.VolumePath("data", GENERATION, ("a", "b"))), api.VolumePathStat(True, False, "c")),
    (api.OpenArchive("e1"), api.Done()),
    (api.PackArchive("e1", api.VolumePath("data"), "/s/data", True), api.Done()),
    (api.ReadArchive("e1"), api.ArchiveBatch((b"\xff", b"\0"), ("skipped",))),
    (api.UnpackArchive("e1", "/s/data", False, False, True), api.ArchiveBatch(())),
    (api.WriteArchive("e1", b"\xff"), api.Done()),
    (api.MergeArchive("e1", "/s/data", api.VolumePath("data")), api.Done()),
    (api.CloseArchive("e1"), api.Done()),
    (api.ReleaseSnapshot("e1", ("data",)), api.Done()),
    (api.GetSnapshotProgress(("data",)), api.SnapshotProgress(1, 5 << 32)),
    (api.LinkReplicas(("data",), "m1", {"data": GENERATION}, "/r"), api.SnapshotHeld({}, 0.5, 0.0, "0a1b2c3d")),
    (api.LinkUnusedVolumes(("data",)), api.SnapshotHeld({"data": "/v/data"}, 0.0)),
    (api.UnlinkReplicas(("data",), "/r", "0a1b2c3d"), api.Done()),
    (api.DeleteUnneededSnapshots(("data",), ("log",)), api.Done()),
    (api.InspectProject("shop"), api.FoundProjects(())),
    (
        api.InspectHostPath("/srv", True),
        HostPath(HostPathKind.DIRECTORY, files=(HostFile(b"\xff", 0o600, b"\0", (1, 2)),)),
    ),
    (api.ChangeProject(ImportStep("shop", ImportAction.STOP, "a1")), StepStatus(True, "stopped")),
]


async def pass_through(sent: list[Any], *, to_process: bool) -> list[Any]:
    """Send frames, deliver them in chunks that ignore frame boundaries, and return what the other end receives."""
    ends = frames.open_daemon_channel, frames.open_process_channel
    open_sender, open_receiver = ends if to_process else ends[::-1]
    near, far = memory_stream_pair()
    sender = open_sender(near)
    for frame in sent:
        assert await sender.send(frame)
    await near.aclose()
    assert not await sender.send(sent[0])

    class SmallChunks:
        async def receive_some(self) -> bytes:
            return bytes(await far.receive_some(7))

    stream: Any = SmallChunks()
    with trio.fail_after(60):
        async with aclosing(open_receiver(stream).receive_frames()) as received:
            return [frame async for frame in received]


def test_every_request_class_is_in_the_union_and_has_an_example() -> None:
    classes = {one for one in vars(api).values() if isinstance(one, type) and api.TransferRequest in one.__bases__}
    assert classes == {*get_args(api.AnyTransferRequest)} == {type(request) for request, _ in EXCHANGES}


@pytest.mark.parametrize(("sent", "result"), EXCHANGES, ids=lambda one: type(one).__name__)
async def test_request_and_result_round_trip(sent: Any, result: object) -> None:
    assert await pass_through([frames.RequestFrame(1, sent)], to_process=True) == [frames.RequestFrame(1, sent)]
    (frame,) = await pass_through([frames.ResultFrame(1, frames.encode_result(result))], to_process=False)
    assert frames.decode_result(sent, frame) == result


async def test_control_frames_round_trip() -> None:
    to_process = [frames.ConfigFrame("cluster", b"certificate", b"key", b"root", ("w2",)), frames.CancelFrame(3)]
    assert await pass_through(to_process, to_process=True) == to_process
    failure = api.Failure(api.FailureKind.TEMPORARY, "cannot read caf\udce9")  # a file name that is not UTF-8
    to_daemon = [frames.ProgressFrame(3, "fetching"), frames.FailureFrame(3, failure), frames.IdleFrame()]
    assert await pass_through(to_daemon, to_process=False) == to_daemon


async def test_sender_that_is_canceled_inside_a_large_frame_does_not_corrupt_the_channel() -> None:
    near, far = map(trio.SocketStream, trio.socket.socketpair())
    sent = [frames.RequestFrame(1, api.WriteArchive("e1", bytes(1 << 20))), frames.CancelFrame(1)]
    async with near, far, trio.open_nursery() as nursery:
        sender = frames.open_daemon_channel(near)
        async with trio.open_nursery() as canceled:
            canceled.start_soon(sender.send, sent[0])
            await wait_all_tasks_blocked()  # the socket's buffer is full
            canceled.cancel_scope.cancel()

        async def send_next() -> None:
            await sender.send(sent[1])
            await near.send_eof()

        nursery.start_soon(send_next)
        async with aclosing(frames.open_process_channel(far).receive_frames()) as received:
            assert [frame async for frame in received] == sent
