"""Tests the daily renewal of a saved login, and the replacement of an expired one, against real daemons."""

from __future__ import annotations

import errno
import itertools
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from attrs import evolve

from swarm.commands.common.context import renew_certificate_if_due, resolve_socket_path
from swarm.commands.servers import login_renewal, session
from swarm.model.ssh_routes import SshRoute
from swarm.ports.clock import wall_seconds
from swarm.ports.storage import ssh_records, user_logins
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.daemons import local_cluster
from tests.integration.test_ssh_login import ManagerShell, cluster, laptop, run_swarm, set_up  # noqa: F401

pytestmark = [pytest.mark.integration, pytest.mark.needs("bash")]

DAY_S = 86400.0
_user_numbers = itertools.count()


@pytest.fixture
def login(set_up, monkeypatch):  # noqa: F811
    """Return the login that `swarm setup` has made for a new user."""
    monkeypatch.setenv("LOGNAME", f"owner{next(_user_numbers)}")
    monkeypatch.delenv("SWARM_SOCKET", raising=False)
    return set_up()


@pytest.fixture
def root_commands(cluster, monkeypatch) -> list[str]:  # noqa: F811
    """Return the list to which the commands that run as root on a server are appended."""
    commands: list[str] = []

    class RecordingShell(ManagerShell):
        async def run(self, script, arguments, stdin, timeout_s):
            if arguments:
                commands.append(" ".join(arguments[:2]))
            return await super().run(script, arguments or ("status",), stdin, timeout_s)

        async def close(self):
            pass

    monkeypatch.setattr(session, "SshShell", lambda *_: RecordingShell(cluster))
    return commands


def make_due(login, monkeypatch=None, *, days_left=0.0):
    """Make the renewal due. With `monkeypatch`, the command also sees the certificate expire in `days_left`."""
    user_logins.save_login(evolve(login, renew_at=0))
    if monkeypatch:
        parse, expires_at = login_renewal.parse_peer, wall_seconds() + days_left * DAY_S
        monkeypatch.setattr(login_renewal, "parse_peer", lambda pem: evolve(parse(pem), expires_at=expires_at))


def is_renewed(login) -> bool:
    renew_certificate_if_due(login.name)
    return user_logins.load_login(login.name).credentials != login.credentials


def list_login_ids(cluster, login) -> list[str]:  # noqa: F811
    (user,) = [user for user in cluster.json("user", "ls", node="m") if user["name"] == login.user]
    return [credential["id"] for credential in user["credentials"]]


def test_login_is_renewed_once_a_day(login):
    assert not login.is_renewal_due(wall_seconds() + DAY_S / 2) and login.is_renewal_due(wall_seconds() + DAY_S - 60)
    assert not is_renewed(login)
    user_logins.save_login(evolve(login, renew_at=wall_seconds() + 19 * DAY_S))  # as 0.3.0 saved it
    resolve_socket_path(None, may_renew=False)
    assert user_logins.load_login(login.name).credentials == login.credentials
    assert is_renewed(login)
    assert not is_renewed(user_logins.load_login(login.name))


def test_concurrent_commands_all_succeed_and_add_no_login_record(cluster, laptop, login):  # noqa: F811
    before = list_login_ids(cluster, login)
    make_due(login)
    with ThreadPoolExecutor(4) as pool:
        assert all("web" in text for text in pool.map(lambda _: run_swarm(laptop, "svc", "ls"), range(4)))
    assert user_logins.load_login(login.name).credentials != login.credentials
    assert list_login_ids(cluster, login) == before


def test_renewal_does_not_overwrite_a_newer_login(login):
    newer = evolve(login, user="other", credentials=evolve(login.credentials, key_pem=b"new"))
    user_logins.save_login(newer)
    user_logins.replace_login(login, login)
    assert user_logins.load_login(login.name).user == "other"


@pytest.mark.parametrize(("days_left", "is_reported"), [(29, False), (13, True)])
def test_failed_renewal_is_postponed_and_reported_near_the_expiry(login, monkeypatch, capsys, days_left, is_reported):
    attempts = []

    def fail(*_):
        attempts.append(1)
        raise SwarmError(ErrorCode.NOT_LEADER, "no leader")

    monkeypatch.setattr(login_renewal, "renew_login", fail)
    make_due(login, monkeypatch, days_left=days_left)
    assert not is_renewed(login) and not is_renewed(login)
    assert len(attempts) == 1
    assert ("cannot be renewed: no leader" in capsys.readouterr().err) == is_reported


def test_read_only_context_keeps_working_and_warns(login, monkeypatch, capsys):
    def refuse(*_):
        raise OSError(errno.EROFS, "Read-only file system")

    make_due(login, monkeypatch, days_left=5)
    monkeypatch.setattr(user_logins.disk, "open_descriptor", refuse)
    assert not is_renewed(login)
    assert "Read-only file system" in capsys.readouterr().err


def test_owners_expired_login_is_replaced(cluster, laptop, login, root_commands, monkeypatch, capsys):  # noqa: F811
    before = list_login_ids(cluster, login)
    make_due(login, monkeypatch)
    assert is_renewed(login)
    assert root_commands == ["user ls", "user invite"]
    assert json.loads(run_swarm(laptop, "context", "show", "--format", "json"))["name"] == login.user
    assert list_login_ids(cluster, login) == before
    assert "SWARM-1" not in "".join(capsys.readouterr())


@pytest.mark.parametrize("commands", [["invite {} --revoke"], ["rm {}"], ["rm {}", "add {} --role admin"]], ids=str)
def test_ended_login_is_not_replaced(cluster, login, root_commands, monkeypatch, capsys, commands):  # noqa: F811
    for command in commands:
        cluster.run("user", *command.format(login.user).split(), node="m")
    make_due(login, monkeypatch)
    assert not is_renewed(login) and not is_renewed(login)
    assert root_commands == ["user ls"]
    assert "run `swarm setup m`" in capsys.readouterr().err


def test_expired_login_does_not_move_to_another_cluster(login, root_commands, monkeypatch, capsys):
    with local_cluster() as other:
        other.start("m")
        other.run("user", "add", login.user, "--role", "admin", node="m")

        def reinstall(record):
            return evolve(record, routes=(SshRoute(record.routes[0].destination, other.addresses["m"]),))

        ssh_records.update_record(login.name, login.cluster_id, reinstall)
        make_due(login, monkeypatch)
        assert not is_renewed(login)
    assert root_commands == []
    assert "another cluster" in capsys.readouterr().err


def test_invited_user_is_never_asked_to_become_root(login, root_commands, monkeypatch):
    ssh_records.update_record(login.name, login.cluster_id, lambda record: evolve(record, nodes={}))
    make_due(login, monkeypatch)
    renew_certificate_if_due(login.name)
    assert root_commands == []
