"""Tests which condition explains which, the steps for each cause, and how both are worded."""

from __future__ import annotations

import shlex

import pytest
from attrs import evolve
from hypothesis import example, given
from hypothesis import strategies as st
from typer.main import get_command

from swarm.cli import app
from swarm.model.alerts import Webhook
from swarm.model.backups.operations import OperationKind
from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.objects import ManagerStatus
from swarm.model.reports.conditions import Condition, Effect, Level, Step
from swarm.model.reports.incidents import INCIDENT_LINES_MAX, format_details, format_step_command, group_by_cause
from swarm.model.specs import Dependency, DiskSpace, Global
from swarm.model.ssh import Destination
from swarm.model.states import NodeState, Role, TaskState
from swarm.plan.alerts.delivery import list_undelivered
from swarm.plan.alerts.grouping import find_delivery_time
from swarm.plan.alerts.planner import PLANNED_OUTAGE_GRACE_S
from swarm.plan.conditions import causes, steps
from swarm.plan.conditions.catalog import assess_object, list_objects
from swarm.plan.conditions.disks import is_full, select_low_disks
from swarm.plan.conditions.rules import RULES
from swarm.plan.doctor.causes import link_findings
from swarm.plan.doctor.facts import Finding
from swarm.plan.volumes.restore import mark_restored_volumes_unverified
from tests.plan.conditions.incidents import GIB, INCIDENTS, IncidentWorld
from tests.plan.world import spec


def list_conditions(world) -> list[Condition]:
    return [it for key in list_objects(world.store) for it in assess_object(world.store, key, world.now)[0].conditions]


def summarize(world) -> dict[str, set[str]]:
    """Return the effects of each incident that needs attention."""
    incidents = [it for it in group_by_cause(list_conditions(world)) if it.level in (Level.ERROR, Level.WARNING)]
    return {describe(it.cause): set(map(describe, it.effects)) for it in incidents}


def describe(condition: Condition) -> str:
    return f"{condition.kind} {condition.effect.name}"


def list_commands(world) -> list[str]:
    return [format_step_command(step) for step in group_by_cause(list_conditions(world))[0].cause.steps]


def crash(world, name: str) -> None:
    for _ in range(2):
        for task in world.running(name):
            world.report(task.id, TaskState.FAILED, exit_code=1)
        world.pass_time(20)


def test_tables_name_declared_conditions() -> None:
    assert {*causes._SUSPECTS, *steps._STEPS} <= RULES.keys()


def test_lost_node_explains_its_volume_its_service_and_a_dependent() -> None:
    world = IncidentWorld()
    world.complete(world.start())
    world.create(evolve(spec("worker"), after=(Dependency("db"),)))
    world.pass_time(420)
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(90)
    crash(world, "worker")
    ((cause, effects),) = summarize(world).items()
    assert cause == "node-down w1" and effects >= {"volume-lost data", "service-down db", "tasks-failing worker"}
    start, fence, remove = group_by_cause(list_conditions(world))[0].cause.steps
    assert format_step_command(start).startswith("ssh -t -l root w1 'systemctl start swarm")
    assert (fence.command, remove.command) == ("swarm node fence w1 --restore", "swarm node rm --force w1")
    assert "data (backup in offsite, 9 minutes old)" in fence.text


def test_node_with_the_only_data_offers_no_fence_and_says_what_its_removal_loses() -> None:
    world = IncidentWorld()
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(30)
    _, remove = group_by_cause(list_conditions(world))[0].cause.steps
    assert "the only data of data" in remove.text


def test_problem_comes_before_an_incident_that_is_over() -> None:
    world = IncidentWorld()
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(130)
    world.set_node("w1", state=NodeState.READY)
    world.set_token(10)
    world.pass_time(10)
    incidents = [it for it in group_by_cause(list_conditions(world)) if it.level == Level.WARNING]
    over = [it for it in incidents if it.cause.label == "recovering"]
    assert any(it.effects for it in over) and len(over) < len(incidents)
    assert incidents[-len(over) :] == over


