"""Parses randomly generated Compose files with both swarm and a real Docker Compose, and reports the differences.

Run it as `python -m tests.compose [--seeds N]`. `--keep` writes Docker Compose's results to `tests/testdata`, where the
regular tests read them. `FILE...` compares your own files.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.compose.compare import NAME, compare_with_reference
from tests.compose.draw import DIRECTORY, ENVIRONMENT, Case, draw

ANSWERS = Path(__file__).parents[1] / "testdata" / "compose" / "answers.json"


def main() -> int:
    """Run the comparison and return the exit code, which is 1 if there is an unintended difference."""
    arguments = _arguments()
    cases = dict(_cases(arguments))
    counts: Counter[str] = Counter()
    kept = []
    for name, case in cases.items():
        answer = run_docker_compose(case, arguments.compose)
        text, meant = compare_with_reference(case, answer)
        kind = (
            "different, as meant"
            if meant
            else "different"
            if text
            else "refused by both"
            if "error" in answer
            else "same"
        )
        counts[kind] += 1
        if kind == "different":
            print(f"{name}: {text}\n", flush=True)
        kept.append({"name": name, **case.as_json(), "answer": answer})
    print(", ".join(f"{count} {kind}" for kind, count in sorted(counts.items())))
    if arguments.keep:
        ANSWERS.write_text("[\n" + ",\n".join(json.dumps(it, ensure_ascii=False) for it in kept) + "\n]\n")
    return int("different" in counts)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.compose", description=__doc__)
    parser.add_argument("files", nargs="*", help="Compose files to compare, each by itself")
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--seeds", type=int, default=100, help="how many files are drawn")
    parser.add_argument("--compose", default=shutil.which("docker-compose"), help="the program")
    parser.add_argument("--keep", action="store_true", help="write the answers to tests/testdata")
    found = parser.parse_args()
    if not found.compose:
        parser.error("there is no docker-compose: name one with --compose")
    return found


def _cases(arguments: argparse.Namespace) -> Iterator[tuple[str, Case]]:
    for file in arguments.files:
        around = [path for path in Path(file).parent.iterdir() if path.is_file() and path.stat().st_size < 1 << 20]
        yield file, Case({path.name: path.read_text(errors="replace") for path in around}, (Path(file).name,))
    if not arguments.files:
        for seed in range(arguments.seed, arguments.seed + arguments.seeds):
            yield f"seed {seed}", draw(seed)


def run_docker_compose(case: Case, program: str) -> dict[str, Any]:
    """Run `docker compose config` on the case. Return a dict with the `model` that it prints or its `error`."""
    with tempfile.TemporaryDirectory() as directory:
        for name, text in case.files.items():
            Path(directory, name).write_text(text, newline="")
        files = [word for name in case.named for word in ("-f", name)]
        done = subprocess.run(
            [program, "-p", NAME, *files, "config", "--format", "json"],
            cwd=directory,
            env={**ENVIRONMENT, "PATH": os.environ["PATH"]},
            capture_output=True,
            text=True,
        )
        if done.returncode:
            return {"error": done.stderr.strip().splitlines()[-1].replace(directory, DIRECTORY)[:200]}
        return {"model": json.loads(done.stdout.replace(directory, DIRECTORY))}


if __name__ == "__main__":
    sys.exit(main())
