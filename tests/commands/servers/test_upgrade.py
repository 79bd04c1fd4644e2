"""Tests `swarm cluster upgrade`, `--undo` and `--finalize` against fake servers, killing the client after every change."""

from __future__ import annotations

import itertools
from contextlib import suppress

import pytest
from attrs import evolve
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from swarm.commands.servers import inventory, rolling
from swarm.commands.servers.upgrade_steps import BACKUP_PATH, HOLD_PATH, MARK_PATH
from swarm.model.errors import SwarmError
from swarm.model.failover_delay import DELAY_LABEL, RENEWAL_LABEL
from swarm.model.specs import Mount
from swarm.model.states import MountType
from swarm.runtime.errors import flatten_errors
from tests.commands.servers.fake_cluster import (
    KEY,
    NEW,
    NEWER,
    OLD,
    FakeCluster,
    Machine,
    make_program,
    make_service,
)
from tests.plan.servers.reboot_documents import make_service_view, make_task_view

COMMANDS = ("upgrade", "undo", "finalize")


@pytest.fixture(autouse=True)
def _use_empty_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SWARM_CONTEXT", raising=False)


@pytest.fixture
def cluster(monkeypatch):
    cluster = FakeCluster(monkeypatch)
    yield cluster
    assert not cluster.violations


def fail(cluster, *arguments, **options) -> str:
    """Run a command that must fail, and return its errors and hints."""
    with pytest.raises((SwarmError, ExceptionGroup)) as caught:
        cluster.run(*arguments, **options)
    return "\n".join(f"{error.text}\n{error.details.get('hint')}" for error in flatten_errors(caught.value))


def refuse(cluster, *arguments, **options) -> str:
    """Run a command that must fail without changing anything."""
    count = len(cluster.changes)
    text = fail(cluster, *arguments, **options)
    assert cluster.changes[count:] == []
    return text


def describe(cluster) -> set[tuple]:
    """Return the distinct states of the machines: program, advertised protocol, previous program and traces."""
    return {
        (
            it.program,
            it.protocol,
            it.previous,
            it.staged,
            it.is_unfinished,
            it.hold,
            MARK_PATH in it.files,
            it.is_locked,
        )
        for it in cluster.nodes
    }


ORIGINAL = {(OLD, 12, None, None, False, 0, False, False)}
HELD = {(NEW, 12, OLD, None, False, 12, False, False)}
FINAL = {(NEW, 13, None, None, False, 0, False, False)}


def test_upgrade_stages_everywhere_and_backs_up_before_it_restarts_with_the_leader_last(cluster):
    cluster.leader_name = "m2"
    outcome = cluster.run("upgrade")
    assert describe(cluster) == HELD
    assert cluster.restarts == ["w1", "m1", "m3", "m2"] == [restart.node for restart in outcome.report.restarts]
    assert [change for _, change in cluster.changes[:11]] == [
        *["stage"] * 4,
        f"write {BACKUP_PATH}",
        *["update node"] * 4,
        "update cluster",
        f"write {HOLD_PATH}",
    ]
    assert (outcome.report.held_version, outcome.report.backup) == (12, f"m1:{BACKUP_PATH}")
    assert "swarm cluster upgrade --finalize" in outcome.lines[-2] and "--undo" in outcome.lines[-1]


def test_the_leader_is_still_last_when_leadership_moves(cluster):
    cluster.before_step = lambda: cluster.restarts == ["w1"] and setattr(cluster, "leader_name", "m2")
    cluster.run("upgrade")
    assert cluster.restarts == ["w1", "m1", "m3", "m2"]


def test_named_servers_are_remembered_without_a_login(cluster):
    assert "are unknown" in refuse(cluster, "upgrade", servers=())
    cluster.run("upgrade", is_plan=True)
    assert "are unknown" in refuse(cluster, "upgrade", servers=())
    cluster.run("upgrade")
    cluster.run("undo", servers=())
    assert describe(cluster) == ORIGINAL


def test_the_next_commands_name_the_servers_if_another_context_is_current(cluster, monkeypatch):
    monkeypatch.setenv("SWARM_CONTEXT", "production")
    assert cluster.run("upgrade").lines[-1].endswith("swarm cluster upgrade m1 m2 m3 w1 --undo")
    assert "are unknown" in refuse(cluster, "undo", servers=())


