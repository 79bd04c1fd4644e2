"""What nodes have in their packet tables for published ports, and how one state becomes the next."""

from __future__ import annotations

import re
from collections.abc import Collection

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId, NodeNumber, ServiceId
from swarm.model.states import Protocol
from swarm.plan.networks.names import NetworkPeer
from swarm.plan.published_ports.elements import (
    USUAL,
    Content,
    Element,
    Map,
    content_of_port,
    transaction,
    unusual_chains,
)
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortKey, PortMapping, Publisher
from swarm.plan.published_ports.rules import content_of_nodes

WEB: PortKey = (Protocol.TCP, 8080)
WAY = PortMapping(8080, 80)
SERVICE = ServiceId("x")


def backend(id: str, node: int, address: str = "") -> Backend:
    return Backend(id, SERVICE, NodeNumber(node), address, (WAY,))


def text_of(content: Content) -> dict[str, str]:
    return {f"{name} {key}": value for (name, key), value in content.items()}


def test_a_node_picks_among_all_tasks_and_another_one_among_its_own() -> None:
    backends = [backend("a", 1, "172.17.0.2"), backend("b", 2, "172.17.0.2"), backend("c", 2)]
    assert text_of(content_of_port(NodeNumber(1), WEB, backends)) == {
        "ports tcp . 8080": "goto pick-3",
        "here tcp . 8080": "goto pick-1",
        "tasks tcp . 8080 . 0x420000": "172.17.0.2 . 80",
        "tasks tcp . 8080 . 0x420001": "10.127.2.1 . 8080",
        "tasks tcp . 8080 . 0x420002": "10.127.2.1 . 8080",
    }
    assert text_of(content_of_port(NodeNumber(2), WEB, backends)) == {
        "ports tcp . 8080": "goto pick-3",
        "here tcp . 8080": "goto pick-2",
        "tasks tcp . 8080 . 0x420000": "172.17.0.2 . 80",
        "tasks tcp . 8080 . 0x420001": "10.127.2.2 . 80",
        "tasks tcp . 8080 . 0x420002": "10.127.1.2 . 8080",
    }


def test_a_task_that_is_replaced_on_its_node_changes_nothing_on_others() -> None:
    before, after = [backend("a", 2, "172.17.0.2")], [backend("b", 2, "172.17.0.3")]
    assert content_of_port(NodeNumber(1), WEB, before) == content_of_port(NodeNumber(1), WEB, after)


def test_a_process_that_opens_the_very_port_is_reached_like_all_others() -> None:
    """Firewalls let clients pass because a task was picked for them. So one has to be, even if it is the only one."""
    alone = [Backend("a", SERVICE, NodeNumber(1), "", (PortMapping(8080, 8080),))]
    assert text_of(content_of_port(NodeNumber(1), WEB, alone)) == {
        "ports tcp . 8080": "goto pick-1",
        "here tcp . 8080": "goto pick-1",
        "tasks tcp . 8080 . 0x420000": "10.127.1.1 . 8080",
    }


def test_nodes_of_one_machine_are_reached_without_the_mesh() -> None:
    backends = [backend("a", 1, "172.17.0.2"), backend("b", 2, "172.17.0.3"), backend("c", 3)]
    found = text_of(content_of_port(NodeNumber(1), WEB, backends, frozenset({NodeNumber(2)})))
    assert [value for key, value in found.items() if key.startswith("tasks")] == [
        "172.17.0.2 . 80",
        "172.17.0.3 . 80",
        "10.127.3.1 . 8080",
    ]


def test_a_node_beyond_the_last_address_serves_its_own_containers() -> None:
    backends = [backend("a", 300, "172.17.0.2"), backend("b", 300), backend("c", 2)]
    found = text_of(content_of_port(NodeNumber(300), WEB, backends))
    assert found["ports tcp . 8080"] == found["here tcp . 8080"] == "goto pick-1"
    assert text_of(content_of_port(NodeNumber(2), WEB, backends))["ports tcp . 8080"] == "goto pick-1"


def test_a_node_knows_the_way_back_by_each_other_one() -> None:
    hosts = {NodeNumber(1): "10.0.0.1", NodeNumber(2): "10.0.0.2", NodeNumber(300): "10.0.0.3"}
    assert text_of(content_of_nodes(NodeNumber(1), hosts)) == {
        "gateways 10.127.1.2": "0x430002",
        "circles 10.0.0.2 . 10.127.2.1": "",
    }


