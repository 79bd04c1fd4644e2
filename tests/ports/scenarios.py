"""Runs stories of the mesh's data plane in a network namespace."""

from __future__ import annotations

import sys

from tests.ports.spaces import Space

OPENING = """
import subprocess, trio
from swarm.ports.published_ports.data_plane import MeshPlace
from swarm.plan.published_ports.elements import Map
from swarm.ports.published_ports.system_plane import THOROUGH_EVERY, SystemDataPlane

PLACE = MeshPlace(1, {1: "198.18.0.1", 2: "198.18.0.2"})

def run(command):
    return subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout

async def is_whole(plane):
    return all([await plane.is_whole() for _ in range(THOROUGH_EVERY)])

async def story():
    BEFORE
    plane = SystemDataPlane()
    await plane.begin(PLACE, {})
"""


def tell(space: Space, story: str, *options: str, before: str = "pass") -> None:
    """Run a story in the namespace, in a process of its own, since the plane's commands run in threads. `before` runs
    before the plane begins."""
    lines = "".join(f"    {line}\n" for line in story.strip().splitlines())
    space.run(
        "env", *options, sys.executable, "-", stdin=f"{OPENING.replace('BEFORE', before)}{lines}trio.run(story)\n"
    )
