"""Tests that nodes with the same hostname get distinct display names, and can be looked up by those names."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import NodeId, Version
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription
from swarm.model.store.node_names import build_node_names, format_node_name, matches_node_name
from swarm.model.store.store import Store


def make_node(id: str, hostname: str) -> Node:
    return Node(NodeId(id), description=NodeDescription(hostname=hostname))


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.sampled_from(["", "t", "u", "gone"])), max_size=20))
def test_display_names_stay_unique_across_joins_removals_and_renames(steps: list[tuple[str, str]]) -> None:
    store = Store()
    for number, (letter, hostname) in enumerate(steps, 1):
        id = NodeId(letter * 25)
        after, before = make_node(id, hostname), store.node(id)
        if hostname == "gone":
            store.apply([(Delete(Kind.NODE, id),)] if before is not None else [], Version(number))
        else:
            store.apply([(Create(after) if before is None else Update(after),)], Version(number))
    names = {each.id: format_node_name(store, each.id) for each in store.nodes()}
    assert len(set(names.values())) == len(names)
    assert names == build_node_names(store.nodes())
    hostnames = [each.description.hostname for each in store.nodes()]
    for each in store.nodes():
        hostname = each.description.hostname
        assert (names[each.id] == (hostname or each.id)) == (not hostname or hostnames.count(hostname) == 1)
        assert [
            one.id for one in store.nodes() if matches_node_name(one.id, one.description.hostname, names[each.id])
        ] == ([each.id] if hostname else [])


def test_removed_node_is_displayed_by_its_id() -> None:
    assert format_node_name(Store(), NodeId("x" * 25)) == "x" * 25
    assert format_node_name(Store(), NodeId("")) == ""
