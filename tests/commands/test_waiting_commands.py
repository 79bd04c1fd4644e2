"""Gives every waiting command a daemon restart, a lasting outage, a timeout and Ctrl-C, in virtual time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from copy import deepcopy
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import click
import pytest
from attrs import evolve
from typer.main import get_command

from swarm.classes import frozen
from swarm.cli import app
from swarm.commands.cluster import rebalance
from swarm.commands.common import progress
from swarm.commands.common.context import ExitCode
from swarm.commands.local import stopping
from swarm.commands.services.waiting import wait_for_service
from swarm.commands.stacks import stack
from swarm.model.backups.operations import BackupOperation, OperationPhase
from swarm.model.backups.recovery import RecoveryItem, RecoveryState, RecoveryStatus
from swarm.model.cron.runs import JobRun, RunState
from swarm.model.objects import ReasonCode, Task, TaskReason
from swarm.model.reports.progress import DrainProgress, ServiceProgress
from swarm.model.reports.releases import ReleaseProgress
from swarm.model.reports.routes import RouteProgress
from swarm.model.stacks import Release, ReleaseResult
from swarm.model.states import TaskState
from swarm.model.volumes.local import DirectoryDeletion, Volume, VolumePrimary
from swarm.model.volumes.markers import VolumePromotion
from swarm.model.volumes.replicas import ReplicationState
from swarm.plan.cluster_events import ClusterEvent, EventSubject
from swarm.plan.drills import DrillReport
from swarm.runtime.errors import AskTimeout
from swarm.wire import client
from swarm.wire.messages.certificates import CertificateView
from swarm.wire.messages.images import ImageView
from swarm.wire.messages.roots import RootView
from swarm.wire.messages.volumes import ListVolumeDirectories
from tests.released.sample_daemon import NAME, SampleDaemon
from tests.released.test_json_keys import VALUES, local_samples  # noqa: F401

RESTART_S = 5.0
OUTAGE_S = 300.0
READS = ("Get", "List", "Inspect", "Watch", "Follow")
WAIT_FOR_MOVE = rebalance._wait_for_move
CONVERGED = ServiceProgress(NAME, "replicated", 1, 1, converged=True)


@frozen
class Wait:
    """A command's wait. `pending` and `done` override the fields of the daemon's sample replies."""

    request: str
    """The request that the command sends for as long as it waits."""
    words: str
    """What the command must say that it is waiting for."""
    pending: dict[Any, Any]
    done: dict[Any, Any]
    after: str = ""
    """The request that starts the operation, if the command also sends `request` before that."""


def override(sample: object, **changes: object) -> dict[Any, Any]:
    return {type(sample): evolve(sample, **changes)}


SETTLED = override(CONVERGED) | override(RouteProgress())
SERVICE = Wait("WatchService", "0 of 1 running", override(CONVERGED, converged=False, text="0 of 1 running"), {})
REMOVAL = evolve(SERVICE, done=override(CONVERGED, removed=True))
RELEASE = Wait(
    "WatchRelease",
    "pulling images",
    override(ReleaseProgress(Release(NAME, 1), text="pulling images", has_started=True)),
    override(ReleaseProgress(Release(NAME, 1, result=ReleaseResult.SUCCEEDED))),
)
BACKUP = Wait(
    "FollowBackupOperation",
    "waiting to start",
    {(BackupOperation, "phase"): OperationPhase.QUEUED, (BackupOperation, "error"): ""},
    {},
)
PROMOTED = {(VolumePrimary, "promotion"): None}
PROMOTION = Wait("InspectVolume", "to mark the new primary", {(VolumePromotion, "error"): ""}, PROMOTED)
PUSH = Wait("ListImages", "on 0 of 1 node; waiting for x", {(ImageView, "nodes"): (), (ImageView, "trouble"): ()}, {})
WAITS = {
    "backup-target backup x": BACKUP,
    "backup-target check x": BACKUP,
    "backup-target forget x --damaged --yes": BACKUP,
    "backup-target prune x": BACKUP,
    "backup-target scan x": BACKUP,
    "ca rotate": Wait("WatchRoot", "nodes have moved", {}, {(RootView, "rotation"): None}),
    "cert renew x": Wait(
        "ListCertificates",
        "ordering a certificate",
        {(CertificateView, "is_ordering"): True},
        {(CertificateView, "failing_since"): 0},
    ),
    "config update x file": SERVICE,
    "drill worker --yes": Wait("GetDrill", "is frozen", {(DrillReport, "is_over"): False}, {}),
    "image push x": PUSH,
    "image receive": PUSH,
    "node drain x": Wait("WatchDrain", "1 task still", {}, {(DrainProgress, "converged"): True}),
    "rebalance": Wait(
        "GetTask",
        "replacement",
        {(Task, "desired"): TaskState.RUNNING, (TaskReason, "code"): ReasonCode.SURPLUS},
        {(Task, "desired"): TaskState.SHUTDOWN},
    ),
    "recover /backups --state-dir x": Wait(
        "GetRecoveryStatus",
        "volume x: restoring",
        override(RecoveryStatus((RecoveryItem("volume", NAME, RecoveryState.RESTORING),))),
        {},
    ),
    "secret update x file": SERVICE,
    "stack deploy new -f compose.yaml --resolve-image never": RELEASE,
    "stack rm x": REMOVAL,
    "stack rollback x": RELEASE,
    "svc create --name x -- true": SERVICE,
    "svc create --name routed -- true": Wait("WatchRoutes", "the proxy", override(RouteProgress("the proxy")), {}),
    "svc restart x": SERVICE,
    "svc rm x": REMOVAL,
    "svc rollback x": SERVICE,
    "svc run x": Wait(
        "FollowEvents",
        "run 1 of x is waiting",
        {},
        {(JobRun, "state"): RunState.COMPLETED, (ClusterEvent, "subject"): EventSubject.JOB},
    ),
    "svc scale x=2": SERVICE,
    "svc update x --label-add a=b": SERVICE,
    "volume backup x": BACKUP,
    "volume import x file": PROMOTION,
    "volume move x x": Wait(
        "InspectVolume", "x is moving", {}, {(Volume, "move"): None, (ReplicationState, "recovery"): None, **PROMOTED}
    ),
    "volume promote x x --empty --yes": evolve(PROMOTION, after="PromoteDirectory"),
    "volume prune x --yes": Wait(
        "InspectVolume",
        "to delete the directories",
        {(DirectoryDeletion, "error"): ""},
        {ListVolumeDirectories: [()]},
        "PruneDirectories",
    ),
    "volume restore x --yes": BACKUP,
    "volume verify x": BACKUP,
}
WITHOUT_TIMEOUT = ("drill", "recover")


class Daemon(SampleDaemon):
    """A fake daemon and clock. `event` happens once the command has seen its operation pending."""

    def __init__(self, line: str, event: str) -> None:
        values = {key: value for start in VALUES if line.startswith(start) for key, value in VALUES[start].items()}
        super().__init__(0, values | SETTLED)
        self._wait, self._event = WAITS[line], event
        self._done = self._values | deepcopy(self._wait.done)
        self._values |= self._wait.pending
        self._is_waiting = False
        self._down_until_s = self.now_s = 0.0
        self.changes: Counter[str] = Counter()

    def make_sample(self, type_: Any) -> Any:
        return self._values[type_] if type_ in self._values else super().make_sample(type_)

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds
        assert self.now_s < 2 * OUTAGE_S, "the command waits forever"
        if not self._is_waiting or self._event in ("timeout", "over"):
            return
        event, self._event = self._event, "over"
        if event == "interrupt":
            raise KeyboardInterrupt
        self._values = self._done
        self._down_until_s = self.now_s + {"nothing": 0, "restart": RESTART_S, "outage": OUTAGE_S}[event]

    def ask(self, request: object, **_: object) -> Any:
        if self.now_s < self._down_until_s:
            raise client.NoDaemon("swarm.sock", "the daemon is no longer running")
        name = type(request).__name__
        if not name.startswith(READS):
            self.changes[name] += 1
        self._is_waiting |= name == self._wait.request and self._wait.after in ("", *self.changes)
        return super().ask(request)

    def stream(self, request: object, timeout_s: float | None = None, **_: object) -> Iterator[Any]:
        opened_s = self.now_s
        yield self.ask(request)
        while type(request).__name__ == self._wait.request:
            self.sleep(1)
            if timeout_s is not None and self.now_s >= opened_s + timeout_s:
                raise AskTimeout("the stream timed out")
            yield self.ask(request)


@pytest.fixture
def run(local_samples, monkeypatch, capsys):  # noqa: F811
    monkeypatch.setattr(rebalance, "_wait_for_move", WAIT_FOR_MOVE)
    monkeypatch.setattr(stack, "wait_for_service", wait_for_service)

    def run(line: str, event: str, flags: str = "") -> SimpleNamespace:
        daemon = Daemon(line, event)
        monkeypatch.setattr(client, "LocalClient", lambda _: daemon)
        monkeypatch.setattr(progress, "sleep_blocking", daemon.sleep)
        monkeypatch.setattr(progress, "monotonic_seconds", lambda: daemon.now_s)
        options, separator, program = line.partition(" -- ")
        try:
            code = get_command(app).main(f"{options} {flags}{separator}{program}".split(), standalone_mode=False)
        except SystemExit as end:
            code = end.code
        out, err = capsys.readouterr()
        return SimpleNamespace(code=code or 0, out=out, err=err, changes=daemon.changes, took_s=daemon.now_s)

    return run


CODES = {
    "restart": ExitCode.DONE,
    "outage": ExitCode.UNREACHABLE,
    "timeout": ExitCode.NOT_CONVERGED,
    "interrupt": ExitCode.NOT_CONVERGED,
}


@pytest.mark.parametrize(
    ("line", "event"),
    [
        (line, event)
        for line in WAITS
        for event in CODES
        if not (event == "timeout" and line.startswith(WITHOUT_TIMEOUT)) and (line, event) != ("svc run x", "outage")
    ],
)
def test_wait_says_what_it_waits_for_and_repeats_no_change(line, event, run):
    result = run(line, event, "--timeout 3s" if event == "timeout" else "")
    assert result.code == CODES[event], result.err
    assert WAITS[line].words in result.err
    if event == "restart":
        undisturbed = run(line, "nothing")
        assert result.took_s >= RESTART_S
        assert (result.changes, result.out) == (undisturbed.changes, undisturbed.out)
    elif event == "timeout":
        assert result.took_s == pytest.approx(3, abs=0.5)
        assert WAITS[line].words in result.err.partition("error: ")[2]
    elif event == "interrupt":
        assert "no longer waiting" in result.err and "error: " not in result.err


def test_job_run_reports_its_result_after_an_outage_of_any_length(run):
    result = run("svc run x", "outage")
    assert (result.code, result.changes) == (ExitCode.DONE, {"StartJobRun": 1})
    assert result.took_s >= OUTAGE_S


@pytest.mark.parametrize("line", ["svc rm x", "svc run x", "volume move x x"])
def test_timeout_also_ends_a_wait_during_an_outage(line, run):
    result = run(line, "outage", "--timeout 3s")
    assert (result.code, result.took_s) == (ExitCode.NOT_CONVERGED, 3)
    assert "the daemon is no longer running" in result.err


def test_interrupted_stop_does_not_claim_that_it_continues(monkeypatch):
    monkeypatch.setattr(stopping, "_is_running", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        stopping._wait_for_exit("swarm.sock", 123)


def test_rebalance_cancels_its_move_after_a_timeout_but_not_after_ctrl_c(run):
    assert run("rebalance", "timeout", "--timeout 3s").changes == {"StartTaskMove": 1, "CancelTaskMove": 1}
    assert run("rebalance", "interrupt").changes == {"StartTaskMove": 1}


@pytest.mark.parametrize("line", [line for line in WAITS if not line.startswith(("drill", "stack rm"))])
def test_detached_command_does_not_wait_or_says_why_it_must(line, run):
    result = run(line, "nothing", "-d")
    assert result.code == ExitCode.DONE, result.err
    assert bool(result.took_s) == ("--detach has no effect" in result.err) == (line == "rebalance")


def test_push_resumes_the_transfers_that_a_restart_has_ended(run, monkeypatch):
    monkeypatch.setitem(WAITS, "image push x", evolve(PUSH, done=PUSH.pending))
    assert run("image push x", "restart", "--timeout 9s").changes == {"SpreadImage": 2}


def iter_commands(group: click.Group, prefix: str = "") -> Iterator[tuple[str, set[str]]]:
    """Yield the name and flags of each command that is not a hidden alias."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if command.hidden:
            continue
        if isinstance(command, click.Group):
            yield from iter_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, {flag for parameter in command.params for flag in parameter.opts}


def test_every_command_with_a_timeout_is_covered_and_can_detach():
    waiting = {name: flags for name, flags in iter_commands(get_command(app)) if "--timeout" in flags}
    # An import cannot detach, because the command itself undoes it. tests/sim/test_compose_import.py interrupts it.
    del waiting["import compose"]
    del waiting["node reboot"]  # The client drives it too. tests/commands/servers/test_reboot.py interrupts it.
    del waiting["node fence"]  # It waits only with --restore. tests/sim/test_fence_restores.py interrupts that.
    assert not [name for name in waiting if not any(line.startswith(name) for line in WAITS)]
    assert not [name for name, flags in waiting.items() if not {"-d", "--detach"} <= flags]
