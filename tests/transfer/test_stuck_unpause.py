"""Checks which processes are killed when the engine does not unpause a container."""

import pytest
import trio

from swarm.http.docker_client import EngineUnavailable
from swarm.ports.system import processes
from swarm.transfer.engine import LocalEngine

RUNTIME = "runc --root /run exec --process /tmp/p --detach --pid-file /run/p"
STUCK = {"parent": f"{RUNTIME} abc", "child": "runc init", "name": "/db", "state": "paused", "delay_s": 1.5}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({}, [11, 10]),
        ({"child": "/usr/sbin/runc init"}, [11, 10]),
        ({"child": "migrate init"}, []),
        ({"delay_s": 0.1}, []),
        ({"state": "running"}, []),
        ({"name": "/db2"}, []),
        ({"parent": f"{RUNTIME} other"}, []),
        ({"parent": "runc exec --detach abc"}, []),
    ],
)
async def test_only_a_pending_start_in_the_stuck_container_is_killed(change, expected, autojump_clock, monkeypatch):
    case, killed = STUCK | change, []

    class StuckEngine(LocalEngine):
        async def _call_engine(self, method, target, **options):
            if method == "GET":
                return [{"Id": "abc", "Names": [case["name"]], "State": case["state"]}]
            await trio.sleep(case["delay_s"])
            raise EngineUnavailable("no answer")

    commands = {10: case["parent"], 11: case["child"], 20: "runc init"}
    running = [processes.ProcessStat(processes.ProcessId(pid, 0), "S", pid - 1, 1, 1, False) for pid in commands]
    monkeypatch.setattr(processes, "iter_processes", lambda: running)
    monkeypatch.setattr(processes, "read_command_line", lambda pid: f"{commands[pid]} ".replace(" ", "\0").encode())
    monkeypatch.setattr(processes, "signal_process", lambda process, number: killed.append(process.pid))
    with pytest.raises(EngineUnavailable):
        await StuckEngine("").unpause("db")
    assert killed == expected
