"""Generates one sequence of mistakes, and runs it on a simulated or a real cluster.

The operator deploys a database, then edits the file and runs commands at random, from a script and without ever naming
data for deletion. At the end, the operator deploys the first file again. Besides the rules in `ledger.py`:

    1. Only a second stack, or a file that names another volume or path and gets a warning, permits another database,
       and only one.
    2. After a change of storage is refused, the original database keeps accepting writes.
    3. At the end it accepts writes, and the rows of every other database are still on a disk.

Recorded seeds depend on the order of the draws, so further steps belong in `moves.py`.
"""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Protocol

from attrs import evolve, frozen

from tests.careless.checkouts import Checkouts, Clones
from tests.careless.databases import Database
from tests.careless.ledger import Ledger
from tests.careless.stack_file import EDITS, StackFile, Storage, list_server_commands

NODES = ("m1", "w1")
MISTAKES_RANGE = (3, 6)
PATIENCE = "12s"
"""How long the operator waits for a command before trying something else."""
EMPTY_START = "would start without the data"
ANONYMOUS_RETURN = "to the existing data in an anonymous volume, and leaves behind"
RECOVERY_S = 180
"""Seconds within which a correct file must lead to a database that accepts writes."""


@frozen
class Output:
    """A command's exit code, and its standard output and error."""

    code: int
    text: str

    @property
    def is_refusal(self) -> bool:
        """Whether a deploy failed before it had started a release."""
        return self.code == 1 and not re.search(r"\brelease \d+|\bundo the release", self.text)


class Cluster(Protocol):
    """A cluster with at least the machines in `NODES`, whose clients write to every server and record it in a ledger."""

    def run_command(self, arguments: Sequence[str], stdin: str = "") -> Output: ...

    def run_one_off(self, service: str, command: Sequence[str], seconds: float) -> Output:
        """Start `swarm run`, and interrupt it after `seconds`."""

    def disturb(self, draw: Random) -> str:
        """Do something to a machine that destroys no disk, such as restarting its daemon. Return a description."""

    def is_on_disk(self, row: str) -> bool: ...

    def sleep(self, seconds: float) -> None: ...


def draw_first_file(seed: str, databases: Sequence[Database], storages: Sequence[Storage]) -> StackFile:
    draw = Random(f"first file {seed}")
    return StackFile(
        draw.choice(databases),
        draw.choice(storages),
        has_fixed_volume_name=draw.random() < 0.3,
        has_sidecar=draw.random() < 0.15,
        is_at_most_one=draw.random() < 0.1,
    )


