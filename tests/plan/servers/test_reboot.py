"""Tests what the client predicts and remembers about a reboot."""

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, EXTERNAL_VOLUME_OPTION, Mount, Port
from swarm.model.states import MountType, RestartCondition, TaskState
from swarm.plan.servers.reboot_effects import (
    DrainForecast,
    RebootEffects,
    RebootPolicy,
    list_loss_obstacles,
    list_stranded_services,
    list_unfinished_departures,
    list_unfinished_returns,
    parse_tasks,
    predict_effects,
)
from swarm.plan.servers.reboot_progress import NodeSettings, build_mark
from swarm.plan.volumes.reboots import can_leave_before_reboot
from tests.plan.servers.reboot_documents import MODES, describe_service, make_service_view, make_spec, make_task_view

DATA = Mount("/data", "data")
MOUNTS = st.builds(
    Mount,
    st.just("/data"),
    st.sampled_from(["", "data", "/srv/data", "/var/run/docker.sock"]),
    type=st.sampled_from(MountType),
    read_only=st.booleans(),
    driver=st.sampled_from(["", "local", "other"]),
    driver_options=st.sampled_from([{}, {"type": "nfs"}, {"o": "bind", "device": "/srv"}]),
    options=st.sampled_from([(), (ANYWHERE_VOLUME_OPTION,), (EXTERNAL_VOLUME_OPTION,)]),
)
AVAILABILITIES = st.sampled_from(["active", "pause", "drain"])
SERVICES = [
    make_service_view("web"),
    make_service_view("pinned"),
    make_service_view("db", DATA),
    make_service_view("cache"),
    make_service_view("shard", DATA),
    make_service_view("clock", at_most_one=True),
    make_service_view("once", condition=RestartCondition.NONE),
    make_service_view("agent", mode="global"),
    make_service_view("dump", mode="replicated-job"),
]
TASKS = parse_tasks(
    SERVICES,
    [
        *(make_task_view(name, "a") for name in ("web", "db", "shard", "once", "agent", "dump")),
        make_task_view("pinned", "a", reason=TaskReason(ReasonCode.WAITING, "cannot be placed")),
        make_task_view("cache", "a", image_volumes=("/data",)),
        *(make_task_view(name, "b", 2) for name in ("shard", "agent", "clock")),
    ],
)
LOCAL = [task for task in TASKS if task.node_id == "a"]
DRAIN = DrainForecast((("pinned.1", "constraints"),), ("the image volume of cache.1",), ("data",))


@given(
    st.lists(MOUNTS, max_size=2),
    st.sampled_from(sorted(MODES)),
    st.sampled_from(RestartCondition),
    st.sampled_from([(), (Port(80, 80),), (Port(80, 80, address="127.0.0.1"),)]),
)
def test_client_and_leader_agree_on_which_tasks_leave(mounts, mode, condition, ports):
    spec = make_spec("it", *mounts, mode=mode, condition=condition, ports=ports)
    (task,) = parse_tasks([describe_service(spec)], [make_task_view("it", "a")])
    assert task.can_leave == can_leave_before_reboot(spec)


@given(AVAILABILITIES, st.lists(st.sampled_from([None, "pause", "drain"])))
def test_marks_never_lose_the_users_availability(chosen, steps):
    node = NodeSettings(chosen)
    for wanted in steps:
        mark = build_mark(node, wanted, 0)
        node = NodeSettings(mark.imposed, mark)
        assert node.chosen_availability == chosen and (mark.imposed != "active" or chosen == "active")


@pytest.mark.parametrize(
    ("policy", "changes"),
    [
        (RebootPolicy(), {}),
        (RebootPolicy(loses_quorum=True), {"down": ("cache", "clock", "db", "pinned")}),
        (RebootPolicy(is_supported=False), {"moved": (), "down": ("cache", "db", "pinned", "web")}),
        (RebootPolicy(availability="pause"), {"ended": ("agent", "once")}),
        (
            RebootPolicy(drains=True),
            {"moved": ("cache", "db", "shard", "web"), "moved_volumes": ("data",), "down": ("pinned",)},
        ),
    ],
)
def test_effects(policy, changes):
    usual = RebootEffects(moved=("web",), jobs=("dump",), down=("cache", "db", "pinned"), ended=("once",))
    assert predict_effects(TASKS, "a", DRAIN, policy) == evolve(usual, **changes)


@pytest.mark.parametrize(
    ("policy", "words"),
    [
        (RebootPolicy(), []),
        (RebootPolicy(drains=True), ["cache.1", "pinned.1"]),
        (RebootPolicy(is_supported=False), ["volume pg", "cache.1"]),
        (RebootPolicy(availability="pause"), ["cache, db, pinned, shard"]),
    ],
)
def test_losses_are_refused(policy, words):
    obstacles = list_loss_obstacles("a", LOCAL, DRAIN, ["pg"], policy)
    assert all(word in text for word, (text, _) in zip(words, obstacles, strict=True))


def test_reboot_waits_for_movable_tasks_jobs_and_stops():
    local = [*LOCAL, *parse_tasks(SERVICES, [make_task_view("web", "a", 2, desired=TaskState.SHUTDOWN)])]
    waits = list_unfinished_departures(local, moves_tasks=True, waits_for_jobs=True)
    assert waits == ["web.1 has no replacement yet", "job dump.1 is running", "web.2 is stopping"]
    assert list_unfinished_departures(LOCAL, moves_tasks=False, waits_for_jobs=False) == []


@pytest.mark.parametrize(("service", "created_at", "count"), [("db", 100, 1), ("db", 99, 0), ("web", 100, 0)])
def test_mark_stays_while_an_interrupted_task_with_data_is_pending(service, created_at, count):
    pending = parse_tasks(SERVICES, [make_task_view(service, "", state=TaskState.PENDING, created_at=created_at)])
    assert len(list_unfinished_returns(pending, LOCAL, "a", 100)) == count


@pytest.mark.parametrize(("is_withdrawn", "down"), [(False, ()), (True, ("shard",))])
def test_replica_without_traffic_does_not_keep_its_service_up(is_withdrawn, down):
    views = [make_task_view("shard", "a"), make_task_view("shard", "b", 2)]
    views[1]["task"]["status"]["is_withdrawn"] = is_withdrawn
    assert predict_effects(parse_tasks(SERVICES, views), "a", DRAIN, RebootPolicy()).down == down
    assert list_stranded_services(parse_tasks(SERVICES, views), "a", ["shard"]) == list(down)


def test_starting_replica_does_not_keep_its_service_up():
    views = [make_task_view("shard", "a"), make_task_view("shard", "b", 2, state=TaskState.STARTING)]
    assert predict_effects(parse_tasks(SERVICES, views), "a", DRAIN, RebootPolicy()).down == ("shard",)
    assert list_stranded_services(parse_tasks(SERVICES, views), "a", ["shard"]) == ["shard"]


def test_unhealthy_service_that_has_left_the_node_does_not_hold_its_reboot():
    view = make_task_view("shard", "b")
    view["task"]["status"]["is_withdrawn"] = True
    assert list_stranded_services(parse_tasks(SERVICES, [view]), "a", ["shard"]) == []
