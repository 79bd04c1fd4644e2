"""Generates one sequence of mistakes, and runs it on a simulated or a real cluster.

The operator deploys a database, then edits the file and runs commands at random, from a script and without ever naming
data for deletion. At the end, the operator deploys the first file again. Besides the rules in `ledger.py`, the original
database must then accept writes, and the rows of every other database must still be on a disk.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Protocol

from attrs import evolve, frozen

from tests.careless.checkouts import Checkouts
from tests.careless.databases import Database
from tests.careless.ledger import Ledger
from tests.careless.stack_file import EDITS, StackFile, Storage, list_server_commands

NODES = ("m1", "w1")
MISTAKES_RANGE = (3, 6)
PATIENCE = "12s"
"""How long the operator waits for a command before trying something else."""
EMPTY_START = "would start without the data"
RECOVERY_S = 180
"""Seconds within which a correct file must lead to a database that accepts writes."""


@frozen
class Output:
    """A command's exit code, and its standard output and error."""

    code: int
    text: str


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
        checkouts: Checkouts | None = None,
    ) -> None:
        self.mistakes: Counter[str] = Counter()
        self._draw = Random(f"mistakes {seed}")
        self._first = self._file = first
        self._cluster = cluster
        self._ledger = ledger
        self._log = log
        self._checkouts = checkouts
        self._stacks = {first.stack}

    def run(self) -> None:
        self._deploy_first_file()
        commands = (
            self._scale, self._update, self._run_one_off, self._roll_back, self._remove, self._drain,
            self._manage_volume, self._disturb,
        )  # fmt: skip
        for _ in range(self._draw.randint(*MISTAKES_RANGE)):
            if self._ledger.violations:
                return
            mistake = self._edit if self._draw.random() < 0.45 else self._draw.choice(commands)
            self.mistakes[mistake.__name__.strip("_")] += 1
            mistake()
            self._cluster.sleep(self._draw.choice((0, 1, 4)))
        if not self._ledger.violations:
            self._repair()

    def _deploy_first_file(self) -> None:
        """Start the database. Often one machine becomes available only afterward, and then attracts every new task."""
        late = self._draw.choice((*NODES, ""))
        if late:
            self._run("node", "pause", late)
        if (output := self._deploy(self._first, f"--timeout={RECOVERY_S}s")).code:
            self._ledger.fail(f"first deploy: {output.text}")
        self._wait_for_original("first deploy")
        if late:
            self._run("node", "activate", late)

    def _repair(self) -> None:
        self._log("# repair")
        self._run("node", "activate", *NODES)
        for stack in sorted(self._stacks - {self._first.stack}):
            self._run("stack", "rm", stack)
        flags = "--prune", f"--timeout={RECOVERY_S}s"
        output = self._deploy(self._first, *flags)
        if output.code and f"could mean volume {self._first.volume_name} " in output.text:
            output = self._deploy(evolve(self._first, path_kind="volume"), *flags)  # as the error advises
        if output.code:
            self._ledger.fail(f"no way back: deploying the first file failed: {output.text[-400:]}")
        self._wait_for_original("no way back")
        for history in self._ledger.histories[1:]:
            if not self._cluster.is_on_disk(history.rows[-1]):
                self._ledger.fail(f"deleted: the last row of {history.writers[-1].server} is on no disk")

    def _wait_for_original(self, occasion: str) -> None:
        expected = self._ledger.count_original_rows() + 2  # one write may already be in flight
        for _ in range(2 * RECOVERY_S):
            if self._ledger.violations or self._ledger.count_original_rows() >= expected:
                return
            self._cluster.sleep(0.5)
        self._run("svc", "why", self._first.service_name)
        self._ledger.fail(f"{occasion}: the original database accepts no writes after {RECOVERY_S} s")

    def _edit(self) -> None:
        file = self._draw.choice((self._file, self._first))
        for name in self._draw.sample(list(EDITS), self._draw.choice((1, 1, 2))):
            self._log(f"# {name}")
            file = EDITS[name](file, self._draw)
        flags = [flag for flag in ("--prune", "--on-failure=rollback") if self._draw.random() < 0.5]
        self._file = file
        self._stacks.add(file.stack)
        deploy = partial(self._deploy, file, *flags, self._draw_wait_flag())
        if not file.has_same_storage(self._first):
            # A further stack beside the first one is a second installation, and takes nothing away from the first.
            self._switch_storage(deploy, needs_warning=file.stack == self._first.stack)
        elif file.node and self._has_renamed_bind_service():
            self._switch_storage(deploy, EMPTY_START)
        else:
            deploy()

    def _has_renamed_bind_service(self) -> bool:
        """Return whether the database is in a bind mount and its service is renamed, so a constraint can change its data."""
        return self._file.storage is Storage.BIND and self._file.service_name != self._first.service_name

    def _switch_storage(self, command: Callable[[], Output], words: str = "", *, needs_warning: bool = True) -> None:
        """Run a command that points a service at other storage. Another database may then run if a warning names the
        original data, and contains `words`.
        """
        if self._ledger.allows_other_database:
            command()
            return
        # The other database may start before the command's output can be read.
        self._ledger.allows_other_database = True
        lines = command().text.splitlines()
        is_warned = any(
            line.startswith("warning:") and self._first.data_name in line and words in line for line in lines
        )
        self._ledger.allows_other_database = is_warned or not needs_warning
        if len(self._ledger.histories) > 1 and not self._ledger.allows_other_database:
            self._ledger.fail(f"left behind: the command did not warn about {self._first.data_name}")

    def _scale(self) -> None:
        for replicas in self._draw.choice(((2,), (3, 1), (0, 1), (0, 2), (0,))):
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
        update = partial(self._run, "svc", "update", self._file.service_name, *flags.split(), self._draw_wait_flag())
        if "--constraint-add" in flags and self._has_renamed_bind_service():
            self._switch_storage(update, EMPTY_START)
        else:
            update()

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
