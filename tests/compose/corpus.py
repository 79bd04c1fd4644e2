"""Measures how many of the Compose files in a collection of repositories swarm reads as Docker Compose does.

Run it as `python -m tests.compose.corpus DIRECTORY --set N`, where DIRECTORY has one checkout per subdirectory. The seed
deals the repositories into two sets, so that fixes made for the first set can be tested on the authors of the second.
Each file is read in place, with its `.env` and the files that it names, and with every profile active.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import shutil
import subprocess
from collections import Counter
from itertools import zip_longest
from pathlib import Path

from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError, decode_compose_file
from swarm.commands.compose.stack import Stack, read_stack
from tests.compose.compare import NAME, compare_stacks

SETS = 2
GROUPS = {True: "complete", False: "incomplete"}


def main() -> None:
    """Print each file that swarm refuses or reads differently, and then the totals."""
    parser = argparse.ArgumentParser(prog="python -m tests.compose.corpus", description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--set", type=int, choices=range(1, SETS + 1), default=1)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--files", type=int, default=300)
    parser.add_argument("--compose", default=shutil.which("docker-compose"), help="the program")
    arguments = parser.parse_args()
    if not arguments.compose:
        parser.error("there is no docker-compose: name one with --compose")
    root = arguments.directory.absolute()
    files = draw_files(root, arguments.seed, arguments.set)[: arguments.files]
    counts: dict[bool, Counter[str]] = {True: Counter(), False: Counter()}
    for file in files:
        if (answer := run_config(file, arguments.compose)) is None:
            continue
        model, is_complete = answer
        result, details = compare_file(file, model)
        counts[is_complete][result] += 1
        if details:
            print(f"{result} ({GROUPS[is_complete]}): {file.relative_to(root)}", *details, sep="\n    ", flush=True)
    repositories = Counter(file.relative_to(root).parts[0] for file in files)
    print(f"{len(files)} files, at most {max(repositories.values())} from each of {', '.join(sorted(repositories))}")
    for is_complete, results in counts.items():
        print(f"Docker Compose reads {results.total()} {GROUPS[is_complete]} files: {dict(results.most_common())}")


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


def compare_file(file: Path, model: str) -> tuple[str, list[str]]:
    """Return the category of a file, and swarm's errors or the differences."""
    try:
        stack = read_text(file, decode_compose_file(file.read_bytes()))
    except ComposeError as error:
        return "refused by swarm", error.problems
    try:
        text, known = compare_stacks(stack, read_text(file, model))
    except ComposeError as error:
        return "different", [f"the output of Docker Compose cannot be read: {problem}" for problem in error.problems]
    return ("different, with a warning" if known else "different" if text else "same"), text.splitlines()


def run_config(file: Path, program: str) -> tuple[str, bool] | None:
    """Return the output of `docker compose config` in JSON, and whether the file is complete. Return None if the
    command fails or finds no service.

    A file is incomplete if it uses a variable that is not set, or if the file of a secret or config is missing. The
    command succeeds even if the result cannot run, as with `image: postgres:$TAG`.
    """
    command = [program, "-p", NAME, "-f", file.name, "config", "--format", "json"]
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


if __name__ == "__main__":
    main()
