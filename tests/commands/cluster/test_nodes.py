"""Tests for the node list: what it shows about each node, within 80 columns."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve, field, frozen

import swarm
from swarm.commands.cluster import nodes
from swarm.commands.cluster.nodes import list_nodes
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.common.streams import fit_table
from swarm.commands.tables import (
    NODES_HEADER,
    format_manager_status,
    format_node_notes,
    format_node_row,
    format_node_status,
)
from swarm.model.addresses.published_ports import MESH_PLUGIN, TUNNEL_PLUGIN, USERSPACE_TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.ids import NodeId, NodeNumber, RaftId
from swarm.model.node_offers import add_plugin_status
from swarm.model.objects import ManagerStatus, Node, NodeStatus
from swarm.model.specs import NodeDescription, NodeSpec
from swarm.model.states import Availability, NodeState, Role
from swarm.wire.messages.control import GetNode, ListNodes, NodeView
from swarm.wire.messages.node import GetNodeStatus

MANAGER = Node(
    NodeId("0123456789abcdefghijklmno"),
    role=Role.MANAGER,
    description=NodeDescription(hostname="ip-10-0-12-7", executors=("docker", "process")),
    status=NodeStatus(NodeState.READY),
)
DRAINED = evolve(MANAGER, id=NodeId("w"), role=Role.WORKER, spec=NodeSpec(availability=Availability.DRAIN))


@frozen
class Daemon(Context):
    """A fake daemon that has some nodes and no tasks. Its own node ID is `here`."""

    nodes: Mapping[str, Node] = field(factory=dict)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        match request:
            case GetNode(who):
                return NodeView(self.nodes[who])
            case GetNodeStatus():
                return SimpleNamespace(node_id="here", version=swarm.__version__)
        return []


def test_two_executors_and_a_drained_node_fit_80_columns() -> None:
    follower = evolve(MANAGER, id=NodeId("m"))
    views = [NodeView(MANAGER, leader=True, tasks=12), NodeView(follower, reachable=True), NodeView(DRAINED)]
    table = [NODES_HEADER, *(format_node_row(view, MANAGER.id) for view in views)]
    widths = [max(map(len, column)) for column in zip(*fit_table(table, 80), strict=True)]
    assert sum(widths) + 2 * (len(widths) - 1) <= 80
    assert table[1][:6] == ("0123456789ab *", "ip-10-0-12-7", "Ready", "Leader", "12", "docker, process")
    assert table[3][2:4] == ("Ready, drain", "")
    assert fit_table(table, 80)[1] == table[1][:6], "only the version is dropped, because all nodes have the same"
    assert fit_table([*table, (*table[1][:6], "9.9")], 80)[0] == NODES_HEADER


@pytest.mark.parametrize(
    ("description", "cell"),
    [
        (NodeDescription("a", version=9, swarm_version="0.2.0"), "0.2.0"),
        (NodeDescription("a", version=8), "protocol 8"),
        (NodeDescription(), ""),
    ],
)
def test_version_is_the_last_column(description: NodeDescription, cell: str) -> None:
    assert NODES_HEADER[-1] == "VERSION"
    assert format_node_row(NodeView(evolve(MANAGER, description=description)), "")[-1] == cell


def test_duplicate_hostnames_are_reported_with_a_rename_hint(capsys: pytest.CaptureFixture[str]) -> None:
    """Hosts created from the same machine image all have the same hostname."""
    views = [NodeView(MANAGER), NodeView(DRAINED)]

    class Two(Daemon):
        def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
            return views if isinstance(request, ListNodes) else super().ask(request)

    list_nodes(Two("socket"), stale=False)
    assert "2 nodes are named ip-10-0-12-7" in capsys.readouterr().err
    del views[1]
    list_nodes(Two("socket"), stale=False)
    assert capsys.readouterr().err == ""


def test_nodes_without_encryption_are_listed_once_networks_exist(capsys: pytest.CaptureFixture[str]) -> None:
    def node(name: str, *plugins: tuple[str, str]) -> NodeView:
        told = NodeDescription(hostname=name, plugins=(NETWORK_PLUGIN, *plugins))
        return NodeView(Node(NodeId(name), number=NodeNumber(1), description=told))

    views = [node("w1"), node("w2", TUNNEL_PLUGIN), node("w3", TUNNEL_PLUGIN, USERSPACE_TUNNEL_PLUGIN)]

    class Three(Daemon):
        def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
            return views if isinstance(request, ListNodes) else super().ask(request)

    list_nodes(Three("socket"), stale=False)
    plain, slow = capsys.readouterr().err.splitlines()
    assert plain.endswith("not encrypted: w1") and "wireguard-go, which is slow: w3;" in slow


def test_missing_node_capability_is_noted_only_once_it_is_needed() -> None:
    node = Node(NodeId("w1"), description=add_plugin_status(NodeDescription("w1"), MESH_PLUGIN, "nft is not installed"))
    assert format_node_notes([NodeView(node)]) == ()
    (note,) = format_node_notes([NodeView(evolve(node, number=NodeNumber(1)))])
    assert note == "note: w1 cannot run tasks with ports that are published on every node: nft is not installed"


def test_drain_or_pause_is_shown_next_to_the_node_state() -> None:
    down = evolve(DRAINED, status=NodeStatus(NodeState.DOWN), spec=NodeSpec(availability=Availability.PAUSE))
    assert [format_node_status(node) for node in (MANAGER, DRAINED, down)] == ["Ready", "Ready, drain", "Down, pause"]


def test_demoted_manager_is_shown_as_demoting_not_joining() -> None:
    demoted = evolve(MANAGER, spec=NodeSpec(desired_role=Role.WORKER))
    assert format_manager_status(NodeView(demoted, reachable=None)) == "Demoting"
    assert (
        format_manager_status(NodeView(evolve(MANAGER, spec=NodeSpec(desired_role=Role.MANAGER)), reachable=None))
        == "Joining"
    )


def test_inspect_shows_raft_id_in_the_same_format_as_status_and_logs(capsys: pytest.CaptureFixture[str]) -> None:
    member = evolve(MANAGER, manager=ManagerStatus(RaftId(0x5F1E6D0E1A2B3C4D), "10.0.12.7:4242"))
    nodes.inspect(Daemon("unused", nodes={"m": member}), ["m"], now=0.0)
    assert "5f1e6d0e1a2b3c4d" in capsys.readouterr().out


def test_local_manager_is_demoted_last(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Once it is a worker, the local node can no longer forward the requests for the other managers."""
    known = {name: evolve(MANAGER, id=NodeId(name)) for name in ("here", "b", "c")}
    demoted: list[str] = []

    def change(context: Context, name: str, changed: Callable[[NodeSpec], NodeSpec]) -> NodeView:
        demoted.append(name)
        return NodeView(known[name])

    monkeypatch.setattr(nodes, "update_node_spec", change)
    nodes.set_role(Daemon("unused", nodes=known), ["here", "c", "b"], Role.WORKER)
    assert demoted == ["c", "b", "here"]


