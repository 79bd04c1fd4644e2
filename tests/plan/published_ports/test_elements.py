"""Tests the nftables content for published ports, and the transactions that update it."""

from __future__ import annotations

import re
from collections.abc import Collection

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import PortProtocol
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import (
    PREBUILT_CHAIN_TASKS_MAX,
    NftElement,
    NftMap,
    NftMapContent,
    build_nft_transaction,
    build_port_elements,
    find_on_demand_chains,
)
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortKey, PortMapping, PortPublisher
from swarm.plan.published_ports.rules import build_peer_elements

WEB: PortKey = (PortProtocol.TCP, 8080)
WAY = PortMapping(8080, 80)
SERVICE = ServiceId("x")


def backend(id: str, node: int, address: str = "") -> Backend:
    return Backend(id, SERVICE, NodeNumber(node), address, (WAY,))


def text_of(content: NftMapContent) -> dict[str, str]:
    return {f"{name} {key}": value for (name, key), value in content.items()}


def test_clients_are_balanced_over_all_tasks_and_mesh_traffic_over_local_ones() -> None:
    backends = [backend("a", 1, "172.17.0.2"), backend("b", 2, "172.17.0.2"), backend("c", 2)]
    assert text_of(build_port_elements(NodeNumber(1), WEB, backends)) == {
        "ports tcp . 8080": "goto pick-3",
        "here tcp . 8080": "goto pick-1",
        "tasks tcp . 8080 . 0x420000": "172.17.0.2 . 80",
        "tasks tcp . 8080 . 0x420001": "10.127.2.1 . 8080",
        "tasks tcp . 8080 . 0x420002": "10.127.2.1 . 8080",
    }
    assert text_of(build_port_elements(NodeNumber(2), WEB, backends)) == {
        "ports tcp . 8080": "goto pick-3",
        "here tcp . 8080": "goto pick-2",
        "tasks tcp . 8080 . 0x420000": "172.17.0.2 . 80",
        "tasks tcp . 8080 . 0x420001": "10.127.2.2 . 80",
        "tasks tcp . 8080 . 0x420002": "10.127.1.2 . 8080",
    }


def test_replacing_a_task_on_its_node_does_not_affect_other_nodes() -> None:
    before, after = [backend("a", 2, "172.17.0.2")], [backend("b", 2, "172.17.0.3")]
    assert build_port_elements(NodeNumber(1), WEB, before) == build_port_elements(NodeNumber(1), WEB, after)


def test_process_listening_on_the_published_port_is_routed_like_any_task() -> None:
    """Firewalls admit a client because a task was selected for it, so selection must happen even if there is only one task."""
    alone = [Backend("a", SERVICE, NodeNumber(1), "", (PortMapping(8080, 8080),))]
    assert text_of(build_port_elements(NodeNumber(1), WEB, alone)) == {
        "ports tcp . 8080": "goto pick-1",
        "here tcp . 8080": "goto pick-1",
        "tasks tcp . 8080 . 0x420000": "10.127.1.1 . 8080",
    }


def test_nodes_on_the_same_host_are_reached_without_the_mesh() -> None:
    backends = [backend("a", 1, "172.17.0.2"), backend("b", 2, "172.17.0.3"), backend("c", 3)]
    found = text_of(build_port_elements(NodeNumber(1), WEB, backends, frozenset({NodeNumber(2)})))
    assert [value for key, value in found.items() if key.startswith("tasks")] == [
        "172.17.0.2 . 80",
        "172.17.0.3 . 80",
        "10.127.3.1 . 8080",
    ]


def test_node_outside_the_mesh_address_range_serves_its_own_containers() -> None:
    backends = [backend("a", 300, "172.17.0.2"), backend("b", 300), backend("c", 2)]
    found = text_of(build_port_elements(NodeNumber(300), WEB, backends))
    assert found["ports tcp . 8080"] == found["here tcp . 8080"] == "goto pick-1"
    assert text_of(build_port_elements(NodeNumber(2), WEB, backends))["ports tcp . 8080"] == "goto pick-1"


def test_node_has_a_return_route_through_each_other_node() -> None:
    hosts = {NodeNumber(1): "10.0.0.1", NodeNumber(2): "10.0.0.2", NodeNumber(300): "10.0.0.3"}
    assert text_of(build_peer_elements(NodeNumber(1), hosts)) == {
        "gateways 10.127.1.2": "0x430002",
        "circles 10.0.0.2 . 10.127.2.1": "",
    }


def test_chain_for_a_large_task_count_is_created_only_once() -> None:
    few = build_port_elements(NodeNumber(1), WEB, [backend(str(at), 2) for at in range(PREBUILT_CHAIN_TASKS_MAX)])
    many = build_port_elements(NodeNumber(1), WEB, [backend(str(at), 2) for at in range(PREBUILT_CHAIN_TASKS_MAX + 1)])
    assert "add chain" not in build_nft_transaction({}, few)
    assert build_nft_transaction(few, many).startswith(f"add chain ip swarm-mesh pick-{PREBUILT_CHAIN_TASKS_MAX + 1}\n")
    assert "add chain" not in build_nft_transaction(many, many)


