"""Runs many seeds, sequentially or in subprocesses, and collects one result per seed in seed order.

A subprocess runs this module, reads seeds from its standard input, and writes one JSON line per seed to its standard
output. A result must not depend on which process ran the seed or on what that process ran before, so the summary is the
same for any number of jobs.
"""

from __future__ import annotations

import json
import math
import shlex
import sys
import time
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from hashlib import blake2b
from subprocess import PIPE
from typing import Any

import attrs
import trio
from attrs import define, field

from swarm.testing.sim.machine import WireLevel
from swarm.testing.world import SimulationResult, World, run_world
from tests.careless.simulated import CarelessStory
from tests.careless.simulated_backups import BackupsStory
from tests.careless.simulated_site import ReleasesStory
from tests.sim.storm.features.catalog import NONE, select_features
from tests.sim.storm.storm import Storm
from tests.sim.storm.volume_storm import VolumeStorm, select_optional_features, select_volume_features

GENERAL, VOLUMES, CARELESS, RELEASES, BACKUPS = "general", "volumes", "careless", "releases", "backups"
"""The kinds of random scenarios."""
CARELESS_STORIES = {CARELESS: CarelessStory, RELEASES: ReleasesStory, BACKUPS: BackupsStory}
"""The scenarios of the careless operator, in which the seed chooses the nodes and the duration."""
TWICE_ONE_IN = 20
"""One in this many seeds is run twice, and both runs must produce the same hash."""
LIFE_SIGN_S = 10.0
"""Seconds between two progress lines."""


@define(frozen=True)
class Setting:
    """The parameters that all seeds of a run share."""

    managers: int
    workers: int
    minutes: float
    log: bool = False
    level: str = WireLevel.FRAMES.value
    idle: bool = False
    features: str = NONE
    is_brief: bool = False
    story: str = GENERAL

    async def rest(self, world: World) -> None:
        """Run an idle scenario, without changes or faults."""
        await world.boot(self.managers, self.workers)
        await trio.sleep(60.0 * self.minutes)
        await world.converge(60.0)

    def run(
        self, seed: str, story: Callable[[World], Awaitable[None]] | None = None, until_s: float = math.inf
    ) -> SimulationResult:
        """Run one seed for at most `until_s` virtual seconds. The scenario is random unless `story` is given or the
        setting is idle.
        """
        if self.idle:
            story = self.rest
        if story is None and self.story == VOLUMES:
            story = VolumeStorm(
                self.managers, self.workers, self.minutes, features=select_volume_features(self.features, seed)
            )
        if story is None and self.story in CARELESS_STORIES:
            story = CARELESS_STORIES[self.story](self.log)
        whole = story or Storm(self.managers, self.workers, self.minutes, self.features, self.is_brief)

        async def part(world: World) -> None:
            with trio.move_on_after(until_s):
                await whole(world)

        return run_world(seed, part, level=WireLevel(self.level), log=self.log)

    def checked(self, seed: str, *, twice: bool) -> SimulationResult:
        """Run one seed. If `twice` is true, run it again and record a violation if the hashes differ."""
        outcome = self.run(seed)
        if twice and not outcome.violations:
            again = self.run(seed)
            outcome.wall_s += again.wall_s
            outcome.told = 2
            if again.hash != outcome.hash:
                outcome.violations.append(f"run twice, the hashes differ: {outcome.hash} and {again.hash}")
        return outcome

    def replay(self, seed: str) -> str:
        """Return the command that replays a seed."""
        if self.story in CARELESS_STORIES:
            return f"python -m tests.sim {shlex.quote(seed)} --story {self.story} --level {self.level} --log"
        nodes = f"{self.managers},{self.workers}"
        command = f"python -m tests.sim {shlex.quote(seed)} --nodes {nodes} --minutes {self.minutes:g}"
        if self.idle:
            command += " --idle"
        elif self.story == GENERAL:
            command += f" --features {','.join(select_features(self.features, seed)) or NONE}"
        else:
            optional = ",".join(select_optional_features(self.features, seed))
            command += f" --story {self.story} --features {optional or NONE}"
        command += " --brief" if self.is_brief else ""
        return command if self.level == WireLevel.FRAMES.value else f"{command} --level {self.level}"

    def failure(self, outcome: SimulationResult) -> str:
        """Return one line with the first violation and the command that replays it."""
        what = " ".join(outcome.violations[0].split())
        return f"FAILED seed {outcome.seed}: {what} (replay: {self.replay(outcome.seed)})"


