"""Tests the events of backup operations and targets."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from attrs import evolve

from swarm.docker_api.event_json import convert_events
from swarm.model.audit import AuditRecord
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.backups.repositories import BackupRepository
from swarm.model.backups.targets import BackupTarget, TargetConnection
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Instant
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.plan.backups.events import may_see_backup_event
from swarm.plan.cluster_events import ClusterEvent, add_audited_events, build_events

NOW = Instant(500.0)
VOLUMES = BackupRepository("offsite", "volumes/shop", ("shop_db", "shop_wal"))
CLUSTER = BackupRepository("offsite", "cluster")
TARGET = BackupTarget("offsite", TargetConnection("s3:https://s3.test/b", {"KEY": "canary"}), "canary")


def finish(kind: OperationKind, repository: BackupRepository = VOLUMES, **fields: Any) -> list[ClusterEvent]:
    """Return the events of an operation's whole life, including a later update and its removal."""
    store = Store()
    store.load([VOLUMES, CLUSTER])
    queued = BackupOperation("op", kind, repository.id)
    phase = OperationPhase.FAILED if "error" in fields else OperationPhase.DONE
    ended = evolve(queued, phase=phase, finished_at=NOW, snapshot="1a2b3c4d", **fields)
    states = [None, queued, evolve(queued, phase=OperationPhase.RUNNING), ended, ended, None]
    changes = [Event(Kind.BACKUP_OPERATION, *pair) for pair in pairwise(states)]
    return list(build_events(store, changes, Instant(1.0)))


@pytest.mark.parametrize(
    ("kind", "actions"),
    [
        (OperationKind.BACK_UP_VOLUMES, ["complete", "fail"]),
        (OperationKind.RESTORE_VOLUMES, ["restore", "restore-fail"]),
        (OperationKind.CHECK, ["check", "check-fail"]),
        (OperationKind.PRUNE, ["maintenance-fail"]),
    ],
)
def test_operation_has_one_event_when_it_ends(kind: OperationKind, actions: list[str]) -> None:
    events = [*finish(kind), *finish(kind, error="Access Denied")]
    assert [event.action for event in events] == actions
    assert {(event.subject, event.name, event.at, event.by) for event in events} == {
        ("backup", "shop_db", NOW, "managers")
    }
    assert events[-1].text == "target offsite: Access Denied"
    assert list(convert_events(events)) == []
    assert [event.text for event in finish(kind, error="offsite says: no")] == ["offsite says: no"]


@pytest.mark.parametrize("kind", OperationKind)
def test_every_kind_of_operation_reports_its_failure(kind: OperationKind) -> None:
    assert len(finish(kind, error="no")) == 1


def test_event_names_what_was_saved_or_restored() -> None:
    (saved,) = finish(OperationKind.BACK_UP_CLUSTER, CLUSTER)
    assert (saved.name, saved.text) == ("offsite/cluster", "saved the cluster state as backup 1a2b3c4d in offsite")
    (restored,) = finish(OperationKind.RESTORE_VOLUMES, destinations=("a", "b"))
    assert restored.text == "restored a, b from backup 1a2b3c4d in offsite"


def test_deployer_sees_only_events_of_own_volumes() -> None:
    events = [
        *finish(OperationKind.BACK_UP_VOLUMES),
        *finish(OperationKind.RESTORE_VOLUMES, destinations=("blog_db", "blog_wal")),
        *finish(OperationKind.BACK_UP_CLUSTER, CLUSTER),
    ]
    users = [User("ann", UserRole.DEPLOYER, ("shop",)), User("bob", UserRole.DEPLOYER, ("blog",))]
    assert [
        [may_see_backup_event(user, event.attributes) for event in events]
        for user in (*users, User("root", UserRole.ADMIN))
    ] == [[True, False, False], [False, False, False], [True, True, True]]


def test_target_events_name_changed_settings_but_no_values() -> None:
    rotated = evolve(TARGET, connection=evolve(TARGET.connection, environment={"KEY": "canary2"}), is_read_only=True)
    pairs = [(None, TARGET), (TARGET, TARGET), (TARGET, rotated), (rotated, None)]
    events = build_events(Store(), [Event(Kind.BACKUP_TARGET, *pair) for pair in pairs], Instant(1.0))
    audited = list(add_audited_events(events, AuditRecord(NOW, "", "", "backup-target.update", user="ann")))
    assert [(event.action, event.text) for event in audited] == [
        ("create", ""),
        ("update", "credentials, read-only"),
        ("remove", ""),
    ]
    assert {(event.subject, event.at, event.by) for event in audited} == {("backup-target", NOW, "ann")}
    assert "canary" not in repr(audited)
