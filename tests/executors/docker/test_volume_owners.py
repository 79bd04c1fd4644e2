"""Tests that a container that does not run as root can write to a new CSI volume. Uses a real engine."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from attrs import evolve

from swarm.executors.docker import volume_owners
from swarm.model.specs import Mount
from swarm.model.states import MountType
from tests.executors.docker.world import DockerHarness, running_executor, sh

pytestmark = pytest.mark.needs("engine")


@pytest.mark.parametrize(("user", "owner", "ids"), [("app", "", (472, 5)), ("app", "7", (7, 7))])
async def test_unused_directory_gets_its_owner_before_the_container_starts(
    harness: DockerHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user: str, owner: str, ids: tuple[int, int]
) -> None:
    new, used, passwd = tmp_path / "new", tmp_path / "used", tmp_path / "passwd"
    (new / "lost+found").mkdir(parents=True)
    (used / "data").mkdir(parents=True)
    passwd.write_text("app:x:472:5::/:/bin/sh\n")
    changes: list[tuple[object, ...]] = []
    if os.geteuid() != 0:  # only root may give a directory away
        monkeypatch.setattr(volume_owners, "initialize_directory", lambda *change: changes.append(change))
    targets = {"/new": new, "/used": used, "/etc/passwd": passwd}
    mounts = tuple([Mount(target, str(source), MountType.BIND) for target, source in targets.items()])
    workload = harness.container(sh(harness, "true", mounts=mounts, user=user))
    async with running_executor(harness.executor()) as executor:
        controller = executor.controller(evolve(workload, initial_owners=((str(new), owner), (str(used), owner))))
        await controller.prepare()
        await controller.remove()
    if os.geteuid() == 0:
        changes = [(str(path), path.stat().st_uid, path.stat().st_gid) for path in (new, used) if path.stat().st_uid]
    assert changes == [(str(new), *ids)]
