"""Tests services, jobs and restart policies on real daemons, entirely through the CLI and its exit codes."""

from __future__ import annotations

from collections import Counter

import pytest

from swarm.testing.daemons import wait_until
from tests.integration.services import (
    PATIENCE,
    Services,
    assert_converged,
)

pytestmark = pytest.mark.integration


def test_a_global_service_follows_the_nodes(swarm: Services) -> None:
    with swarm.removed_after("everywhere"):
        assert_converged(swarm.create("everywhere", "--mode", "global"))
        assert swarm.places("everywhere") == {"m": 1, "w1": 1, "w2": 1}
        swarm.run("node", "drain", "w2", "--timeout", PATIENCE)
        assert swarm.places("everywhere") == {"m": 1, "w1": 1}
        swarm.cluster.start("w3")
        wait_until(lambda: swarm.places("everywhere") == {"m": 1, "w1": 1, "w3": 1}, "the new node has one")
        swarm.run("node", "activate", "w2")
        wait_until(lambda: sum(swarm.places("everywhere").values()) == 4, "the node that is back has one")
        swarm.cluster.run("leave", node="w3")
        wait_until(lambda: "w3" not in swarm.node_states() and len(swarm.tasks("everywhere")) == 3, "it has left")


def test_a_replicated_job_runs_to_completion(swarm: Services) -> None:
    with swarm.removed_after("batch"):
        done = swarm.create("batch", "--mode", "replicated-job", "--replicas", "5", "--max-concurrent", "2",
                            command=("sleep", "0.2"))  # fmt: skip
        assert_converged(done)
        assert "5 of 5 completed" in done.stderr
        states = Counter(view["task"]["status"]["state"] for view in swarm.tasks("batch", all=True))
        assert states == {"complete": 5}
        assert "(5/5 completed)" in swarm.run("svc", "ls")
        assert_converged(swarm.update("batch", "--force"))
        assert swarm.service("batch")["job_iteration"] == 1
        assert "batch.0 " in swarm.run("svc", "ps", "batch"), "slots of a job are numbered from 0"
        assert_converged(swarm.attempt("svc", "rollback", "batch", "--timeout", PATIENCE))
        assert (swarm.service("batch")["job_iteration"], swarm.service("batch")["update_status"]) == (2, None)


def test_job_with_permanently_failed_tasks_fails_with_the_last_error(swarm: Services) -> None:
    with swarm.removed_after("doomed", "doomed-everywhere"):
        never = ("--restart-condition", "none")
        done = swarm.create(
            "doomed",
            "--mode",
            "replicated-job",
            "--replicas",
            "2",
            *never,
            command=("sh", "-c", "echo no disk >&2; exit 7"),
        )
        assert done.returncode == 1, done.stderr
        assert " | no disk\n" in done.stderr, "the last lines of the task that failed"
        assert "doomed failed" in done.stderr and "7" in done.stderr
        done = swarm.create("doomed-everywhere", "--mode", "global-job", *never, command=("sh", "-c", "exit 8"))
        assert done.returncode == 1, done.stderr
        assert "8" in done.stderr


def test_a_global_job_runs_once_on_every_node(swarm: Services) -> None:
    with swarm.removed_after("once"):
        assert_converged(swarm.create("once", "--mode", "global-job", command=("true",)))
        tasks = swarm.tasks("once", all=True)
        assert sorted(view["node_name"] for view in tasks) == ["m", "w1", "w2"]
        assert {view["task"]["status"]["state"] for view in tasks} == {"complete"}


def test_restart_condition_and_max_attempts_are_honored(swarm: Services) -> None:
    with swarm.removed_after("never", "on-failure", "thrice"):
        assert swarm.create("never", "--restart-condition", "none", command=("false",)).returncode == 1
        assert len(swarm.tasks("never", all=True)) == 1
        done = swarm.create("on-failure", "--restart-condition", "on-failure", command=("true",))
        assert_converged(done)  # the task exited successfully and is not restarted, so the desired state is reached
        assert len(swarm.tasks("on-failure", all=True)) == 1
        done = swarm.create("thrice", "--restart-max-attempts", "2", command=("sh", "-c", "exit 5"))
        assert done.returncode == 1 and "5" in done.stderr, done.stderr
        assert len(swarm.tasks("thrice", all=True)) == 3
        assert "thrice.1" in swarm.run("svc", "why", "thrice")


