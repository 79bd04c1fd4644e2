"""Runs scripted scenarios against the routing mesh's data plane in a network namespace."""

from __future__ import annotations

import sys

from tests.lab.network import Space

OPENING = """
import subprocess, trio
from swarm.ports.published_ports.data_plane import MeshTopology
from swarm.plan.published_ports.elements import NftMap
from swarm.ports.published_ports.system_plane import CHECKS_PER_FULL_CHECK, SystemDataPlane

PLACE = MeshTopology(1, {1: "198.18.0.1", 2: "198.18.0.2"})

def run(command):
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout

async def is_intact(plane):
    return all([await plane.is_intact() for _ in range(CHECKS_PER_FULL_CHECK)])

async def story():
    BEFORE
    plane = SystemDataPlane()
    await plane.set_up(PLACE, {})
"""


def run_scenario(space: Space, story: str, *options: str, before: str = "pass") -> None:
    """Run a scenario in the namespace.

    The scenario gets its own process, because the data plane runs its commands in threads. The code in `before` runs
    before the data plane starts.
    """
    lines = "".join(f"    {line}\n" for line in story.strip().splitlines())
    space.run(
        "env", *options, sys.executable, "-", stdin=f"{OPENING.replace('BEFORE', before)}{lines}trio.run(story)\n"
    )
