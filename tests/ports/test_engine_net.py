"""Tests the discovery of the host's container engine."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from swarm.ports.network.engine_net import dial_engine, get_engine_address, get_engine_group, strip_own_docker_host


def test_daemon_does_not_mistake_its_own_socket_for_engine(tmp_path: Path) -> None:
    own, link = tmp_path / "docker.sock", tmp_path / "link.sock"
    link.symlink_to(own)
    for path, is_own in ((own, True), (link, True), (tmp_path / "other.sock", False)):
        env = {"DOCKER_HOST": f"unix://{path}", "PATH": "/bin"}
        found = strip_own_docker_host(env, ["", str(own)])
        assert found["PATH"] == "/bin"
        assert (get_engine_address(found) == "unix:///var/run/docker.sock") is is_own


@pytest.mark.parametrize("host", ["unix:///no/such/socket", "tcp://", "tcp://x:y", "ssh://host"])
async def test_dialing_unreachable_engine_returns_none(host: str) -> None:
    assert await dial_engine({"DOCKER_HOST": host}) is None


@pytest.mark.parametrize(("may_use", "group"), [(True, "105"), (False, "")])
def test_engine_group_is_returned_only_if_socket_is_accessible(
    may_use: bool, group: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as machine:
        machine.setattr(os, "stat", lambda path: SimpleNamespace(st_gid=105))
        machine.setattr(os, "access", lambda path, mode: may_use)
        found = get_engine_group({})
    assert found == group