def test_task_address_and_port_are_stored_in_two_kernel_maps() -> None:
    place = {(NftMap.TASKS, "tcp . 8080 . 0x420000"): "10.64.1.11 . 80"}
    key = "tcp . 8080 . 0x420000"
    assert build_nft_transaction({}, place).splitlines() == [
        f"add element ip swarm-mesh addresses {{ {key} : 10.64.1.11 }}",
        f"add element ip swarm-mesh targets {{ {key} : 80 }}",
    ]
    assert build_nft_transaction(place, {}).count(f"{{ {key} }}") == 2


KEYS = st.tuples(
    st.sampled_from(sorted(set(NftMap) - {NftMap.TASKS, NftMap.CHOICES})),
    st.sampled_from(["tcp . 1", "tcp . 2", "udp . 1"]),
)
CONTENTS = st.dictionaries(KEYS, st.sampled_from(["", "goto pick-1", "goto pick-40", "drop"]))


@given(CONTENTS, CONTENTS)
def test_transaction_transforms_old_content_into_new_content(
    before: dict[NftElement, str], after: dict[NftElement, str]
) -> None:
    """Apply the transaction as `nft` would: it must not delete a missing element or add an existing one."""
    tables = dict(before)
    for line in build_nft_transaction(before, after).splitlines():
        found = re.fullmatch(r"(add|delete) element ip swarm-mesh (\w+) \{ (.*) \}", line)
        if found is None:
            continue
        for element in found[3].split(", "):
            key, _, value = element.partition(" : ")
            if found[1] == "delete":
                del tables[(NftMap(found[2]), key)]
            else:
                assert (NftMap(found[2]), key) not in tables
                tables[(NftMap(found[2]), key)] = value
    assert tables == after
    assert (build_nft_transaction(before, after) == "") == (before == after)
    assert all(
        f"add chain ip swarm-mesh {name}\n" in build_nft_transaction({}, after) for name in find_on_demand_chains(after)
    )


LINES = st.lists(
    st.one_of(
        st.builds(backend, st.sampled_from("abc"), st.integers(1, 3)),
        st.builds(
            PortPublisher,
            st.sampled_from("xy"),
            st.just("web"),
            st.sampled_from([(WAY,), (PortMapping(1, 1), WAY), ()]),
        ),
        st.builds(
            NetworkPeer,
            st.sampled_from("nm").map(NodeId),
            st.just("h"),
            st.integers(1, 3).map(NodeNumber),
            st.booleans(),
        ),
    ),
    max_size=6,
    unique_by=lambda line: line.id,
)


def make_mesh_change(lines: Collection[object], **more: object) -> MeshChange:
    return MeshChange(
        nodes=tuple(line for line in lines if isinstance(line, NetworkPeer)),
        publishers=tuple(line for line in lines if isinstance(line, PortPublisher)),
        backends=tuple(line for line in lines if isinstance(line, Backend)),
        **more,  # type: ignore[arg-type]  # of the fields that are left
    )


@given(LINES, st.lists(st.tuples(LINES, st.sets(st.sampled_from("abcxynm"))), max_size=4))
def test_table_built_from_deltas_equals_table_built_from_full_state(
    first: list[Backend | PortPublisher | NetworkPeer],
    changes: list[tuple[list[Backend | PortPublisher | NetworkPeer], set[str]]],
) -> None:
    table, lines = MeshTable(), {line.id: line for line in first}
    table.apply_change(make_mesh_change(first, is_full=True))
    for more, gone in changes:
        before = {port: table.list_backends(port) for port in table.list_ports()}
        for id in gone:
            lines.pop(id, None)
        lines.update({line.id: line for line in more})
        touched = table.apply_change(make_mesh_change(more, gone=tuple(gone)))
        after = {port: table.list_backends(port) for port in table.list_ports()}
        assert {port for port in before.keys() | after.keys() if before.get(port) != after.get(port)} <= touched
    anew = MeshTable()
    anew.apply_change(make_mesh_change(lines.values(), is_full=True))
    assert {port: anew.list_backends(port) for port in anew.list_ports()} == {
        port: table.list_backends(port) for port in table.list_ports()
    }
    assert anew.get_node_hosts() == table.get_node_hosts()


def test_tasks_on_an_unresponsive_node_are_used_only_as_a_last_resort() -> None:
    table = MeshTable()
    nodes = (NetworkPeer(NodeId("n1"), "h", NodeNumber(1), is_away=True), NetworkPeer(NodeId("n2"), "h", NodeNumber(2)))
    table.apply_change(MeshChange(True, nodes, backends=(backend("a", 1), backend("b", 2))))
    assert [found.id for found in table.list_backends(WEB)] == ["b"]
    assert table.apply_change(MeshChange(gone=("b",))) == {WEB}
    assert [found.id for found in table.list_backends(WEB)] == ["a"]