@define
class Totals:
    """The aggregated results of a run of many seeds."""

    seeds: int = 0
    failed: list[str] = field(factory=list)
    virtual_s: float = 0.0
    """The virtual seconds of all scenarios, including repeated runs."""
    busy_s: float = 0.0
    """The wall-clock seconds of work, summed over all processes."""
    faults: Counter[str] = field(factory=Counter)
    probes: Counter[str] = field(factory=Counter)
    _hash: Any = field(factory=lambda: blake2b(digest_size=8))

    def add(self, outcome: SimulationResult) -> None:
        """Add one seed's outcome. Seeds must be added in order, because the hash covers all of them."""
        self.seeds += 1
        self.virtual_s += outcome.virtual_s * outcome.told
        self.busy_s += outcome.wall_s
        self.faults.update(outcome.faults)
        self.probes.update(outcome.probes)
        self._hash.update(outcome.hash.encode())
        if outcome.violations:
            self.failed.append(outcome.seed)

    def lines(self, wall_s: float) -> list[str]:
        """Return the lines of the summary."""
        speed = self.virtual_s / self.busy_s if self.busy_s else 0.0
        faults = ", ".join(f"{name} {count}" for name, count in sorted(self.faults.items()))
        probes = ", ".join(f"{name} {count}" for name, count in sorted(self.probes.items()))
        hours = self.virtual_s / 3600
        return [
            f"{self.seeds} seeds, {len(self.failed)} failed, {hours:.2f} virtual hours, {wall_s:.0f} wall seconds,",
            f"{speed:.0f} virtual seconds per second of one process, schedule hash {self._hash.hexdigest()}",
            f"faults: {faults}",
            f"probes: {probes}",
        ]


@define
class Progress:
    """A progress reporter that prints the number of finished seeds and the estimated remaining time to stderr."""

    seeds: int
    done: int = 0
    failed: int = 0
    _began: float = field(factory=time.monotonic)
    _spoke: float = field(factory=time.monotonic)

    def step(self, outcome: SimulationResult) -> None:
        """Record that a seed has finished."""
        self.done += 1
        self.failed += bool(outcome.violations)
        now = time.monotonic()
        if now - self._spoke >= LIFE_SIGN_S and self.done < self.seeds:
            self._spoke = now
            left_s = (now - self._began) / self.done * (self.seeds - self.done)
            text = (
                f"sim: {self.done} of {self.seeds} seeds, {self.failed} failed, about {left_s / 60:.1f} minutes to go"
            )
            print(text, file=sys.stderr, flush=True)


def run_seeds(setting: Setting, seeds: Sequence[str], jobs: int, tell: Callable[[SimulationResult], None]) -> Totals:
    """Run all seeds in `jobs` processes. Call `tell` with each outcome as it arrives, and return the totals,
    accumulated in seed order.
    """
    work = [(seed, number % TWICE_ONE_IN == 0) for number, seed in enumerate(seeds)]
    outcomes: dict[str, SimulationResult] = {}

    def take(outcome: SimulationResult) -> None:
        outcomes[outcome.seed] = outcome
        tell(outcome)

    if jobs == 1:
        for seed, twice in work:
            take(setting.checked(seed, twice=twice))
    else:
        trio.run(_run_in_subprocesses, setting, work, jobs, take)
    totals = Totals()
    for seed in seeds:
        totals.add(outcomes[seed])
    return totals


async def _run_in_subprocesses(
    setting: Setting, work: Sequence[tuple[str, bool]], jobs: int, take: Callable[[SimulationResult], None]
) -> None:
    waiting = deque(work)
    async with trio.open_nursery() as nursery:
        for _ in range(min(jobs, len(work))):
            nursery.start_soon(_run_worker_process, setting, waiting, take)


async def _run_worker_process(
    setting: Setting, waiting: deque[tuple[str, bool]], take: Callable[[SimulationResult], None]
) -> None:
    """Run one subprocess, and send it the next seed whenever it finishes one. It inherits this process's stderr."""
    command = [sys.executable, "-m", "tests.sim.runner", json.dumps(attrs.asdict(setting))]
    run = partial(trio.run_process, command, stdin=PIPE, stdout=PIPE)
    async with trio.open_nursery() as nursery:
        process: trio.Process = await nursery.start(run)
        assert process.stdin is not None and process.stdout is not None, "both are pipes"
        while waiting:
            seed, twice = waiting.popleft()
            await process.stdin.send_all(json.dumps([seed, twice]).encode() + b"\n")
            take(SimulationResult(**json.loads(await _read_line(process.stdout))))
        await process.stdin.aclose()


async def _read_line(stream: trio.abc.ReceiveStream) -> bytes:
    """Read the one-line reply to the pending request. The subprocess sends nothing more until the next request."""
    line = b""
    while not line.endswith(b"\n"):
        data = await stream.receive_some()
        if not data:
            raise RuntimeError("a process of the simulation ended before it had answered")
        line += data
    return line


def serve(setting: Setting, orders: Iterable[str]) -> None:
    """Run the subprocess's main loop: reply to each request, a JSON line `[seed, twice]`, with its outcome."""
    for order in orders:
        seed, twice = json.loads(order)
        print(json.dumps(attrs.asdict(setting.checked(seed, twice=twice))), flush=True)


if __name__ == "__main__":
    serve(Setting(**json.loads(sys.argv[1])), sys.stdin)
