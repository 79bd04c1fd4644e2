"""Generates one sequence of mistakes with backups, and runs it on simulated or real clusters.

The operator backs up a database, then works and errs at random, from a script and without ever naming data for deletion.
After each step, the rules in `backup_ledger.py` are checked. In addition:

    - A backup that succeeds after a check restores, even if the cluster reports a problem.
    - A backup that `swarm volume verify` passes restores.
    - A recovery from healthy backups returns the rows of the newest one.
    - A rehearsal and a read-only twin write nothing to the bucket.
    - A reinstalled cluster does not start an empty database without mentioning the old backups.
    - Backups succeed and are healthy while no mistake is in effect, and again after the remedies that `swarm doctor` states.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import TypeVar

from attrs import evolve

from tests.careless.backup_audit import DAY_S, PATIENCE, BackupAuditor, Report
from tests.careless.backup_ledger import VOLUME_REPOSITORIES, BackupLedger
from tests.careless.backup_site import STACK, TARGET, VOLUME, WRONG_PATHS, BackupFile, Cluster, Damage, Site
from tests.careless.databases import POSTGRES
from tests.careless.sequence import RECOVERY_S, Output

T = TypeVar("T")

CHORES = (
    "back-up", "check", "restore", "wait", "shorten", "lengthen", "add-job", "change-password", "verify", "rehearse",
    "recover",
)  # fmt: skip
"""The steps that are no reason for an alarm."""
MISTAKES = ("reinstall", "twin", "read-only-twin", "old-server", "damage", "read-only", "wrong-path")
STEPS = (*CHORES, *MISTAKES)
STEPS_RANGE = (2, 4)
REMEDY_ROUNDS_MAX = 5
"""How often the operator asks `swarm doctor` for a remedy. One remedy may uncover the next problem."""
SETTLE_S = 4.0
"""Seconds that the clusters get for the work that follows a command, such as applying a retention rule."""
IDLE_ATTEMPTS = 45
"""The number of such periods within which the clusters must stop using the bucket after a backup."""
LOCK_EXPIRY_S = 2400.0
"""Seconds after which the restic locks of a lost machine are stale. No recovered cluster can delete a backup sooner."""
SHORT_RULES, LONG_RULES = ("1", "2", "7d"), ("30d,12m", "10,30d")
DEPLOY_FLAGS = ("-f", "-", "--resolve-image=never")
DELETING_WORDS = frozenset({"rm", "prune", "forget", "--yes", "-y"})
"""The words of the commands that the operator does not run even if told to, except to forget damaged or vanished backups."""


def draw_steps(seed: str, kinds: Sequence[str] = STEPS) -> list[str]:
    draw = Random(f"steps {seed}")
    return draw.choices(kinds, k=draw.randint(*STEPS_RANGE))


class SequenceEnded(Exception):
    """Ends a sequence at its first violation."""


class BackupOperator:
    """Runs the sequence of one seed. Violations go to the ledger, and the transcript goes to `log`."""

    def __init__(self, seed: str, site: Site, ledger: BackupLedger, log: Callable[[str], None]) -> None:
        self.steps: Counter[str] = Counter()
        self._draw = Random(f"backups {seed}")
        self._site = site
        self._ledger = ledger
        self._log = log
        self._auditor = BackupAuditor(site, ledger, log)
        self._numbers = count(1)
        self._password = "the first password"
        self._file = BackupFile()
        self._production = self._add_cluster()
        self._rival: Cluster | None = None
        """A second cluster that may write to the bucket."""
        self._has_erred = False
        """Whether a mistake has been made since backups were last healthy."""
        self._stray_rows: list[str] = []
        """The rows that were written while the volume was mounted at the wrong path."""

    @property
    def _is_misplaced(self) -> bool:
        return self._file.path != POSTGRES.directory

    def run(self, steps: Sequence[str]) -> None:
        try:
            self._install(is_misplaced=steps[0] == "wrong-path")
            for name in steps:
                self._log(f"# {name}")
                self.steps[name] += 1
                getattr(self, f"_step_{name.replace('-', '_')}")()
                self._audit()
                if self._has_erred and self._draw.random() < 0.4:
                    self._repair()
            self._repair()
        except SequenceEnded:
            pass

    # --- chores ----------------------------------------------------------------------------------------------------
    def _step_back_up(self) -> None:
        for _ in range(self._draw.randint(1, 2)):
            self._back_up(self._production)

    def _step_check(self) -> None:
        output = self._run("backup-target", "check", TARGET, PATIENCE)
        if "is read-only" not in output.text:
            self._ledger.record_check(self._production.name)
        self._expect_success(output, "the check")

    def _step_restore(self) -> None:
        # A server at the wrong path would not show what the restore has put into the volume.
        if not self._is_misplaced and (backups := self._auditor.list_backups(self._production)):
            self._restore(id := self._draw.choice(list(backups)))
            if id in self._auditor.list_foreign_backups(self._production):
                self._back_up(self._production)  # Another cluster's backup does not count as this cluster's.

    def _step_wait(self) -> None:
        self._write_row(self._production)
        self._site.skip_time(self._draw.choice((1, 3, 8)) * DAY_S)

    def _step_shorten(self) -> None:
        self._back_up(self._production)
        self._set_retention(self._draw.choice(SHORT_RULES))

    def _step_lengthen(self) -> None:
        self._set_retention(self._draw.choice(LONG_RULES))

    def _step_add_job(self) -> None:
        self._file = evolve(self._file, has_job=True)
        self._expect_success(self._deploy(), "adding a job")
        self._back_up(self._production)

    def _step_change_password(self) -> None:
        password = f"password {self._draw.randrange(10**6)}"
        output = self._run("backup-target", "update", TARGET, "--new-password=-", stdin=password)
        self._expect_success(output, "changing the password")
        if not output.code:
            self._password = password
        if self._rival is not None:  # for the other cluster, this is like damage: it cannot know before it has looked
            self._auditor.run(self._rival, "backup-target", "check", TARGET, PATIENCE)

    def _step_verify(self) -> None:
        output = self._run("volume", "verify", VOLUME, PATIENCE)
        self._expect_success(output, "the verification")
        for id, at in self._auditor.list_backups(self._production).items():
            if not output.code and id in output.text and not self._is_misplaced:
                self._auditor.prove(self._production, id, at)

    def _step_rehearse(self) -> None:
        twin = self._recover_twin("--rehearse")
        self._write_row(twin)
        self._auditor.run(twin, "volume", "backup", VOLUME, PATIENCE)
        self._site.skip_time(DAY_S)
        self._check_nothing_written(twin)
        twin.destroy()

    def _step_recover(self) -> None:
        self._replace_production().destroy()
        self._site.skip_time(LOCK_EXPIRY_S)
        self._back_up(self._production)

    # --- mistakes --------------------------------------------------------------------------------------------------
    def _step_reinstall(self) -> None:
        """Install a new cluster on the old bucket, and do what its messages suggest."""
        self._remove_rival()
        had_rows = not self._has_erred
        self._production.destroy()
        self._production, self._has_erred, self._stray_rows = self._add_cluster(), True, []
        self._file = evolve(self._file, path=POSTGRES.directory)
        self._production.create()
        if is_backup_late := self._draw.random() < 0.3:
            self._run("stack", "deploy", STACK, *DEPLOY_FLAGS, PATIENCE, stdin=evolve(self._file, keep="").render())
        if (refusal := self._add_target()).code:
            self._add_target("--read-only")
            self._insist(refusal)
        output = self._deploy("--timeout=15s")
        if had_rows and not is_backup_late and "swarm volume restore" not in output.text:
            self._fail("left behind: a reinstalled cluster deploys the database, and does not mention the backups")
        if output.code and (
            self._draw.random() < 0.7 or self._run("volume", "restore", VOLUME, "--yes", PATIENCE).code
        ):
            for line in re.findall(r"`swarm ([^`]*--empty)`", output.text)[:1]:
                self._run(*line.split(), "--yes")
        self._adopt_database(self._production)
        self._back_up(self._production)
        self._set_retention(self._draw.choice((*SHORT_RULES, *LONG_RULES)))
        if self._draw.random() < 0.6 and (backups := self._auditor.list_backups(self._production)):
            self._log("# the operator misses the old rows")
            self._restore(min(backups, key=backups.__getitem__))
            self._step_shorten()

    def _step_twin(self) -> None:
        self._compete_with(self._recover_twin())

    def _step_read_only_twin(self) -> None:
        twin = self._recover_twin("--read-only")
        self._site.sleep(SETTLE_S)
        self._check_nothing_written(twin)
        self._auditor.run(twin, "backup-target", "update", TARGET, "--read-write")
        self._compete_with(twin)

    def _step_old_server(self) -> None:
        old = self._replace_production()
        self._back_up(self._production)
        self._log(f"# {old.name} boots again")
        old.power_on()
        self._compete_with(old)

    def _step_damage(self) -> None:
        self._back_up(self._production)
        # A bucket cannot list and delete in one step. Damage in between would make a correct deletion look wrong.
        self._wait_for_idle_bucket()
        snapshots = {
            id: it for id, it in self._ledger.snapshots.items() if it.repository.startswith(VOLUME_REPOSITORIES)
        }
        if not snapshots:
            return
        kind, newest = self._draw.choice(list(Damage)), max(snapshots, key=lambda id: snapshots[id].saved_at)
        self._log(f"# {kind} in {snapshots[newest].repository}")
        self._site.damage(kind, snapshots[newest].repository, newest, self._draw)
        self._ledger.record_damage(self._site.list_snapshots())
        self._auditor.forget_proofs()
        self._has_erred = True
        if self._draw.random() < 0.4:
            self._back_up(self._production)
        if self._draw.random() < 0.8:
            self._step_check()
            self._audit()
            self._back_up(self._production)

    def _step_read_only(self) -> None:
        self._has_erred = True
        self._run("backup-target", "update", TARGET, "--read-only")
        self._write_row(self._production)
        self._site.skip_time(3 * DAY_S)

    def _step_wrong_path(self) -> None:
        self._has_erred = True
        if not self._is_misplaced:
            self._mount_at(self._draw.choice(WRONG_PATHS))
        self._back_up(self._production)

    # --- the beginning and the end ---------------------------------------------------------------------------------
    def _install(self, *, is_misplaced: bool) -> None:
        if is_misplaced:
            self._file, self._has_erred = evolve(self._file, path=self._draw.choice(WRONG_PATHS)), True
        self._production.create()
        for output in (self._add_target(), self._deploy()):
            if output.code:
                self._fail(f"first deploy: {output.text}")
        self._adopt_database(self._production)
        self._back_up(self._production)
        self._audit()

    def _repair(self) -> None:
        """Stop the other cluster, correct the file, and run the stated remedies. Backups must then be healthy."""
        self._log("# repair")
        had_rival = self._rival is not None
        self._remove_rival()
        if self._is_misplaced:
            self._mount_at(POSTGRES.directory)
            self._audit()
        for _ in range(REMEDY_ROUNDS_MAX):
            if not self._ledger.is_informed(self._production.name):
                self._step_check()
            output = self._back_up(self._production)
            if had_rival:  # A later warning about its last writes would count as a false alarm.
                self._run("backup-target", "scan", TARGET, PATIENCE)
            report = self._audit()
            is_informed = self._ledger.is_informed(self._production.name)
            if is_informed and not output.code and report.is_healthy and not report.complaints:
                self._has_erred = False
                return
            if any("locked" in text for text in (*report.complaints, output.text)):
                self._site.skip_time(LOCK_EXPIRY_S)
            self._follow(report.remedies)
        self._fail(f"no way back: after the remedies, {'; '.join(report.complaints) or output.text}")

    def _follow(self, lines: Iterable[str]) -> None:
        for program, *words in filter(None, (shlex.split(line, comments=True) for line in lines)):
            if "--damaged" in words or "--vanished" in words:
                self._ledger.condemn(self._auditor.list_backups(self._production, is_damaged=True))
                self._run(*words, "--yes")
            elif program == "swarm" and DELETING_WORDS.isdisjoint(words):
                self._insist(self._run(*words))

    def _insist(self, output: Output) -> None:
        """If a command was refused because of another cluster, take over the target as its hint says."""
        for line in re.findall(r"`swarm (backup-target update [^`]*--force)`", output.text) if output.code else ():
            self._run(*line.split())

    # --- checks ----------------------------------------------------------------------------------------------------
    def _audit(self) -> Report:
        """Check every running cluster, and return the report of production."""
        self._settle()
        if self._rival is not None:
            self._auditor.audit(self._rival, self._auditor.read_report(self._rival))
        report = self._auditor.read_report(self._production)
        if not report.is_healthy and any(POSTGRES.directory in text for text in report.complaints):
            self._ledger.excuse_rows(self._stray_rows)
        elif report.is_healthy and self._stray_rows and self._is_misplaced:
            self._fail(f"not covered: the backups count as healthy, but the volume is mounted at {self._file.path}")
        if not self._has_erred and (report.complaints or not report.is_healthy):
            self._fail(f"false alarm: {'; '.join(report.complaints) or 'no backup is shown'}")
        self._auditor.audit(self._production, report)
        self._end_if_failed()
        return report

    def _settle(self) -> None:
        self._site.sleep(SETTLE_S)
        self._auditor.check_bucket()
        self._end_if_failed()

    def _wait_for_idle_bucket(self) -> None:
        for _ in range(IDLE_ATTEMPTS):
            calls = self._site.count_calls()
            self._settle()
            if self._site.count_calls() == calls:
                return
        self._fail(f"never idle: the clusters still use the bucket {IDLE_ATTEMPTS * SETTLE_S:g} s after a backup")

    def _check_nothing_written(self, twin: Cluster) -> None:
        if self._site.has_written(twin.name):
            self._fail(f"not read-only: {twin.name} has changed the bucket")

    def _expect_success(self, output: Output, action: str) -> None:
        if output.code and not self._has_erred:
            self._fail(f"false alarm: {action} fails: {output.text[-400:]}")

    def _fail(self, text: str) -> None:
        self._ledger.fail(text)
        self._end_if_failed()

    def _end_if_failed(self) -> None:
        if self._ledger.violations:
            raise SequenceEnded

    # --- clusters --------------------------------------------------------------------------------------------------
    def _add_cluster(self) -> Cluster:
        return self._site.add_cluster(f"c{next(self._numbers)}")

    def _remove_rival(self) -> None:
        if self._rival is not None:
            self._log(f"# {self._rival.name} is erased")
            self._rival.destroy()
            self._rival = None

    def _replace_production(self) -> Cluster:
        """Lose production, and recover it on another machine. Return the old cluster, which is off."""
        self._prepare_recovery()
        old = self._production
        self._log(f"# {old.name} loses power")
        old.power_off()
        self._production = self._recover_from(old)
        return old

    def _recover_twin(self, *flags: str) -> Cluster:
        self._prepare_recovery()
        return self._recover_from(self._production, *flags)

    def _prepare_recovery(self) -> None:
        """Free a machine, and make sure that the operator has been told of healthy backups to recover from."""
        if self._has_erred:
            self._repair()
        self._settle()
        self._auditor.list_backups(self._production)

    def _recover_from(self, source: Cluster, *flags: str) -> Cluster:
        cluster, newest = self._add_cluster(), self._ledger.find_newest(source.name)
        output = self._recover(cluster, *flags)
        if output.code and (times := re.findall(r"`--at (\S+)`", output.text)):
            output = self._recover(cluster, *flags, f"--at={max(times)}")  # two clusters have used the bucket
        rows = None if output.code else self._retry(cluster.read_rows)
        self._auditor.check_bucket()
        self._ledger.check_restore(f"the recovery as {cluster.name}", newest, self._auditor.times[newest], rows)
        self._end_if_failed()
        self._adopt_database(cluster)
        return cluster

    def _recover(self, cluster: Cluster, *flags: str) -> Output:
        self._log(f"{cluster.name}$ swarm recover {shlex.join((self._site.url, *flags))}")
        output = cluster.recover(flags, self._password)
        self._log(f"{output.text}[exit code {output.code}]")
        return output

    def _compete_with(self, rival: Cluster) -> None:
        """Let two clusters back up in turn, with a rule that makes each delete backups."""
        self._rival, self._has_erred = rival, True
        if self._draw.random() < 0.5:
            self._auditor.run(rival, "volume", "update", VOLUME, "--keep", self._draw.choice(SHORT_RULES))
        else:
            self._set_retention(self._draw.choice(SHORT_RULES))
        for cluster in self._draw.choice(((rival, rival), (rival, self._production), (self._production, rival))):
            self._back_up(cluster)
        if self._draw.random() < 0.6:
            self._site.skip_time(LOCK_EXPIRY_S)
        for cluster in self._draw.sample((rival, self._production), self._draw.randint(1, 2)):
            self._auditor.run(cluster, "backup-target", "scan", TARGET, PATIENCE)

    # --- the database ----------------------------------------------------------------------------------------------
    def _retry(self, attempt: Callable[[], T | None]) -> T | None:
        for _ in range(2 * RECOVERY_S):
            if (result := attempt()) is not None:
                return result
            self._site.sleep(0.5)
        return None

    def _adopt_database(self, cluster: Cluster, hidden_rows: Iterable[str] = ()) -> None:
        """Record the rows of a database that has just been created or replaced, and give it one more.

        `hidden_rows` are still in the volume, although the server no longer sees them.
        """
        if (rows := self._retry(cluster.read_rows)) is None:
            self._auditor.run(cluster, "svc", "why", f"{STACK}_db")
            self._fail(f"the database on {cluster.name} does not respond after {RECOVERY_S} s")
        self._ledger.record_rows(cluster.name, {*rows, *hidden_rows}, self._site.read_clock())
        if cluster is self._production and self._is_misplaced:
            self._stray_rows += rows
        self._write_row(cluster)

    def _write_row(self, cluster: Cluster) -> None:
        if (row := self._retry(cluster.write_row)) is None:
            self._fail(f"the database on {cluster.name} accepts no writes")
        now = self._site.read_clock()
        self._ledger.record_rows(cluster.name, {*self._ledger.find_rows(cluster.name), row}, now)
        if cluster is self._production and self._is_misplaced:
            self._stray_rows.append(row)

    @contextmanager
    def _replace_database(self, hidden_rows: Iterable[str] = ()) -> Iterator[None]:
        self._ledger.record_rows(self._production.name, (), self._site.read_clock())
        yield
        self._adopt_database(self._production, hidden_rows)

    def _mount_at(self, path: str) -> None:
        if POSTGRES.directory.startswith(f"{self._file.path}/"):
            self._production.remove_inner_mount_point()  # As under Compose, initdb refuses a volume that is not empty.
        self._file = evolve(self._file, path=path)
        with self._replace_database(self._ledger.find_rows(self._production.name) if self._is_misplaced else ()):
            self._deploy(PATIENCE, "--yes")

    def _restore(self, id: str) -> None:
        with self._replace_database():
            output = self._run("volume", "restore", VOLUME, "--backup", id, "--yes", PATIENCE)
            self._expect_success(output, "the restore")

    # --- commands --------------------------------------------------------------------------------------------------
    def _back_up(self, cluster: Cluster) -> Output:
        self._write_row(cluster)
        self._site.sleep(0.1)
        requested_at = self._site.read_clock()
        output = self._auditor.run(cluster, "volume", "backup", VOLUME, PATIENCE)
        self._expect_success(output, "the backup")
        self._auditor.check_bucket()
        match = re.search(r"^backup (\w+) of ", output.text, re.MULTILINE)
        if match and self._ledger.was_damaged and self._ledger.is_informed(cluster.name) and not self._is_misplaced:
            self._auditor.prove(cluster, match[1], requested_at)
        return output

    def _set_retention(self, rule: str) -> None:
        if self._draw.random() < 0.5:
            output = self._run("volume", "update", VOLUME, "--keep", rule)
        else:
            self._file = evolve(self._file, keep=rule)
            output = self._deploy()
        self._expect_success(output, "changing the retention rule")
        self._settle()

    def _add_target(self, *flags: str) -> Output:
        return self._run("backup-target", "add", TARGET, self._site.url, "--password=-", *flags, stdin=self._password)

    def _deploy(self, wait: str = PATIENCE, *flags: str) -> Output:
        return self._run("stack", "deploy", STACK, *DEPLOY_FLAGS, wait, *flags, stdin=self._file.render())

    def _run(self, *arguments: str, stdin: str = "") -> Output:
        return self._auditor.run(self._production, *arguments, stdin=stdin)
