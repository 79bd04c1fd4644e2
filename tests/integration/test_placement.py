"""Tests task placement, and what happens to tasks when nodes change or fail, using real daemons through the CLI."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from swarm.ports.clock import wall_seconds
from swarm.ports.network.free_ports import free_port
from swarm.testing.daemons import wait_until
from tests.integration.services import (
    PATIENCE,
    Services,
    Watcher,
    assert_converged,
    find_marked_pids,
)

pytestmark = pytest.mark.integration


def test_tasks_are_spread_and_follow_a_changed_node_label(swarm: Services) -> None:
    with swarm.removed_after("spread", "pinned"):
        zoned = ("--constraint", "node.role==worker", "--placement-pref", "spread=node.labels.zone")
        assert_converged(swarm.create("spread", "--replicas", "4", *zoned))
        assert swarm.places("spread") == {"w1": 2, "w2": 2}
        assert_converged(swarm.create("pinned", "--constraint", "node.labels.zone==a"))
        assert swarm.places("pinned") == {"w1": 1}
        swarm.run("node", "update", "w2", "--label-add", "zone=a")
        swarm.run("node", "update", "w1", "--label-add", "zone=c")
        wait_until(lambda: swarm.places("pinned") == {"w2": 1}, "it follows the label")
        assert "no longer" in swarm.run("svc", "why", "pinned") or "constraint" in swarm.run("svc", "why", "pinned")
        swarm.run("node", "update", "w1", "--label-add", "zone=a")
        swarm.run("node", "update", "w2", "--label-add", "zone=b")


def test_unschedulable_tasks_time_out_with_exit_code_3_and_a_reason(swarm: Services) -> None:
    with swarm.removed_after("crowd", "huge"):
        done = swarm.create("crowd", "--replicas", "4", "--replicas-max-per-node", "1", timeout="1500ms")
        assert done.returncode == 3
        wait_until(lambda: swarm.places("crowd") == {"m": 1, "w1": 1, "w2": 1}, "those that fit run")
        why = swarm.run("svc", "why", "crowd")
        assert why.count("running on") == 3 and "max" in why and "to place it:" in why
        done = swarm.create("huge", "--reserve-memory", "900000g", timeout="1500ms")
        assert done.returncode == 3
        assert "not enough memory on 3 nodes" in done.stderr
        why = swarm.run("svc", "why", "huge")
        assert "memory" in why and "m, w1, w2: needs" in why and "to place it:" in why


def test_generic_resources_are_assigned_and_listed_in_the_environment(swarm: Services) -> None:
    with swarm.removed_after("cards", "third"):
        assert_converged(swarm.create("cards", "--replicas", "2", "--generic-resource", "gpu=1"))
        assert swarm.places("cards") == {"w1": 2}
        given = set()
        for view in swarm.tasks("cards"):
            environment = Path(f"/proc/{view['task']['status']['pid']}/environ").read_text().split("\0")
            given |= {entry for entry in environment if "GPU" in entry.upper() and "=" in entry}
        assert sorted(entry.partition("=")[2] for entry in given) == ["one", "two"]
        done = swarm.create("third", "--generic-resource", "gpu=1", timeout="1500ms")
        assert done.returncode == 3 and "gpu" in done.stderr
        swarm.run("svc", "scale", "cards=1", "--timeout", PATIENCE)
        wait_until(lambda: swarm.places("third") == {"w1": 1}, "the freed card is taken")


def test_host_port_allows_only_one_task_per_node(swarm: Services) -> None:
    port = str(free_port())
    with swarm.removed_after("door"):
        done = swarm.create("door", "--replicas", "4", "--publish", f"{port}:{port}", timeout="1500ms")
        assert done.returncode == 3
        wait_until(lambda: swarm.places("door") == {"m": 1, "w1": 1, "w2": 1}, "those that have a port run")
        assert port in swarm.run("svc", "why", "door")


def test_a_drain_starts_the_replacement_of_a_single_replica_first(swarm: Services) -> None:
    with swarm.removed_after("single"):
        assert_converged(swarm.create("single", "--env", "MARK=single"))
        (place,) = swarm.places("single")
        with Watcher(swarm, "single") as watcher:
            swarm.run("node", "drain", place, "--timeout", PATIENCE)
        assert min(watcher.at_all) >= 1, watcher.at_all
        assert place not in swarm.places("single")
        assert "drain" in swarm.run("svc", "why", "single")
        swarm.run("node", "activate", place)


def test_lost_node_is_shown_at_once_and_its_tasks_replaced_after_a_delay(swarm: Services) -> None:
    with swarm.removed_after("lost", "loyal"):
        assert_converged(swarm.create("lost", "--replicas", "3", "--replicas-max-per-node", "2", "--env", "MARK=lost",
                               "--replace-after", "2s"))  # fmt: skip
        assert_converged(swarm.create("loyal", "--constraint", "node.labels.zone==b", "--replace-after", "1h"))
        (loyal,) = swarm.ids("loyal")
        gone = [view for view in swarm.tasks("lost") if view["node_name"] == "w2"]
        before, killed_at = swarm.ids("lost"), wall_seconds()
        assert gone
        swarm.cluster.kill("w2")
        wait_until(lambda: swarm.node_states()["w2"] in ("disconnected", "down"), "the loss is shown")
        wait_until(lambda: "w2" not in swarm.places("lost") and len(swarm.tasks("lost")) == 3, "replaced")
        assert len(find_marked_pids("lost")) == 3 + len(gone), "the processes of a lost node go on"
        made = [view["task"]["created_at"] for view in swarm.tasks("lost") if view["task"]["id"] not in before]
        assert len(made) == len(gone) and min(made) - killed_at >= 2.0, "nothing is replaced before its time"
        swarm.cluster.start("w2")
        wait_until(lambda: swarm.node_states()["w2"] == "ready", "the node is back")
        wait_until(lambda: len(find_marked_pids("lost")) == 3, "the surplus is stopped")
        assert swarm.ids("loyal") == {loyal}
        assert "w2" in swarm.places("loyal")


def test_a_node_that_returns_in_time_keeps_its_tasks(swarm: Services) -> None:
    with swarm.removed_after("patient"):
        assert_converged(swarm.create("patient", "--replicas", "3", "--replace-after", "1m"))
        before = swarm.ids("patient")
        swarm.cluster.kill("w1")
        wait_until(lambda: swarm.node_states()["w1"] != "ready", "the loss is shown")
        swarm.cluster.start("w1")
        wait_until(lambda: swarm.node_states()["w1"] == "ready", "the node is back")
        assert swarm.ids("patient") == before


def test_a_task_that_is_killed_is_replaced_in_its_slot(swarm: Services) -> None:
    with swarm.removed_after("mortal"):
        assert_converged(swarm.create("mortal", "--replicas", "2"))
        victim = swarm.tasks("mortal")[0]["task"]
        os.killpg(os.getpgid(victim["status"]["pid"]), signal.SIGKILL)
        wait_until(lambda: victim["id"] not in swarm.ids("mortal") and len(swarm.ids("mortal")) == 2, "replaced")
        assert sorted(view["task"]["slot"] for view in swarm.tasks("mortal")) == [1, 2]
        why = swarm.run("svc", "why", "mortal")
        assert "restart" in why or "replace" in why, why
