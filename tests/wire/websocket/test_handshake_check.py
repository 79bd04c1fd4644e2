"""Tests that the in-memory handshake predicts whether two nodes can connect."""

from __future__ import annotations

import pytest

from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.wire.websocket.handshake_check import find_handshake_error
from tests.wire.certs import DAY_S, TestCluster

HERE, ELSEWHERE = TestCluster(), TestCluster("cluster-b")
MINE, OTHERS = HERE.credentials("m1"), ELSEWHERE.credentials("m2")


def replace_roots(node: Credentials, *roots: bytes) -> Credentials:
    return Credentials(node.certificate_pem, node.key_pem, b"".join(roots))


def test_nodes_with_the_same_root_connect_regardless_of_dates() -> None:
    assert find_handshake_error(MINE, HERE.credentials("w1", PeerRole.WORKER)) == ""
    assert find_handshake_error(MINE, HERE.credentials("m3", age_s=3 * DAY_S)) == ""


def test_nodes_with_different_roots_connect_if_each_trusts_both() -> None:
    both = HERE.root_pem, ELSEWHERE.root_pem
    assert find_handshake_error(replace_roots(MINE, *both), replace_roots(OTHERS, *both)) == ""


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (MINE, OTHERS),
        (replace_roots(MINE, HERE.root_pem, ELSEWHERE.root_pem), OTHERS),
        (MINE, replace_roots(OTHERS, HERE.root_pem, ELSEWHERE.root_pem)),
    ],
    ids=["neither trusts", "only one trusts", "only the other trusts"],
)
def test_handshake_fails_if_either_node_distrusts_the_other(one: Credentials, other: Credentials) -> None:
    assert "certificate" in find_handshake_error(one, other)
    assert "certificate" in find_handshake_error(other, one)