def test_replaced_task_does_not_blame_its_former_node() -> None:
    world = IncidentWorld()
    world.set_node("w2", state=NodeState.DOWN)
    world.pass_time(1200)
    crash(world, "web")
    assert "tasks-failing web" in summarize(world)


@pytest.mark.parametrize(("free_bytes", "is_cause"), [(5 * GIB, False), (1 << 20, True)])
def test_only_a_full_disk_explains_crashes(free_bytes: int, is_cause: bool) -> None:
    world = IncidentWorld()
    world.describe_nodes("w1", low_disks=(DiskSpace("/data", 100 * GIB, free_bytes),))
    crash(world, "db")
    assert ("tasks-failing db" in summarize(world)["disk-low w1"]) == is_cause


def test_disk_is_reported_again_when_it_becomes_full_and_does_not_flap() -> None:
    reported, reports = (), []
    for free_mib in (5000, 3000, 1, 70, 0, 2000, 1000):
        if (low := select_low_disks([DiskSpace("/", 100 * GIB, free_mib << 20)], reported)) != reported:
            reports.append(is_full(low[0]))
        reported = low
    assert reports == [False, True, False]


def test_leak_is_not_blamed_on_a_full_disk() -> None:
    world = IncidentWorld()
    world.describe_nodes("w1 w2", low_disks=(DiskSpace("/data", 100 * GIB, 0),))
    INCIDENTS["web leaks memory"](world)
    assert "tasks-failing web" in summarize(world)


def test_stopped_engine_explains_its_services_only_on_a_node_that_needs_it() -> None:
    world = IncidentWorld()
    world.describe_nodes("w1 w2", silent=("docker",), executors=("process",))
    world.report(world.running("db")[0].id, TaskState.FAILED)
    world.pass_time(90)
    assert summarize(world).keys() == {"runtime-down w1"} and "service-down db" in summarize(world)["runtime-down w1"]
    assert list_commands(world)[-1] == "ssh -t -l root w1 'systemctl restart docker'"


def test_failed_probe_of_a_service_is_an_effect_of_its_engine_before_its_task_has_ended() -> None:
    world = IncidentWorld()
    probe = Finding("name", "containers on this node cannot reach db by name", "iptables", "w2", service="db")
    assert link_findings(world.store, [probe], [], world.now) == [probe]
    world.describe_nodes("w1", stalled=("docker",))
    assert [it.cause for it in link_findings(world.store, [probe], [], world.now)] == ["runtime-down/w1"]


def test_target_explains_several_failures_until_a_backup_succeeds() -> None:
    world = IncidentWorld()
    world.fail(world.start())
    assert summarize(world) == {"backup-failed data": set()}
    world.fail(world.start(OperationKind.BACK_UP_CLUSTER, path="cluster"))
    assert summarize(world) == {
        "target-failing offsite/cluster": {"backup-failed data", "backup-failed offsite/cluster"}
    }
    world.pass_time(10)
    world.complete(world.start())
    assert summarize(world) == {"backup-failed offsite/cluster": set()}


@pytest.mark.parametrize("away_s", [200, PLANNED_OUTAGE_GRACE_S + 30])
def test_planned_shutdown_delays_the_alerts_of_its_services_by_a_limited_time(away_s: float) -> None:
    world = IncidentWorld()
    world.describe_nodes("w1", is_shutting_down=True)
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(away_s)
    world.describe_nodes("w1", is_shutting_down=False)
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(600)
    assert [it.kind for it in world.store.alerts.all()] == ["service-down"] * (away_s > PLANNED_OUTAGE_GRACE_S)


def test_lost_node_does_not_explain_a_global_service_that_crashes_on_the_others() -> None:
    world = IncidentWorld()
    world.create(spec("agent", mode=Global()))
    world.run()
    world.set_node("w2", state=NodeState.DOWN)
    world.pass_time(3000)
    world.declare(spec("agent", version="broken", mode=Global()))
    world.pass_time(90)
    assert not any(
        it.endswith(" agent") and it.startswith(("service-down", "update")) for it in summarize(world)["node-down w2"]
    )
    assert "service-down agent" in summarize(world)["tasks-failing agent"]


