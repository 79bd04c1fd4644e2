"""Tests rolling updates, rollbacks and their reported results, using real daemons through the CLI."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.network.free_ports import free_port
from swarm.testing.daemons import wait_until
from tests.integration.services import (
    BOUND_TO_FAIL,
    PATIENCE,
    WATCHED,
    Services,
    Watcher,
    assert_converged,
)

pytestmark = pytest.mark.integration


def test_an_update_keeps_the_old_process_until_the_new_one_is_healthy(swarm: Services) -> None:
    """Regression test: a release that never became healthy replaced all the old tasks, despite start-first."""
    health = ("--health-cmd", "test -e ready", "--health-interval", "300ms", "--health-retries", "5")
    with swarm.removed_after("api"):
        ready = ("sh", "-c", "sleep 1; touch ready; exec sleep 600")
        assert_converged(swarm.create("api", *health, "--update-order", "start-first", command=ready))
        before = swarm.ids("api")
        broken = ("--timeout", PATIENCE, "--", "sh", "-c", "echo no database; exec sleep 600")
        done = swarm.attempt("svc", "update", "api", "--health-cmd", "echo not yet; test -e ready", *broken)
        assert done.returncode == 1 and "the health check failed: not yet" in done.stderr, done.stderr
        assert swarm.ids("api") == before
        assert_converged(swarm.attempt("svc", "rollback", "api", "--timeout", PATIENCE))


@pytest.mark.parametrize(("order", "least", "most"), [("stop-first", 2, 4), ("start-first", 4, 6)])
def test_rolling_update_honors_its_order_and_parallelism(swarm: Services, order: str, least: int, most: int) -> None:
    name = f"roll-{order}"
    with swarm.removed_after(name):
        flags = ("--replicas", "4", "--env", f"MARK={name}", *WATCHED)
        assert_converged(swarm.create(name, *flags))
        before = swarm.ids(name)
        with Watcher(swarm, name) as watcher:
            assert_converged(swarm.update(name, "--env-add", "B=1", "--update-order", order, "--update-parallelism", "2",
                                   "--update-delay", "300ms"))  # fmt: skip
        after = swarm.ids(name)
        assert len(after) == 4 and not before & after
        assert least <= min(watcher.at_all), watcher.at_all
        assert max(watcher.at_once) <= most, watcher.at_once
        assert swarm.service(name)["update_status"]["state"] == "completed"


def test_a_failing_update_pauses_with_exit_code_1_and_the_last_error(swarm: Services) -> None:
    with swarm.removed_after("pausing"):
        assert_converged(swarm.create("pausing", "--replicas", "3", "--update-delay", "1s", *WATCHED))
        before = swarm.ids("pausing")
        done = swarm.update("pausing", *BOUND_TO_FAIL, command=("sh", "-c", "exit 9"))
        assert done.returncode == 1, done.stderr
        verdict, way_back = done.stderr.splitlines()[-2:]
        assert "paused" in verdict and "exited with code 9" in verdict and "swarm svc rollback pausing" in way_back
        assert len(before & swarm.ids("pausing")) == 2
        assert_converged(swarm.attempt("svc", "rollback", "pausing", "--timeout", PATIENCE))
        assert len(swarm.ids("pausing")) == 3
        assert "sleep 600" in swarm.run("svc", "inspect", "pausing")


def test_failing_update_rolls_back_and_reports_it(swarm: Services) -> None:
    with swarm.removed_after("returning"):
        assert_converged(swarm.create("returning", "--replicas", "3", "--update-failure-action", "rollback", *WATCHED))
        done = swarm.update("returning", *BOUND_TO_FAIL, command=("sh", "-c", "exit 9"))
        assert done.returncode == 1, done.stderr
        assert "rolled back" in done.stderr and "exited with code 9" in done.stderr.splitlines()[-1]
        assert len(swarm.tasks("returning")) == 3
        assert "sleep 600" in swarm.run("svc", "inspect", "returning")
        assert swarm.service("returning")["update_status"]["state"] == "rollback_completed"


def test_failure_action_continue_updates_every_slot(swarm: Services) -> None:
    with swarm.removed_after("stubborn"):
        flags = ("--replicas", "2", "--update-failure-action", "continue", "--restart-condition", "none", *WATCHED)
        assert_converged(swarm.create("stubborn", *flags))
        done = swarm.update("stubborn", command=("sh", "-c", "exit 9"))
        assert done.returncode == 1, done.stderr
        assert "of 2 tasks ended" in done.stderr and "9" in done.stderr
        wait_until(lambda: not swarm.tasks("stubborn"), "both slots were tried")
        assert swarm.service("stubborn")["update_status"]["state"] == "completed"


def test_history_and_rollback_to_a_revision(swarm: Services) -> None:
    with swarm.removed_after("past"):
        assert_converged(swarm.create("past", "--env", "V=1", *WATCHED))
        assert_converged(swarm.update("past", "--env-add", "V=2"))
        assert_converged(swarm.update("past", "--env-add", "V=3"))
        lines = swarm.run("svc", "history", "past").splitlines()
        assert [line.split()[0] for line in lines] == ["REVISION", "3", "2", "1"]
        assert "env" in lines[1] and "created" in lines[3] and " m " in lines[1]
        assert_converged(swarm.attempt("svc", "rollback", "past", "--to", "1", "--timeout", PATIENCE))
        assert "V=1" in swarm.run("svc", "inspect", "past")
        assert_converged(swarm.attempt("svc", "rollback", "past", "--timeout", PATIENCE))
        assert "V=3" in swarm.run("svc", "inspect", "past")
        missing = swarm.attempt("svc", "rollback", "past", "--to", "77")
        assert missing.returncode == 1 and "has no revision" in missing.stderr
        assert "revision 1" in swarm.run("svc", "history", "past")


def test_force_replaces_all_tasks_but_label_change_replaces_none(swarm: Services) -> None:
    with swarm.removed_after("again"):
        assert_converged(swarm.create("again", "--replicas", "2", *WATCHED))
        before = swarm.ids("again")
        assert_converged(swarm.update("again", "--label-add", "a=b"))
        assert swarm.ids("again") == before
        assert_converged(swarm.update("again", "--force"))
        assert not swarm.ids("again") & before


def test_new_update_supersedes_the_one_in_progress(swarm: Services) -> None:
    with swarm.removed_after("hasty"):
        assert_converged(swarm.create("hasty", "--replicas", "4", "--env", "V=1", *WATCHED))
        swarm.run("svc", "update", "hasty", "--env-add", "V=2", "--update-delay", "60s", "--detach")
        wait_until(lambda: any(view["task"]["revision"] == 2 for view in swarm.tasks("hasty")), "the first began")
        done = swarm.update("hasty", "--env-add", "V=3", "--update-delay", "0s")
        assert_converged(done)
        assert {view["task"]["revision"] for view in swarm.tasks("hasty")} == {3}


def test_every_policy_is_set_and_changed_by_its_flag(swarm: Services, tmp_path: Path) -> None:
    port, other, heard = str(free_port()), str(free_port()), tmp_path / "heard"
    policy = {
        "--update-parallelism": "2", "--update-delay": "10ms", "--update-failure-action": "rollback",
        "--update-order": "stop-first", "--update-monitor": "200ms", "--update-max-failure-ratio": "0.5",
        "--rollback-parallelism": "0", "--rollback-delay": "0s", "--rollback-failure-action": "continue",
        "--rollback-order": "stop-first", "--rollback-monitor": "100ms", "--rollback-max-failure-ratio": "1",
        "--restart-condition": "on-failure", "--restart-delay": "100ms", "--restart-max-attempts": "3",
        "--restart-window": "1m", "--replace-after": "30s", "--constraint": "node.labels.zone == a",
        "--placement-pref": "spread=node.labels.zone", "--replicas-max-per-node": "2", "--generic-resource": "gpu=1",
        "--reserve-cpu": "0.1", "--reserve-memory": "16m", "--limit-pids": "50", "--stop-signal": "USR1",
        "--stop-grace-period": "5s", "--env": "MARK=flagged", "--label": "tier=front",
        "--publish": f"published={port},target={port},protocol=tcp,mode=host",
    }  # fmt: skip
    script = """trap 'echo USR1 >>"$1"; exit 0' USR1; echo up >>"$1"; while :; do sleep 0.05; done"""
    trap = ("sh", "-c", script, "sh", str(heard))
    with swarm.removed_after("flagged"):
        typed = [part for flag in policy.items() for part in flag]
        assert_converged(
            swarm.attempt("svc", "create", "--name", "flagged", *typed, "--timeout", PATIENCE, "--", *trap)
        )
        wait_until(heard.exists, "it hears its signal")
        shown = swarm.run("svc", "inspect", "flagged")
        for words in ("2 at a time, stop-first, 0.01 s apart, watched for 0.2 s, rollback on failure of more than 50%",
                      "all at a time", "on-failure, after 0.1 s, at most 3 times within 60 s", "30 s after", "gpu=1",
                      "node.labels.zone == a", "at most 50", "USR1, grace 5 s", f"{port}:{port}/tcp"):  # fmt: skip
            assert words in shown, shown
        done = swarm.update(
            "flagged", "--constraint-rm", "node.labels.zone==a", "--constraint-add", "node.labels.zone==b",
            "--placement-pref-rm", "spread=node.labels.zone", "--placement-pref-add", "spread=node.labels.rack",
            "--env-rm", "MARK", "--env-add", "V=2", "--label-rm", "tier", "--label-add", "x=y", "--publish-rm", port,
            "--publish-add", f"{other}:{other}", "--generic-resource-rm", "gpu", "--replace-after", "default",
            "--replicas-max-per-node", "0", "--limit-pids", "0",
        )  # fmt: skip
        assert_converged(done)
        assert heard.read_text().startswith("up\nUSR1\n"), "the old task was stopped by its own signal"
        assert swarm.places("flagged") == {"w2": 1}
        spec = swarm.service("flagged")["spec"]
        assert (spec["labels"], spec["replace_after_s"]) == ({"x": "y"}, None)
        assert [one["published"] for one in spec["ports"]] == [int(other)]
        assert spec["task"]["placement"]["preferences"] == ["node.labels.rack"]
        (task,) = swarm.tasks("flagged")
        environment = Path(f"/proc/{task['task']['status']['pid']}/environ").read_text().split("\0")
        assert "V=2" in environment and "MARK=flagged" not in environment
        before = swarm.service("flagged")
        refused = swarm.attempt("svc", "update", "flagged", "--env-rm", "MARK")
        assert refused.returncode == 2 and "there is no such entry" in refused.stderr
        assert swarm.service("flagged") == before


def test_update_within_its_failure_ratio_completes(swarm: Services, tmp_path: Path) -> None:
    """One of four new tasks fails, which equals the maximum ratio of 0.25 but does not exceed it."""
    once = tmp_path / "once"
    command = ("sh", "-c", 'mkdir "$1" 2>/dev/null && exit 7; exec sleep 600', "sh", str(once))
    with swarm.removed_after("tolerant"):
        flags = ("--replicas", "4", "--update-max-failure-ratio", "0.25", *WATCHED)
        assert_converged(swarm.create("tolerant", *flags))
        assert_converged(swarm.update("tolerant", command=command))
        wait_until(once.exists, "one of them fails")
        wait_until(lambda: len(swarm.tasks("tolerant")) == 4, "it is replaced")
        once.rmdir()
        strict = swarm.update("tolerant", "--force", "--update-max-failure-ratio", "0.2", *BOUND_TO_FAIL)
        assert strict.returncode == 1 and "exited with code 7" in strict.stderr, strict.stderr
