"""A story's whole trace depends only on its seed. Repeating it in one process cannot show that: sets keep their order there."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from itertools import zip_longest
from pathlib import Path

import pytest

STORIES = {
    "all-features": "1 --nodes 3,1 --minutes 0.5 --brief --features all",
    "volumes": "1 --seeds 2 --nodes 1,3 --minutes 1 --story volumes --features volume-backups",
    "careless": "1 --seeds 2 --story careless",
    "backups": "1 --story backups",
}
DISTURBED_TRACE = """
from swarm.testing.sim import deterministic
from tests.sim import __main__, runner

runner.Setting(1, 1, 0.05, features="all", is_brief=True).run("fills caches and advances counters")
deterministic.GC_THRESHOLDS = (700, 5, 20)
__main__.main()
"""
STALL_S = 0.1
"""Longer than any time slice that code might measure with a real clock."""


@contextmanager
def start_python(arguments: list[str], hash_seed: int, output: Path) -> Iterator[subprocess.Popen[bytes]]:
    environment, root = (
        os.environ | {"PYTHONHASHSEED": str(hash_seed), "PYTHONUNBUFFERED": ""},
        Path(__file__).parents[2],
    )
    with (
        output.open("wb") as file,
        subprocess.Popen([sys.executable, *arguments], cwd=root, env=environment, stdout=file) as process,
    ):
        try:
            yield process
        finally:
            process.kill()


def stall_until_exit(process: subprocess.Popen[bytes]) -> None:
    """Take the CPU from the process again and again, as a loaded machine does, but without slowing other tests."""
    while process.poll() is None:
        process.send_signal(signal.SIGSTOP)
        time.sleep(STALL_S)
        process.send_signal(signal.SIGCONT)
        time.sleep(3 * STALL_S)


def describe_divergence(first: Path, second: Path) -> str:
    pairs = enumerate(zip_longest(first.read_bytes().splitlines(), second.read_bytes().splitlines()), 1)
    return next(f"{first} and {second} differ in line {number}:\n{a!r}\n{b!r}" for number, (a, b) in pairs if a != b)


@pytest.mark.parametrize("story", STORIES)
def test_trace_is_the_same_under_load_and_another_hash_seed(story: str, tmp_path: Path) -> None:
    options, plain, disturbed = [*STORIES[story].split(), "--trace"], tmp_path / "plain", tmp_path / "disturbed"
    with (
        start_python(["-m", "tests.sim", *options], 1, plain) as first,
        start_python(["-c", DISTURBED_TRACE, *options], 4, disturbed) as second,
    ):
        stall_until_exit(second)
        assert (first.wait(), second.wait()) == (0, 0)
    kinds = {line.partition(" ")[0] for line in plain.read_text().splitlines()}
    assert kinds >= {"step", "turn", "message", "plan"}
    digests = {sha256(path.read_bytes()).hexdigest() for path in (plain, disturbed)}
    assert len(digests) == 1, describe_divergence(plain, disturbed)