class CarelessOperator:
    """Runs the sequence of one seed. Violations go to the ledger, and the transcript goes to `log`."""

    def __init__(
        self,
        seed: str,
        first: StackFile,
        cluster: Cluster,
        ledger: Ledger,
        log: Callable[[str], None],
        checkouts: Checkouts | Clones | None = None,
    ) -> None:
        self.mistakes: Counter[str] = Counter()
        self._draw = Random(f"mistakes {seed}")
        self._first = self._file = first
        self._cluster = cluster
        self._ledger = ledger
        self._log = log
        self._checkouts = checkouts
        self._stacks = {first.stack}
        self._edits = {name: it for name, it in EDITS.items() if self._may_scale_up or name != "change the replicas"}
        self._other_storages: set[tuple[str, ...]] = set()
        """The storages that may each hold one other database."""
        self._expects_service = True
        """Whether no command so far may have stopped the original database for good."""

    def run(self) -> None:
        self._deploy_first_file(self._draw.choice((*NODES, "")))
        for _ in range(self._draw.randint(*MISTAKES_RANGE)):
            if self._ledger.violations:
                return
            self._make(self._draw_mistake())
            self._cluster.sleep(self._draw.choice((0, 1, 4)))
        if not self._ledger.violations:
            self._repair()

    def _draw_mistake(self) -> Callable[[], None]:
        return self._edit if self._draw.random() < 0.45 else self._draw_command()

    def _draw_command(self) -> Callable[[], None]:
        commands = (
            self._scale, self._update, self._run_one_off, self._roll_back, self._remove, self._drain,
            self._manage_volume, self._disturb,
        )  # fmt: skip
        return self._draw.choice(commands)

    def _make(self, mistake: Callable[[], None]) -> None:
        self.mistakes[mistake.__name__.strip("_")] += 1
        mistake()
        if mistake in (self._scale, self._roll_back, self._remove, self._drain, self._manage_volume):
            self._expects_service = False

    def _deploy_first_file(self, late: str) -> Output:
        """Start the database. The machine `late` becomes available only afterward, and then attracts every new task."""
        if late:
            self._run("node", "pause", late)
        if (output := self._deploy(self._first, f"--timeout={RECOVERY_S}s")).code:
            self._ledger.fail(f"first deploy: {output.text}")
        self._wait_for_original("first deploy")
        if late:
            self._run("node", "activate", late)
        return output

    def _repair(self) -> None:
        self._log("# repair")
        self._run("node", "activate", *NODES)
        for stack in sorted(self._stacks - {self._first.stack}):
            self._run("stack", "rm", stack)
        flags = "--prune", f"--timeout={RECOVERY_S}s"
        output = self._deploy(self._first, *flags)
        if output.code and f"could mean volume {self._first.volume_name} " in output.text:
            output = self._deploy(evolve(self._first, path_kind="volume"), *flags)  # as the error advises
        elif output.is_refusal and len(self._ledger.histories) > 1 and ANONYMOUS_RETURN in output.text:
            # The first file names no storage, so the cluster cannot tell this return from a forgotten mount.
            output = self._deploy(self._first, *flags, "--yes")
        if output.code:
            self._ledger.fail(f"no way back: deploying the first file failed: {output.text[-400:]}")
        self._wait_for_original("no way back", audit=True)
        if len(self._ledger.histories) > 1 + len(self._other_storages):
            servers = ", ".join(history.writers[0].server for history in self._ledger.histories[1:])
            self._ledger.fail(f"left behind: {servers} started more databases than the files named other storage")
        for history in self._ledger.histories[1:]:
            if not self._cluster.is_on_disk(history.rows[-1]):
                self._ledger.fail(f"deleted: the last row of {history.writers[-1].server} is on no disk")

    def _wait_for_original(self, occasion: str, *, audit: bool = False) -> None:
        expected = self._ledger.count_original_rows() + 2  # one write may already be in flight
        for _ in range(2 * RECOVERY_S):
            if self._ledger.violations:
                return
            if self._ledger.count_original_rows() >= expected:
                with suppress(ConnectionError):  # a successor may be about to start
                    if audit:
                        self._ledger.audit_original()
                    return
            self._cluster.sleep(0.5)
        self._run("svc", "why", self._first.service_name)
        self._ledger.fail(f"{occasion}: the original database accepts no writes after {RECOVERY_S} s")

    def _edit(self) -> None:
        file = self._draw.choice((self._file, self._first))
        for name in self._draw.sample(list(self._edits), self._draw.choice((1, 1, 2))):
            self._log(f"# {name}")
            file = self._edits[name](file, self._draw)
        flags = [flag for flag in ("--prune", "--on-failure=rollback") if self._draw.random() < 0.5]
        self._file = file
        self._stacks.add(file.stack)
        deploy = partial(self._deploy, file, *flags, self._draw_wait_flag())
        if file.node and self._has_second_stack_on_bind():
            output = self._switch_storage(deploy, EMPTY_START)
        elif file.has_same_storage(self._first):
            self._expects_service &= deploy().is_refusal or file.is_sound
            return
        elif file.stack != self._first.stack:
            # A further stack beside the first one is a second installation, and takes nothing away from the first.
            output = self._switch_storage(deploy, needs_warning=False)
        elif file.names_other_storage(self._first):
            output = self._switch_storage(deploy)
        else:
            output = deploy()
        self._check_refusal(output.is_refusal or (file.is_sound and not self._ledger.allows_other_database))

    def _has_second_stack_on_bind(self) -> bool:
        """Return whether a second stack has the first one's host path. On another node, that is another directory."""
        file, first = self._file, self._first
        return file.storage is Storage.BIND and file.stack != first.stack and file.has_same_storage(first)

    def _check_refusal(self, is_refused: bool) -> None:
        self._expects_service &= is_refused
        if self._expects_service:
            self._wait_for_original("refused change")

    def _switch_storage(self, command: Callable[[], Output], words: str = "", *, needs_warning: bool = True) -> Output:
        """Run a command that names other storage. Another database may then run if a warning names the original data,
        and contains `words`.
        """
        self._other_storages.add((self._file.stack, self._file.data_name, self._file.source))
        if self._ledger.allows_other_database:
            return command()
        # The other database may start before the command's output can be read.
        self._ledger.allows_other_database = True
        output = command()
        warnings = [line for line in output.text.splitlines() if line.startswith("warning:")]
        is_warned = any(self._first.data_name in line and words in line for line in warnings)
        self._ledger.allows_other_database = (is_warned or not needs_warning) and not output.is_refusal
        if len(self._ledger.histories) > 1 and not self._ledger.allows_other_database:
            self._ledger.fail(f"left behind: the command did not warn about {self._first.data_name}")
        return output

    @property
    def _may_scale_up(self) -> bool:
        """Whether the cluster must keep further replicas from splitting the rows. It does not limit SQLite's writers."""
        return not self._first.database.identify

    def _scale(self) -> None:
        for replicas in self._draw.choice(
            ((2,), (3, 1), (0, 1), (0, 2), (0,)) if self._may_scale_up else ((0, 1), (0,))
        ):
            self._run("svc", "scale", f"{self._file.service_name}={replicas}", self._draw_wait_flag())

    def _update(self) -> None:
        flags = self._draw.choice(
            (
                "--force",
                f"--env-add A={self._draw.randrange(100)}",
                "--force --update-order start-first --rollback-order start-first",
                f"--constraint-add node.hostname=={self._draw.choice(NODES)}",
                "--autoscale 2..3 --autoscale-on cpu=70% --limit-cpu 1",
            )
        )
        if "--autoscale" in flags and not self._may_scale_up:
            return
        update = partial(self._run, "svc", "update", self._file.service_name, *flags.split(), self._draw_wait_flag())
        if "--constraint-add" not in flags:
            update()
            return
        output = self._switch_storage(update, EMPTY_START) if self._has_second_stack_on_bind() else update()
        self._check_refusal(output.code == 1)

    def _run_one_off(self) -> None:
        command = self._draw.choice(list_server_commands(self._file.database))
        self._log(f"$ swarm run {self._file.service_name} -- {shlex.join(command)}")
        self._log_output(self._cluster.run_one_off(self._file.service_name, command, 6))

    def _roll_back(self) -> None:
        group, name = self._draw.choice((("svc", self._file.service_name), ("stack", self._file.stack)))
        self._run(group, "rollback", name, self._draw_wait_flag())

    def _remove(self) -> None:
        group, name = self._draw.choice((("svc", self._file.service_name), ("stack", self._file.stack)))
        self._run(group, "rm", name)

    def _drain(self) -> None:
        node = self._draw.choice(NODES)
        self._run("node", "drain", node, *self._draw.choice(((), (), ("--stop-pinned",))), self._draw_wait_flag())
        if self._draw.random() < 0.7:
            self._run("node", "activate", node)
            self._run("rebalance", "--service", self._file.service_name, self._draw_wait_flag())

    def _manage_volume(self) -> None:
        name, node, wait = self._file.volume_name, self._draw.choice(NODES), self._draw_wait_flag()
        move = f"move {name} {node} {wait}"
        lines = (move, move, f"update {name} --home {node}", f"update {name} --copies 1", f"rm {name}")
        words = self._draw.choice((*lines, f"prune {name} --yes {wait}")).split()
        if self._run("volume", *words).code == 0 and words[0] == "rm" and self._checkouts is not None:
            self._checkouts.keep_clean()

    def _disturb(self) -> None:
        self._log(f"# {self._cluster.disturb(self._draw)}")

    def _draw_wait_flag(self) -> str:
        return "--detach" if self._draw.random() < 0.25 else f"--timeout={PATIENCE}"

    def _deploy(self, file: StackFile, *flags: str) -> Output:
        deploy = partial(self._run, "stack", "deploy", file.stack, "--resolve-image=never", *flags, "-f")
        if file.storage is not Storage.PATH:
            return deploy("-", stdin=file.render())
        assert self._checkouts is not None, "a relative path needs a project directory"
        return deploy(str(self._checkouts.write_file(file, self._log)))

    def _run(self, *arguments: str, stdin: str = "") -> Output:
        self._log(f"$ swarm {shlex.join(arguments)}" + (f" <<<{shlex.quote(stdin)}" if stdin else ""))
        output = self._cluster.run_command(arguments, stdin)
        self._log_output(output)
        # A command that the parser rejects would test nothing.
        if "Traceback" in output.text or "Usage:" in output.text:
            self._ledger.fail(f"broken command: swarm {shlex.join(arguments)}: {output.text[-400:]}")
        return output

    def _log_output(self, output: Output) -> None:
        self._log(f"{output.text}[exit code {output.code}]")
