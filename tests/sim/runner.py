"""Runs a random story of any kind for a seed, and sums up the results of several seeds."""

from __future__ import annotations

import math
import shlex
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from hashlib import blake2b
from typing import Any

import trio
from attrs import define, field

from swarm.testing.harm import HarmRules
from swarm.testing.sim.machine import WireLevel
from swarm.testing.world import SimulationResult, World, run_world
from tests.careless.simulated import CarelessStory, MovesStory
from tests.careless.simulated_backups import BackupsStory
from tests.careless.simulated_site import ReleasesStory, UploadsStory
from tests.sim.storm.blip_storm import BlipStorm
from tests.sim.storm.features.catalog import NONE, select_features
from tests.sim.storm.member_storm import MemberStorm
from tests.sim.storm.storm import Storm
from tests.sim.storm.volume_storm import VolumeStorm, select_optional_features, select_volume_features

GENERAL, VOLUMES, BLIPS, CARELESS, RELEASES, BACKUPS = "general", "volumes", "blips", "careless", "releases", "backups"
MOVES, UPLOADS, MEMBERS = "moves", "uploads", "members"
"""The kinds of random scenarios."""
CARELESS_STORIES = {
    CARELESS: CarelessStory,
    MOVES: MovesStory,
    RELEASES: ReleasesStory,
    UPLOADS: UploadsStory,
    BACKUPS: BackupsStory,
}
"""The scenarios of the careless operator, in which the seed chooses the nodes and the duration."""
TWICE_ONE_IN = 20
"""One in this many seeds is run twice, and both runs must produce the same hash."""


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
        is_random = story is None or isinstance(story, BlipStorm)
        if self.idle:
            story = self.rest
        if story is None and self.story == VOLUMES:
            story = VolumeStorm(
                self.managers, self.workers, self.minutes, features=select_volume_features(self.features, seed)
            )
        if story is None and self.story == BLIPS:
            story = BlipStorm(self.managers, self.workers, self.minutes)
        if story is None and self.story == MEMBERS:
            story = MemberStorm(self.managers, self.workers, self.minutes)
        if story is None and self.story in CARELESS_STORIES:
            story = CARELESS_STORIES[self.story](self.log)
        whole = story or Storm(self.managers, self.workers, self.minutes, self.features, self.is_brief)

        async def part(world: World) -> None:
            if is_random:
                HarmRules(world)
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

    def run_seeds(self, seeds: Iterable[str]) -> Iterator[SimulationResult]:
        """Yield the outcome of each seed. The first one is among those that run twice, so that a replay does, too."""
        for number, seed in enumerate(seeds):
            yield self.checked(seed, twice=number % TWICE_ONE_IN == 0)

    def replay(self, seed: str) -> str:
        """Return the command that replays a seed."""
        if self.story in CARELESS_STORIES:
            return f"python -m tests.sim {shlex.quote(seed)} --story {self.story} --level {self.level} --log"
        nodes = f"{self.managers},{self.workers}"
        command = f"python -m tests.sim {shlex.quote(seed)} --nodes {nodes} --minutes {self.minutes:g}"
        if self.idle:
            command += " --idle"
        elif self.story in (BLIPS, MEMBERS):
            command += f" --story {self.story}"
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
    """The wall-clock seconds that the scenarios took."""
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
            f"{speed:.0f} virtual seconds per second, schedule hash {self._hash.hexdigest()}",
            f"faults: {faults}",
            f"probes: {probes}",
        ]
