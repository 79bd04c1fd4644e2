"""Tests that swarm reads the Compose files of `CORPUS` as Docker Compose does.

The repositories are dealt into two sets, so that fixes made for `-k set1` can be tested on the authors of `-k set2`.
Each file is read in place, with its `.env` and the files that it names, and with every profile active.
"""

from __future__ import annotations

import json
import random
import re
import shutil
import subprocess
from itertools import zip_longest
from pathlib import Path

import pytest

from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import decode_compose_file
from swarm.commands.compose.stack import Stack, read_stack
from tests.compose.compare import NAME, compare_stacks
from tests.compose.projects import CORPUS

SETS = 2
FILES_PER_SET = 300


def draw_files(root: Path, seed: int, set_number: int) -> list[Path]:
    """Return the distinct Compose files of a set in random order, taking one from each repository in turn."""
    generator = random.Random(seed)
    repositories = sorted(path for path in root.iterdir() if path.is_dir())
    generator.shuffle(repositories)
    seen: set[bytes] = set()
    groups = []
    for repository in repositories:
        files = []
        for path in sorted(repository.rglob("*.y*ml")):
            content = path.read_bytes() if path.is_file() else b""
            # Without its zero bytes, a file in UTF-16 matches too.
            if content not in seen and re.search(rb"(?m)^\W{0,3}?(?<![ #\t])services:", content.replace(b"\0", b"")):
                seen.add(content)
                files.append(path)
        generator.shuffle(files)
        groups.append(files)
    return [path for turn in zip_longest(*groups[set_number - 1 :: SETS]) for path in turn if path is not None]


@pytest.mark.needs("docker-compose")
@pytest.mark.parametrize(
    "file",
    [
        pytest.param(file, id=f"set{number}-{file.relative_to(CORPUS)}")
        for number in range(1, SETS + 1)
        for file in draw_files(CORPUS, seed=1, set_number=number)[:FILES_PER_SET]
    ],
)
def test_file_is_read_as_docker_compose_reads_it(file: Path) -> None:
    if (answer := run_config(file)) is None:
        pytest.xfail("Docker Compose rejects the file")
    model, is_complete = answer
    if not is_complete:
        print("The file lacks a variable, or the file of a secret or config.")
    ours = read_text(file, decode_compose_file(file.read_bytes()))
    difference, intended = compare_stacks(ours, read_text(file, model))
    assert not difference, f"swarm warns about it: {intended.about}" if intended else "swarm does not warn about it"


def run_config(file: Path) -> tuple[str, bool] | None:
    """Return the output of `docker compose config` in JSON, and whether the file is complete. Return None if the
    command fails or finds no service.

    A file is incomplete if it uses a variable that is not set, or if the file of a secret or config is missing. The
    command succeeds even if the result cannot run, as with `image: postgres:$TAG`.
    """
    command = [shutil.which("docker-compose"), "-p", NAME, "-f", file.name, "config", "--format", "json"]
    result = subprocess.run(command, cwd=file.parent, env=_build_environment(file), capture_output=True, text=True)
    model = {} if result.returncode else json.loads(result.stdout)
    if not model.get("services"):
        return None
    # Docker Compose prints a ulimit of 0 as `{}`, which its own schema does not allow.
    for service in model["services"].values():
        for name, limit in service.get("ulimits", {}).items():
            if isinstance(limit, dict):
                service["ulimits"][name] = {"soft": 0, "hard": 0, **limit} if limit else 0
    paths = [
        entry["file"] for kind in ("secrets", "configs") for entry in model.get(kind, {}).values() if "file" in entry
    ]
    is_complete = "variable is not set" not in result.stderr and all(Path(path).exists() for path in paths)
    return json.dumps(model, ensure_ascii=False), is_complete


def read_text(file: Path, text: str) -> Stack:
    """Read `text` as if it were the content of `file`."""
    source = ComposeFile(file.name, text, str(file.parent))
    return read_stack(NAME, [source], _build_environment(file), lambda path: Path(path).read_bytes())


def _build_environment(file: Path) -> dict[str, str]:
    return {"HOME": "/home/me", "PWD": str(file.parent), "COMPOSE_PROFILES": "*"}
