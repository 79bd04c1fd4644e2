"""Tests what a container sees of the files and directories that were shipped to it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from swarm.commands.compose.shipping import ship_source
from swarm.executors.base import Workload
from swarm.executors.docker.shipped_mounts import choose_owner
from swarm.model.shipped_files import Entry, EntryKind, join_parts
from swarm.model.specs import ContainerSpec, FileReference, Mount
from swarm.model.states import FileKind, MountType
from swarm.ports.storage.local_sources import LocalSource, SourceKind
from swarm.ports.storage.task_files import DiskTaskFiles
from tests.executors.docker.world import DockerHarness, prepared_controller, sh

DIRECTORY = LocalSource(
    SourceKind.DIRECTORY,
    public=(
        Entry(b"", EntryKind.DIRECTORY, 0o755),
        Entry(b"run", EntryKind.FILE, 0o755, b"#!/bin/sh\n"),
        Entry(b"v2", EntryKind.DIRECTORY, 0o755),
        Entry(b"current", EntryKind.LINK, 0o755, b"v2"),
    ),
    private=(Entry(b"key", EntryKind.FILE, 0o600, b"private"),),
    owner=(999, 998),
)
FILE = LocalSource(SourceKind.FILE, public=(Entry(b"", EntryKind.FILE, 0o644, b"text"),))
KEY = LocalSource(SourceKind.FILE, private=(Entry(b"", EntryKind.FILE, 0o400, b"key"),), owner=(501, 20))


async def deliver(harness: DockerHarness, spec: ContainerSpec, sources: Mapping[str, LocalSource]) -> Workload:
    """Return a workload that mounts the sources at their targets, after writing its files as the agent does."""
    contents = {}
    for number, (target, source) in enumerate(sources.items()):
        shipment = ship_source(source, "shop", f"shop_{number}")
        contents.update(zip(shipment.mount_at(target), (file.data for file in shipment.files), strict=True))
    port = DiskTaskFiles([harness.files], harness.node_id)
    workload = harness.container(spec, files=tuple(contents))
    workload = evolve(workload, files_dir=port.directory(workload.task_id))
    plain = {use.get_relative_path(spec): data for use, data in contents.items() if not use.part}
    await port.place(workload.files_dir, plain, join_parts({use: data for use, data in contents.items() if use.part}))
    return workload


async def run_script(
    harness: DockerHarness, script: str, sources: Mapping[str, LocalSource], **spec: Any
) -> int | None:
    async with prepared_controller(
        harness, await deliver(harness, sh(harness, f"set -e; {script}", **spec), sources)
    ) as task:
        await task.start()
        return (await task.wait()).code


@pytest.mark.needs("engine", "root")
async def test_directory_is_read_only_and_holds_other_mounts(harness: DockerHarness, tmp_path: Path) -> None:
    (tmp_path / "bound").write_text("bound")
    mounts = (
        Mount("/etc/a/b/volume"),
        Mount("/etc/current/tmpfs", type=MountType.TMPFS),
        Mount("/etc/bound", str(tmp_path / "bound"), MountType.BIND),
    )
    script = (
        "/etc/run; /etc/nested/run; touch /etc/a/b/volume/new /etc/v2/tmpfs/new; test -s /etc/hosts; "
        'test "$(cat /etc/bound /etc/file /etc/nested/one)" = boundtextkey; test "$PWD" = /etc/work; '
        "test ! -e /etc/passwd; if touch /etc/new; then exit 9; fi"
    )
    sources = {"/etc": DIRECTORY, "/etc/nested": DIRECTORY, "/etc/file": FILE, "/etc/nested/one": KEY}
    assert await run_script(harness, script, sources, mounts=mounts, dir="/etc/work") == 0


@pytest.mark.needs("engine", "root")
@pytest.mark.parametrize(("user", "owner"), [("", "999:998"), ("1000:1001", "1000:1001")])
async def test_private_file_keeps_its_mode_and_is_readable(harness: DockerHarness, user: str, owner: str) -> None:
    script = f'cat /app/key /one; test "$(stat -c %a:%u:%g /app/key)" = 600:{owner}; test "$(stat -c %a /one)" = 400'
    assert await run_script(harness, script, {"/app": DIRECTORY, "/one": KEY}, user=user) == 0


@pytest.mark.parametrize(
    ("user", "host_config", "owner"),
    [
        (0, {}, 999),
        (5, {}, 5),
        (0, {"CapDrop": ["ALL"]}, 0),
        (0, {"CapDrop": ["CAP_DAC_OVERRIDE"]}, 0),
        (0, {"CapDrop": ["ALL"], "CapAdd": ["dac_override"]}, 999),
    ],
)
def test_owner_on_the_client_stays_only_if_the_container_can_read_anyway(
    user: int, host_config: dict[str, Any], owner: int
) -> None:
    secret = FileReference(FileKind.SECRET, "shop_conf", uid=999, gid=999, part=1)
    assert choose_owner(secret, (user, user), host_config) == (owner, owner)
