"""Tests `swarm svc restart` with the real command line against a simulated cluster."""

from __future__ import annotations

from pathlib import Path

from tests.sim.test_project_paths import Operator, operate

FILE = """
services:
  web: {image: "web:%d", deploy: {replicas: 2}}
  idle: {image: idle, deploy: {replicas: 0}}
  nightly: {image: nightly, x-schedule: {times: "0 3 * * *"}}
"""


def list_tasks(it: Operator) -> set[str]:
    return set(it.run("svc ps photos_web --running --quiet").split())


def test_restart_replaces_the_tasks_and_no_deploy_or_rollback_notices(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.deploy(FILE % 1)
        it.run("svc restart photos_web")
        assert "has no earlier revision" in it.run("svc rollback photos_web", 1)
        it.deploy(FILE % 2)
        it.run("cluster update --revision-history-limit 3")
        for _ in range(4):
            before = list_tasks(it)
            it.run("svc restart photos_web --message stuck")
            assert len(list_tasks(it) - before) == len(before) == 2
        assert "restarted (stuck)" in it.run("svc history photos_web")
        assert "nothing to change" in it.deploy(FILE % 2)
        assert "web:2 to web:1" in it.run("stack rollback photos --plan")
        it.run("svc rollback photos_web")
        assert "web:1 to web:2" in it.deploy(FILE % 2, "--plan")

    operate(tmp_path, story)


def test_undoing_a_scaling_after_a_restart_keeps_the_tasks(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.deploy(FILE % 1)
        it.run("svc scale photos_web=3")
        it.run("svc restart photos_web")
        before = list_tasks(it)
        it.run("svc rollback photos_web")
        assert len(list_tasks(it)) == 2 and list_tasks(it) < before

    operate(tmp_path, story)


def test_nothing_restarts_if_a_name_is_refused(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.deploy(FILE % 1)
        before = list_tasks(it)
        assert "swarm svc run photos_nightly" in it.run("svc restart photos_web photos_nightly", 1)
        it.run("svc restart photos_web photos_wbe", 1)
        assert "no image digest" in it.run("svc restart photos_web --strict", 1)
        assert "no tasks to restart" in it.run("svc restart photos_idle")
        assert list_tasks(it) == before

    operate(tmp_path, story)