@pytest.mark.parametrize("command", COMMANDS)
def test_a_plan_changes_nothing(cluster, command):
    if command != "upgrade":
        cluster.run("upgrade")
    count = len(cluster.changes)
    assert len(cluster.run(command, is_plan=True).report.restarts) == 4
    assert len(cluster.changes) == count


@pytest.mark.parametrize("commands", [["upgrade"], ["upgrade", "undo"], ["upgrade", "finalize"]])
def test_repeating_a_command_restarts_nothing(cluster, commands):
    for command in commands:
        cluster.run(command)
    before, count = describe(cluster), len(cluster.restarts)
    assert not cluster.run(commands[-1]).report.restarts
    assert (describe(cluster), len(cluster.restarts)) == (before, count)


def test_a_second_upgrade_keeps_the_first_hold_and_previous_program(cluster, capsys):
    cluster.run("upgrade")
    assert "not finalized" not in capsys.readouterr().err
    assert not cluster.run("upgrade", NEWER).report.backup
    assert "not finalized" in capsys.readouterr().err
    assert {(it.program, it.previous, it.protocol) for it in cluster.nodes} == {(NEWER, OLD, 12)}
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL


def test_each_node_is_held_at_its_own_protocol_and_returns_to_its_own_program(cluster):
    cluster.machines["m2"] = Machine("m2", NEW, protocol=13, stored=13)
    cluster.run("upgrade", NEWER)
    assert [it.protocol for it in cluster.nodes] == [12, 13, 12, 12]
    cluster.run("undo")
    assert [(it.program, it.hold) for it in cluster.nodes] == [(OLD, 0), (NEW, 0), (OLD, 0), (OLD, 0)]


def test_finalizing_within_one_protocol_restarts_nothing(cluster):
    fixed = make_program("fixed", 12, can_hold=False)
    assert "is held" not in " ".join(cluster.run("upgrade", fixed).lines)
    cluster.run("finalize")
    assert len(cluster.restarts) == 4 and describe(cluster) == {(fixed, 12, None, None, False, 0, False, False)}


def test_a_previous_program_from_before_an_upgrade_by_hand_never_returns(cluster):
    for name in cluster.node_names:
        cluster.machines[name] = Machine(name, NEW, previous=OLD, protocol=13, stored=13)
    assert "is not held" in refuse(cluster, "undo")
    cluster.run("upgrade", NEWER)
    cluster.run("undo")
    assert describe(cluster) == FINAL


def test_undo_keeps_the_hold_of_a_node_that_joined_with_the_new_program(cluster, capsys):
    cluster.run("upgrade")
    cluster.machines["w1"].previous = None
    assert cluster.run("undo").lines == ("the upgrade is undone, except on w1",)
    assert [it.hold for it in cluster.nodes] == [0, 0, 0, 12]
    assert "no previous program is kept on w1" in capsys.readouterr().err


@pytest.mark.parametrize("is_plan", [False, True])
@pytest.mark.parametrize("commands", [[], ["upgrade", "finalize"], ["upgrade", "undo", "upgrade", "finalize"]])
def test_an_undo_without_a_program_to_return_to_fails(cluster, commands, is_plan):
    for command in commands:
        cluster.run(command)
    assert "no upgrade to undo" in refuse(cluster, "undo", is_plan=is_plan)


def test_an_undo_fails_if_the_nodes_run_from_an_unknown_installation(cluster):
    cluster.machines["w1"].program = make_program("", 12)
    assert "no upgrade to undo" in refuse(cluster, "undo")


@pytest.mark.parametrize("command", ["undo", "finalize"])
def test_the_backup_stays_on_the_manager_when_the_upgrade_ends(cluster, capsys, command):
    """A downgrade needs it. The client may be a CI runner, whose files are discarded and whose output many can read."""
    cluster.run("upgrade")
    capsys.readouterr()
    cluster.run(command)
    assert BACKUP_PATH in cluster.machines["m1"].files
    assert "passphrase" not in "".join(capsys.readouterr())


