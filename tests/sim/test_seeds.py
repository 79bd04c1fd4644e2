"""Runs random stories: every kind under a time budget, a few fixed seeds, and the seeds that once failed."""

from __future__ import annotations

from pathlib import Path
from pkgutil import resolve_name

import pytest
import trio

from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import heal
from swarm.testing.sim.machine import WireLevel
from swarm.testing.world import World, run_world
from tests.sim.runner import BACKUPS, BLIPS, CARELESS, MEMBERS, MOVES, RELEASES, UPLOADS, VOLUMES, Setting, Totals
from tests.sim.storm.features.catalog import RANDOM
from tests.sim.storm.limits import LIMITS
from tests.sim.storm.storm import Storm

SEEDS_FILE = Path(__file__).parent / "seeds.txt"
MINUTES = 1.0
STORIES = {
    "plain": (Setting(3, 4, 1.5), 45),
    "features": (Setting(3, 4, 1.5, features=RANDOM), 60),
    "brief": (Setting(1, 2, 0.25, features=RANDOM, is_brief=True), 60),
    "volumes": (Setting(1, 3, 1.0, features=RANDOM, story=VOLUMES), 50),
    "reboots": (Setting(1, 3, 1.0, features="reboots", story=VOLUMES), 20),
    "blips-alone": (Setting(1, 0, 3.0, story=BLIPS), 10),
    "blips": (Setting(3, 1, 2.0, story=BLIPS), 15),
    "members": (Setting(3, 1, 4.0, story=MEMBERS), 30),
    # In these, the seed chooses the nodes and the duration.
    "careless": (Setting(0, 0, 0.0, story=CARELESS), 120),
    "moves": (Setting(0, 0, 0.0, story=MOVES), 60),
    "uploads": (Setting(0, 0, 0.0, story=UPLOADS), 30),
    "releases": (Setting(0, 0, 0.0, story=RELEASES), 50),
    "backups": (Setting(0, 0, 0.0, story=BACKUPS), 60),
}
"""The setting of each kind of story, and its budget in seconds."""


@pytest.mark.stories
@pytest.mark.timeout(3600)  # one large story, run twice, takes minutes at a low priority
@pytest.mark.parametrize(("setting", "budget_s"), STORIES.values(), ids=STORIES)
def test_stories_violate_no_invariant(setting: Setting, budget_s: float, seeds) -> None:
    for outcome in setting.run_seeds(map(str, seeds(budget_s))):
        assert not outcome.violations, setting.failure(outcome)


def read_regression_seeds() -> list[tuple[str, int, int, float]]:
    """Return the seed, managers, workers and minutes from each non-comment line of `seeds.txt`."""
    rows = []
    for line in SEEDS_FILE.read_text().splitlines():
        if line and not line.startswith("#"):
            seed, nodes, minutes = line.split()[:3]
            managers, workers = (int(part) for part in nodes.split(","))
            rows.append((seed, managers, workers, float(minutes)))
    return rows


@pytest.mark.parametrize("seed", ["1", "2"])
def test_cluster_survives_a_random_scenario(seed: str) -> None:
    outcome = run_world(seed, Storm(3, 2, MINUTES))
    assert outcome.violations == [], f"replay: python -m tests.sim {seed} --nodes 3,2 --minutes {MINUTES:g}"
    assert outcome.probes.get("operations judged", 0) > 10


@pytest.mark.parametrize(("seed", "managers", "workers", "minutes"), read_regression_seeds())
def test_previously_failing_seed_passes(seed: str, managers: int, workers: int, minutes: float) -> None:
    assert run_world(seed, Storm(managers, workers, minutes)).violations == []


def test_every_limit_that_scenarios_shrink_exists() -> None:
    for path, name in LIMITS:
        assert isinstance(getattr(resolve_name(f"swarm.{path}"), name), int), (path, name)


def test_same_seed_gives_same_schedule() -> None:
    runs = [run_world("twin", Storm(2, 1, 0.25)) for _ in range(2)]
    assert runs[0].violations == []
    assert runs[0].hash == runs[1].hash
    assert runs[0].hash != run_world("other", Storm(2, 1, 0.25)).hash


@pytest.mark.parametrize("seed", ["1", "2"])
def test_cluster_survives_a_random_scenario_over_real_tls_and_websockets(seed: str) -> None:
    outcome = run_world(seed, Storm(3, 1, 0.5), level=WireLevel.BYTES)
    assert outcome.violations == [], f"replay: python -m tests.sim {seed} --nodes 3,1 --minutes 0.5 --level bytes"


def test_same_seed_gives_same_schedule_over_real_tls() -> None:
    runs = [run_world("twin", Storm(1, 1, 0.1), level=WireLevel.BYTES) for _ in range(2)]
    assert runs[0].violations == []
    assert runs[0].hash == runs[1].hash


def test_failed_seed_is_counted_in_the_totals() -> None:
    outcome = Setting(1, 0, 0.01).run("1")
    outcome.violations.append("at 1.000 s: planted")
    totals = Totals()
    totals.add(outcome)
    assert totals.failed == ["1"]
    assert "1 seeds, 1 failed" in totals.lines(1.0)[0]


def test_heal_restarts_a_daemon_that_is_still_stopping() -> None:
    """Seed 20313 at a741734: nothing restarted the daemon, so the simulation waited for it in vain."""

    async def story(world: World) -> None:
        await world.boot(1, 1)
        with trio.move_on_after(0.0):
            await world.stop("w1")
        assert world.nodes["w1"].is_up
        await heal(world)
        await world.converge(60)

    assert run_world("stopping", story).violations == []


def test_error_inside_a_nursery_fails_the_seed_and_not_the_whole_run() -> None:
    async def story(world: World) -> None:
        async with trio.open_nursery():
            raise SwarmError(ErrorCode.PRECONDITION, "refused")

    (violation,) = run_world("nested", story).violations
    assert violation.endswith("the scenario failed with precondition: refused")
