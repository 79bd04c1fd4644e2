"""The commands that refresh registry credentials."""

from pathlib import Path

import pytest
import trio

from swarm.actors.images import images
from swarm.plan.images.registry_credentials import RegistryLogin
from swarm.runtime.errors import SwarmError


def is_running(pid: str) -> bool:
    try:
        return Path("/proc", pid, "stat").read_text().split()[2] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


async def test_timed_out_command_leaves_no_process_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command is retried repeatedly, so leaked processes would accumulate."""
    monkeypatch.setattr(images, "LOGIN_COMMAND_TIMEOUT_S", 0.5)
    login = RegistryLogin("me", "old", f"sleep 600 & echo $! >{tmp_path}/pid; wait")
    with pytest.raises(SwarmError, match="timed out after"):
        await images.run_renewal_command("registry", login)
    with trio.fail_after(5):
        while is_running((tmp_path / "pid").read_text().strip()):
            await trio.sleep(0.01)