def test_the_last_release_erases_what_an_undo_leaves_behind(cluster):
    """After its `swarm leave`, any other entry in the state directory would keep it from joining or restoring."""
    cluster.run("upgrade")
    cluster.run("undo")
    left = {path for machine in cluster.nodes for path in machine.files} - {BACKUP_PATH}
    assert left and all(path.startswith("/var/lib/swarm/pki/") for path in left)


def test_programs_that_could_not_read_the_state_or_be_undone_are_refused(cluster):
    assert "could not be undone" in refuse(cluster, "upgrade", make_program("unaware", 13, can_hold=False))
    assert "could not read" in refuse(cluster, "upgrade", make_program("ancient", 6, can_hold=False))
    cluster.machines["w1"].protocol = 11
    assert "w1 has protocol 11" in refuse(cluster, "upgrade")
    cluster.machines["w1"].protocol = 12
    cluster.run("upgrade")
    cluster.run("finalize")
    assert "could not read" in refuse(cluster, "upgrade", OLD)


def test_nodes_that_are_unnamed_down_or_foreign_are_named_before_anything_changes(cluster):
    text = refuse(cluster, "upgrade", servers=["m1", "m2"])
    assert "node m3 is unknown" in text and "node w1 is unknown" in text
    assert "run the same node" in refuse(cluster, "upgrade", servers=["m1", "admin@m1"])
    cluster.machines |= {"x1": Machine("x1", cluster_id="c2"), "w9": Machine("w9")}
    assert "different clusters" in refuse(cluster, "upgrade", servers=["m1", "x1"])
    assert "not in the cluster" in refuse(cluster, "upgrade", servers=["m1", "w9"])
    cluster.machines["w1"].is_stopped = True
    assert "w1 is not ready" in refuse(cluster, "upgrade")
    cluster.machines["w1"].is_off = True
    assert "swarm node rm --force id-w1" in refuse(cluster, "upgrade", servers=())
    cluster.node_names.remove("w1")
    cluster.run("upgrade", servers=())
    assert describe(cluster) == HELD


def test_a_destination_that_now_runs_another_node_is_left_alone(cluster):
    cluster.run("finalize")
    cluster.machines["w1"] = Machine("x1", cluster_id="c2")
    cluster._describe_node = lambda it, describe=cluster._describe_node: describe(
        Machine("w1") if it.name == "x1" else it
    )
    assert "it runs another node, x1" in refuse(cluster, "upgrade", servers=())


@pytest.mark.parametrize("names", ["m1", "m1 m2 w1"])
def test_one_or_two_managers_are_upgraded_with_a_note(monkeypatch, capsys, names):
    cluster = FakeCluster(monkeypatch, names, has_autolock=True)
    cluster.run("upgrade")
    assert describe(cluster) == HELD and not cluster.violations
    assert "accepts no changes" in capsys.readouterr().err
    assert cluster.machines["m1"].files[BACKUP_PATH] == KEY


def test_no_manager_restarts_once_another_has_failed(cluster):
    cluster.list_services = list
    cluster.before_step = lambda: setattr(cluster.machines["m3"], "is_stopped", cluster.restarts[-1:] == ["w1"])
    cluster.machines["m3"] = Machine("m3", NEW, previous=OLD, files={HOLD_PATH: "12"})
    assert "would lose their quorum without m2: manager m3 is unreachable" in fail(cluster, "upgrade")
    assert cluster.restarts == ["w1"]


def test_a_node_that_fails_after_its_return_stops_the_upgrade(cluster):
    cluster.list_services = list
    cluster.before_step = lambda: setattr(cluster.machines["w1"], "is_stopped", "m2" in cluster.restarts)
    assert "waiting for node w1 failed" in fail(cluster, "upgrade")
    assert cluster.restarts == ["w1", "m2"]


def test_a_crashing_program_stops_at_the_first_node_and_is_undone_or_repaired(cluster):
    cluster.crashing = {"new"}
    text = fail(cluster, "upgrade")
    assert cluster.restarts == ["w1"]
    assert "stopped at: w1; not begun: m1, m2, m3" in text and "--undo" in text
    assert "not ready" in refuse(cluster, "finalize")
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL
    fail(cluster, "upgrade")
    cluster.run("upgrade", NEWER)
    assert {(it.program, it.previous, it.protocol) for it in cluster.nodes} == {(NEWER, OLD, 12)}


