"""`swarm setup` and `swarm node add` on fake servers. `tests/lab/ssh/test_setup.py` uses real ones."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import count
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from attrs import evolve
from typer.main import get_command

from swarm.cli import app
from swarm.commands.servers import setup
from swarm.commands.servers.session import Server
from swarm.plan.servers.program import Installation
from swarm.runtime.errors import flatten_errors
from tests.commands.servers.fake_nodes import PROGRAM, FakeWorld, Killed, install_world
from tests.plan.servers.networks import Machine

MACHINES = [Machine(name, f"10.0.0.{number}", f"203.0.113.{number}") for number, name in enumerate("abcd", 1)]
COMMAND = get_command(app)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> FakeWorld:
    return install_world(monkeypatch, *MACHINES)


def run(line: str) -> int | None:
    """Run a command, and return its exit code, or None if the client was killed."""
    try:
        COMMAND.main(line.split(), standalone_mode=False)
    except SystemExit as error:
        return int(error.code or 0)
    except (Killed, ExceptionGroup) as error:
        if not any(isinstance(leaf, Killed) for leaf in flatten_errors(error)):
            raise
        return None
    return 0


def list_roles(world: FakeWorld) -> dict[str, str]:
    """Return the role of each node, after checking that there is one cluster and that nothing is left over."""
    (cluster,) = world.clusters
    assert cluster.tokens == {}
    assert not any(server.proof or (server.cluster and server.awaited) for server in world.servers.values())
    assert not any("SWARM-1" in argument for argument in world.arguments)
    return {node["description"]["hostname"]: node["spec"]["desired_role"] for node in cluster.nodes.values()}


def iter_killed_worlds(monkeypatch: pytest.MonkeyPatch, before: str, line: str) -> Iterator[FakeWorld]:
    """Yield new servers on which the command was killed, once for each moment before and after a step that changes them."""
    seen = set()
    for moment in count():
        world = install_world(monkeypatch, *MACHINES)
        assert not before or run(before) == 0
        world.moments_left = moment
        if run(line) == 0:
            assert len(seen) > 5
            return
        world.moments_left = -1
        if (state := (world.changes, *(bool(server.proof) for server in world.servers.values()))) not in seen:
            seen.add(state)
            yield world


@pytest.mark.parametrize(
    ("before", "line", "again", "roles"),
    [
        ("", "setup a b c d", "setup a b c d", "mmmw"),
        ("", "setup a b c", "setup c b a", "mmm"),
        ("setup a b", "setup a b c", "setup c b a", "mmm"),
        ("setup a", "node add b c", "node add c b", "mww"),
    ],
)
def test_a_second_run_continues_the_first(
    monkeypatch: pytest.MonkeyPatch, before: str, line: str, again: str, roles: str
) -> None:
    for world in iter_killed_worlds(monkeypatch, before, line):
        assert run(again) == 0
        assert {name: role[0] for name, role in list_roles(world).items()} == dict(zip("abcd", roles, strict=False))
        assert sorted(world.destinations) == list("abcd"[: len(roles)])


def test_a_second_run_without_the_first_server_creates_no_second_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for world in iter_killed_worlds(monkeypatch, "", "setup a b c"):
        run("setup b c")
        assert run("setup a b c") == 0
        assert list_roles(world) == dict.fromkeys("abc", "manager")


def test_a_plan_and_a_refusal_change_nothing(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("setup a b --plan --format json") == 0
    steps = [(step["server"], step["step"]) for step in json.loads(capsys.readouterr().out)["steps"]]
    assert ("a", "create a cluster as manager a at 10.0.0.1") in steps
    assert ("b", "join as worker b at 10.0.0.2") in steps
    world.servers["b"].machine = evolve(MACHINES[1], blocked=("udp/4242",))
    world.servers["alias"] = world.servers["a"]
    assert run("setup a b alias") == 1
    errors = capsys.readouterr().err
    assert "alias and a are the same machine" in errors and "a cannot reach b at 10.0.0.2 on UDP 4242" in errors
    assert world.changes == 0
    assert not any(server.proof for server in world.servers.values())


def test_a_failed_join_leaves_no_token(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    world.servers["c"].fails_to_join = True
    assert run("setup a b c") == 1
    assert "c: joining the cluster failed\n  | error: the disk is full" in capsys.readouterr().err
    assert list_roles(world) == {"a": "manager", "b": "manager"}


def test_a_node_that_another_client_has_just_created_stops_the_run(
    world: FakeWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def create_node(server: Server) -> None:
        if server.name == "b":
            world.servers["b"].is_installed = True
            world._start_node(world.servers["b"], ["", "up", "--hostname=b", "--advertise=10.0.0.2:4242"], "")

    monkeypatch.setattr(Server, "claim", create_node)
    assert run("setup a b") == 1
    assert list_roles(world) == {"b": "manager"}


def test_node_add_finds_a_manager_that_is_up_and_copies_its_hold(world: FakeWorld) -> None:
    assert run("setup a b c") == 0
    world.servers["a"].is_down = True
    world.servers["b"].held_version = "12"
    assert run("node add d") == 0
    assert (list_roles(world)["d"], world.servers["d"].held_version) == ("worker", "12")


@pytest.mark.parametrize("previous", ["", "from-another-cluster"])
def test_a_new_node_has_no_program_to_return_to(monkeypatch: pytest.MonkeyPatch, previous: str) -> None:
    """`swarm leave` keeps the previous program. If the server then joined a held cluster, an undo would start it."""
    for name in ("install_packages", "stage", "activate", "discard_previous"):
        monkeypatch.setattr(setup, name, AsyncMock())
    installation = Installation(previous_digest=previous)
    monkeypatch.setattr(setup, "read_installation", AsyncMock(return_value=installation))
    trio.run(setup._install, PROGRAM, Mock())
    assert setup.discard_previous.called == bool(previous)


def test_naming_only_a_worker_finds_its_manager_in_the_context(world: FakeWorld) -> None:
    assert run("setup a b") == run("setup b") == run("setup b c") == 0
    assert list_roles(world) == dict.fromkeys("abc", "manager")


def test_node_add_creates_no_cluster(world: FakeWorld) -> None:
    assert run("node add a") == 1
    assert run("setup a") == 0
    world.servers["a"].is_down = True
    assert run("node add b") == 1
    assert list_roles(world) == {"a": "manager"}


def test_node_add_without_a_context_uses_a_named_manager(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("setup a b") == 0
    world.cluster_id = ""
    assert run("node add c") == 1
    assert "`swarm node add c MANAGER`" in capsys.readouterr().err
    assert run("node add c b") == 1
    assert "b is a worker of an existing cluster" in capsys.readouterr().err
    assert run("node add c a") == 0
    assert list_roles(world) == {"a": "manager", "b": "worker", "c": "worker"}


def test_node_add_refuses_a_manager_of_another_cluster(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("setup a") == run("setup b") == 0
    assert run("node add a c") == 1
    assert "a belongs to another cluster than b" in capsys.readouterr().err
    assert world.servers["c"].cluster is None


@pytest.mark.parametrize(
    "line",
    [
        "setup a a",
        "setup a;b",
        "setup a --format yaml",
        "setup a b --advertise 10.0.0.1",
        "setup a --advertise b=10.0.0.1",
        "setup a --advertise a=127.0.0.1",
        "setup a --advertise a=10.0.0.1:4242",
        "node add a --role boss",
    ],
)
def test_wrong_arguments_are_refused_before_any_login(world: FakeWorld, line: str) -> None:
    world.moments_left = 0
    assert run(line) == 2


def test_install_only_starts_no_node(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("setup a --install-only --plan --format json") == 0
    assert json.loads(capsys.readouterr().out)["steps"][-1]["step"] == f"install swarm {PROGRAM.version}"
    assert world.changes == 0
    assert run("setup a b --install-only --format json") == 0
    assert json.loads(capsys.readouterr().out) == {"servers": ["a", "b"]}
    assert [name for name, server in world.servers.items() if server.is_installed] == ["a", "b"]
    assert not world.clusters and not world.destinations


def test_install_only_refuses_a_server_with_a_node(world: FakeWorld, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("setup a") == 0
    changes = world.changes
    assert run("setup b a --install-only") == 1
    assert world.changes == changes
    assert "a already has a node" in capsys.readouterr().err


UFW_REPORT = """address 2: eth0 inet 203.0.113.2/24
iptables *filter
iptables :INPUT DROP [0:0]
iptables :ufw-user-input - [0:0]
iptables -A INPUT -j ufw-user-input
iptables -A ufw-user-input -p tcp -m tcp --dport 80 -j ACCEPT
iptables COMMIT
"""


def test_closed_ports_of_routes_are_a_warning_that_fits_the_firewall(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    a, b, c, _ = MACHINES
    world = install_world(monkeypatch, a, evolve(b, blocked=("tcp/443",)), evolve(c, blocked=("tcp/80", "tcp/443")))
    world.servers["b"].firewall = UFW_REPORT
    assert run("setup a b c --format json") == 0
    own, providers = json.loads(capsys.readouterr().out)["warnings"]
    assert own.startswith("the firewall of b (ufw) closes TCP 443;") and "`ufw allow 443/tcp`" in own
    assert providers.startswith("this machine cannot reach c at 203.0.113.3 on TCP 80, TCP 443;")
