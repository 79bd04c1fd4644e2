"""Keeps the careless operator's project in real directories, for files that mount the database from `./path`.

After the first deploy, the operator changes between checkouts, whose data directories may have files. A node may have
such a directory too. None of this may change which storage the database uses.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random

from tests.careless.stack_file import StackFile

CHECKOUTS = ("anna", "ci")
LEFTOVERS = ("", ".gitkeep", "notes.txt", "PG_VERSION")
"""The file in a local data directory. Without one, the directory does not exist."""
SERVER = "m1"
SERVER_CLONES = ("server/release1", "server/release2")
WORKSTATION_CLONES = ("workstation/anna", "workstation/ci")


class Checkouts:
    """Checkouts below `root` that are untidy at random, for a path that is a volume.

    `set_node_path(node, path, exists)` determines whether a node has a path.
    """

    def __init__(
        self, seed: str, root: Path, nodes: tuple[str, ...], set_node_path: Callable[[str, str, bool], None]
    ) -> None:
        self._draw = Random(f"checkouts {seed}")
        self._root = root
        self._nodes = nodes
        self._set_node_path = set_node_path
        self._is_used = False
        self._stays_clean = False

    def keep_clean(self) -> None:
        """Leave no more files. `swarm volume rm` has removed a path's choice, so the path's content decides again."""
        self._stays_clean = True

    def write_file(self, file: StackFile, log: Callable[[str], None]) -> Path:
        """Write the Compose file into a random checkout, and return its path."""
        project = self._root / self._draw.choice(CHECKOUTS)
        is_untidy = self._is_used and not self._stays_clean
        data, leftover = project / file.volume, self._draw.choice(LEFTOVERS if is_untidy else LEFTOVERS[:2])
        holder = self._draw.choice(("", "", *self._nodes)) if leftover and is_untidy else ""
        self._is_used = True
        project.mkdir(exist_ok=True)
        shutil.rmtree(data, ignore_errors=True)
        if leftover:
            data.mkdir()
            (data / leftover).write_text("17\n")
            log(f"# {data} holds {leftover}" + (f", also on {holder}" if holder else ""))
        for node in self._nodes:
            self._set_node_path(node, str(data), node == holder)
        path = project / "compose.yaml"
        path.write_text(file.render())
        log(f"# {path}: {file.render()}")
        return path


class Clones:
    """The checkouts that files name. Only `SERVER` has the directory `server` in `root`, and no node has the rest.

    A data directory may be bound, so nothing is ever deleted. `on_write` is told of each data directory.
    """

    def __init__(self, seed: str, root: Path, on_write: Callable[[Path], None] = lambda data: None) -> None:
        self._draw = Random(f"clones {seed}")
        self._root = root
        self._on_write = on_write
        self._first: StackFile | None = None

    def keep_clean(self) -> None:
        """Do nothing, because the first checkout is always clean."""

    def write_file(self, file: StackFile, log: Callable[[str], None]) -> Path:
        """Write the Compose file into its checkout, and return its path."""
        first = self._first = self._first or file
        project = self._root / file.checkout
        data = project / file.volume
        is_new = not project.exists()
        project.mkdir(parents=True, exist_ok=True)
        if file.is_bound and file.checkout == first.checkout:
            data.mkdir(exist_ok=True)
        elif is_new and file.checkout != first.checkout and (leftover := self._draw.choice(LEFTOVERS)):
            data.mkdir()
            (data / leftover).write_text("17\n")
            log(f"# {data} holds {leftover}")
        self._on_write(data)
        path = project / "compose.yaml"
        path.write_text(file.render())
        log(f"# {path}: {file.render()}")
        return path
