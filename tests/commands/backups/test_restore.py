"""Tests `swarm volume restore` against a scripted leader."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

import pytest
import typer
from attrs import evolve, frozen

from swarm.commands.backups import restore
from swarm.commands.backups.restore import RestoreOptions
from swarm.commands.common.context import ExitCode
from swarm.commands.common.progress import WaitOptions
from swarm.model.backups.operations import BackupOperation, OperationKind, OperationPhase
from swarm.model.ids import Instant
from swarm.plan.volumes.swap import ReplacedVolume, SwapPreview
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.backup_jobs import FollowBackupOperation, JobProgress, OperationStatus
from swarm.wire.messages.volume_restores import (
    CancelRestore,
    ConfirmRestore,
    InspectRestore,
    RestoreView,
    RestoreVolume,
)
from tests.commands.volumes.test_local import NOW, Capture, Leader

OPERATION = BackupOperation(
    "op", OperationKind.RESTORE_VOLUMES, "offsite/x", snapshot="1a2b3c4d", destinations=("data",), size_bytes=2048
)
PREVIEW = SwapPreview("w1", (ReplacedVolume("data", "w1"),), ("db",))
VIEW = RestoreView(OPERATION, "offsite", ("data",), Instant(NOW - 3600), PREVIEW)
YES = RestoreOptions(is_confirmed=True)


def make_status(phase: OperationPhase, error: str = "") -> OperationStatus:
    return OperationStatus(evolve(OPERATION, phase=phase, error=error), "w1", JobProgress("downloading", 1024, 2048))


RUNNING, DOWNLOADED, DONE = map(make_status, (OperationPhase.RUNNING, OperationPhase.DOWNLOADED, OperationPhase.DONE))


@frozen
class StreamingLeader(Leader):
    """A scripted leader whose streams continue where the previous one stopped."""

    def stream(self, request: Any, **options: Any) -> Iterator[Any]:
        items = self.replies[type(request)]
        while items:
            if isinstance(item := items.pop(0), BaseException):
                raise item
            yield item


def make_leader(*statuses: Any, is_confirmed: bool = False) -> StreamingLeader:
    replies = {
        RestoreVolume: [evolve(VIEW, operation=evolve(OPERATION, is_confirmed=is_confirmed))],
        InspectRestore: [evolve(VIEW, set_aside=("data.lost-2026-12-24",))],
        ConfirmRestore: [None],
        CancelRestore: [(OPERATION,)],
        FollowBackupOperation: list(statuses),
    }
    return StreamingLeader("socket", replies=replies)


def run(leader: Leader, options: RestoreOptions | None = None, **wait: Any) -> int:
    try:
        restore.restore(leader, "data", options or RestoreOptions(), WaitOptions(**wait), NOW)
    except SystemExit as end:
        return int(end.code or 0)
    return 0


def answer(monkeypatch: pytest.MonkeyPatch, reply: bool | BaseException) -> None:
    def confirm(question: str, err: bool) -> bool:
        if isinstance(reply, BaseException):
            raise reply
        return reply

    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", confirm)


def test_restore_downloads_then_asks_then_swaps(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    answer(monkeypatch, True)
    leader = make_leader(RUNNING, DOWNLOADED, DOWNLOADED, make_status(OperationPhase.SWAPPING), DONE)
    assert run(leader) == 0
    assert leader.list_sent(ConfirmRestore) == [ConfirmRestore("data", "op")] and not leader.list_sent(CancelRestore)
    out, err = capsys.readouterr()
    assert err.index("downloading on w1, 1 KiB of 2 KiB (50%)") < err.index("These services restart: db.")
    assert out.splitlines() == [
        "restored data on w1 from backup 1a2b3c4d",
        "the replaced data is kept on w1 as data.lost-2026-12-24",
    ]


def test_restore_into_a_new_volume_does_not_claim_to_stop_tasks(capsys: Capture) -> None:
    leader = make_leader(RUNNING, make_status(OperationPhase.SWAPPING), DONE, is_confirmed=True)
    assert run(leader, RestoreOptions(new_name="check")) == 0
    err = capsys.readouterr().err
    assert "creating the new volume" in err and "stopping" not in err and "replacing" not in err


@pytest.mark.parametrize(
    ("last", "reply"),
    [(DOWNLOADED, False), (DOWNLOADED, typer.Abort()), (KeyboardInterrupt(), True), (TimeoutError(), True)],
    ids=["no", "Ctrl-C at the prompt", "Ctrl-C in the download", "timeout"],
)
def test_any_end_before_the_confirmation_cancels(last: Any, reply: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    answer(monkeypatch, reply)
    leader = make_leader(RUNNING, last)
    assert run(leader, timeout_s=60) != 0
    assert leader.list_sent(CancelRestore) == [CancelRestore("data", "op")] and not leader.list_sent(ConfirmRestore)


def test_failed_cancellation_says_how_to_repeat_it(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    answer(monkeypatch, False)
    leader = make_leader(DOWNLOADED)
    leader.replies[CancelRestore] = [SwarmError(ErrorCode.UNAVAILABLE, "no leader")]
    assert run(leader) == ExitCode.FAILED
    assert "swarm volume restore data --cancel" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "is_detached", "error"),
    [
        (RestoreOptions(), False, "no terminal"),
        (RestoreOptions(), True, "--detach cannot prompt"),
        (evolve(YES, new_name=""), False, "--as is empty"),
        (evolve(YES, at="3h", snapshot="x"), False, "cannot be used together"),
        (evolve(YES, at="yesterday"), False, "--at"),
    ],
)
def test_usage_error_precedes_the_download(
    options: RestoreOptions, is_detached: bool, error: str, capsys: Capture
) -> None:
    leader = make_leader()
    assert run(leader, options, detach=is_detached) == ExitCode.USAGE
    assert leader.requests == [] and error in capsys.readouterr().err


@pytest.mark.parametrize("text", ["1970-01-01 02:00:00 UTC", "1970-01-01 03:00+01:00"])
def test_time_may_have_a_zone(text: str) -> None:
    leader = make_leader(is_confirmed=True)
    assert run(leader, RestoreOptions(at=text, new_name="check"), detach=True) == 0
    assert leader.requests == [RestoreVolume("data", Instant(7200), new_name="check")]


@pytest.mark.parametrize(
    ("last", "code", "text"),
    [
        (make_status(OperationPhase.FAILED, "offsite says: no"), ExitCode.FAILED, "failed: offsite says: no"),
        (make_status(OperationPhase.SWAPPING, "used by psql"), ExitCode.FAILED, "is stuck: used by psql"),
        (KeyboardInterrupt(), ExitCode.NOT_CONVERGED, "the restore of data continues"),
        (RUNNING, ExitCode.FAILED, "canceled before it finished"),
    ],
)
def test_confirmed_restore_reports_why_the_wait_ended(last: Any, code: int, text: str, capsys: Capture) -> None:
    leader = make_leader(RUNNING, last, is_confirmed=True)
    assert run(leader, YES) == code
    assert text in capsys.readouterr().err and not leader.list_sent(CancelRestore)


def test_preview_warns_of_an_unfenced_node(capsys: Capture) -> None:
    preview = SwapPreview("w2", (ReplacedVolume("data", "w1", True, True), ReplacedVolume("logs")), (), ("cache",))
    leader = make_leader()
    leader.replies[RestoreVolume] = [evolve(VIEW, operation=evolve(OPERATION, is_confirmed=True), preview=preview)]
    assert run(leader, YES, detach=True) == 0
    err = capsys.readouterr().err
    assert "swarm node fence w1" in err and "logs will be created on w2" in err and "current data: cache" in err


def test_cancel_takes_no_other_options(capsys: Capture) -> None:
    with pytest.raises(SystemExit):
        restore.cancel(make_leader(), "data", RestoreOptions(new_name="check"))
    restore.cancel(make_leader(), "data", RestoreOptions())
    assert capsys.readouterr().out == "canceled the restore of data\n"
