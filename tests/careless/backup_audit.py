"""Reads what a cluster tells its user about the volume's backups, and restores whatever it lists as healthy."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable
from itertools import count
from typing import Any

from attrs import frozen

from tests.careless.backup_ledger import BackupLedger
from tests.careless.backup_site import VOLUME, Cluster, Site
from tests.careless.sequence import RECOVERY_S, Output

PATIENCE = f"--timeout={RECOVERY_S}s"
DAY_S = 86400
HEALTHY_AGE_S_MAX = 2 * DAY_S
"""The age beyond which a nightly backup cannot be called healthy."""


@frozen
class Report:
    """What `swarm volume ls` and `swarm doctor` say about backups."""

    is_healthy: bool
    """Whether `swarm volume ls` shows a backup of the volume, and no problem."""
    complaints: tuple[str, ...]
    """The problems that either command names."""
    remedies: tuple[str, ...]
    """The lines that `swarm doctor` tells the user to run."""


class BackupAuditor:
    """Runs the operator's commands, and checks their results in the ledger. The transcript goes to `log`."""

    def __init__(self, site: Site, ledger: BackupLedger, log: Callable[[str], None]) -> None:
        self.times: dict[str, float] = {}
        """The time of every backup that has been listed."""
        self._site = site
        self._ledger = ledger
        self._log = log
        self._proven: set[str] = set()
        """The backups that have been restored since the bucket last lost anything."""
        self._copy_numbers = count(1)

    def run(self, cluster: Cluster, *arguments: str, stdin: str = "") -> Output:
        self._log(f"{cluster.name}$ swarm {shlex.join(arguments)}" + (f" <<<{shlex.quote(stdin)}" if stdin else ""))
        output = cluster.run_command(arguments, stdin)
        self._log(f"{output.text}[exit code {output.code}]")
        # A command that the parser rejects would test nothing.
        if "Traceback" in output.text or "Usage:" in output.text:
            self._ledger.fail(f"broken command: swarm {shlex.join(arguments)}: {output.text[-400:]}")
        return output

    def forget_proofs(self) -> None:
        self._proven.clear()

    def check_bucket(self) -> None:
        # A snapshot that is deleted between these two calls is then still listed.
        self._ledger.check_bucket(self._site.list_snapshots(), self._site.list_deleters())

    def read_report(self, cluster: Cluster) -> Report:
        volumes = [it for it in self._query(cluster, "volume", "ls") if it["volume"]["name"] == VOLUME]
        statuses = [status for volume in volumes for status in volume["backups"]]
        problems = [text for status in statuses for text in status["problems"]]
        findings = self._query(cluster, "doctor")["findings"]
        findings = [it for it in findings if it["check"] == "backup" and not it["is_suggestion"]]
        report = Report(
            any(status["latest"] for status in statuses) and not problems,
            tuple(dict.fromkeys([*problems, *(finding["text"] for finding in findings)])),
            tuple(dict.fromkeys(line for finding in findings for line in finding["remedy"].splitlines())),
        )
        self._log(f"# {report}")
        return report

    def list_backups(self, cluster: Cluster, *, is_damaged: bool = False) -> dict[str, float]:
        """Return the time of each backup that `swarm volume backups` lists as intact, or else as damaged."""
        views = self._query(cluster, "volume", "backups", VOLUME)
        self.times |= {view["backup"]["snapshot"]: view["backup"]["at"] for view in views}
        ids = [view["backup"]["snapshot"] for view in views if ("damaged" in view["note"]) == is_damaged]
        return {id: self.times[id] for id in ids}

    def list_foreign_backups(self, cluster: Cluster) -> list[str]:
        """Return the backups that `swarm volume backups` lists as another cluster's."""
        views = self._query(cluster, "volume", "backups", VOLUME)
        return [view["backup"]["snapshot"] for view in views if "other cluster" in view["note"]]

    def audit(self, cluster: Cluster, report: Report) -> None:
        """Restore what the cluster lists as healthy."""
        self.check_bucket()
        if not self._ledger.was_damaged and (damaged := self.list_backups(cluster, is_damaged=True)):
            self._ledger.fail(f"false alarm: {cluster.name} lists intact backups as damaged: {', '.join(damaged)}")
        if not self._ledger.is_informed(cluster.name) or not report.is_healthy:
            return
        newest, backups = self._ledger.find_newest(cluster.name), self.list_backups(cluster)
        if newest in backups:
            self._restore_copy(cluster, newest, backups[newest])
        if (age_s := self._site.read_clock() - max(backups.values(), default=0.0)) > HEALTHY_AGE_S_MAX:
            self._ledger.fail(f"stale: {cluster.name} shows a backup as healthy that is {age_s / DAY_S:.0f} days old")
        for id, at in backups.items():
            if id not in self._proven:
                self.prove(cluster, id, at)

    def prove(self, cluster: Cluster, id: str, at: float) -> None:
        """Restore one backup beside the original, and check its rows."""
        self._restore_copy(cluster, id, at, "--backup", id)

    def _restore_copy(self, cluster: Cluster, id: str, at: float, *flags: str) -> None:
        copy = f"copy{next(self._copy_numbers)}"
        output = self.run(cluster, "volume", "restore", VOLUME, *flags, "--as", copy, PATIENCE)
        if output.code and not flags and f"`--backup {id}`" in output.text:
            output = self.run(cluster, "volume", "restore", VOLUME, "--backup", id, "--as", copy, PATIENCE)
        self.check_bucket()
        if output.code and id in self._site.list_deleters():
            return  # it has expired since it was listed, and `check_bucket` has judged that
        occasion = f"`swarm volume restore {shlex.join((VOLUME, *flags))}` on {cluster.name}"
        rows = None if output.code else cluster.read_copy(copy)
        self._ledger.check_restore(occasion, id, at, rows)
        if rows is not None and not flags:
            self._ledger.check_not_empty(cluster.name, at, rows)
        if id in output.text:
            self._proven.add(id)
        names = cluster.run_command(("volume", "ls", "--quiet")).text.split()
        if copies := [name for name in names if name.partition("-")[0] == copy]:
            cluster.run_command(("volume", "rm", *copies))

    def _query(self, cluster: Cluster, *arguments: str) -> Any:
        text = cluster.run_command((*arguments, "--format=json")).text
        try:
            return json.JSONDecoder().raw_decode(text)[0]
        except ValueError:
            raise AssertionError(f"swarm {shlex.join(arguments)} on {cluster.name}: {text}") from None