def test_nodes_drained_together_do_not_receive_each_others_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The managers move tasks immediately, before the next node could be marked as drained."""
    known = {name: evolve(MANAGER, id=NodeId(name)) for name in ("b", "c")}
    known["d"] = evolve(DRAINED, id=NodeId("d"))
    takes_tasks_at_a_drain: list[set[str]] = []

    def change(context: Context, name: str, changed: Callable[[NodeSpec], NodeSpec]) -> NodeView:
        before, spec = known[name], changed(known[name].spec)
        known[name] = evolve(before, spec=spec)
        if spec.availability is Availability.DRAIN is not before.spec.availability:
            open_ones = {id for id, node in known.items() if node.spec.availability is Availability.ACTIVE}
            takes_tasks_at_a_drain.append(open_ones)
        return NodeView(known[name])

    monkeypatch.setattr(nodes, "update_node_spec", change)
    monkeypatch.setattr(nodes, "fetch_effects", lambda context, request: [])
    nodes.set_availability(Daemon("unused", nodes=known), ["b", "c", "d"], Availability.DRAIN, WaitOptions(detach=True))
    assert takes_tasks_at_a_drain == [set(), set()]
    assert {node.spec.availability for node in known.values()} == {Availability.DRAIN}


def test_drain_names_the_files_that_it_leaves_before_it_changes_the_node(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    printed: list[str] = []

    def change(context: Context, name: str, changed: Callable[[NodeSpec], NodeSpec]) -> NodeView:
        printed.append(capsys.readouterr().err)
        return NodeView(MANAGER)

    monkeypatch.setattr(nodes, "update_node_spec", change)
    monkeypatch.setattr(nodes, "fetch_effects", lambda context, request: [f"{request.spec.availability.name} leaves"])
    daemon = Daemon("unused", nodes={"b": evolve(MANAGER, id=NodeId("b"))})
    nodes.set_availability(daemon, ["b"], Availability.DRAIN, WaitOptions(detach=True))
    nodes.update(daemon, "b", [], [], "drain", None)
    assert printed == ["warning: DRAIN leaves\n"] * 2