@pytest.mark.parametrize("changes", [16, 19, -1])
def test_undo_repairs_a_cluster_whose_new_daemons_all_crash(cluster, changes):
    cluster.run("upgrade", kill_after=changes)
    cluster.crashing, cluster.changes = {"new"}, []
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL and all(map(cluster.is_up, cluster.nodes))
    changes = [change for _, change in cluster.changes]
    assert "restart" not in changes[changes.index("finish") :], "a held apt lock would delay the repair"


def test_undo_goes_on_without_a_dead_worker_and_says_so(cluster):
    cluster.run("upgrade")
    cluster.machines["w1"].is_off = True
    assert "only on the servers that were reached" in fail(cluster, "undo", servers=())
    assert [it.program for it in cluster.nodes] == [OLD, OLD, OLD, NEW]


def test_undo_names_the_nodes_that_it_learns_of_once_the_quorum_is_back(cluster):
    hold(cluster)
    cluster.crashing = {"new"}
    assert "node w1 is unknown" in fail(cluster, "undo", servers=["m1", "m2", "m3"])
    assert [it.program for it in cluster.nodes] == [OLD, OLD, OLD, NEW]


def test_undo_needs_a_manager(cluster):
    hold(cluster)
    assert "is a manager" in refuse(cluster, "undo", servers=["w1"])


def test_undo_does_not_take_the_quorum_from_two_of_three_managers(cluster):
    cluster.run("upgrade")
    cluster.machines["m3"].is_off = True
    assert "would lose their quorum" in fail(cluster, "undo", servers=())
    assert [it.program for it in cluster.managers] == [NEW] * 3


def test_a_locked_manager_is_unlocked_with_the_key_of_another(monkeypatch):
    cluster = FakeCluster(monkeypatch, has_autolock=True)
    cluster.machines["m3"].is_locked = True
    cluster.run("upgrade")
    assert describe(cluster) == HELD and not cluster.violations


def test_a_broken_service_is_waited_for_once(cluster, capsys):
    cluster.list_services = lambda: [make_service("broken", 0, 1)]
    cluster.run("upgrade")
    assert rolling.BROKEN_AFTER_S <= cluster.restart_times[0] < cluster.now < 2 * rolling.BROKEN_AFTER_S
    assert capsys.readouterr().err.count("swarm svc why broken") == 1


def test_a_service_that_does_not_recover_stops_the_upgrade(cluster):
    cluster.list_services = lambda: [make_service("web", 1 if cluster.restarts else 2, 2)]
    assert "service web has 1 of 2 tasks ready" in fail(cluster, "upgrade")
    assert cluster.restarts == ["w1"]


def break_web(cluster, monkeypatch, is_broken) -> None:
    """Run a task of `web` on each node. It is not ready on the machines for which `is_broken` returns True."""
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 20.0)
    cluster.list_services = lambda: [make_service("web", sum(not is_broken(it) for it in cluster.nodes), 4)]


@pytest.mark.parametrize("case", ["upgrade", "second upgrade", "finalize"])
def test_repeating_a_failed_run_restarts_no_other_node_until_the_service_is_excused(cluster, monkeypatch, capsys, case):
    if case != "upgrade":
        hold(cluster)
    command = case.split()[-1]
    break_web(cluster, monkeypatch, lambda it: it.name in cluster.restarts)
    fail(cluster, command, NEWER)
    text = fail(cluster, command, NEWER)
    assert cluster.restarts == ["w1"]
    assert "--ignore-service web" in text
    fail(cluster, command, NEWER, ignored_services=("wbe",))
    assert cluster.restarts == ["w1"] and "wbe" in capsys.readouterr().err
    cluster.run(command, NEWER, ignored_services=("web",))
    assert len(cluster.restarts) == 4


def test_a_killed_upgrade_does_not_spread_a_failure_either(monkeypatch):
    for changes in range(1, 14):
        cluster = FakeCluster(monkeypatch)
        break_web(cluster, monkeypatch, lambda it: it.program is NEW)
        assert cluster.run("upgrade", kill_after=changes) is None
        fail(cluster, "upgrade")
        assert cluster.restarts == ["w1"], changes


