"""Tests logins through SSH against real daemons, with a stand-in for `ssh`, and without the Linux-only calls."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import pytest
import trio

from swarm.commands.servers import inventory
from swarm.commands.servers.progress import Progress
from swarm.commands.servers.session import Server
from swarm.model.ssh import Destination
from swarm.ports.ssh import Result
from swarm.ports.ssh_tunnel import Tunnels
from swarm.ports.storage import user_logins
from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import local_cluster
from swarm.wire import client, ssh_dial
from swarm.wire.messages.names import GetNames
from tests.integration.test_client_portability import run_python
from tests.ports.sharing_ssh import install_sharing_ssh

pytestmark = [pytest.mark.integration, pytest.mark.needs("bash")]


class ManagerShell:
    """A `Shell` that runs each script's arguments as a `swarm` command on the manager, and can die after one."""

    def __init__(self, cluster) -> None:
        self.cluster = cluster
        self.dies_after = ""

    async def run(self, script, arguments, stdin, timeout_s):
        done = self.cluster.attempt(*arguments, "--format", "json", node="m")
        if self.dies_after in arguments:
            raise KeyboardInterrupt
        return Result(done.returncode, done.stdout, done.stderr)


@pytest.fixture(scope="module")
def cluster():
    with local_cluster() as started:
        started.start("m")
        started.run("svc", "create", "--name", "web", "--", "sleep", "900", node="m")
        yield started


@pytest.fixture
def laptop(tmp_path: Path) -> dict[str, str]:
    """Return the environment of a laptop."""
    return install_sharing_ssh(tmp_path) | {"XDG_CONFIG_HOME": str(tmp_path)}


@pytest.fixture
def set_up(cluster, laptop, monkeypatch):
    """Return the function that `swarm setup` calls to log in, running in this process."""
    for name, value in laptop.items():
        monkeypatch.setenv(name, value)
    for name in ("SWARM_CONTEXT", "SWARM_ADDRESS", "SWARM_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(ssh_dial, "_tunnels", Tunnels())

    def log_in(name=None, dies_after=""):
        shell = ManagerShell(cluster)
        shell.dies_after = dies_after
        server = Server(Destination("m"), shell, Progress(["m"]))
        return trio.run(inventory.log_in_as_admin, server, {"node": server.destination}, name)

    yield log_in
    ssh_dial._tunnels.close()


def run_swarm(environment: dict[str, str], *arguments: str) -> str:
    return run_python("-m", "tests.without_linux", *arguments, environment=environment).stdout


def test_login_is_used_renewed_and_fails_over(cluster, laptop, tmp_path):
    swarm, address = partial(run_swarm, laptop), cluster.addresses["m"]
    invitation = cluster.run("user", "add", "ann", "--role", "admin", "-q", node="m").strip()
    run_swarm(laptop | {"SWARM_TOKEN": invitation}, "login", f"ssh://ann@a/{address}")
    about, record = (tmp_path / "swarm/clusters/a" / name for name in ("context.json", "ssh.json"))
    # Older commands read only this file, and rewrite it with only these keys.
    stored = json.loads(about.read_text())
    assert (sorted(stored), stored["managers"]) == (["cluster", "managers", "renew_at", "user"], [address])

    about.write_text(json.dumps(stored | {"renew_at": 0}))
    routes = [f"ssh://ann@a/{address}", f"ssh://b/{address}"]
    record.write_text(json.dumps(json.loads(record.read_text()) | {"routes": routes}))
    (tmp_path / "a.down").touch()
    assert swarm("exec", "web", "--", "echo", "inside") == "inside\n"
    assert json.loads(about.read_text())["renew_at"] > 0
    assert "web" in swarm("svc", "ls")
    assert (tmp_path / "logins").read_text().split() == ["a", "a", "b", "b"]

    token = swarm("user", "token", "ann").strip()
    assert "web" in run_swarm(laptop | {"SWARM_TOKEN": token, "SWARM_ADDRESS": ",".join(routes)}, "svc", "ls")

    (tmp_path / "b.down").touch()
    failed = cluster.attempt("svc", "ls", env=laptop)
    assert failed.returncode == 4 and "Connection refused" in failed.stderr and "`ssh b " in failed.stderr


def test_invitation_and_token_name_the_inviters_ssh_address(cluster, laptop, tmp_path):
    """The managers' own addresses may be private, and their port closed."""
    route = f"ssh://dora@a/{cluster.addresses['m']}"
    first = cluster.run("user", "add", "dora", "--role", "admin", node="m")
    assert first.split()[-1] == cluster.addresses["m"]
    run_swarm(laptop | {"SWARM_TOKEN": first.split()[-4].partition("=")[2]}, "login", route)
    assert run_swarm(laptop, "user", "invite", "dora").split()[-2:] == ["login", route]
    assert f"SWARM_ADDRESS to {route}\n" in cluster.attempt("user", "token", "dora", env=laptop).stderr
    cluster.run("user", "rm", "dora", node="m")


def test_slow_login_does_not_use_up_the_timeout_of_a_request(cluster, monkeypatch):
    """Otherwise a user who is slow to type a passphrase would send a change, and be told that it timed out."""
    connect, read_clock = client._connect_socket, client.monotonic_seconds

    def connect_in_an_hour(path):
        monkeypatch.setattr(client, "monotonic_seconds", lambda: read_clock() + 3600)
        return connect(path)

    monkeypatch.setattr(client, "_connect_socket", connect_in_an_hour)
    with client.LocalClient(cluster.socket("m")) as connection:
        assert connection.ask(GetNames("service"), timeout_s=60) == ("web",)


def test_setup_keeps_one_user_and_a_working_login(cluster, set_up, laptop, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("LOGNAME", "Bob Smith")
    with pytest.raises((KeyboardInterrupt, BaseExceptionGroup)):
        set_up(dies_after="add")
    first = set_up()
    assert (first.name, first.user) == ("m", "bob-smith")
    assert set_up().credentials == first.credentials
    assert inventory.load_destinations(inventory.find_context(first.cluster_id)) == {"node": Destination("m")}

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "second-laptop"))
    assert set_up().credentials != first.credentials
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert set_up().credentials == first.credentials

    cluster.run("user", "invite", "bob-smith", "--revoke", node="m")  # as a restore does
    assert set_up().credentials != first.credentials
    assert [name for name in run_swarm(laptop, "user", "ls", "-q").split() if name != "ann"] == ["bob-smith"]
    assert user_logins.list_contexts() == ["m"]
    assert "SWARM-1" not in "".join(capsys.readouterr())


def test_setup_promotes_no_user_and_replaces_no_other_context(cluster, set_up, laptop, monkeypatch):
    monkeypatch.setenv("LOGNAME", "carol")
    invitation = cluster.run("user", "add", "carol", "-q", node="m").strip()
    run_swarm(laptop | {"SWARM_TOKEN": invitation}, "login", cluster.addresses["m"], "--name", "m")
    login = set_up()
    assert (login.name, login.user) == ("m-2", "carol-2")
    assert not user_logins.load_login("m").ssh_routes
    for name in ("m", "local"):
        with pytest.raises(SwarmError):
            inventory.check_context_name(name, "another cluster")
    cluster.run("user", "rm", "carol", "carol-2", node="m")
