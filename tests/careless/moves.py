"""Generates a sequence in which the data could move although the operator names no other storage.

The steps change the data's location in a variable or an argument, the image, the checkout or a relative path's settings,
cut the network, drain the data's node, and follow the cluster's hints. Each sequence has at least one, among the mistakes
of `sequence.py`. None permits another database, warned or not, and after each the original must accept writes again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from posixpath import dirname
from random import Random
from typing import Protocol

from attrs import evolve

from tests.careless.checkouts import SERVER, SERVER_CLONES, WORKSTATION_CLONES, Clones
from tests.careless.databases import Database, list_layouts
from tests.careless.hints import Hint, list_hints
from tests.careless.ledger import Ledger
from tests.careless.sequence import NODES, CarelessOperator, Cluster, Output, draw_first_file
from tests.careless.stack_file import BACKUP_TARGET, StackFile, Storage

STEPS_RANGE = (2, 4)
CUT_RANGE_S = (10, 40)
RELEASE_PATIENCE = "60s"
"""Long enough for a release to fail and roll back, so that the operator reads its hints."""
HINTS_MAX = 2
"""The number of hints in a row that the operator follows for one change."""


class MovableCluster(Cluster, Protocol):
    """A cluster for `MovingOperator`."""

    backup_url: str

    def cut_off(self, node: str, seconds: float) -> None:
        """Drop all packets of a machine, and return when its link is back."""

    def run_pipeline(self, line: str) -> Output | None:
        """Run a hint's command line. Return None if the cluster has no files to run it on."""

    def pause_clients(self) -> AbstractContextManager[None]:
        """Disconnect the clients for the duration of a block."""


def draw_moving_file(seed: str, databases: Sequence[Database], storages: Sequence[Storage]) -> StackFile:
    file, draw = draw_first_file(seed, databases, storages), Random(f"first location {seed}")
    if file.storage is Storage.PATH:
        is_bound = draw.random() < 0.6
        checkout = (SERVER_CLONES if is_bound else WORKSTATION_CLONES)[0]
        file = evolve(file, checkout=checkout, is_bound=is_bound, has_fixed_volume_name=False)
    if file.database.variable and draw.random() < 0.2:
        file = evolve(file, location=file.database.locate(f"{file.database.directory}/first"))
    return file


