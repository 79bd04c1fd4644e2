"""Checks which releases run two versions at once, what their plans say about requests, and when new schedules start."""

from __future__ import annotations

import pytest

from swarm.testing.tasks import TaskScript
from tests.sim.test_failed_releases import SITE, Operator, operate

HELD = "requests to shop.test are held meanwhile"
MANY = [{"type": "volume", "source": "uploads", "target": "/uploads", "x-writers": "many"}]
START_FIRST = {"update_config": {"order": "start-first"}}


def _build_neighbor(image: str, mount: str = "uploads:/uploads", **keys: object) -> dict:
    return {"worker": {"image": image, "command": "work", "volumes": [mount], **keys}}


@pytest.mark.parametrize(
    ("keys", "others", "overlaps"),
    [
        ({}, {}, False),
        ({"volumes": []}, {}, True),
        ({"volumes": MANY}, {}, True),
        ({"deploy": START_FIRST}, {}, True),
        ({}, _build_neighbor("web:worker"), True),
        ({}, _build_neighbor("web:worker", "uploads:/uploads:ro"), False),
        ({}, _build_neighbor("backup:1"), False),
        ({"volumes": ["uploads:/uploads", "/cache"]}, _build_neighbor("web:worker"), False),
        ({"deploy": {"update_config": {"order": "stop-first"}}}, _build_neighbor("web:worker"), False),
    ],
    ids=[
        "one writer",
        "no volume",
        "writers=many",
        "start-first",
        "two writers",
        "a reader",
        "another program",
        "another volume too",
        "stop-first",
    ],
)
def test_plan_says_whether_requests_are_held(keys: dict, others: dict, overlaps: bool) -> None:
    def story(operator: Operator) -> None:
        operator.scripts["2"] = TaskScript(listens_s=20)
        first = operator.deploy("1", others=others, **{**SITE, **keys})
        operator.sleep(15)
        plan = operator.deploy("2", "--plan", others=others, **{**SITE, **keys})
        operator.deploy("2", "--detach", others=others, **{**SITE, **keys})
        operator.sleep(15)
        assert {"web:1", "web:2"} & set(operator.list_images()) == ({"web:1", "web:2"} if overlaps else {"web:2"})
        assert (HELD in plan, HELD in first, "warning" in first + plan) == (not overlaps, False, False), first + plan
        operator.deploy("2", others=others, **{**SITE, **keys})
        assert "web:1" not in operator.list_images()

    operate(story)


def test_plan_says_which_connections_fail() -> None:
    def story(operator: Operator) -> None:
        def deploy(tag: str, flags: str = "") -> str:
            others = {
                "api": {"image": "api:1", "depends_on": ["db"]},
                "db": {"image": f"db:{tag}"},
                "mail": {"image": f"mail:{tag}", "ports": ["2525:25"]},
                "pair": {"image": f"pair:{tag}", "ports": ["8080:80"], "deploy": {"replicas": 2}},
                "worker": {"image": f"worker:{tag}"},
            }
            return operator.deploy("1", flags, others=others, **SITE, depends_on=["api"])

        deploy("1")
        notes = [line for line in deploy("2", "--plan").splitlines() if "stops before" in line]
        assert sorted(notes) == [
            "note: shop_db stops before its replacement starts; requests to shop.test that need it fail meanwhile",
            "note: shop_mail stops before its replacement starts; connections to port 2525 fail meanwhile",
        ]

    operate(story)


@pytest.mark.parametrize("fails", [False, True])
def test_new_schedule_starts_when_its_release_ends(fails: bool) -> None:
    def story(operator: Operator) -> None:
        others = {"report": {"image": "report:job", "x-schedule": {"times": "@every 5s"}}}
        operator.scripts["job"] = TaskScript(runs_s=1)
        operator.scripts["slow"] = TaskScript(listens_s=None if fails else 60)

        def count_runs() -> int:
            return len(operator.run("svc runs shop_report --quiet").split())

        operator.deploy("slow", "--detach", others=others, **SITE)
        operator.sleep(50)
        assert count_runs() == 0 and "when release 1 of shop has ended" in operator.run("svc why shop_report")
        operator.sleep(150)
        assert count_runs() > 1
        # A later release does not hold the schedule back.
        operator.scripts["later"] = TaskScript(listens_s=60)
        operator.deploy("later", "--detach", others=others, **SITE)
        before = operator.run("svc runs shop_report --quiet")
        operator.sleep(30)
        assert operator.run("svc runs shop_report --quiet") != before

    operate(story)


def test_schedule_does_not_wait_for_a_release_that_waits_for_its_first_run() -> None:
    def story(operator: Operator) -> None:
        operator.scripts["job"] = TaskScript(runs_s=1)
        others = {"seed": {"image": "seed:job", "x-schedule": {"times": "@every 20s"}}}
        operator.deploy("1", others=others, depends_on={"seed": {"condition": "service_completed_successfully"}})
        assert "web:1" in operator.list_images()

    operate(story)


def test_schedule_that_was_never_due_does_not_wait_for_a_later_release() -> None:
    def story(operator: Operator) -> None:
        operator.scripts["slow"] = TaskScript(listens_s=60)
        others = {"report": {"image": "report:1", "x-schedule": {"times": "@every 24h"}}}
        operator.deploy("1", others=others, **SITE)
        operator.deploy("slow", "--detach", others=others, **SITE)
        assert "the schedule starts when" not in operator.run("svc why shop_report")

    operate(story)


def test_plan_promises_no_replacement_for_a_service_that_is_scaled_to_zero() -> None:
    def story(operator: Operator) -> None:
        operator.deploy("1", **SITE)
        assert HELD not in operator.deploy("2", "--plan", **SITE, deploy={"replicas": 0})

    operate(story)