@pytest.mark.parametrize("age_h", [1, 25])
def test_rollback_is_offered_by_the_age_of_the_change_that_it_undoes(age_h: int) -> None:
    world = IncidentWorld()
    world.deploy("2")
    world.pass_time(age_h * 3600)
    previous = world.service().previous
    world.scale(3)
    world.commit(Update(evolve(world.service(), previous=previous)))  # as the autoscaler leaves it
    world.pass_time(300)
    texts = [it.text for it in steps.list_steps(world.store, "tasks-failing", world.service(), world.now)]
    assert [it for it in texts if "undo" in it and "65 minutes" in it] == texts[1:] and len(texts) == 1 + (age_h == 1)


def test_server_that_stays_off_after_a_clean_shutdown_gets_every_step() -> None:
    world = IncidentWorld()
    world.describe_nodes("w1", is_shutting_down=True)
    world.set_node("w1", state=NodeState.DOWN)
    world.pass_time(60)
    assert not any("node rm" in it for it in list_commands(world))
    world.pass_time(7200)
    assert "node rm" in list_commands(world)[-1]


def test_newer_copy_on_a_second_lost_node_is_named_instead_of_a_restore() -> None:
    world = IncidentWorld()
    world.complete(world.start())
    world.pass_time(3600)
    world.copy_volume(0)
    for name in ("w1", "w2"):
        world.set_node(name, state=NodeState.DOWN)
    _, obstacle, remove = steps.list_steps(world.store, "node-down", world.store.node("w1"), world.now)
    assert "is on w2, which is down" in obstacle.text and "the newest data of data" in remove.text


def test_volume_that_is_unconfirmed_after_a_cluster_restore_waits_for_its_node() -> None:
    world = IncidentWorld()
    world.complete(world.start())
    world.commit(*mark_restored_volumes_unverified(world.store))
    assert [*filter(None, list_commands(world))] == ["swarm volume inspect data"]
    world.set_node("w1", state=NodeState.DOWN)
    volume = world.store.volumes.get_by_name("data")
    _, rejoin, restore = steps.list_steps(world.store, "volume-blocked", volume, world.now)
    assert "loses nothing" in rejoin.text and restore.command == "swarm volume restore data"


def test_worker_that_was_promoted_while_it_was_down_can_be_powered_on() -> None:
    world = IncidentWorld()
    world.set_node("w1", state=NodeState.DOWN)
    node = evolve(world.store.node("w1"), role=Role.MANAGER)
    assert "loses nothing" in steps.list_steps(world.store, "node-down", node, world.now)[0].text


def report_free_space(world, free_bytes: int, seconds: float) -> None:
    world.describe_nodes("w1", low_disks=(DiskSpace("/data", 100 * GIB, free_bytes),))
    world.pass_time(seconds)


@pytest.mark.parametrize("was_healthy", [False, True])
def test_disk_that_becomes_full_is_announced_at_once(was_healthy: bool) -> None:
    world = IncidentWorld()
    report_free_space(world, 5 * GIB, 120)
    webhook = Webhook("chat", "", cursor=world.store.alerts.last_number, delivered_at=world.now, holds_effects=True)
    if was_healthy:
        world.describe_nodes("w1", low_disks=())
        world.pass_time(20)
    report_free_space(world, 0, 1)
    assert any(it.is_firing and " is full" in it.text for it in list_undelivered(world.store, webhook))
    assert find_delivery_time(world.store, webhook) <= world.now


def test_disk_that_keeps_filling_up_is_announced_once_an_hour() -> None:
    world = IncidentWorld()
    report_free_space(world, 5 * GIB, 120)
    for free_bytes in (0, GIB) * 5:
        report_free_space(world, free_bytes, 20)
    world.pass_time(3700)
    report_free_space(world, 0, 1)
    alerts = sorted(world.store.alerts.all(), key=lambda it: it.fired_number)
    assert [" is full" in it.text for it in alerts if it.kind == "disk-low"] == [False, True, False, True]