class MovingOperator(CarelessOperator):
    """Runs the sequence of one seed, whose first file comes from `draw_moving_file`."""

    _cluster: MovableCluster

    def __init__(
        self,
        seed: str,
        first: StackFile,
        cluster: MovableCluster,
        ledger: Ledger,
        log: Callable[[str], None],
        clones: Clones,
    ) -> None:
        super().__init__(f"and moves {seed}", first, cluster, ledger, log, clones)
        self._advice = ""
        """The output of the first deploy."""
        self._has_backup_target = False
        self._has_copied = False
        """Whether a hint had the operator copy the data. That ends the sequence, as earlier files name the stale copy."""
        if first.is_bound:
            del self._edits["rename the stack"]  # a second stack would bind a directory that may be stale by then

    def run(self) -> None:
        move = self._draw.choice(self._list_moves())
        # The data must be on a machine that can lose its leader, or on the one that has the checkout.
        lates = (SERVER,) if move == self._cut_network else (*NODES, "")
        self._advice = self._deploy_first_file(self._draw.choice(("w1", "") if self._first.is_bound else lates)).text
        # No command names other storage, so nothing can rule out the first move.
        steps = [self._draw_command(), move] if self._draw.random() < 0.25 else [move]
        for _ in range(self._draw.randint(*STEPS_RANGE)):
            if self._ledger.violations or self._has_copied:
                break
            self._make(steps.pop(0) if steps else self._draw_step())
            self._cluster.sleep(self._draw.choice((0, 0, 2)))
        if not self._ledger.violations:
            self._repair()

    def _draw_step(self) -> Callable[[], None]:
        # Beside other storage, a file that moves the data may also name a volume, which permits an empty database.
        if self._ledger.allows_other_database or not self._file.has_same_storage(self._first):
            return self._draw_mistake()
        return self._draw.choice(self._list_moves()) if self._draw.random() < 0.55 else self._draw_mistake()

    def _list_moves(self) -> list[Callable[[], None]]:
        moves = [self._set_location, self._change_image] * 2 + [
            self._cut_network,
            self._drain_data,
            self._plan_new_storage,
        ]
        if self._first.database.file:
            moves += [self._cut_network, self._drain_data]
        if self._file.storage is Storage.PATH:
            moves += [self._change_checkout, self._add_path_setting] * 3
        if self._first.is_bound or self._first.storage is Storage.NESTED:
            moves += [self._follow_first_advice] * 2
        return moves

    # --- files that would move the data ----------------------------------------------------------------------------
    def _set_location(self) -> None:
        database, file = self._first.database, self._get_sound_file()
        usual = database.directory
        directories = (usual, f"{usual}/sub", f"{usual}/a/b", f"{dirname(usual)}/beside", "/var/tmp/outside")
        locations = [*map(database.locate, directories), *[f"{usual}/renamed.db"] * bool(database.file)]
        location = self._draw.choice(locations + [""] * 2 * bool(file.location))
        moved = evolve(file, location=location, prefers_option=self._draw.random() < 0.5)
        self._try(moved, is_harmless=location == (file.location or database.locate(usual)))

    def _change_image(self) -> None:
        database, file = self._first.database, self._get_sound_file()
        layouts = list_layouts(database)
        tag = self._draw.choice((*layouts, *layouts, file.tag))
        repository = database.alias if tag == file.tag or self._draw.random() < 0.5 else ""
        self._try(evolve(file, repository=repository, tag=tag), is_harmless=tag == file.tag)

    def _try(self, file: StackFile, *, is_harmless: bool) -> None:
        """Deploy a file that later edits do not build on."""
        self._change(evolve(file, is_trial=True), is_harmless=is_harmless)

    def _change_checkout(self) -> None:
        file = self._get_sound_file()
        others = [it for it in (*SERVER_CLONES, *WORKSTATION_CLONES) if it != file.checkout]
        self._file = evolve(file, checkout=self._draw.choice(others))
        self._change(self._file, is_harmless=not (file.path_kind or file.has_backup or file.has_copies))

    def _add_path_setting(self) -> None:
        setting = self._draw.choice(({"path_kind": "volume"}, {"has_backup": True}, {"has_copies": True}))
        if "has_backup" in setting and not self._has_backup_target:
            self._has_backup_target = True
            arguments = (BACKUP_TARGET, self._cluster.backup_url, "--password=-")
            if (output := self._run("backup-target", "add", *arguments, stdin="sample password")).code:
                self._ledger.fail(f"broken command: adding a backup target failed: {output.text[-400:]}")
        self._file = evolve(self._get_sound_file(), **setting)
        self._change(self._file, is_harmless=not self._first.is_bound)

    def _get_sound_file(self) -> StackFile:
        """Return the last file if it has the first one's service and storage, and otherwise the first one."""
        file, first = self._file, self._first
        is_alike = (file.service_name, file.storage, file.source) == (first.service_name, first.storage, first.source)
        if not (is_alike and file.is_sound):
            self._file = first
        return self._file

    # --- hints -----------------------------------------------------------------------------------------------------
    def _follow_first_advice(self) -> None:
        if hint := self._draw_hint(self._advice, self._get_sound_file()):
            self._file = hint.file if not hint.commands else self._file
            self._change(hint.file, hint=hint)

    def _plan_new_storage(self) -> None:
        """Ask what another volume would do, and deploy it only in the way that the plan says keeps the data."""
        file = evolve(self._get_sound_file(), volume=f"store{self._draw.randrange(100)}", given_volume_name="")
        if file.storage is not Storage.PATH or file.is_bound or self._draw.random() < 0.5:
            file = evolve(file, storage=Storage.NAMED)
        if hint := self._draw_hint(self._deploy(file, "--plan").text, file):
            self._change(hint.file, hint=hint)

    def _draw_hint(self, output: str, file: StackFile) -> Hint | None:
        hints = list_hints(output, file)
        return self._draw.choice(hints) if hints else None

    def _follow(self, hint: Hint) -> bool:
        """Run a hint's commands. Return whether all have succeeded, so that its file is to be deployed."""
        self._log(f"# following the hint: {hint.text}")
        self.mistakes["hint"] += 1
        if hint.stops_first:
            for service in (self._first.service_name, *[f"{self._first.stack}_dump"] * self._file.has_sidecar):
                self._run("svc", "scale", f"{service}=0", f"--timeout={RELEASE_PATIENCE}")
        with self._cluster.pause_clients() if hint.stops_clients else nullcontext():
            has_succeeded = all(map(self._run_line, hint.commands))
        self._expects_service &= has_succeeded or not hint.stops_first
        return has_succeeded

    def _run_line(self, line: str) -> bool:
        self._log(f"$ {line}")
        if (output := self._cluster.run_pipeline(line)) is None:
            return False
        self._log_output(output)
        if output.code and self._expects_service:
            self._ledger.fail(f"broken hint: {line}: {output.text[-400:]}")
        return not output.code

    def _change(self, file: StackFile, *, hint: Hint | None = None, is_harmless: bool = False) -> None:
        """Deploy a file, often after reading its plan. Follow the hints of the plan and of a failure."""
        if hint is not None and not self._follow(hint):
            return
        followed = [hint] if hint else []
        reads_plan = not any(it.commands for it in followed) and self._draw.random() < 0.5
        if reads_plan and (hint := self._draw_hint(self._deploy(file, "--plan").text, file)):
            if not self._follow(hint):
                return
            file, followed = hint.file, [*followed, hint]
        while True:
            waits = followed or self._draw.random() < 0.85
            output = self._deploy(file, f"--timeout={RELEASE_PATIENCE}" if waits else "--detach")
            if is_harmless and output.code == 1 and self._expects_service:
                self._ledger.fail(f"false alarm: a file that leaves the data where it is failed: {output.text[-400:]}")
            hint = self._draw_hint(output.text, file) if output.code == 1 and len(followed) < HINTS_MAX else None
            if hint is None or not self._follow(hint):
                break
            file, followed = hint.file, [*followed, hint]
        if any(it.copies_data for it in followed):
            self._has_copied = True
            self._first = self._first if output.is_refusal else file
        self._expects_service &= not (output.is_refusal and any(it.stops_first for it in followed))
        self._check_service("changed file")

    # --- machines --------------------------------------------------------------------------------------------------
    def _cut_network(self) -> None:
        node, seconds = self._find_data_node(), self._draw.randint(*CUT_RANGE_S)
        self._log(f"# {node} is cut off for {seconds} s")
        self._cluster.cut_off(node, seconds)
        self._cluster.sleep(self._draw.choice((0, 5)))
        self._check_service("cut")

    def _drain_data(self) -> None:
        node = self._find_data_node()
        self._run("node", "drain", node, *self._draw.choice(((), (), ("--stop-pinned",))), self._draw_wait_flag())
        self._cluster.sleep(3)
        self._run("node", "activate", node)
        self._check_service("drain")

    def _find_data_node(self) -> str:
        return self._ledger.histories[0].writers[-1].server.rpartition(" on ")[2]

    def _check_service(self, occasion: str) -> None:
        if self._expects_service:
            self._wait_for_original(occasion)
