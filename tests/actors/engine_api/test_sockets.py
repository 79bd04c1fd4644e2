"""The sockets that a node opens for Docker's clients."""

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
from swarm.actors.node.lifecycle_state import End
from swarm.actors.node.system_ports import SystemPorts
from swarm.model.states import Role
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.testing.sim.ports import SimPorts
from swarm.testing.world import World, run_world


class WithoutGroup(SimPorts):
    """The ports of a machine on which the socket cannot be given to a group."""

    @asynccontextmanager
    async def open_docker_socket(
        self, path: str, group: str
    ) -> AsyncGenerator[trio.abc.Listener[trio.abc.HalfCloseableStream], None]:
        if group:
            raise DialError(f"this machine has no group {group}")
        async with self.machine.docker.open() as listener:
            yield listener


def test_a_group_that_was_mistyped_ends_this_start_and_no_later_one() -> None:
    async def story(world: World) -> None:
        machine = world.add("m1", Role.MANAGER).machine
        config = NodeConfig(Path("/simulated/m1"), listen="m1:4242", hostname="m1")
        callbacks = StartCallbacks(waiting=lambda text: None, ready=lambda status, founded: stop.set())
        mistyped = evolve(config, docker_group="dokcer")
        for right in (evolve(config, docker_socket="/run/swarm/docker.sock"), config):
            stop = trio.Event()
            with pytest.RaisesGroup(DialError, allow_unwrapped=True, flatten_subgroups=True):
                await run_node(mistyped, WithoutGroup(machine, world.network), callbacks, stop)
            assert await run_node(right, WithoutGroup(machine, world.network), callbacks, stop) is End.STOPPED
        state = WithoutGroup(machine, world.network).open_state(config.state_dir)
        file = state.node()
        state.close()
        assert file is not None and (file.docker_socket, file.docker_group) == ("/run/swarm/docker.sock", "")

    assert not run_world("mistyped", story).violations


async def test_a_directory_that_a_boot_has_emptied_is_made_again(tmp_path: Path) -> None:
    ports, path = SystemPorts(env={}), tmp_path / "run" / "swarm" / "docker.sock"
    async with ports.open_docker_socket(str(path), ""):
        assert path.is_socket()
    (tmp_path / "file").touch()
    with pytest.raises(DialError, match="cannot make the directory"):
        async with ports.open_docker_socket(str(tmp_path / "file" / "x" / "docker.sock"), ""):
            pass


async def test_a_group_reaches_its_socket_in_the_state_directory(tmp_path: Path) -> None:
    ports, root = SystemPorts(env={}), tmp_path / "state"

    def mode() -> int:
        return stat.S_IMODE(root.stat().st_mode)

    state = ports.open_state(root)
    path = str(state.path("docker.sock"))
    async with ports.open_docker_socket(path, ""):
        assert mode() == 0o700
    async with ports.open_docker_socket(path, str(os.getgid())):
        assert mode() == 0o710
        with pytest.raises(SwarmError, match="already runs"):
            SystemPorts(env={}).open_state(root)
        assert mode() == 0o710
    state.close()
    ports.open_state(root).close()
    assert mode() == 0o700


@pytest.mark.parametrize("number", [errno.EPERM, errno.EINVAL])
async def test_a_group_that_this_user_is_not_in_is_refused_by_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def chown(path: str, group: str) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(shutil, "chown", chown)
    with pytest.raises(DialError, match="members of the group docker"):
        async with SystemPorts(env={}).open_docker_socket(str(tmp_path / "docker.sock"), "docker"):
            pass
    assert not (tmp_path / "docker.sock").exists()
