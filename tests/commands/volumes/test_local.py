"""Tests for `swarm volume inspect`, `ls`, `move`, `promote`, `prune` and `update` against a scripted leader."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from typing import Any

import pytest
import typer
from attrs import evolve, field, frozen

from swarm.commands.backups.restore import RestoreOptions
from swarm.commands.common import progress
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.volumes import directories, local
from swarm.commands.volumes.undo import undo_restore
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, NodeStatus, Service
from swarm.model.reports.losses import PromotionPreview
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec
from swarm.model.states import NodeState
from swarm.model.volumes.local import (
    DataReplacement,
    DirectoryDeletion,
    Volume,
    VolumeMove,
    VolumeMoveFailure,
    VolumePrimary,
)
from swarm.model.volumes.markers import (
    DirectoryRole,
    PromotionSource,
    VolumeDirectory,
    VolumeMarker,
    VolumePromotion,
    start_generation,
)
from swarm.model.volumes.replicas import ReplicationPolicy, ReplicationState, VolumeFailover
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetNode, ListServices, NodeView, ServiceView
from swarm.wire.messages.losses import PreviewPromotion
from swarm.wire.messages.volumes import (
    DirectoryView,
    InspectVolume,
    ListVolumeDirectories,
    ListVolumes,
    MoveVolume,
    PromoteDirectory,
    PruneDirectories,
    SetVolumeReplication,
    VolumeView,
)

Capture = pytest.CaptureFixture[str]

NOW = 1_000_000.0
W1, W2 = NodeId("id1"), NodeId("id2")
PRIMARY = DirectoryView("w1", W1, "w1", "primary", 2, "b", "current", 2048, Instant(NOW - 10))
REPLICA = DirectoryView(
    "w2:snap", W2, "w2", "replica", 2, "b", "included", 1024, Instant(NOW - 310), Instant(NOW - 300)
)
LOST = DirectoryView("w2:data.lost-2026-12-24", W2, "w2", "superseded", 1, "a", "diverged", 512, Instant(NOW - 9000))
MOVE = VolumeMove(W1, W2, "ticket")
FAILURE = VolumeMoveFailure(W2, "no space left on w2", Instant(NOW - 5))


def make_view(node: str = "w1", promotion: VolumePromotion | None = None, **fields: Any) -> VolumeView:
    volume = Volume("data", (VolumePrimary(W1 if node == "w1" else W2, node, promotion=promotion),), **fields)
    return VolumeView(volume, (node,), ("db",), "to w2: copying" if volume.move else "")


def make_node(state: NodeState = NodeState.READY, fenced_at: float = 0) -> NodeView:
    return NodeView(Node(W1, status=NodeStatus(state, since=Instant(1)), fenced_at=Instant(fenced_at)))


@frozen
class Leader(Context):
    """A fake leader that returns the scripted replies for each request type in order, and then repeats the last one."""

    replies: dict[type, list[Any]] = field(factory=dict)
    requests: list[Any] = field(factory=list)

    def ask_or_raise(self, request: Any, timeout_s: float) -> Any:
        self.requests.append(request)
        replies = self.replies[type(request)]
        reply = replies.pop(0) if len(replies) > 1 else replies[0]
        if isinstance(reply, SwarmError):
            raise reply
        return reply

    def list_sent(self, kind: type) -> list[Any]:
        return [request for request in self.requests if isinstance(request, kind)]


def make_leader(replies: dict[type, list[Any]] | None = None, format: str = "table") -> Leader:
    defaults: dict[type, list[Any]] = {
        InspectVolume: [make_view()],
        ListVolumes: [(make_view(),)],
        ListVolumeDirectories: [(PRIMARY, REPLICA, LOST)],
        PromoteDirectory: [make_view("w2")],
        GetNode: [make_node()],
        PreviewPromotion: [SwarmError(ErrorCode.INVALID, "an older leader")],
        ListServices: [()],
    }
    return Leader("", format, replies=defaults | (replies or {}))


def get_exit_code(command: Callable[[], None]) -> object:
    with pytest.raises(SystemExit) as end:
        command()
    return end.value.code


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "sleep_blocking", lambda seconds: None)


def test_inspect_shows_problem_aborted_move_max_age_and_directories(capsys: Capture) -> None:
    view = make_view(move_failure=FAILURE, copies=ReplicationState(ReplicationPolicy(1, max_age_s=600)))
    local.inspect(make_leader({InspectVolume: [evolve(view, problem="why", remedy="how")]}), ["data"], NOW)
    lines = [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]
    assert {
        "Problem: why",
        "Remedy: how",
        "Aborted move: 5 seconds ago: no space left on w2",
        "Max age: 10 min; --on-loss copy never uses a copy older than this",
        "w1 primary 2 current 2 KiB 1970-01-12 13:46:30 UTC",
        "w2:data.lost-2026-12-24 superseded 1 diverged 512 B 1970-01-12 11:16:40 UTC",
    } <= set(lines)
    assert not [line for line in lines if "Moving" in line], "scripts take that word for a move in progress"


def test_inspect_adds_directories_to_json(capsys: Capture) -> None:
    local.inspect(make_leader(format="json"), ["data"], NOW)
    (document,) = json.loads(capsys.readouterr().out)
    assert document["volume"]["name"] == "data"
    assert [one["id"] for one in document["directories"]] == [PRIMARY.id, REPLICA.id, LOST.id]


@pytest.mark.parametrize(("code", "warns"), [(ErrorCode.INVALID, False), (ErrorCode.TIMEOUT, True)])
def test_inspect_works_without_the_list_of_directories(code: ErrorCode, warns: bool, capsys: Capture) -> None:
    local.inspect(make_leader({ListVolumeDirectories: [SwarmError(code, "no")]}), ["data"], NOW)
    out, err = capsys.readouterr()
    assert "w1" in out and "Directories" not in out
    assert bool(err) == warns


def test_ls_marks_a_blocked_volume(capsys: Capture) -> None:
    local.list_volumes(make_leader({ListVolumes: [(make_view(), evolve(make_view(), problem="why"))]}), False, NOW)
    out, err = capsys.readouterr()
    assert ["w1 (blocked)" in line for line in out.splitlines()] == [False, False, True]
    assert "swarm volume inspect data" in err


@pytest.mark.parametrize(
    ("after", "reason"),
    [
        (make_view(move_failure=FAILURE), "was aborted: no space left on w2"),
        (make_view(move_failure=FAILURE, move=MOVE), "was aborted: no space left on w2"),
        (make_view(), "ended before the data arrived"),
        (make_view(move=evolve(MOVE, target=NodeId("id3"))), "was superseded by another move"),
    ],
)
def test_move_fails_unless_the_data_arrives(after: VolumeView, reason: str, capsys: Capture) -> None:
    leader = make_leader({MoveVolume: [make_view(move=MOVE)], InspectVolume: [make_view(move=MOVE), after]})
    assert get_exit_code(lambda: local.move(leader, "data", "w2", WaitOptions())) == 1
    out, err = capsys.readouterr()
    assert not out and f"the move of data to w2 {reason}" in err


@pytest.mark.parametrize(
    "started",
    [
        make_view(move=MOVE, move_failure=FAILURE),
        make_view(copies=ReplicationState(recovery=VolumeFailover(W2, "snap"))),
    ],
)
def test_move_waits_until_the_target_is_the_primary(started: VolumeView, capsys: Capture) -> None:
    steps = [started, make_view("w2", VolumePromotion(PromotionSource.DIRECTORY)), make_view("w2")]
    leader = make_leader({MoveVolume: [started], InspectVolume: steps})
    local.move(leader, "data", "w2", WaitOptions())
    assert capsys.readouterr().out == "data is on w2\n"
    assert len(leader.list_sent(InspectVolume)) == 3


@pytest.mark.parametrize("restarts", [True, False])
def test_move_waits_briefly_for_the_service_to_run_again(restarts, capsys, monkeypatch):
    monkeypatch.setattr(local, "RESTART_TIMEOUT_S", 60 if restarts else 0)
    service = Service("id", ServiceSpec("db", TaskSpec(ContainerSpec("pg"))))
    counts = [(ServiceView(service, running, 1),) for running in (1, 0, 0, int(restarts))]
    leader = make_leader({MoveVolume: [make_view(move=MOVE)], InspectVolume: [make_view("w2")], ListServices: counts})
    local.move(leader, "data", "w2", WaitOptions())
    assert ("db is still starting" in capsys.readouterr().err) != restarts
    assert len(leader.list_sent(ListServices)) == (4 if restarts else 2)


def test_move_to_the_current_node_succeeds_despite_an_earlier_failure(capsys: Capture) -> None:
    local.move(make_leader({MoveVolume: [make_view(move_failure=FAILURE)]}), "data", "w1", WaitOptions())
    assert capsys.readouterr().out == "data is on w1\n"


def promote(leader: Leader, target: str = REPLICA.id, wait: WaitOptions | None = None, **options: bool) -> None:
    flags = {"is_empty": False, "is_confirmed": True} | options
    directories.promote(leader, "data", target, wait or WaitOptions(), NOW, **flags)


def test_promote_shows_the_loss_sends_the_token_and_waits(capsys: Capture) -> None:
    replica = VolumeDirectory("wal", VolumeMarker(DirectoryRole.REPLICA, snapshot="snap"), node_id=W2)
    companion = VolumeView(Volume("wal", directories=(replica,)), services=("archiver",))
    unrelated = VolumeView(Volume("other", directories=(evolve(replica, node_id=W1),)), services=("web",))
    pending = make_view("w2", VolumePromotion(PromotionSource.DIRECTORY))
    leader = make_leader(
        {ListVolumes: [(companion, unrelated)], InspectVolume: [make_view(), pending, make_view("w2")]}
    )
    promote(leader)
    out, err = capsys.readouterr()
    assert out == "data is on w2\n"
    assert "  w1 (primary, 2 KiB, last write 1970-01-12 13:46:30 UTC, 10 seconds ago)\n" in err
    assert LOST.id not in err, "it is older than the replica"
    assert "data.lost-DATE" in err and "same moment: wal." in err and "restart: archiver, db." in err
    assert "waiting for" in err
    assert leader.list_sent(PromoteDirectory) == [PromoteDirectory("data", REPLICA.id, token="b")]


def test_promote_empty_names_all_data_as_lost(capsys: Capture) -> None:
    leader = make_leader()
    promote(leader, "w2", is_empty=True)
    err = capsys.readouterr().err
    assert "EMPTY on w2" in err and all(f"  {one.id} (" in err for one in (PRIMARY, REPLICA, LOST))
    assert leader.list_sent(PromoteDirectory) == [PromoteDirectory("data", "w2", is_empty=True)]


@pytest.mark.parametrize(
    ("node", "warns"),
    [
        (make_node(), False),
        (make_node(NodeState.DOWN), True),
        (make_node(NodeState.DOWN, fenced_at=2), False),
        (SwarmError(ErrorCode.NOT_FOUND, "removed"), False),
    ],
)
def test_promote_warns_if_the_old_primary_may_still_run(node: object, warns: bool, capsys: Capture) -> None:
    promote(make_leader({GetNode: [node]}))
    assert (f"swarm node fence {W1}" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(("is_terminal", "code"), [(False, 2), (True, 1)])
def test_nothing_changes_without_confirmation(is_terminal: bool, code: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys.stdin, "isatty", lambda: is_terminal)
    monkeypatch.setattr(typer, "confirm", lambda *_, **__: False)
    leader = make_leader({PruneDirectories: [(LOST,)]})
    assert get_exit_code(lambda: promote(leader, is_confirmed=False)) == code
    assert get_exit_code(lambda: directories.prune(leader, "data", (), WaitOptions(), is_confirmed=False)) == code
    assert leader.list_sent(PromoteDirectory) == []
    assert leader.list_sent(PruneDirectories) == [PruneDirectories("data", is_dry_run=True)]


def test_undo_promotes_the_replaced_data_with_its_group() -> None:
    marker, group = VolumeMarker(DirectoryRole.SUPERSEDED, start_generation("a")), {"logs": "w2:logs.lost-2026-12-24"}
    old = VolumeDirectory("data", marker, "data.lost-2026-12-24", node_id=W2)
    view = make_view(directories=(old,), replacements=(DataReplacement("id", "a", is_restore=True),))
    leader = make_leader({InspectVolume: [view], PreviewPromotion: [PromotionPreview(group)]})
    arguments = "data", RestoreOptions(is_confirmed=True), WaitOptions(), NOW
    undo_restore(leader, *arguments)
    assert leader.list_sent(PromoteDirectory) == [PromoteDirectory("data", LOST.id, token="a", companions=group)]
    assert get_exit_code(lambda: undo_restore(make_leader(), *arguments)) == 1


def test_script_may_promote_each_volume_of_a_group_in_turn() -> None:
    view = make_view(replacements=(DataReplacement("id", promoted_with_group=LOST.id),))
    leader = make_leader({InspectVolume: [view], ListVolumeDirectories: [(PRIMARY,)]})
    promote(leader, LOST.id)
    assert leader.list_sent(PromoteDirectory) == []


def test_promote_lists_the_choices_for_an_unknown_directory(capsys: Capture) -> None:
    assert get_exit_code(lambda: promote(make_leader(), "w2")) == 1
    assert f"choose one of w1, w2:snap, {LOST.id}" in capsys.readouterr().err


@pytest.mark.parametrize(("error", "code"), [("read-only file system", 1), ("", 3)])
def test_promote_reports_a_refusal_or_a_timeout(error: str, code: int, capsys: Capture) -> None:
    leader = make_leader({InspectVolume: [make_view("w2", VolumePromotion(PromotionSource.DIRECTORY, error=error))]})
    assert get_exit_code(lambda: promote(leader, wait=WaitOptions(timeout_s=0.01))) == code
    assert (error or "has not finished after") in capsys.readouterr().err


def test_prune_previews_and_waits_until_the_directory_is_gone(capsys: Capture) -> None:
    deleting = make_view(deletions=(DirectoryDeletion(W2, "data.lost-2026-12-24", "a"),))
    replies: dict[type, list[Any]] = {
        PruneDirectories: [(evolve(LOST, size_bytes=None),)],
        InspectVolume: [deleting, make_view()],
        ListVolumeDirectories: [(PRIMARY, LOST), (PRIMARY,)],
    }
    directories.prune(make_leader(replies), "data", [LOST.id], WaitOptions(), is_confirmed=True)
    out, err = capsys.readouterr()
    assert out == f"deleted {LOST.id}\n"
    assert "frees up to 512 B" in err and "exists nowhere else" in err and "waiting for w2" in err


def test_prune_without_names_never_forces_and_reports_a_refusal(capsys: Capture) -> None:
    refused = evolve(LOST, deletion="it was written to")
    leader = make_leader({PruneDirectories: [(LOST,)], ListVolumeDirectories: [(refused,)]})
    assert get_exit_code(lambda: directories.prune(leader, "data", (), WaitOptions(), is_confirmed=True)) == 1
    assert f"{LOST.id} was not deleted: it was written to" in capsys.readouterr().err
    assert leader.list_sent(PruneDirectories)[-1] == PruneDirectories("data")


def test_prune_with_nothing_to_delete_does_not_ask(capsys: Capture) -> None:
    directories.prune(make_leader({PruneDirectories: [()]}), "data", (), WaitOptions(), is_confirmed=False)
    assert capsys.readouterr().out == "volume data has nothing to prune\n"


@pytest.mark.parametrize(("typed", "sent"), [("2h", 7200), ("0", 0)])
def test_update_sends_the_max_age(typed: str, sent: float) -> None:
    leader = make_leader(
        {SetVolumeReplication: [make_view(copies=ReplicationState(ReplicationPolicy(1, max_age_s=sent or None)))]}
    )
    local.update(leader, "data", local.VolumeOptions(copy_max_age=typed))
    assert leader.requests == [SetVolumeReplication("data", max_age_s=sent)]


def test_update_fails_if_an_older_leader_ignores_the_max_age() -> None:
    leader = make_leader({SetVolumeReplication: [make_view(copies=ReplicationState(ReplicationPolicy(1)))]})
    assert get_exit_code(lambda: local.update(leader, "data", local.VolumeOptions(copy_max_age="2h"))) == 1
