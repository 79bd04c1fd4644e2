"""Tests when `swarm volume update --home` warns of an empty volume, with the real command on a simulated cluster."""

from functools import partial

from swarm.testing.world import run_world
from tests.careless.databases import POSTGRES
from tests.careless.ledger import Ledger
from tests.careless.simulated import SimulatedCluster
from tests.careless.stack_file import StackFile, Storage
from tests.sim.command_line import CommandLine

FILE = StackFile(POSTGRES, Storage.NAMED)
SET_HOME = f"volume update {FILE.volume_name} --home"


def run_operator(operate):
    """Call `operate` with a function that runs a command, which must succeed, and returns its output."""

    async def scenario(world):
        shell = CommandLine(world)
        cluster = SimulatedCluster(world, shell, Ledger())
        await world.boot(managers=1, workers=1)

        def run(line):
            output = cluster.run_command(line.split(), FILE.render())
            assert output.code == 0, output.text
            cluster.sleep(10)
            return output.text

        await shell.host(partial(operate, run))

    assert run_world("1", scenario).violations == []


def write_data_on_worker(run):
    run("node pause m1")
    run(f"stack deploy {FILE.stack} -f - --resolve-image=never")
    run(f"svc scale {FILE.service_name}=0")
    run("node activate m1")


def test_choosing_the_node_of_a_new_volume_does_not_warn():
    def operate(run):
        run(f"volume create {FILE.volume_name}")
        assert "warning" not in run(f"{SET_HOME} w1")

    run_operator(operate)


def test_choosing_the_node_with_the_data_does_not_warn():
    def operate(run):
        write_data_on_worker(run)
        assert "warning" not in run(f"{SET_HOME} w1")

    run_operator(operate)


def test_replacing_a_removed_node_warns():
    def operate(run):
        write_data_on_worker(run)
        run("node rm --force w1")
        assert f"warning: no data of volume {FILE.volume_name} was found on m1" in run(f"{SET_HOME} m1")

    run_operator(operate)
