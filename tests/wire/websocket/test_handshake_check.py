"""The trial in memory says before a change what two nodes would say to each other after it."""

from __future__ import annotations

import pytest

from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.wire.websocket.handshake_check import refusal
from tests.wire.certs import DAY_S, TestCluster

HERE, ELSEWHERE = TestCluster(), TestCluster("cluster-b")
MINE, OTHERS = HERE.credentials("m1"), ELSEWHERE.credentials("m2")


def trusting(node: Credentials, *roots: bytes) -> Credentials:
    return Credentials(node.certificate_pem, node.key_pem, b"".join(roots))


def test_nodes_under_one_root_accept_each_other_and_dates_do_not_count() -> None:
    assert refusal(MINE, HERE.credentials("w1", PeerRole.WORKER)) == ""
    assert refusal(MINE, HERE.credentials("m3", age_s=3 * DAY_S)) == ""


def test_nodes_under_two_roots_accept_each_other_once_both_trust_both() -> None:
    both = HERE.root_pem, ELSEWHERE.root_pem
    assert refusal(trusting(MINE, *both), trusting(OTHERS, *both)) == ""


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (MINE, OTHERS),
        (trusting(MINE, HERE.root_pem, ELSEWHERE.root_pem), OTHERS),
        (MINE, trusting(OTHERS, HERE.root_pem, ELSEWHERE.root_pem)),
    ],
    ids=["neither trusts", "only one trusts", "only the other trusts"],
)
def test_a_single_node_that_does_not_trust_the_other_is_enough_for_a_refusal(
    one: Credentials, other: Credentials
) -> None:
    assert "certificate" in refusal(one, other)
    assert "certificate" in refusal(other, one)