def test_disk_that_becomes_full_keeps_its_alert_while_an_older_manager_could_lead() -> None:
    """An older leader would resolve an alert with another occurrence, although the disk is still full."""
    world = IncidentWorld()
    world.commit(Update(evolve(world._get_node("w2"), manager=ManagerStatus(2, "w2:4567"))))
    world.describe_nodes("w2", version=Feature.ALERT_CAUSES - 1)
    report_free_space(world, 5 * GIB, 120)
    report_free_space(world, 0, 120)
    assert [(it.is_firing, it.occurrence) for it in world.store.alerts.all() if it.kind == "disk-low"] == [(True, 0)]
    world.describe_nodes("w2", version=Feature.ALERT_CAUSES)
    world.pass_time(120)
    assert " is full" in world.store.alerts.get_firing("disk-low", world._get_node("w1").id).text


def parse_command(words: list[str]) -> None:
    """Raise an error unless `swarm` accepts these arguments."""
    command = get_command(app)
    context = command.make_context("swarm", ["status"], resilient_parsing=True)
    while hasattr(command, "get_command"):
        name = words.pop(0)
        command = command.get_command(context, name)
        assert command is not None, name
    command.make_context("swarm", words, parent=context)


@given(st.lists(st.tuples(st.sampled_from(list(INCIDENTS)), st.sampled_from([0, 45, 130])), max_size=6))
@example([(name, 45) for name in INCIDENTS])
def test_each_cause_is_a_displayed_root_with_short_steps_that_parse(story: list[tuple[str, int]]) -> None:
    world = IncidentWorld()
    for name, seconds in story:
        INCIDENTS[name](world)
        world.pass_time(seconds)
        conditions = list_conditions(world)
        roots = {it.key for it in conditions if not it.cause and it.level != Level.PENDING}
        assert {it.cause for it in conditions} <= {"", *roots}
        for incident in group_by_cause(conditions):
            assert len(format_details(incident.effects, incident.cause.steps)) < INCIDENT_LINES_MAX
            for step in (it for it in incident.cause.steps if it.command and not it.on):
                for command in step.command.split(" && "):
                    program, *words = shlex.split(command, comments=True)
                    assert program == "swarm"
                    if "--help" not in words:
                        parse_command(words)


KEYS = st.sampled_from(["", "a", "b", "c"])


@given(st.lists(st.tuples(KEYS, KEYS, st.sampled_from([*Level, "from-a-later-release"]))))
def test_grouping_keeps_every_condition_once_whatever_the_causes(links: list[tuple[str, str, str]]) -> None:
    conditions = [Condition("kind", level, str(n), key=key, cause=cause) for n, (key, cause, level) in enumerate(links)]
    grouped = [each for it in group_by_cause(conditions) for each in (it.cause, *it.effects)]
    assert sorted(grouped, key=lambda it: int(it.label)) == conditions


def test_many_effects_fit_beside_three_steps() -> None:
    effects = [Condition("k", Level.ERROR, "", effect=Effect("service", f"s{n}", f"state {n % 9}")) for n in range(99)]
    lines = format_details(effects, [Step("Try this:", "swarm status")] * 3)
    assert len(lines) == INCIDENT_LINES_MAX - 1 and lines[4] == "  - and 5 more effects" and "and 5 more:" in lines[0]


@pytest.mark.parametrize(
    ("server", "command", "words"),
    [
        (None, "a; b", ["a;", "b"]),
        (Destination("alias"), "a; b", ["ssh", "-t", "alias", "a; b"]),
        (Destination("::1", "alice", 2222), "a b", ["ssh", "-t", "-p", "2222", "-l", "alice", "::1", "sudo a b"]),
        (Destination("h", "alice"), "a; b", ["ssh", "-t", "-l", "alice", "h", "sudo sh -c 'a; b'"]),
    ],
)
def test_command_for_a_node_runs_there_as_root(server, command: str, words: list[str]) -> None:
    assert shlex.split(format_step_command(Step("", command, "m1"), {"m1": server})) == words


@given(st.text(min_size=1))
def test_name_of_a_node_cannot_add_an_option_or_a_command(name: str) -> None:
    *start, host, command = shlex.split(format_step_command(Step("", "true", name)))
    assert (start, command) == (["ssh", "-t", "-l", "root"], "true")
    assert not host.startswith("-") and not set(host) & set("$`;|& \n'\"(")
