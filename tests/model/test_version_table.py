"""Tests the index from which the cluster's feature level is read."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.features import VERSION
from swarm.model.objects import Node
from swarm.model.specs import NodeDescription, NodeSpec
from swarm.model.states import Role
from swarm.model.store.node_names import format_node_name
from swarm.model.store.store import Store
from tests.plan.members import RAFT_MEMBER

NODE_FIELDS = st.fixed_dictionaries(
    {
        "spec": st.builds(NodeSpec, desired_role=st.sampled_from(Role)),
        "role": st.sampled_from(Role),
        "manager": st.sampled_from([None, RAFT_MEMBER]),
        "description": st.builds(NodeDescription, st.sampled_from(["", "x", "y"]), version=st.integers(1, VERSION + 1)),
    }
)


@given(st.lists(st.tuples(st.sampled_from("abc"), st.none() | NODE_FIELDS)))
def test_only_described_raft_members_decide_the_level(steps) -> None:
    store = Store()
    for index, (id, fields) in enumerate(steps, start=1):
        stored = store.node(id)
        if fields is None:
            change = Delete(Kind.NODE, id)
        else:
            change = Update(Node(id, version=stored.version, **fields)) if stored else Create(Node(id, **fields))
        level, lowers = store.versions.level, fields and store.versions.would_lower_level(change.object)
        assert store.apply([(change,)], index)[0] == [None]
        assert (store.versions.level < level) == bool(lowers and fields["manager"])

        restored = Store()
        restored.restore(store.dump(), index)
        members = [node for node in store.nodes() if node.manager and node.description.hostname]
        for version in range(1, VERSION + 1):
            older = sorted(format_node_name(store, node.id) for node in members if node.description.version < version)
            for view in (store, restored):
                assert (view.versions.supports(version), view.versions.list_older_managers(version)) == (
                    not older,
                    older,
                )
