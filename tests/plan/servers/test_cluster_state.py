"""Tests which of the transfers in `swarm volume ls` a restart of a node would interrupt."""

import pytest

from swarm.plan.servers.cluster_state import describe_transfers


def make_view(name="data", move=None, promotion=None, backups=()):
    volume = {"name": name, "move": move, "homes": [{"node_id": "a", "promotion": promotion}]}
    return {"volume": volume, "backups": [{"is_running": it} for it in backups]}


@pytest.mark.parametrize(
    ("view", "kind", "nodes"),
    [
        (make_view(move={"source": "a", "target": "b"}), "move", "ab"),
        (make_view(promotion={"source": "staged", "error": ""}), "restore", "a"),
        (make_view(promotion={"source": "staged", "error": "disk full"}), "", ""),
        (make_view(promotion={"source": "new", "error": ""}), "", ""),
        (make_view(backups=(False, True)), "backup", "a"),
        (make_view(backups=(False,)), "", ""),
    ],
)
def test_transfer_is_named_only_while_it_runs_and_on_the_nodes_that_take_part(view, kind, nodes):
    found = [(id, text) for id in "abc" for text in describe_transfers([make_view("idle"), view], id)]
    assert [id for id, _ in found] == list(nodes)
    assert all(f"{kind} of volume data" in text for _, text in found)
