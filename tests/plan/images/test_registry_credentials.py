"""The cluster's logins for registries: under which name each is kept, and which nodes get it."""

from __future__ import annotations

import pytest

from swarm.model.changes import Create
from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.objects import ClusterFile
from swarm.model.rules.secret_rules import file_problems
from swarm.model.states import FileKind
from swarm.plan.images.registry_credentials import (
    LABEL,
    RENEW_S,
    RegistryLogin,
    decoded,
    encoded,
    host_of,
    may_read,
    secret_name,
    to_renew,
)
from tests.plan.world import World


@pytest.mark.parametrize(
    ("image", "host", "name"),
    [
        ("nginx", "docker.io", "registry.docker.io"),
        ("shop/api:2", "docker.io", "registry.docker.io"),
        ("docker.io/shop/api", "docker.io", "registry.docker.io"),
        ("ghcr.io/shop/api@sha256:" + "1" * 64, "ghcr.io", "registry.ghcr.io"),
        ("localhost:5000/api", "localhost:5000", "registry.localhost_5000"),
        (
            "123456789012.dkr.ecr.ap-southeast-1.amazonaws.com/api",
            "123456789012.dkr.ecr.ap-southeast-1.amazonaws.com",
            "registry.123456789012.dkr.ecr.ap-southeast-1.amazonaws.com",
        ),
    ],
)
def test_a_login_is_kept_under_a_name_that_secrets_may_have(image: str, host: str, name: str) -> None:
    assert (host_of(image), secret_name(host)) == (host, name)
    assert file_problems(FileKind.SECRET, name, b"x") == []


def login(host: str, created_at: float, command: str = "") -> ClusterFile:
    data = encoded(RegistryLogin("bot", "hush", command))
    return ClusterFile(
        FileKind.SECRET, secret_name(host), FileNumber(1), data, {LABEL: host}, created_at=Instant(created_at)
    )


def test_only_old_logins_with_a_command_are_renewed() -> None:
    world = World()
    world.commit(Create(login("a.io", 0, "token")), Create(login("b.io", 0)), Create(login("c.io", 100, "token")))
    assert [host for host, _ in to_renew(world.store, Instant(RENEW_S))] == ["a.io"]


def test_a_login_that_was_made_by_a_wrong_clock_is_renewed() -> None:
    world = World()
    world.commit(Create(login("a.io", RENEW_S + 1, "token")), Create(login("b.io", 9 * RENEW_S, "token")))
    assert [host for host, _ in to_renew(world.store, Instant(RENEW_S))] == ["b.io"], "leaders' clocks differ a little"


def test_a_worker_without_a_task_from_the_registry_gets_no_login() -> None:
    world = World("w1")
    world.commit(Create(login("a.io", 0)))
    assert not may_read(world.store, NodeId("w1"), "a.io")


def test_what_is_no_login_is_none() -> None:
    file = login("a.io", 0)
    assert decoded(file) == RegistryLogin("bot", "hush")
    assert "hush" not in repr(decoded(file))
    for data in (b"", b"[]", b'{"other": 1}', b"\xff"):
        broken = ClusterFile(FileKind.SECRET, "registry.a.io", FileNumber(1), data)
        assert decoded(broken) is None
