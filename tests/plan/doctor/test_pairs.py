"""Tests the selection of node pairs for connectivity probes."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId
from swarm.plan.doctor.pairs import ALL_PAIRS_NODES_MAX, PROBED_PEERS_PER_NODE, count_all_pairs, select_probe_pairs


def select_pairs(count: int, managers: int, seed: str, *, whole: bool = False) -> list[tuple[NodeId, NodeId]]:
    ids = [NodeId(f"n{number}") for number in range(count)]
    found = select_probe_pairs(ids, ids[:managers], seed, all_pairs=whole)
    assert found.keys() == set(ids)
    return [(one, other) for one, others in found.items() for other in others]


@given(st.integers(0, 90), st.integers(0, 7), st.text(max_size=3), st.booleans())
def test_pairs_are_unique_and_small_clusters_probe_all_pairs(count: int, managers: int, seed: str, whole: bool) -> None:
    found = select_pairs(count, managers, seed, whole=whole)
    unordered = {frozenset(pair) for pair in found}
    assert len(unordered) == len(found) and all(len(pair) == 2 for pair in unordered)
    if whole or count <= ALL_PAIRS_NODES_MAX:
        assert len(found) == count_all_pairs(count)


@given(st.integers(ALL_PAIRS_NODES_MAX + 1, 300), st.integers(0, 7), st.text(max_size=3))
def test_large_clusters_limit_probes_and_probe_each_node_several_times(count: int, managers: int, seed: str) -> None:
    found = select_pairs(count, managers, seed)
    assert max(Counter(one for one, _ in found).values()) <= PROBED_PEERS_PER_NODE + managers
    assert min(Counter(other for _, other in found).values()) >= PROBED_PEERS_PER_NODE
    central = {f"n{number}" for number in range(managers)}
    met = Counter(node for pair in found for node in pair)
    assert all(met[NodeId(id)] == count - 1 for id in central), "every node and every manager are a pair"


def test_different_seed_selects_different_pairs() -> None:
    one, same, other = (set(select_pairs(100, 3, seed)) for seed in ("a", "a", "b"))
    assert one == same != other
