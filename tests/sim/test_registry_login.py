"""Tests that a registry login is replaced only after its refresh command has succeeded."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.images import images
from swarm.plan.images.registry_credentials import RegistryLogin, decode_registry_login, find_registry_secret
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.world import World
from swarm.wire.messages.images import CreateRegistryLogin
from tests.sim.scenario_helpers import assert_no_violations


async def run_command(host: str, login: RegistryLogin) -> RegistryLogin:
    if login.command == "false":
        raise SwarmError(ErrorCode.PRECONDITION, "the command failed")
    return evolve(login, password=f"from {login.command}")


async def log_in_repeatedly(world: World) -> None:
    await world.boot(managers=1, workers=0)
    expected = None
    for user, command in (("a", "false"), ("b", "one"), ("c", "false"), ("d", "two")):
        request = CreateRegistryLogin("registry.example", user, command)
        if command == "false":
            with pytest.raises(SwarmError, match="the command failed"):
                await world.ask("m1", request, to="images")
        else:
            await world.ask("m1", request, to="images")
            expected = RegistryLogin(user, f"from {command}", command)
        assert decode_registry_login(find_registry_secret(world.checkers.store, "registry.example")) == expected


def test_failed_refresh_command_leaves_the_previous_login(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(images, "run_renewal_command", run_command)
    assert_no_violations("1", log_in_repeatedly)