def test_more_tasks_than_usual_get_a_chain_once() -> None:
    few = content_of_port(NodeNumber(1), WEB, [backend(str(at), 2) for at in range(USUAL)])
    many = content_of_port(NodeNumber(1), WEB, [backend(str(at), 2) for at in range(USUAL + 1)])
    assert "add chain" not in transaction({}, few)
    assert transaction(few, many).startswith(f"add chain ip swarm-mesh pick-{USUAL + 1}\n")
    assert "add chain" not in transaction(many, many)


def test_a_tasks_place_is_in_two_maps_of_the_kernel() -> None:
    place = {(Map.TASKS, "tcp . 8080 . 0x420000"): "10.64.1.11 . 80"}
    key = "tcp . 8080 . 0x420000"
    assert transaction({}, place).splitlines() == [
        f"add element ip swarm-mesh addresses {{ {key} : 10.64.1.11 }}",
        f"add element ip swarm-mesh targets {{ {key} : 80 }}",
    ]
    assert transaction(place, {}).count(f"{{ {key} }}") == 2


KEYS = st.tuples(st.sampled_from(sorted(set(Map) - {Map.TASKS})), st.sampled_from(["tcp . 1", "tcp . 2", "udp . 1"]))
CONTENTS = st.dictionaries(KEYS, st.sampled_from(["", "goto pick-1", "goto pick-40", "drop"]))


@given(CONTENTS, CONTENTS)
def test_a_transaction_leads_from_one_content_to_the_other(
    before: dict[Element, str], after: dict[Element, str]
) -> None:
    """Read as `nft` reads it: nothing may be deleted that is not there, and nothing added that is there already."""
    tables = dict(before)
    for line in transaction(before, after).splitlines():
        found = re.fullmatch(r"(add|delete) element ip swarm-mesh (\w+) \{ (.*) \}", line)
        if found is None:
            continue
        for element in found[3].split(", "):
            key, _, value = element.partition(" : ")
            if found[1] == "delete":
                del tables[(Map(found[2]), key)]
            else:
                assert (Map(found[2]), key) not in tables
                tables[(Map(found[2]), key)] = value
    assert tables == after
    assert (transaction(before, after) == "") == (before == after)
    assert all(f"add chain ip swarm-mesh {name}\n" in transaction({}, after) for name in unusual_chains(after))


LINES = st.lists(
    st.one_of(
        st.builds(backend, st.sampled_from("abc"), st.integers(1, 3)),
        st.builds(
            Publisher, st.sampled_from("xy"), st.just("web"), st.sampled_from([(WAY,), (PortMapping(1, 1), WAY), ()])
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


def change_of(lines: Collection[object], **more: object) -> MeshChange:
    return MeshChange(
        nodes=tuple(line for line in lines if isinstance(line, NetworkPeer)),
        publishers=tuple(line for line in lines if isinstance(line, Publisher)),
        backends=tuple(line for line in lines if isinstance(line, Backend)),
        **more,  # type: ignore[arg-type]  # of the fields that are left
    )


@given(LINES, st.lists(st.tuples(LINES, st.sets(st.sampled_from("abcxynm"))), max_size=4))
def test_a_table_that_follows_changes_is_that_of_a_node_which_is_told_everything(
    first: list[Backend | Publisher | NetworkPeer],
    changes: list[tuple[list[Backend | Publisher | NetworkPeer], set[str]]],
) -> None:
    table, lines = MeshTable(), {line.id: line for line in first}
    table.take(change_of(first, is_full=True))
    for more, gone in changes:
        before = {port: table.backends(port) for port in table.ports()}
        for id in gone:
            lines.pop(id, None)
        lines.update({line.id: line for line in more})
        touched = table.take(change_of(more, gone=tuple(gone)))
        after = {port: table.backends(port) for port in table.ports()}
        assert {port for port in before.keys() | after.keys() if before.get(port) != after.get(port)} <= touched
    anew = MeshTable()
    anew.take(change_of(lines.values(), is_full=True))
    assert {port: anew.backends(port) for port in anew.ports()} == {
        port: table.backends(port) for port in table.ports()
    }
    assert anew.hosts() == table.hosts()


def test_tasks_on_a_node_that_is_not_heard_from_are_used_only_if_there_are_no_others() -> None:
    table = MeshTable()
    nodes = (NetworkPeer(NodeId("n1"), "h", NodeNumber(1), is_away=True), NetworkPeer(NodeId("n2"), "h", NodeNumber(2)))
    table.take(MeshChange(True, nodes, backends=(backend("a", 1), backend("b", 2))))
    assert [found.id for found in table.backends(WEB)] == ["b"]
    assert table.take(MeshChange(gone=("b",))) == {WEB}
    assert [found.id for found in table.backends(WEB)] == ["a"]
