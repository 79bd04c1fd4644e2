"""The sockets that a node opens for Docker clients."""

from __future__ import annotations

import errno
import os
import shutil
import stat
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.actors.context import NodeConfig
from swarm.actors.node.lifecycle import StartCallbacks, run_node
from swarm.actors.node.lifecycle_state import ExitReason
from swarm.actors.node.system_ports import SystemPorts
from swarm.model.states import Role
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world


class MissingGroupPorts(SimPorts):
    """The ports of a host on which the socket's group does not exist."""

    @asynccontextmanager
    async def open_docker_socket(
        self, path: str, group: str
    ) -> AsyncGenerator[trio.abc.Listener[trio.abc.HalfCloseableStream], None]:
        if group:
            raise DialError(f"this machine has no group {group}")
        async with self.machine.docker.open() as listener:
            yield listener


def test_mistyped_group_fails_this_start_but_not_later_ones() -> None:
    async def story(world: World) -> None:
        machine = world.add("m1", Role.MANAGER).machine
        config = NodeConfig(Path("/simulated/m1"), listen="m1:4242", hostname="m1")
        callbacks = StartCallbacks(waiting=lambda text: None, ready=lambda status, founded: stop.set())
        mistyped = evolve(config, docker_group="dokcer")
        for right in (evolve(config, docker_socket="/run/swarm/docker.sock"), config):
            stop = trio.Event()
            with pytest.RaisesGroup(DialError, allow_unwrapped=True, flatten_subgroups=True):
                await run_node(mistyped, MissingGroupPorts(machine, world.network), callbacks, stop)
            assert (
                await run_node(right, MissingGroupPorts(machine, world.network), callbacks, stop) is ExitReason.STOPPED
            )
        state = MissingGroupPorts(machine, world.network).open_state(config.state_dir)
        file = state.node()
        state.close()
        assert file is not None and (file.docker_socket, file.docker_group) == ("/run/swarm/docker.sock", "")

    assert not run_world("mistyped", story).violations


async def test_socket_directory_removed_by_a_reboot_is_recreated(tmp_path: Path) -> None:
    ports, path = SystemPorts(env={}), tmp_path / "run" / "swarm" / "docker.sock"
    async with ports.open_docker_socket(str(path), ""):
        assert path.is_socket()
    (tmp_path / "file").touch()
    with pytest.raises(DialError, match="cannot create the directory"):
        async with ports.open_docker_socket(str(tmp_path / "file" / "x" / "docker.sock"), ""):
            pass


async def test_state_directory_is_traversable_by_the_socket_group(tmp_path: Path) -> None:
    ports, root = SystemPorts(env={}), tmp_path / "state"

    def mode() -> int:
        return stat.S_IMODE(root.stat().st_mode)

    state = ports.open_state(root)
    path = str(state.path("docker.sock"))
    async with ports.open_docker_socket(path, ""):
        assert mode() == 0o700
    async with ports.open_docker_socket(path, str(os.getgid())):
        assert mode() == 0o710
        with pytest.raises(SwarmError, match="is already running"):
            SystemPorts(env={}).open_state(root)
        assert mode() == 0o710
    state.close()
    ports.open_state(root).close()
    assert mode() == 0o700


@pytest.mark.parametrize("number", [errno.EPERM, errno.EINVAL])
async def test_error_names_the_group_that_the_user_is_not_a_member_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def chown(path: str, group: str) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(shutil, "chown", chown)
    with pytest.raises(DialError, match="members of the group docker"):
        async with SystemPorts(env={}).open_docker_socket(str(tmp_path / "docker.sock"), "docker"):
            pass
    assert not (tmp_path / "docker.sock").exists()
