"""Tests the incidents and the usage that `swarm ui` and `swarm top` derive from the leader's replies."""

from __future__ import annotations

from attrs import evolve

from swarm.commands.top.screen import Screen
from swarm.commands.ui.live_rows import LiveRows
from swarm.commands.ui.storage_rows import build_volume_row
from swarm.commands.ui.usage_documents import build_series_document
from swarm.model.backups.repositories import Backup
from swarm.model.ids import Instant, NodeId
from swarm.model.reports.conditions import Level
from swarm.model.reports.views import BackupStatus
from swarm.model.ssh import Destination
from swarm.model.usage import MissingNode, MissingReason, UsageHistory, UsageSeries
from swarm.wire.messages.overview import ClusterChanges
from tests.commands.ui.shop import CAUSE, FENCE, HEALTHY, MIB, NODE_LOSS, NOW


def test_incidents_are_sent_when_an_update_with_conditions_is_complete() -> None:
    rows = LiveRows({"w1": Destination("10.0.0.2", "anna")})
    assert rows.apply(HEALTHY).incidents == []
    assert rows.apply(evolve(NODE_LOSS, conditions=NODE_LOSS.conditions[:2], more=True)).incidents is None
    (incident,) = rows.apply(ClusterChanges(conditions=NODE_LOSS.conditions[2:])).incidents or ()
    assert (incident.text, incident.rows) == (CAUSE, ("w1", "id-shop_db", "storage:pgdata"))
    assert [step.command for step in incident.steps] == ["ssh -t -l anna 10.0.0.2 'sudo swarm up'", FENCE]
    assert rows.apply(ClusterChanges()).incidents is None
    assert rows.apply(HEALTHY).incidents == [], "a new leader's snapshot replaces the old conditions"


def test_suggestions_and_conditions_without_keys_form_no_incidents() -> None:
    health = NODE_LOSS.conditions[2]
    (down,) = health.conditions
    others = (evolve(down, key=""), evolve(down, level=Level.SUGGESTION), evolve(down, level=Level.PENDING))
    assert LiveRows().apply(evolve(HEALTHY, conditions=(evolve(health, conditions=others),))).incidents == []


def test_top_states_the_cause_once_and_sums_usage() -> None:
    top = Screen(status="live", has_colour=False)
    for item in (HEALTHY, NODE_LOSS):
        top.picture.apply_changes(item)
    _, alerts, _, db, web, *_ = top.draw(120, 24)
    assert alerts.strip() == f"DOWN: shop_db  {CAUSE}"
    assert "120 MiB" in web and "MiB" not in db, "the last sample of a lost task does not count"
    details = "\n".join(top.picture.incidents[0].format_lines())
    assert (details.count(CAUSE), details.count(FENCE)) == (1, 1)


def test_series_omits_unmeasured_steps_and_names_missing_nodes() -> None:
    series = UsageSeries("web", (0.5, None, 0.0), (7, None, 0))
    history = UsageHistory(Instant(600), 120, missing_nodes=(MissingNode(NodeId("n"), "w1", MissingReason.DOWN),))
    document = build_series_document(history, [series])
    assert [tuple(sample.values()) for sample in document["samples"]] == [(660, 0.5, 7), (900, 0.0, 0)]
    assert "w1" in document["note"]


def test_volume_has_the_size_of_a_backup_that_holds_nothing_else() -> None:
    (summary,) = HEALTHY.volumes
    alone = BackupStatus("offsite", ("pgdata",), latest=Backup("r", "s", NOW, 5 * MIB))
    for status, size in ((alone, "5 MiB"), (evolve(alone, volumes=("pgdata", "wal")), "")):
        assert build_volume_row(evolve(summary, view=evolve(summary.view, backups=(status,)))).size == size
