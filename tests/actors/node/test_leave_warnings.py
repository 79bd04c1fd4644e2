"""`swarm leave` warns of data that only the leaving node has."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import pytest
import typer
from attrs import field, frozen

from swarm.commands.common.context import Context
from swarm.commands.local import stopping
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.node import CheckLeave, LeaveProgress
from tests.sim.scenario_helpers import change_node

WARNING = "only this node has the data of volume data"


def test_worker_is_warned_about_data_that_only_it_has() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(managers=1, workers=1)
        await change_node(world, "m1", availability=Availability.DRAIN)
        runtime = ContainerSpec("db", mounts=(Mount("/d", "data"),))
        await world.ask("m1", CreateService(ServiceSpec("db", TaskSpec(runtime))))
        await world.converge(60, stays_s=1)
        assert await world.ask("w1", CheckLeave(), to="agent") == (WARNING,)
        assert await world.ask("m1", CheckLeave(), to="agent") == ()

    assert run_world("leave with data", story).violations == []


@frozen
class Daemon(Context):
    """A fake daemon that replies to the check with a warning, or rejects it like an older daemon."""

    is_older: bool = False
    streamed: list[object] = field(factory=list)

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        if self.is_older:
            raise SwarmError(ErrorCode.INVALID, "unknown message")
        return (WARNING,)

    def stream(self, request: Any, *args: Any, **options: Any) -> Iterator[Any]:
        self.streamed.append(request)
        yield LeaveProgress("left the cluster", done=True)


@pytest.mark.parametrize(
    ("is_terminal", "force", "is_older", "leaves"),
    [(False, False, False, True), (True, False, False, False), (True, True, False, True), (True, False, True, True)],
    ids=["script", "declined on a terminal", "forced", "older daemon"],
)
def test_leave_prompts_only_on_a_terminal(
    is_terminal: bool,
    force: bool,
    is_older: bool,
    leaves: bool,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(stopping, "_get_daemon_pid", lambda context: 0)
    monkeypatch.setattr(stopping, "_wait_for_exit", lambda *args: None)
    monkeypatch.setattr(typer, "confirm", lambda *args, **options: False)
    for stream in (sys.stdin, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: is_terminal)
    daemon = Daemon("socket", is_older=is_older)
    if leaves:
        stopping.leave(daemon, force)
    else:
        with pytest.raises(SystemExit):
            stopping.leave(daemon, force)
    assert bool(daemon.streamed) is leaves
    assert (WARNING in capsys.readouterr().err) is not is_older