def test_a_repeated_upgrade_waits_for_a_service_that_recovers_slowly(cluster, monkeypatch):
    break_web(cluster, monkeypatch, lambda it: it.program is NEW and cluster.now < 900)
    fail(cluster, "upgrade")
    cluster.run("upgrade")
    assert cluster.restart_times[1] >= 900 and describe(cluster) == HELD


@pytest.mark.parametrize("is_fixed", [False, True])
def test_another_program_must_first_repair_the_node_that_failed(cluster, monkeypatch, is_fixed):
    cluster.machines["m3"] = Machine("m3", NEW, previous=OLD, files={HOLD_PATH: "12"})
    break_web(cluster, monkeypatch, lambda it: it.program is NEW or (it.program is NEWER and not is_fixed))
    assert cluster.run("upgrade", NEWER, is_plan=True).report.restarts[0].node == "m3"
    with suppress(SwarmError):
        cluster.run("upgrade", NEWER)
    assert cluster.restarts == (["m3", "w1", "m2", "m1"] if is_fixed else ["m3"])


@pytest.mark.parametrize("changes", range(1, 7))
def test_an_interrupted_upgrade_still_repairs_the_node_that_failed(cluster, monkeypatch, changes):
    break_web(cluster, monkeypatch, lambda it: it.program is NEW)
    fail(cluster, "upgrade")
    assert cluster.run("upgrade", NEWER, kill_after=changes) is None
    cluster.run("upgrade", NEWER)
    assert {it.program for it in cluster.nodes} == {NEWER}


@pytest.mark.parametrize("changes", range(1, 6))
@pytest.mark.parametrize("is_fixed", [False, True])
def test_staging_a_third_program_does_not_hide_which_node_failed(cluster, monkeypatch, changes, is_fixed):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.program is not NEW)
    fail(cluster, "upgrade", NEWER)
    program = NEW if is_fixed else make_program("as bad", NEWER.protocol)
    assert cluster.run("upgrade", program, kill_after=changes) is None
    with suppress(SwarmError):
        cluster.run("upgrade", program)
    assert cluster.restarts == ["w1", "w1"]


@pytest.mark.parametrize("last", [NEWER, make_program("as bad", NEWER.protocol)], ids=["same", "another"])
def test_progress_of_an_earlier_program_does_not_let_a_failure_spread(cluster, monkeypatch, last):
    break_web(cluster, monkeypatch, lambda it: it.program is NEW and it.name == "m3")
    fail(cluster, "upgrade")
    break_web(cluster, monkeypatch, lambda it: it.program in (NEWER, last))
    fail(cluster, "upgrade", NEWER)
    fail(cluster, "upgrade", last)
    assert [it.name for it in cluster.nodes if it.program is last] == ["w1"]


def test_returning_to_the_program_of_an_unfinished_upgrade_repairs_the_failed_node(cluster, monkeypatch):
    break_web(cluster, monkeypatch, lambda it: it.program is NEW and it.name == "m3")
    fail(cluster, "upgrade")
    break_web(cluster, monkeypatch, lambda it: it.program is NEWER)
    fail(cluster, "upgrade", NEWER)
    cluster.run("upgrade", NEW)
    assert {it.program for it in cluster.nodes} == {NEW}


def test_an_interrupted_return_to_the_good_program_keeps_the_progress(cluster, monkeypatch):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.program is NEWER)
    fail(cluster, "upgrade", NEWER)
    assert cluster.run("upgrade", NEW, kill_after=4) is None
    fail(cluster, "upgrade", NEWER)
    assert cluster.restarts == ["w1"]


def test_another_program_repairs_a_service_that_fails_on_every_node(cluster, monkeypatch):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.program is NEW)
    cluster.run("upgrade", NEWER)
    assert {it.program for it in cluster.nodes} == {NEWER}


def test_a_service_that_begins_to_crash_after_a_restart_stops_the_upgrade(cluster, monkeypatch):
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 20.0)
    cluster.list_services = lambda: [make_service("web", 4, 4) | {"keeps_failing": bool(cluster.restarts)}]
    fail(cluster, "upgrade")
    assert cluster.restarts == ["w1"]


