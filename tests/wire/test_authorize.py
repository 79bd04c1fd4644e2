"""Tests every case in which `authorize_sender` allows or denies a request."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.ca.identity import ANONYMOUS, LOCAL, Peer, PeerRole
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.authorize import NODE_REMOVED_MESSAGE, authorize_sender
from swarm.wire.messages import all as _declared  # noqa: F401  (declares every message)
from swarm.wire.registry import At, Lane, WireMessage, find_declaration_by_tag, list_declarations

HERE = "cluster-a"
WORKER = Peer(PeerRole.WORKER, "w1", HERE)
MANAGER = Peer(PeerRole.MANAGER, "m1", HERE)
FOREIGN = Peer(PeerRole.MANAGER, "m9", "cluster-b")


def get_wire_message(tag: str) -> WireMessage:
    found = find_declaration_by_tag(tag)
    assert found is not None
    return found


def get_denial_text(
    tag: str, direct: Peer, forwarded: Peer | None = None, removed: frozenset[str] = frozenset()
) -> str:
    with pytest.raises(SwarmError) as caught:
        authorize_sender(get_wire_message(tag), direct, forwarded, HERE, removed)
    assert caught.value.code is ErrorCode.DENIED
    assert tag in caught.value.text or caught.value.text == NODE_REMOVED_MESSAGE
    return caught.value.text


@pytest.mark.parametrize(
    ("tag", "direct"),
    [
        ("dispatcher.heartbeat", WORKER),
        ("dispatcher.heartbeat", MANAGER),
        ("raft.messages", MANAGER),
        ("agent.logs", MANAGER),
        ("ca.root", ANONYMOUS),
        ("ca.join", ANONYMOUS),
        ("node.status", ANONYMOUS),
        ("node.stop", LOCAL),
        ("control.service.create", LOCAL),
        ("control.service.create", MANAGER),
    ],
)
def test_the_direct_peer_is_the_caller(tag: str, direct: Peer) -> None:
    assert authorize_sender(get_wire_message(tag), direct, None, HERE, frozenset()) == direct


@pytest.mark.parametrize(
    ("tag", "direct"),
    [
        ("raft.messages", WORKER),
        ("raft.messages", LOCAL),
        ("raft.messages", ANONYMOUS),
        ("control.service.create", WORKER),
        ("control.service.create", ANONYMOUS),
        ("files.create", WORKER),
        ("files.read", WORKER),
        ("files.list", ANONYMOUS),
        ("networks.create", WORKER),
        ("node.stop", MANAGER),
        ("agent.logs", WORKER),
        ("dispatcher.heartbeat", ANONYMOUS),
        ("ca.renew", LOCAL),
    ],
)
def test_denial_for_wrong_role_lists_allowed_roles(tag: str, direct: Peer) -> None:
    text = get_denial_text(tag, direct)
    assert all(role.value in text for role in get_wire_message(tag).roles)


@pytest.mark.parametrize(
    "tag", ["node.stop", "node.unlock", "dispatcher.heartbeat", "raft.messages", "agent.logs", "ca.renew"]
)
def test_users_cannot_send_node_or_local_only_messages(tag: str) -> None:
    with pytest.raises(SwarmError) as caught:
        authorize_sender(get_wire_message(tag), Peer(PeerRole.PERSON, "anna", HERE), None, HERE, frozenset())
    assert caught.value.code is ErrorCode.DENIED


@pytest.mark.parametrize("tag", [each.tag for each in list_declarations() if PeerRole.PERSON in each.roles])
def test_users_can_send_messages_declared_for_them(tag: str) -> None:
    person = Peer(PeerRole.PERSON, "anna", HERE)
    assert authorize_sender(get_wire_message(tag), person, None, HERE, frozenset()) == person


def test_another_clusters_certificate_is_refused() -> None:
    assert "cluster-b" in get_denial_text("raft.messages", FOREIGN)
    assert "cluster-b" in get_denial_text("ca.root", FOREIGN)


def test_removed_node_is_denied_everything() -> None:
    for tag in ("dispatcher.heartbeat", "ca.root", "ca.renew"):
        assert get_denial_text(tag, WORKER, removed=frozenset({"w1"})) == NODE_REMOVED_MESSAGE


def test_forwarded_caller_is_accepted_from_manager() -> None:
    assert authorize_sender(get_wire_message("dispatcher.heartbeat"), MANAGER, WORKER, HERE, frozenset()) == WORKER
    assert authorize_sender(get_wire_message("ca.join"), MANAGER, ANONYMOUS, HERE, frozenset()) == ANONYMOUS
    local = Peer(PeerRole.LOCAL, "m1", HERE)
    assert authorize_sender(get_wire_message("control.service.create"), MANAGER, local, HERE, frozenset()) == local


def test_forwarded_caller_is_accepted_only_from_current_manager() -> None:
    for direct in (WORKER, ANONYMOUS, LOCAL):
        assert "is not a manager" in get_denial_text("dispatcher.heartbeat", direct, WORKER)
    assert "cluster-b" in get_denial_text("dispatcher.heartbeat", FOREIGN, WORKER)
    assert get_denial_text("dispatcher.heartbeat", MANAGER, WORKER, removed=frozenset({"m1"})) == NODE_REMOVED_MESSAGE


def test_forwarded_caller_gets_same_checks_as_direct_caller() -> None:
    """SwarmKit checks only whether the forwarding manager was removed."""
    assert get_denial_text("dispatcher.heartbeat", MANAGER, WORKER, removed=frozenset({"w1"})) == NODE_REMOVED_MESSAGE
    assert "cluster-b" in get_denial_text("dispatcher.heartbeat", MANAGER, FOREIGN)


def test_forwarded_caller_does_not_inherit_managers_role() -> None:
    assert "worker w1" in get_denial_text("control.service.create", MANAGER, WORKER)


def test_only_leader_requests_can_be_forwarded() -> None:
    for tag in ("agent.logs", "raft.messages", "node.stop", "ca.root"):
        assert "leader" in get_denial_text(tag, MANAGER, MANAGER)


def test_node_without_cluster_accepts_no_certificate() -> None:
    with pytest.raises(SwarmError):
        authorize_sender(get_wire_message("ca.root"), Peer(PeerRole.MANAGER, "m1", ""), None, "", frozenset())


_peers = st.builds(Peer, st.sampled_from(PeerRole), st.sampled_from(["", "w1", "m1"]), st.sampled_from(["", HERE, "x"]))


@given(
    st.sampled_from(list_declarations()),
    _peers,
    st.none() | _peers,
    st.frozensets(st.sampled_from(["w1", "m1"])),
)
def test_access_is_granted_only_to_allowed_roles_of_this_cluster(
    what: WireMessage, direct: Peer, forwarded: Peer | None, removed: frozenset[str]
) -> None:
    try:
        caller = authorize_sender(what, direct, forwarded, HERE, removed)
    except SwarmError as refused:
        assert refused.code is ErrorCode.DENIED
        return
    is_person = caller.role is PeerRole.PERSON and PeerRole.LOCAL in what.roles and what.at is not At.NODE
    assert caller.role in what.roles or is_person, "the router asks what a person may"
    for peer in {direct, caller}:
        if peer.role in (PeerRole.WORKER, PeerRole.MANAGER):
            assert peer.cluster_id == HERE
            assert peer.node_id
            assert peer.node_id not in removed
    if forwarded is not None:
        assert direct.role is PeerRole.MANAGER
        assert what.at is At.LEADER
    else:
        assert caller == direct


def test_message_declaration_keeps_its_lane() -> None:
    assert get_wire_message("raft.bulk").lane is Lane.BULK
