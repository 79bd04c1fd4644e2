"""Tests the cluster's registry credentials: the secret name for each registry, and which nodes receive them."""

from __future__ import annotations

import pytest

from swarm.model.changes import Create
from swarm.model.ids import FileNumber, Instant, NodeId
from swarm.model.objects import ClusterFile
from swarm.model.rules.secret_rules import find_file_problems
from swarm.model.states import FileKind
from swarm.plan.images.registry_credentials import (
    CREDENTIALS_RENEW_AGE_S,
    REGISTRY_HOST_LABEL,
    RegistryLogin,
    decode_registry_login,
    encode_registry_login,
    find_logins_to_renew,
    get_registry_host,
    make_registry_secret_name,
    may_read_registry_login,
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
def test_registry_credentials_are_stored_under_a_valid_secret_name(image: str, host: str, name: str) -> None:
    assert (get_registry_host(image), make_registry_secret_name(host)) == (host, name)
    assert find_file_problems(FileKind.SECRET, name, b"x") == []


def login(host: str, created_at: float, command: str = "") -> ClusterFile:
    data = encode_registry_login(RegistryLogin("bot", "hush", command))
    return ClusterFile(
        FileKind.SECRET,
        make_registry_secret_name(host),
        FileNumber(1),
        data,
        {REGISTRY_HOST_LABEL: host},
        created_at=Instant(created_at),
    )


def test_only_old_credentials_with_a_command_are_renewed() -> None:
    world = World()
    world.commit(Create(login("a.io", 0, "token")), Create(login("b.io", 0)), Create(login("c.io", 100, "token")))
    assert [host for host, _ in find_logins_to_renew(world.store, Instant(CREDENTIALS_RENEW_AGE_S))] == ["a.io"]


def test_credentials_dated_far_in_the_future_are_renewed() -> None:
    world = World()
    world.commit(
        Create(login("a.io", CREDENTIALS_RENEW_AGE_S + 1, "token")),
        Create(login("b.io", 9 * CREDENTIALS_RENEW_AGE_S, "token")),
    )
    assert [host for host, _ in find_logins_to_renew(world.store, Instant(CREDENTIALS_RENEW_AGE_S))] == ["b.io"], (
        "leaders' clocks differ a little"
    )


def test_worker_without_a_task_from_the_registry_gets_no_credentials() -> None:
    world = World("w1")
    world.commit(Create(login("a.io", 0)))
    assert not may_read_registry_login(world.store, NodeId("w1"), "a.io")


def test_malformed_credentials_decode_to_none() -> None:
    file = login("a.io", 0)
    assert decode_registry_login(file) == RegistryLogin("bot", "hush")
    assert "hush" not in repr(decode_registry_login(file))
    for data in (b"", b"[]", b'{"other": 1}', b"\xff"):
        broken = ClusterFile(FileKind.SECRET, "registry.a.io", FileNumber(1), data)
        assert decode_registry_login(broken) is None
