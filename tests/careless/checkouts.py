"""Keeps the careless operator's project in real directories, for files that mount the database from `./path`.

After the first deploy, the operator changes between two checkouts, and leaves files in their data directories. A node may
have such a directory too. None of this may change which storage the database uses, as long as the cluster has the volume.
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


class Checkouts:
    """The checkouts below `root`. `set_node_path(node, path, exists)` determines whether a node has a path."""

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