@pytest.mark.parametrize("kill_after", [-1, 12])
def test_undo_goes_on_while_the_new_program_takes_more_tasks(cluster, monkeypatch, kill_after):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.program is NEW and (it.name == "m1" or bool(cluster.restarts)))
    if cluster.run("undo", kill_after=kill_after) is None:
        cluster.run("undo", ignored_services=("web",))
    assert describe(cluster) == ORIGINAL


def test_undo_stops_if_it_breaks_a_healthy_service(cluster, monkeypatch):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.program is OLD)
    fail(cluster, "undo")
    assert "if the new program is the cause, add `--ignore-service web`" in fail(cluster, "undo")
    assert cluster.restarts == ["w1"]


@pytest.mark.parametrize("has_staging_failed", [False, True])
def test_undo_repairs_a_second_failed_attempt_without_a_flag(cluster, monkeypatch, has_staging_failed):
    break_web(cluster, monkeypatch, lambda it: it.program is NEW)
    fail(cluster, "upgrade")
    cluster.run("undo")
    fail(cluster, "upgrade")
    if has_staging_failed:  # of a corrected program, after it has cleared the directory
        cluster.machines["m2"].staged = None
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL


def test_upgrade_that_failed_on_its_last_node_does_not_succeed_when_repeated(cluster, monkeypatch):
    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.name == "m1")
    assert "--ignore-service web" in fail(cluster, "upgrade")
    cluster.run("upgrade", ignored_services=("web",))


def test_finalize_names_a_broken_service_while_the_upgrade_can_be_undone(cluster, monkeypatch):
    def decline(effects, *_, **__):
        raise SystemExit(" ".join(effects))

    hold(cluster)
    break_web(cluster, monkeypatch, lambda it: it.name == "m1")
    monkeypatch.setattr("swarm.commands.servers.upgrade.confirm", decline)
    with pytest.raises(SystemExit, match="web has 3 of 4"):
        cluster.run("finalize")
    assert describe(cluster) == HELD


@pytest.mark.parametrize("work", ["release", "move", "restore", "backup", "restic"])
def test_running_work_ends_before_the_restart(cluster, work):
    promotion = {"source": "staged", "error": ""} if work == "restore" else None
    move = {"source": "m1", "target": "id-w1"} if work == "move" else None
    volume = {"name": "data", "move": move, "homes": [{"node_id": "id-w1", "promotion": promotion}]}
    cluster.list_volumes = lambda: (
        [{"volume": volume, "backups": [{"is_running": work == "backup"}]}] * (cluster.now < 50)
    )
    cluster.has_release = lambda: work == "release" and cluster.now < 50
    cluster.has_restic = lambda name: work == "restic" and cluster.now < 50
    cluster.run("upgrade")
    assert cluster.restart_times[0] >= 50


def test_a_stuck_release_only_delays_but_a_stuck_backup_stops_all_but_undo(cluster, monkeypatch):
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 20.0)
    cluster.has_release = lambda: True
    cluster.run("upgrade")
    cluster.has_release, cluster.has_restic = lambda: False, lambda name: True
    assert "has not ended" in fail(cluster, "upgrade", NEWER)
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL


def test_finalize_is_refused_until_every_node_has_the_new_program(monkeypatch):
    for changes in range(1, 21):
        cluster = FakeCluster(monkeypatch)
        cluster.run("upgrade", kill_after=changes)
        with suppress(SwarmError):
            cluster.run("finalize")
        assert all(it.protocol == 12 and MARK_PATH not in it.files for it in cluster.nodes)
        assert all(it.previous is OLD and it.hold for it in cluster.nodes if it.program is NEW)


