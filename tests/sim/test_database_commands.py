"""Tests commands that concern a database in a named volume, with the real command line on a simulated cluster."""

import json
from functools import partial

import pytest

from swarm.testing.world import run_world
from tests.careless.databases import POSTGRES
from tests.careless.ledger import Ledger
from tests.careless.simulated import SimulatedCluster
from tests.careless.stack_file import StackFile, Storage
from tests.sim.command_line import CommandLine

FILE = StackFile(POSTGRES, Storage.NAMED)
UPDATE = f"svc update {FILE.service_name} --detach"
SET_HOME = f"volume update {FILE.volume_name} --home"


def run_operator(operate):
    """Call `operate` with a function that runs a command, checks its exit code, and returns its output."""

    ledger = Ledger()

    async def scenario(world):
        shell = CommandLine(world)
        cluster = SimulatedCluster(world, shell, ledger)
        await world.boot(managers=1, workers=1)

        def run(line, code=0, file=None):
            output = cluster.run_command(line.split(), file or FILE.render())
            assert output.code == code, output.text
            cluster.sleep(10)
            return output.text

        await shell.host(partial(operate, run))

    assert run_world("1", scenario).violations == ledger.violations == []


def start_on_worker(run):
    run("node pause m1")
    run(f"stack deploy {FILE.stack} -f - --resolve-image=never")
    run("node activate m1")


def write_data_on_worker(run):
    start_on_worker(run)
    run(f"svc scale {FILE.service_name}=0")


def list_running_tasks(run):
    """Return the ID and the node of each running task of the database."""
    template = "{{.ID}},{{.Node}},{{.CurrentState}}"
    rows = [line.split(",") for line in run(f"svc ps {FILE.service_name} --format {template}").splitlines()]
    return [(id, node) for id, node, state in rows if state.startswith("Running")]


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


PIN = f"{UPDATE} --constraint-add node.hostname==m1"
UNPLACEABLE_UPDATES = {
    "paused node": (["node pause w1", f"{UPDATE} --env-add A=1"], "node activate w1", "w1"),
    "no room": ([f"{UPDATE} --reserve-memory 9000G"], f"{UPDATE} --reserve-memory 9M", "w1"),
    "constraint and move": ([PIN, "node update w1 --label-add a=b"], f"volume move {FILE.volume_name} m1", "m1"),
    "constraint and drain": ([PIN], "node drain w1", "m1"),
}


@pytest.mark.parametrize("flag", ["--force", "--at-most-one", "--update-order start-first"])
@pytest.mark.parametrize(("mistakes", "remedy", "node"), UNPLACEABLE_UPDATES.values(), ids=UNPLACEABLE_UPDATES)
def test_database_keeps_running_until_its_successor_can_be_placed(flag, mistakes, remedy, node):
    def operate(run):
        start_on_worker(run)
        run(f"svc update {FILE.service_name} {flag}")
        (before,) = list_running_tasks(run)
        for mistake in mistakes:
            run(mistake)
        assert list_running_tasks(run) == [before]
        run(remedy)
        (after,) = list_running_tasks(run)
        assert after != before and after[1] == node

    run_operator(operate)


def test_rollback_of_an_unplaceable_update_restarts_nothing():
    def operate(run):
        start_on_worker(run)
        (before,) = list_running_tasks(run)
        run(PIN)
        run(f"svc rollback {FILE.service_name}")
        assert list_running_tasks(run) == [before]

    run_operator(operate)


@pytest.mark.parametrize("volume", ["data", "typo"])
@pytest.mark.parametrize("removals", [["svc rm db"], ["svc rm db", "volume rm data"]], ids=["service", "volume"])
def test_recreated_service_is_compared_with_its_last_mounts(volume, removals):
    image = f"{POSTGRES.image}:{FILE.tag}"
    create = f"svc create --name db --image {image} --no-resolve-image --mount target={POSTGRES.directory},source="

    def operate(run):
        run(f"{create}data")
        for removal in removals:
            run(removal)
        assert ("would start without the data" in run(f"{create}{volume} --plan")) == (volume == "typo")

    run_operator(operate)


def test_commands_that_would_lose_the_database_stop_nothing():
    without_mount = f"{{services: {{db: {{image: '{POSTGRES.image}:{FILE.tag}'}}}}}}"
    deploy = f"stack deploy {FILE.stack} -f - --resolve-image=never"

    def operate(run):
        start_on_worker(run)
        before = list_running_tasks(run)
        for change in (f"--mount-rm {POSTGRES.directory}", f"--env-add PGDATA={POSTGRES.directory}/pgdata"):
            for flags in ("", "--plan"):
                assert "repeat the command with --yes" in run(f"{UPDATE} {change} {flags}", code=1)
            assert "warning: " in run(f"{UPDATE} {change} --plan --yes")
        for flags in ("", "--plan", "--detach"):
            assert "repeat the command with --yes" in run(f"{deploy} {flags}", code=1, file=without_mount)
        other_volume = f"--mount-rm {POSTGRES.directory} --mount-add source=new,target={POSTGRES.directory}"
        assert "--strict" in run(f"{UPDATE} {other_volume} --strict", code=1)
        assert list_running_tasks(run) == before
        run(f"svc scale {FILE.service_name}=0")
        run(f"{UPDATE} --mount-rm {POSTGRES.directory} --yes")
        run(f"svc rollback {FILE.service_name}")
        assert "repeat the command with --yes" in run(f"svc rollback {FILE.service_name}", code=1)
        history = json.loads(run(f"svc history {FILE.service_name} --format json"))
        assert [revision["data_choice"] for revision in history] == ["return", "any", "keep", "keep"]

    run_operator(operate)
