"""The repair of nodes whose Python is broken, on fake servers. `tests/lab/ssh/test_program.py` runs the scripts."""

import pytest

from swarm.commands.servers import program, repair
from swarm.plan.servers.program import Installation
from tests.commands.servers.fake_nodes import FakeWorld, install_world
from tests.commands.servers.test_setup import MACHINES, list_roles, run


@pytest.fixture
def steps(monkeypatch):
    """Break all servers of a cluster, with the daemon of `a` still running. Yield the steps of their repair."""
    world = install_world(monkeypatch, *MACHINES)
    assert run("setup a b c") == 0
    steps, broken, run_script = [], set("abc"), FakeWorld.run_script

    def run_broken_script(self, server, script, arguments, stdin):
        name = server.machine.server
        if script == repair.READ_UNLOCK_KEY.script:
            return '{"key": "secret"}'
        if script == repair.ACTIVATE.script:
            steps.append(f"restart {name} with {stdin}")
            broken.remove(name)
            return ""
        printed = run_script(self, server, script, arguments, stdin)
        if name in broken:
            printed = printed.replace('"state": "ready"', '"state": ""').replace("\nstatus ", "\nbroken-python\nnode ")
        return printed

    async def stage_repair(server):
        steps.append(f"stage {server}")

    async def read_installation(server):
        return Installation(is_running=server.name == "a")

    async def activate(server):
        steps.append(f"start {server}")
        broken.remove(server.name)

    async def finish(server, printed):
        pass

    monkeypatch.setattr(FakeWorld, "run_script", run_broken_script)
    for function in (stage_repair, read_installation, activate, finish):
        monkeypatch.setattr(program, function.__name__, function)
    yield steps
    assert list_roles(world) == dict.fromkeys("abc", "manager")


def test_setup_starts_the_stopped_nodes_before_it_restarts_a_running_one(steps):
    assert run("setup a b c") == 0
    assert sorted(steps[:-1]) == ["stage a", "stage b", "stage c", "start b", "start c"]
    assert steps[-1] == "restart a with secret"


@pytest.mark.parametrize("line", ["setup a b c --plan", "node add d a", "cluster upgrade a b c"])
def test_other_commands_only_name_the_repair(steps, line, capsys):
    assert run(line) == 1
    assert not steps and "run `swarm setup`" in capsys.readouterr().err