@pytest.mark.parametrize("second", COMMANDS)
@pytest.mark.parametrize("first", COMMANDS)
def test_any_command_may_follow_one_that_was_killed_after_any_change(monkeypatch, first, second):
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 3.0)
    for changes in itertools.count(1):
        cluster = FakeCluster(monkeypatch, has_autolock=True)
        cluster.replace_after_s = 20
        if first != "upgrade":
            hold(cluster)
        if cluster.run(first, kill_after=changes) is not None:
            break
        is_upgraded = all(it.program is NEW for it in cluster.nodes)
        is_untouched = all(it.program is OLD and not it.hold for it in cluster.nodes)
        if (second == "undo" and first == "finalize") or (
            second == "finalize" and not is_upgraded and not is_untouched
        ):
            refuse(cluster, second)
        else:
            cluster.run(second)
        if first == "finalize" or (second == "finalize" and is_upgraded):
            cluster.run("finalize")
            assert describe(cluster) == FINAL
        elif second != "finalize":
            assert describe(cluster) == (HELD if second == "upgrade" else ORIGINAL)
        if second != "finalize" or is_upgraded or is_untouched:
            assert cluster.replace_after_s == 20 and not any(it.labels for it in cluster.nodes), changes
        assert not cluster.violations, changes
        assert len(cluster.restarts) <= 8 and (first != second or len(cluster.restarts) == 4)
    assert changes > 8


@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.sampled_from(["m1 m2 m3", "m1 m2 m3 m4 w1", "m1 m2 m3 m4 m5"]),
    st.lists(
        st.tuples(
            st.sampled_from(COMMANDS),
            st.sampled_from([NEW, NEW, NEWER, OLD]),
            st.integers(-1, 35),
            st.sampled_from([None, "m1", "m2", "m3"]),
        ),
        max_size=4,
    ),
)
def test_no_sequence_of_killed_commands_costs_the_quorum_or_a_nodes_state(monkeypatch, names, runs):
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 10.0)
    monkeypatch.setattr(inventory, "record_destinations", lambda *_: None)
    cluster = FakeCluster(monkeypatch, names)
    cluster.list_services = list
    for command, program, changes, failing in [("upgrade", NEW, -1, None), *runs]:
        count = len(cluster.restarts)

        def fail_after_first_restart(failing=failing, count=count):
            if failing and len(cluster.restarts) == count + 1:
                cluster.machines[failing].is_stopped = True

        cluster.before_step = fail_after_first_restart
        try:
            cluster.run(command, program, kill_after=changes)
        except* SwarmError:
            pass
        assert not cluster.violations


@pytest.mark.parametrize("delay_s", [None, 0.0, 0.5, 3600.0, 86400.0])
def test_the_users_failover_delay_returns_after_each_command(cluster, delay_s):
    cluster.replace_after_s = delay_s
    for command in ("upgrade", "undo", "upgrade", "finalize"):
        cluster.run(command)
        assert cluster.replace_after_s == delay_s and not any(it.labels for it in cluster.nodes)


def test_the_delay_is_renewed_before_each_restart(cluster):
    labels = {}
    cluster.before_step = lambda: labels.update({len(cluster.restarts): repr([it.labels for it in cluster.nodes])})
    cluster.run("upgrade")
    assert len({labels[count] for count in range(len(cluster.restarts))}) == len(cluster.restarts) > 2


def test_a_delay_that_expires_just_before_its_renewal_is_raised_again(cluster):
    def expire():
        if len(cluster.restarts) == 1 and any({DELAY_LABEL, RENEWAL_LABEL} <= it.labels.keys() for it in cluster.nodes):
            cluster.replace_after_s, cluster.before_step = None, lambda: None
            for node in cluster.nodes:
                del node.labels[DELAY_LABEL]

    cluster.before_step = expire
    cluster.run("upgrade")
    assert cluster.before_step is not expire and not cluster.violations and not any(it.labels for it in cluster.nodes)


def test_the_delay_stays_raised_while_an_upgraded_daemon_is_down(cluster, capsys):
    cluster.crashing = {"new"}
    fail(cluster, "upgrade")
    assert cluster.replace_after_s == 3600 and "--replace-after default`" in capsys.readouterr().err
    cluster.machines["w1"].is_off = True
    fail(cluster, "undo", servers=())
    assert cluster.replace_after_s == 3600 and "node w1 is not ready, so" in capsys.readouterr().err
    cluster.machines["w1"].is_off = False
    cluster.run("undo")
    assert cluster.replace_after_s is None


def test_a_delay_that_the_user_has_set_since_an_interruption_is_kept(cluster):
    cluster.run("upgrade", kill_after=12)
    assert cluster.replace_after_s == 3600
    cluster.replace_after_s = 45
    cluster.run("upgrade")
    assert cluster.replace_after_s == 45


