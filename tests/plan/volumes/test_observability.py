"""Tests for how a volume's state is reported to operators: events, `swarm doctor` findings, and metrics."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from swarm.actors.web.condition_families import collect_condition_metrics
from swarm.actors.web.exposition import render_metrics
from swarm.actors.web.families import collect_volume_metrics
from swarm.docker_api.event_json import convert_events
from swarm.model.changes import Change, Create, Update
from swarm.model.features import VERSION
from swarm.model.ids import Instant, NodeId, Version
from swarm.model.objects import Network, Node, NodeStatus
from swarm.model.reports.conditions import SubjectType
from swarm.model.specs import NodeDescription
from swarm.model.states import NodeState, VolumeMovePhase, VolumeReportState
from swarm.model.store.store import Store
from swarm.model.volumes.local import RestoreVerification, Volume, VolumeMove, VolumePrimary
from swarm.model.volumes.markers import (
    DirectoryRole,
    Generation,
    VolumeDirectory,
    VolumeMarker,
    continue_generation,
    derive_generation,
    start_generation,
)
from swarm.model.volumes.replicas import (
    ReplicationFailure,
    ReplicationPolicy,
    ReplicationRound,
    ReplicationState,
    VolumeFailover,
    VolumeReplica,
)
from swarm.plan.conditions.catalog import assess_object
from swarm.plan.conditions.volumes import ABORTED_MOVE_REPORT_S
from swarm.plan.journal import START_POSITION, Journal, set_volume_timestamps
from swarm.plan.requests.volume_directories import promote_directory
from swarm.plan.volumes.failover import apply_failover_report
from swarm.plan.volumes.migration import cancel_move, plan_move_step
from swarm.plan.volumes.reconcile import apply_directory_report, reconcile_volume
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.conditions.findings import list_findings
from tests.plan.world import CountingIds

W1, W2, W3 = NodeId("w1"), NodeId("w2"), NodeId("w3")
FIRST = start_generation("first")
CURRENT = continue_generation(FIRST, "current")
START = Instant(1_000_000)


def make_directory(
    role: str, generation: Generation = CURRENT, *, size_bytes: int = 0, **marker: Any
) -> VolumeDirectory:
    return VolumeDirectory(
        "data", VolumeMarker(DirectoryRole(role), generation, **marker), size_bytes=size_bytes, written_at=START
    )


class Cluster:
    """A store with three nodes, whose volume `data` has its primary on w1."""

    def __init__(self) -> None:
        self.store, self.journal, self.ids, self.now = Store(), Journal(), CountingIds(), START
        for id in (W1, W2, W3):
            description = NodeDescription(hostname=id, executors=("docker",), version=VERSION)
            status = NodeStatus(NodeState.READY)
            self.commit(
                Create(Node(id, description=description, status=status, volume_report=VolumeReportState.RECEIVED))
            )
        primary = evolve(make_directory("primary"), node_id=W1)
        self.commit(Create(Volume("data", (VolumePrimary(W1, "w1", generation=CURRENT),), directories=(primary,))))
        self._seen = self.journal.newest

    @property
    def volume(self) -> Volume:
        found = self.store.volumes.get_by_name("data")
        assert found is not None
        return found

    def get_node(self, id: NodeId) -> Node:
        found = self.store.node(id)
        assert found is not None
        return found

    def commit(self, *changes: Change) -> None:
        groups, index = set_volume_timestamps((changes,), self.now), Version(self.store.version + 1)
        refusals, events = self.store.apply(groups, index)
        assert not any(refusals)
        self.journal.record(self.store, groups, events, index)

    def update(self, **fields: Any) -> None:
        self.commit(Update(evolve(self.volume, **fields)))

    def report(self, id: NodeId, *directories: VolumeDirectory) -> None:
        self.commit(*apply_directory_report(self.store, self.get_node(id), directories, self.now, self.ids))

    def lose(self, id: NodeId) -> None:
        self.commit(Update(evolve(self.get_node(id), status=NodeStatus(NodeState.DOWN))))
        self.take_events()

    def replicate(self, count: int = 1) -> None:
        """Put a replica on w2, with an interval of one minute."""
        self.report(W2, make_directory("replica", snapshot="snap", snapshot_at=self.now))
        self.update(copies=ReplicationState(ReplicationPolicy(count, 60), (VolumeReplica(W2, "w2", "snap", self.now),)))

    def promote(self, directory: str, *, is_empty: bool = False) -> None:
        self.commit(
            *promote_directory(self.store, self.volume, PromoteDirectory("data", directory, is_empty), self.ids)
        )

    def wait(self, seconds: float) -> None:
        self.now = Instant(self.now + seconds)

    def take_events(self) -> list[str]:
        found, self._seen = self.journal.list_after(self._seen), self.journal.newest
        return [f"{event.action}: {event.text}" for event in found]

    def list_findings(self, *, suggestions: bool = False) -> list[str]:
        return [one.text for one in list_findings(self, "volume") if one.is_suggestion == suggestions]

    def scrape(self) -> dict[str, float]:
        _, *by_kind = collect_condition_metrics([assess_object(self.store, (SubjectType.VOLUME, "data"), self.now)[0]])
        lines = render_metrics(
            [*collect_volume_metrics(self.store, self.now), *by_kind], openmetrics=False
        ).splitlines()
        samples = [line.split('{volume="data"} ') for line in lines if not line.startswith("#")]
        return {name.removeprefix("swarm_volume_"): float(value) for name, value in samples}


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def test_a_healthy_replicated_volume_has_only_metrics(cluster: Cluster) -> None:
    assert cluster.scrape() == {}
    cluster.replicate()
    cluster.report(W2, *(make_directory("replica", snapshot=name) for name in ("snap", "previous")))
    cluster.wait(45)
    assert cluster.take_events() == cluster.list_findings() == cluster.list_findings(suggestions=True) == []
    assert cluster.scrape() == {
        "replicas_desired": 1,
        "replicas_available": 1,
        "replica_age_seconds": 45,
        "replication_interval_seconds": 60,
    }


def test_a_conflict_is_reported_until_a_promotion_ends_it(cluster: Cluster) -> None:
    cluster.report(W2, evolve(make_directory("primary", continue_generation(FIRST, "fork")), written_at=Instant(60)))
    text = "volume data has diverged data on w1 (last write 1970-01-12 13:46:40 UTC) and w2 (last write 1970-01-01 00:01:00 UTC)"
    assert cluster.take_events() == [f"conflict: {text}"]
    (finding,) = cluster.list_findings()
    assert finding.startswith(text) and "swarm volume promote data DIRECTORY" in finding
    assert cluster.scrape() == {"blocked": 1, "conflict": 1}

    cluster.promote("w2")
    assert cluster.take_events() == [
        "promote: w2 becomes the primary directory; it was on w1",
        "resolve: the conflict is resolved; the primary is on w2",
    ]
    assert cluster.list_findings() == [] and cluster.scrape() == {}


def test_a_missing_primary_is_one_finding(cluster: Cluster) -> None:
    cluster.replicate()
    cluster.report(W1)
    (finding,) = cluster.list_findings()
    assert finding.startswith("volume data is missing on w1")
    assert cluster.scrape()["blocked"] == 1 and "conflict" not in cluster.scrape()


def test_following_newer_data_and_setting_old_data_aside_emit_events(cluster: Cluster) -> None:
    cluster.report(W2, make_directory("primary", derive_generation("newer", [CURRENT], ())))
    assert cluster.take_events() == ["follow: generation 3 on w2 supersedes the data on w1"]
    cluster.report(W1, evolve(make_directory("superseded"), set_aside_as="data.lost-1"))
    cluster.update(move_failure=None)
    assert cluster.take_events() == ["set-aside: the previous data on w1 was preserved as volume data.lost-1"]


def test_failover_event_has_its_own_timestamp_and_the_snapshot_age(cluster: Cluster) -> None:
    cluster.replicate()
    cluster.lose(W1)
    cluster.update(copies=evolve(cluster.volume.copies, recovery=VolumeFailover(W2, "snap", successor="next")))
    cluster.wait(180)
    cluster.commit(*apply_failover_report(cluster.store, "snap", W2, cluster.now))
    assert cluster.take_events() == ["failover: w1 is lost; using the copy on w2, 3 minutes old"]
    event = cluster.journal.list_after(START_POSITION)[-1]
    assert (event.subject, event.name, event.at, event.attributes) == ("volume", "data", cluster.now, {"node": "w2"})
    assert list(convert_events([event])) == []


def test_promoting_a_replica_or_an_empty_directory_emits_an_event(cluster: Cluster) -> None:
    cluster.replicate()
    cluster.promote("w2:snap")
    cluster.promote("w3", is_empty=True)
    assert cluster.take_events() == [
        "promote: w2:snap becomes the primary directory; it was on w1",
        "promote: starts empty on w3; it was on w2",
    ]


LAST_PASS = VolumeMove(W1, W2, "ticket", VolumeMovePhase.LAST, is_whole=True, successor="next")


def test_a_completed_move_leaves_data_to_prune(cluster: Cluster) -> None:
    cluster.update(move=LAST_PASS)
    cluster.report(W2, make_directory("incoming", successor="next"))
    cluster.report(W1, make_directory("superseded", size_bytes=2**30, successor="next"))
    assert cluster.list_findings(suggestions=True) == []
    cluster.commit(*plan_move_step(cluster.store, cluster.volume, cluster.now).changes)
    cluster.report(W2, make_directory("primary", continue_generation(CURRENT, "next")))
    assert cluster.take_events() == ["move: moved from w1 to w2"]
    (finding,) = list_findings(cluster, "volume")
    assert (finding.text, finding.remedy) == ("volume data has 1 GiB of obsolete data on w1", "swarm volume prune data")
    assert finding.is_suggestion


def test_aborted_move_is_a_finding_at_first_and_a_suggestion_later(cluster: Cluster) -> None:
    cluster.update(move=LAST_PASS)
    cluster.lose(W2)
    cluster.commit(*plan_move_step(cluster.store, cluster.volume, cluster.now).changes)
    assert cluster.take_events() == ["abort: the move to w2 was aborted: node w2 is down or has left the cluster"]
    assert cluster.list_findings() == [
        "volume data failed to move to w2 0 seconds ago: node w2 is down or has left the cluster"
    ]
    cluster.wait(ABORTED_MOVE_REPORT_S + 1)
    assert cluster.list_findings() == [] and len(cluster.list_findings(suggestions=True)) == 1


def test_a_new_generation_on_the_same_data_is_not_a_promotion(cluster: Cluster) -> None:
    cluster.update(verification=RestoreVerification())
    cluster.commit(Update(reconcile_volume(cluster.store, cluster.volume, cluster.now, cluster.ids)))
    assert cluster.volume.homes[0].generation != CURRENT and cluster.take_events() == []
    cluster.update(move=LAST_PASS)
    cluster.commit(Update(cancel_move(cluster.volume)))
    assert cluster.take_events() == ["abort: the move to w2 was canceled"]


def test_volume_events_do_not_shift_the_positions_of_other_events(cluster: Cluster) -> None:
    cluster.update(move=VolumeMove(W1, W2, "ticket"))
    cluster.commit(Update(cancel_move(cluster.volume)), Create(Network("back", 1, "10.64.0.0/16")))
    assert [(one.subject, one.number) for one in cluster.journal.list_after(START_POSITION)[-2:]] == [
        ("network", 1),
        ("volume", 2),
    ]


def test_a_volume_that_older_managers_can_read_gets_no_timestamp() -> None:
    groups = ((Update(Volume("data", (VolumePrimary(W1, "w1"),))),),)
    assert set_volume_timestamps(groups, START) == groups


def test_missing_replicas_are_a_finding_unless_one_is_being_added(cluster: Cluster) -> None:
    cluster.replicate(count=2)
    assert cluster.list_findings() == ["volume data has 1 of 2 copies on nodes that are up"]
    cluster.update(copies=evolve(cluster.volume.copies, round=ReplicationRound(W1, W3, "ticket")))
    assert cluster.list_findings() == []
    cluster.lose(W2)
    assert cluster.scrape() == {"replicas_desired": 2, "replicas_available": 0, "replication_interval_seconds": 60}


def test_stale_replica_and_abandoned_round_are_findings(cluster: Cluster) -> None:
    cluster.replicate()
    cluster.wait(419)
    assert cluster.list_findings() == []
    cluster.wait(61)
    cluster.update(
        copies=evolve(cluster.volume.copies, failure=ReplicationFailure("the pause took too long", cluster.now))
    )
    assert cluster.list_findings() == [
        "volume data had a failed copy attempt 0 seconds ago: the pause took too long",
        "the newest copy of volume data is 8 minutes old: the pause took too long",
    ]


def test_a_separate_primary_is_a_suggestion(cluster: Cluster) -> None:
    cluster.report(W3, make_directory("primary", start_generation("other")))
    assert cluster.list_findings() == []
    assert cluster.list_findings(suggestions=True) == [
        "volume data has unrelated data of the same name on w3, which no task uses"
    ]
