"""Tests that a deployer may deploy the ordinary Compose files of `CORPUS`.

A file is ordinary if it uses no binds, devices, privileges or host namespaces. That is decided here, without the
allow-list. Each file is read as the stack `shop`, and its requests pass the gate of a cluster in which an admin has
created the file's external networks as attachable ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.actors.control.user_permissions import authorize_message
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack, read_stack
from swarm.model.changes import Create
from swarm.model.objects import Network
from swarm.model.specs import ContainerSpec
from swarm.model.users import User, UserRole
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork
from swarm.wire.messages.secrets import CreateFile
from tests.compose.projects import CORPUS
from tests.plan.requests.world import World

DEPLOYER = User("anna", UserRole.DEPLOYER, ("shop",))
DEFAULT_CAPABILITIES = {
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
}  # fmt: skip


def is_ordinary(container: ContainerSpec) -> bool:
    isolation = container.isolation
    modes = (container.network, container.pid, isolation.ipc, isolation.uts, isolation.userns, isolation.cgroupns)
    return not (
        any(mount.type == "bind" or "bind" in mount.driver_options.get("o", "") for mount in container.mounts)
        or container.devices
        or isolation.gpus
        or isolation.privileged
        or {name.upper().removeprefix("CAP_") for name in container.cap_add} - DEFAULT_CAPABILITIES
        or any("unconfined" in option or "disable" in option for option in container.security_opt)
        or "host" in modes
        or isolation.network_of.startswith("container:")
    )


def read_ordinary_stacks() -> Iterator[tuple[str, Stack]]:
    for path in sorted(CORPUS.rglob("*.y*ml")):
        source = ComposeFile(path.name, path.read_text(errors="replace"), str(path.parent))
        try:
            stack = read_stack("shop", [source], {}, lambda name: Path(name).read_bytes())
        except ComposeError:
            continue  # not a Compose file, or one that an admin could not deploy either
        if all(isinstance(one.task.runtime, ContainerSpec) and is_ordinary(one.task.runtime) for one in stack.services):
            yield str(path.relative_to(CORPUS)), stack


def list_refusals(stack: Stack) -> Iterator[str]:
    world = World()
    external = {need.name for need in stack.needs if need.kind == "network"}
    for number, name in enumerate(sorted(external), 1):
        world.apply((Create(Network(name, number, f"10.{number}.0.0/16", is_attachable=True)),))
    for request in (
        *map(CreateNetwork.from_spec, stack.networks),
        *(CreateFile(one.kind, one.name, one.data, one.labels, one.template, one.driver) for one in stack.files),
        *map(CreateCsiVolume, stack.volumes),
        *stack.copies,
        *map(CreateService, stack.services),
    ):
        try:
            authorize_message(world.store, DEPLOYER, request)
        except SwarmError as error:
            yield error.text


@pytest.mark.parametrize("stack", [pytest.param(stack, id=name) for name, stack in read_ordinary_stacks()])
def test_deployer_may_deploy_an_ordinary_file(stack: Stack) -> None:
    assert list(list_refusals(stack)) == []
