"""Tests a deploy of some services with the real command line against a simulated cluster."""

from __future__ import annotations

from pathlib import Path

from tests.sim.test_project_paths import Operator, operate

FILE = """
services:
  db: {image: "db:%(version)d", volumes: ["./postgres:/data", "./conf:/conf:ro"], secrets: [key]}
  web: {image: "web:%(version)d", volumes: ["./conf:/conf:ro"], secrets: [key], depends_on: [db]}
secrets: {key: {file: key}}
"""


def list_tasks(it: Operator, service: str) -> str:
    return it.run(f"svc ps photos_{service} --running --quiet")


def test_other_service_keeps_its_tasks_and_paths_until_it_is_deployed(tmp_path: Path) -> None:
    def story(it: Operator) -> None:
        it.write("key", "one")
        it.deploy(FILE % {"version": 1})
        db, web, second = list_tasks(it, "db"), list_tasks(it, "web"), FILE % {"version": 2}
        it.write("conf/a.conf", "b")
        it.write("key", "two")
        assert "also affects photos_db" in it.deploy(second, "web --detach", 1)
        it.write("key", "one")
        it.deploy(second, "web --strict")
        assert list_tasks(it, "web") != web and "nothing to change" in it.deploy(second, "web")
        it.run("stack rollback photos")
        assert list_tasks(it, "db") == db
        it.deploy(second, "web")
        rest = it.deploy(second, "--plan")
        assert "db:1 to db:2" in rest and "photos_web" not in rest and "create" not in rest

    operate(tmp_path, story)