def test_restart_attempts_are_counted_within_the_window(swarm: Services) -> None:
    with swarm.removed_after("windowed"):
        flags = ("--restart-max-attempts", "1", "--restart-window", "300ms", "--detach")
        swarm.create("windowed", *flags, command=("sh", "-c", "sleep 0.5; exit 1"))
        wait_until(lambda: len(swarm.tasks("windowed", all=True)) >= 4, "slow failures are restarted for ever")


def test_plan_shows_changes_without_applying_them(swarm: Services) -> None:
    with swarm.removed_after("planned"):
        done = swarm.create("planned", "--replicas", "2", "--plan")
        assert done.returncode == 0 and done.stdout.count("start") == 2, done.stdout
        assert swarm.attempt("svc", "inspect", "planned").returncode == 1
        assert_converged(swarm.create("planned", "--replicas", "2"))
        before = swarm.service("planned")
        shown = swarm.update("planned", "--replicas", "3", "--plan").stdout
        assert shown.count("start") == 1 and "stop" not in shown.replace("stop-first", ""), shown
        assert "stop" in swarm.update("planned", "--replicas", "1", "--plan").stdout
        assert "nothing would change" in swarm.update("planned", "--label-add", "x=y", "--plan").stdout
        shown = swarm.update("planned", "--route-add", "a.test,redirect=b.test,tls=off", "--plan").stdout
        assert shown.splitlines() == ["route a.test added", "no task would change"]
        assert swarm.service("planned") == before
        why = swarm.run("svc", "why", "planned")
        assert why.count("running on") == 2
        many = swarm.create("many", "--replicas", "20000", "--plan")
        assert many.returncode == 0 and many.stdout.count("start") == 10_000 and "10000 more to start" in many.stderr
        refused = swarm.create("many", "--replicas", "100000000", "--plan")
        assert refused.returncode == 1 and "at most 1000000" in refused.stderr
        assert swarm.attempt("svc", "inspect", "many").returncode == 1


def test_cluster_settings_can_be_inspected_and_updated(swarm: Services) -> None:
    before = swarm.json("cluster", "inspect")["settings"]
    assert (before["task_history_limit"], before["replace_after_s"]) == (5, None)
    flags = (
        "--task-history-limit",
        "1",
        "--replace-after",
        "30s",
        "--certificate-expiry",
        "24h",
        "--kept-entries",
        "9",
    )
    swarm.run("cluster", "update", *flags)
    after = swarm.json("cluster", "inspect")["settings"]
    assert (after["task_history_limit"], after["replace_after_s"], after["certificate_expiry_s"]) == (1, 30.0, 86400.0)
    assert after["raft"] == {**before["raft"], "kept_entries": 9}
    assert "Replace after" in swarm.run("cluster", "inspect")
    with swarm.removed_after("short-lived"):
        swarm.create("short-lived", "--detach", command=("sh", "-c", "sleep 0.1; exit 1"))
        wait_until(
            lambda: any(view["task"]["restarts"] >= 4 for view in swarm.tasks("short-lived", all=True)), "four failures"
        )
        wait_until(lambda: len(swarm.tasks("short-lived", all=True)) <= 3, "only one of them is kept")
    for flags, code, words in [
        ((), 2, "nothing to change"),
        (("--heartbeat-period", "soon"), 2, "--heartbeat-period"),
        (("--heartbeat-period", "0s"), 1, "heartbeat period is 0 s"),
        (("--task-history-limit", "-5"), 1, "task history limit is -5"),
    ]:
        refused = swarm.attempt("cluster", "update", *flags)
        assert (refused.returncode, words in refused.stderr) == (code, True), refused.stderr
    swarm.run("cluster", "update", "--task-history-limit", "5", "--replace-after", "default")
    assert swarm.json("cluster", "inspect")["settings"]["replace_after_s"] is None
