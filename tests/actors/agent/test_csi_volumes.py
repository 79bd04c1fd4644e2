"""CSI volumes on one node, with a fake plugin and a fake leader."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from attrs import evolve

from swarm.actors.agent.tasks.csi_mounts import CsiMounter
from swarm.executors.base import Workload
from swarm.model.ids import NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.specs import ContainerSpec, CsiVolumeSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import CsiClaimPhase, CsiVolumePhase, MountType
from swarm.model.volumes.csi import CsiClaim, CsiVolume, VolumeOwner
from swarm.ports.volumes.csi_plugins import CsiMountPaths, HostCsiPlugins
from swarm.wire.messages.csi_plugins import CsiAssignment, CsiAssignments, ReportVolumeReleased

CLAIM = CsiClaim(NodeId("w1"), "w1", "w1", CsiClaimPhase.ATTACHED)
DATA = CsiVolume("1", CsiVolumeSpec("data", "disk"), CsiVolumePhase.READY, "vol-1", claims=(CLAIM,))


class Machine:
    """A fake host with a CSI plugin that has mounted one volume."""

    def __init__(self) -> None:
        self.here = {self.get_mount_paths("disk", "vol-1")}

    def list_plugins(self) -> Collection[str]:
        return ("disk",)

    def get_mount_paths(self, driver: str, handle: str) -> CsiMountPaths:
        return CsiMountPaths(driver, handle, f"/volumes/{driver}/{handle}")

    def list_mount_paths(self) -> Collection[CsiMountPaths]:
        return tuple(self.here)

    def list_mount_points(self) -> Collection[str]:
        return [place.data for place in self.here]

    async def unmount_subpaths(self, place: CsiMountPaths) -> None:
        pass

    def remove_directories(self, place: CsiMountPaths) -> None:
        assert not self.here, "it is unmounted first"

    async def call_plugin(
        self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
    ) -> dict[str, Any]:
        await trio.lowlevel.checkpoint()
        if method == "Node/NodeUnpublishVolume":
            self.here.clear()
        return {"node_id": "w1", "max_volumes_per_node": 0, "capabilities": []}


class Leader:
    """A fake leader that requests the volume to be attached."""

    async def follow_leader(
        self, to: str, request: object, take: Callable[[CsiAssignments], object], **_: object
    ) -> None:
        take(CsiAssignments(attached=(CsiAssignment(DATA),)))
        await trio.sleep_forever()


async def test_leaving_node_unmounts_its_volumes_first(autojump_clock: Any) -> None:
    """Otherwise the next node would get the disk without the data that had not been flushed yet."""
    machine = Machine()
    keeper = CsiMounter(cast("Any", machine), cast("Any", Leader()), lambda: None)
    keeper.in_use = lambda: {("data", VolumeOwner("db", Slot(1)))}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        await trio.sleep(1)
        keeper.in_use = frozenset
        await trio.sleep(60)
        assert machine.here, "an attached volume stays for the next task"
        await keeper.leave()
        assert not machine.here
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("error_number", [0, errno.EACCES, errno.ENOTCONN, errno.ESTALE])
async def test_broken_mount_is_replaced_before_a_task_starts(
    error_number: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restarted task keeps its volume on the node, so nothing else would replace the mount of a dead FUSE process."""
    calls = list[str]()

    class Plugins(HostCsiPlugins):
        def list_mount_points(self) -> Collection[str]:
            return () if calls == ["Node/NodeUnpublishVolume"] else [paths.data]

        async def call_plugin(
            self, driver: str, method: str, values: Mapping[str, Any], timeout_s: float
        ) -> dict[str, Any]:
            calls.extend([method] if method.endswith("Volume") else [])
            return {"node_id": "w1", "max_volumes_per_node": 0, "capabilities": []}

    class ConfirmingLeader(Leader):
        async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> str:
            return ""

    def query_file_system(path: str) -> None:
        if error_number:
            raise OSError(error_number, os.strerror(error_number))

    plugins = Plugins(tmp_path)
    paths = plugins.get_mount_paths("disk", DATA.handle)
    plugins.create_directories(paths)
    os.mkdir(paths.data)
    monkeypatch.setattr(os, "statvfs", query_file_system)
    mounter = CsiMounter(plugins, cast("Any", ConfirmingLeader()), lambda: None)
    mounter.in_use = lambda: {("data", VolumeOwner("db", Slot(1)))}
    container = ContainerSpec("app", mounts=(Mount("/data", "data", MountType.CLUSTER),))
    spec = ServiceSpec("db", TaskSpec(container))
    workload = Workload(TaskId("t1"), ServiceId("s1"), RevisionNumber(1), Slot(1), CLAIM.node_id, "w1", spec)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(mounter.run)
        await mounter.mount_volumes(workload)
        nursery.cancel_scope.cancel()
    is_broken = error_number in (errno.ENOTCONN, errno.ESTALE)
    assert calls == (["Node/NodeUnpublishVolume", "Node/NodePublishVolume"] if is_broken else [])


@pytest.mark.parametrize("handle", ["..", "/disks" * 40], ids=["dots", "long"])
async def test_handle_that_is_an_invalid_directory_name_does_not_block_other_volumes(
    handle: str, tmp_path: Path, autojump_clock: Any
) -> None:
    odd = CsiAssignment(evolve(DATA, spec=CsiVolumeSpec("odd", "disk"), handle=handle))
    reports = list[object]()

    class Picky(Machine):
        def get_mount_paths(self, driver: str, handle: str) -> CsiMountPaths:
            return HostCsiPlugins(tmp_path).get_mount_paths(driver, handle)

    class Releasing:
        async def follow_leader(
            self, to: str, request: object, take: Callable[[CsiAssignments], object], **_: object
        ) -> None:
            take(CsiAssignments(attached=(odd,)))
            await trio.sleep(1)
            take(CsiAssignments(released=(odd, CsiAssignment(DATA))))
            await trio.sleep_forever()

        async def ask_leader(self, to: str, request: object, *, timeout_s: float) -> None:
            reports.append(request)

    machine = Picky()
    with trio.move_on_after(60):
        await CsiMounter(cast("Any", machine), cast("Any", Releasing()), lambda: None).run()
    assert not machine.here and set(reports) == {ReportVolumeReleased(name, "") for name in ("odd", "data")}
