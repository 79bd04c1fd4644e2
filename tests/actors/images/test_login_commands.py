"""The commands that renew the logins for registries."""

from pathlib import Path

import pytest
import trio

from swarm.actors.images import images
from swarm.plan.images.registry_credentials import RegistryLogin
from swarm.runtime.errors import SwarmError


def runs(pid: str) -> bool:
    state = Path("/proc", pid, "stat")
    return state.exists() and state.read_text().split()[2] != "Z"


async def test_a_command_that_takes_too_long_leaves_no_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is tried again and again."""
    monkeypatch.setattr(images, "LOGIN_COMMAND_S", 0.5)
    login = RegistryLogin("me", "old", f"sleep 600 & echo $! >{tmp_path}/pid; wait")
    with pytest.raises(SwarmError, match="took more than"):
        await images.renewed("registry", login)
    with trio.fail_after(5):
        while runs((tmp_path / "pid").read_text().strip()):
            await trio.sleep(0.01)
