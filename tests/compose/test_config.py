"""Parses random Compose files with both swarm and a real Docker Compose.

`--rewrite` records Docker Compose's answers, which `tests/commands/compose/test_reference.py` replays without it.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import pytest

from tests.compose.compare import NAME, compare_with_reference
from tests.compose.draw import DIRECTORY, ENVIRONMENT, Case, draw

pytestmark = pytest.mark.needs("docker-compose")

RECORDED_SEEDS = range(1, 121)


@pytest.mark.stories
def test_random_files_are_read_as_docker_compose_reads_them(seeds) -> None:
    for case in map(draw, seeds(budget_s=15)):
        difference, intended = compare_with_reference(case, run_docker_compose(case))
        assert intended or not difference, f"{difference}\n{case}"


@pytest.mark.soak
def test_recorded_seeds_are_still_read_alike(golden, pytestconfig: pytest.Config) -> None:
    rows = []
    for seed in RECORDED_SEEDS:
        case = draw(seed)
        answer = run_docker_compose(case)
        difference, intended = compare_with_reference(case, answer)
        assert intended or not difference, f"seed {seed}: {difference}"
        rows.append(json.dumps({"name": f"seed {seed}", **case.as_json(), "answer": answer}, ensure_ascii=False))
    if pytestconfig.getoption("--rewrite"):  # not compared, since the text depends on the version of Docker Compose
        golden("compose/answers.json", "[\n" + ",\n".join(rows) + "\n]\n")


def run_docker_compose(case: Case) -> dict[str, Any]:
    """Run `docker compose config` on the case. Return a dict with the `model` that it prints or its `error`."""
    with tempfile.TemporaryDirectory() as directory:
        for name, text in case.files.items():
            Path(directory, name).write_text(text, newline="")
        files = [word for name in case.named for word in ("-f", name)]
        done = subprocess.run(
            ["docker-compose", "-p", NAME, *files, "config", "--format", "json"],
            cwd=directory,
            env={**ENVIRONMENT, "PATH": os.environ["PATH"]},
            capture_output=True,
            text=True,
        )
        if done.returncode:
            return {"error": done.stderr.strip().splitlines()[-1].replace(directory, DIRECTORY)[:200]}
        return {"model": json.loads(done.stdout.replace(directory, DIRECTORY))}