def test_only_an_undo_goes_on_if_the_delay_cannot_be_raised(cluster):
    cluster.accepts_updates = False
    assert "raising the failover delay" in fail(cluster, "upgrade") and not cluster.restarts
    hold(cluster)
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL


def add_database(cluster, mount, *, on_loss="wait", is_pinned=False, started_with=None, **fields) -> None:
    """Run the service `db` on w1. `started_with` is the `--replace-after` of its task's revision, if that differs."""
    service = make_service_view("db", mount, **fields)
    volume = {"name": "data", "move": None, "homes": [{"node_id": "id-w1", "promotion": None}]}
    cluster.list_services, cluster.list_tasks = lambda: [service], lambda: [make_task_view("db", "id-w1")]
    cluster.list_volumes = lambda: [{"volume": volume | {"copies": {"rule": {"on_loss": on_loss}}}, "backups": []}]
    outcome = {"name": "db.1", "to": "" if is_pinned else "m1", "text": "", "left_behind": []}
    cluster.answers = {
        "svc history db": [{"number": 1, "spec": {"replace_after_s": started_with or fields.get("replace_after_s")}}],
        "node drain --plan id-w1": {"tasks": [outcome], "moves": []},
    }


VOLUME, BIND = Mount("/data", "data", type=MountType.VOLUME), Mount("/data", "/srv/data", type=MountType.BIND)
FAILS_OVER = {"on_loss": "copy", "at_most_one": True}


@pytest.mark.parametrize(
    ("mount", "options", "remedy"),
    [
        (VOLUME, FAILS_OVER, ""),
        (VOLUME, FAILS_OVER | {"replace_after_s": 300}, ""),
        (VOLUME, FAILS_OVER | {"replace_after_s": 30}, "--replace-after 5m --force`"),
        (VOLUME, FAILS_OVER | {"replace_after_s": 300, "started_with": 30}, "--replace-after 5m --force`"),
        (VOLUME, FAILS_OVER | {"replace_after_s": 30, "started_with": 300}, "--replace-after 5m --force`"),
        (VOLUME, {"at_most_one": True, "replace_after_s": 30}, ""),
        (BIND, {}, ""),
        (BIND, {"replace_after_s": 0}, "--replace-after 5m`"),
        (BIND, {"replace_after_s": 30, "is_pinned": True}, ""),
        (BIND, {"replace_after_s": 30, "mode": "global"}, ""),
        (BIND, {"at_most_one": True}, "--constraint-add node.id==id-w1`"),
        (BIND, {"at_most_one": True, "replace_after_s": 30}, "--constraint-add node.id==id-w1`"),
        (BIND, {"at_most_one": True, "is_pinned": True}, ""),
    ],
)
def test_data_that_the_raised_delay_does_not_protect_is_refused(cluster, mount, options, remedy):
    add_database(cluster, mount, **options)
    if not remedy:
        cluster.run("upgrade")
        return
    assert f"swarm svc update db {remedy}" in refuse(cluster, "upgrade", is_plan=True) == refuse(cluster, "upgrade")
    hold(cluster)
    assert remedy in refuse(cluster, "undo")
    cluster.machines["m3"].is_stopped = True
    cluster.run("undo")
    assert describe(cluster) == ORIGINAL


def test_the_plan_names_the_tasks_whose_lease_may_expire(cluster):
    hold(cluster)
    add_database(cluster, BIND, at_most_one=True)
    assert cluster.run("finalize", is_plan=True).lines[-2].endswith("(--at-most-one): db.1")


def hold(cluster) -> None:
    for name in cluster.node_names:
        cluster.machines[name] = Machine(name, NEW, previous=OLD, files={HOLD_PATH: "12"})


@pytest.mark.parametrize("is_plan", [False, True])
@pytest.mark.parametrize(("version", "warns"), [("0.3.9", True), ("0.3.10", False), ("0.4.0", False)])
def test_older_release_with_the_same_protocol_is_announced_as_a_downgrade(cluster, capsys, version, warns, is_plan):
    cluster.run("upgrade", evolve(NEW, version="0.3.10"))
    cluster.run("finalize")
    cluster.run("upgrade", evolve(NEW, digest="other", version=version), is_plan=is_plan)
    assert capsys.readouterr().err.count("warning: this is a downgrade") == warns
