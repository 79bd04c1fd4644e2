"""Tests that an upgrade resumes from its traces, and that no program is given state that it cannot read."""

import pytest
from attrs import evolve

from swarm.model.holds import OLDEST_HELD_VERSION
from swarm.plan.servers import upgrade
from swarm.plan.servers.cluster_state import DaemonStatus
from swarm.plan.servers.program import OPT_HOME, Installation, Program, ProgramKind
from swarm.plan.servers.upgrade import Change, NodeChange, NodeFacts, UpgradePlan

OLD, NEW = OLDEST_HELD_VERSION, OLDEST_HELD_VERSION + 1
PROGRAM = Program(ProgramKind.ARCHIVE, "new", "0.10.0", NEW, "x86_64")


def make_node(name, digest="old", *, previous="", protocol=OLD, is_current=True, **fields):
    own = NEW if digest == "new" else protocol
    status = DaemonStatus(name, "c", protocol=protocol, program_protocol=own, version="0.9.0")
    installation = Installation(OPT_HOME, digest, previous, is_daemon_current=is_current)
    return NodeFacts(name, name, installation, status, protocol, **fields)


WAITING = make_node("waiting")
UPGRADED = make_node("upgraded", "new", previous="old", hold=OLD)
STOPPED = evolve(make_node("stopped", hold=OLD, is_current=False), status=None)
MARKED = evolve(UPGRADED, is_marked=True)
FINAL = make_node("final", "new", protocol=NEW)


def test_upgrade_skips_upgraded_nodes_and_writes_only_the_missing_holds():
    changes = NodeChange("stopped", Change.UPGRADE), NodeChange("waiting", Change.UPGRADE, OLD)
    expected = UpgradePlan(changes, spared_ids=frozenset({"stopped", "waiting"}))
    assert upgrade.plan_upgrade([UPGRADED, STOPPED, WAITING], PROGRAM) == expected


def test_no_hold_is_written_once_finalizing_has_begun():
    expected = UpgradePlan((NodeChange("waiting", Change.UPGRADE),), spared_ids=frozenset({"waiting"}))
    assert upgrade.plan_upgrade([MARKED, WAITING], PROGRAM) == expected


def test_mark_that_a_finished_upgrade_left_does_not_prevent_the_next_hold():
    plan = upgrade.plan_upgrade([evolve(WAITING, is_marked=True)], PROGRAM)
    assert plan == UpgradePlan((NodeChange("waiting", Change.UPGRADE, OLD),))


@pytest.mark.parametrize(
    ("node", "program", "reason"),
    [
        (WAITING, {"protocol": None}, "unknown"),
        (FINAL, {"protocol": OLD}, "could not read"),
        (MARKED, {"protocol": OLD}, "could not read"),
        (WAITING, {"can_hold": False}, "could not be undone"),
        (WAITING, {"architecture": "aarch64"}, "aarch64"),
        (make_node("a", is_current=False), {}, "does not run"),
        (make_node("a", protocol=OLD - 1), {}, "too old"),
        (evolve(UPGRADED, hold=0), {}, "removed by hand"),
    ],
)
def test_unsafe_upgrade_is_refused(node, program, reason):
    (refusal,) = upgrade.plan_upgrade([node], evolve(PROGRAM, digest="other", **program)).refusals
    assert reason in refusal.text


@pytest.mark.parametrize(("version", "count"), [("0.8.0", 1), ("0.9.0", 0), ("0.10.0", 0), ("", 0)])
def test_only_an_older_release_is_called_a_downgrade(version, count):
    assert len([*upgrade.warn_about_downgrade([WAITING, STOPPED], evolve(PROGRAM, version=version))]) == count


def test_undo_returns_upgraded_nodes_starts_stopped_ones_and_leaves_those_that_joined_since():
    joined = make_node("joined", "new", hold=OLD)
    nodes = [UPGRADED, STOPPED, WAITING, joined]
    changes = NodeChange("upgraded", Change.UNDO), NodeChange("stopped", Change.UNDO)
    assert upgrade.plan_undo(nodes) == UpgradePlan(changes)
    assert upgrade.list_staying_nodes(nodes) == [joined]


@pytest.mark.parametrize(
    ("nodes", "reason"),
    [
        ([UPGRADED, evolve(FINAL, is_marked=True)], "finalizing has begun"),
        ([evolve(FINAL, undone_digest="old")], "no upgrade to undo"),
        ([evolve(UPGRADED, hold=0)], "not held"),
        ([evolve(UPGRADED, protocol=NEW)], "not held"),
    ],
)
def test_undo_is_refused_once_a_hold_may_have_ended(nodes, reason):
    (refusal,) = upgrade.plan_undo(nodes).refusals
    assert reason in refusal.text


def test_repeating_a_finished_command_succeeds_without_changes():
    assert upgrade.plan_upgrade([UPGRADED], PROGRAM) == UpgradePlan()
    assert upgrade.plan_undo([evolve(WAITING, undone_digest="old")]) == UpgradePlan()
    assert upgrade.plan_finalize([FINAL]) == UpgradePlan()


def test_finalize_restarts_only_daemons_that_withhold_their_protocol():
    plan = upgrade.plan_finalize([evolve(FINAL, hold=NEW), UPGRADED])
    assert plan == UpgradePlan((NodeChange("upgraded", Change.END_HOLD),))


@pytest.mark.parametrize(("node", "offers_undo"), [(UPGRADED, True), (MARKED, False)])
def test_finalize_is_refused_while_a_node_runs_the_old_program(node, offers_undo):
    (refusal,) = upgrade.plan_finalize([WAITING, node]).refusals
    assert "waiting" in refusal.text and "upgraded" not in refusal.text
    assert ("--undo" in refusal.remedy) == offers_undo


def test_only_a_held_node_that_gets_another_program_may_be_unready():
    nodes = [UPGRADED, STOPPED, WAITING, FINAL]
    plan = upgrade.plan_upgrade(nodes, PROGRAM)
    assert upgrade.list_unready_nodes(nodes, plan, frozenset({"final"})) == [UPGRADED, WAITING]
