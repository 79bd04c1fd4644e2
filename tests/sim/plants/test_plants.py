"""Finds every planted bug, and tests the search itself and the simulator's command line."""

from __future__ import annotations

import inspect
import warnings
from types import SimpleNamespace
from typing import Any

import pytest

from swarm.actors.agent.reporter import Reporter
from swarm.actors.manager.leader import LEADER_ACTORS, PLANNERS
from swarm.actors.store.proposals import PendingProposal
from swarm.testing.checks.checkers import Checkers
from swarm.testing.world import SimulationResult, World, run_world
from tests.sim.__main__ import make_seeds, parse_arguments
from tests.sim.plants.late import exhaust_restarts_across_leaders
from tests.sim.plants.plants import PLANTS, STORIES, find_plant, get_setting, list_seeds, plant_bug
from tests.sim.runner import Setting


@pytest.mark.stories
@pytest.mark.timeout(3600)  # for the search, after a change to the product has moved the seed
@pytest.mark.filterwarnings("default:record the seed")
@pytest.mark.parametrize("name", sorted(PLANTS))
def test_plant_is_found(name: str) -> None:
    candidates = list_seeds(name)
    seed = find_plant(name, get_setting(name), candidates).seed
    if seed != candidates[0]:
        warnings.warn(f'record the seed in KNOWN_SEEDS to save the search: "{name}": "{seed}"', stacklevel=1)


@pytest.mark.parametrize("name", sorted(PLANTS))
def test_every_plant_matches_the_signature_it_replaces(name: str) -> None:
    """A replacement must accept the arguments of the function that it replaces; otherwise it would only plant a
    `TypeError`.
    """
    for target, key, replacement in PLANTS[name]():
        replaced = (target if isinstance(target, dict) else vars(target))[key]
        if inspect.isfunction(replaced):
            parameters = inspect.signature(replaced).parameters.values()
            by_place = [one for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
            by_name = {one.name: one for one in parameters if one.kind is one.KEYWORD_ONLY}
            inspect.signature(replacement).bind(*by_place, **by_name)


SEEDS = [str(number) for number in range(1, 11)]


def test_checkers_report_every_leader_actor_that_outlives_its_term() -> None:
    """Uses the first scenario in which a leader's term ends."""
    with plant_bug("leader-scope-lives-on"):
        violations = next(filter(None, (Setting(3, 2, 1.0).run(seed).violations for seed in SEEDS)))
    names = {entry.name for entry in LEADER_ACTORS} | {planner().name for planner in PLANNERS}
    assert names == {it.partition("/leader/")[2].partition(" from term ")[0] for it in violations}


def test_seed_that_also_fails_without_the_plant_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(world: World) -> None:
        world.checkers.fail("whatever is planted")

    monkeypatch.setitem(PLANTS, "nothing", list)
    monkeypatch.setitem(STORIES, "nothing", broken)
    with pytest.raises(AssertionError, match=r"seed 1 fails without nothing, too: .*whatever is planted"):
        find_plant("nothing", Setting(1, 0, 0.1), ["1"])


def test_plant_that_no_seed_exposes_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PLANTS, "nothing", list)
    with pytest.raises(AssertionError, match="not found in 2 seeds"):
        find_plant("nothing", Setting(1, 0, 0.01, idle=True), ["1", "2"])


def test_outdated_plant_does_not_count_as_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PLANTS, "outdated", lambda: [(Reporter, "_flush", lambda self: self.renamed)])
    with pytest.raises(AssertionError, match=r"(?s)no longer fits.*renamed"):
        find_plant("outdated", Setting(1, 0, 0.1), ["1"])


def test_restart_count_survives_leader_change() -> None:
    assert run_world("exhausted", exhaust_restarts_across_leaders).violations == []


@pytest.mark.parametrize(("term_then", "fails"), [(4, False), (5, True)])
async def test_checkers_reject_change_proposed_after_term_ended(term_then: int, fails: bool) -> None:
    """A change that was already in flight when the term ended may still be applied."""
    checkers, later = Checkers(), SimpleNamespace(value=None)
    change = PendingProposal((), 4, later)  # type: ignore[arg-type]  # only whether it was answered is looked at
    checkers.raft.terms["m1"] = term_then
    checkers.check_proposals("m1", [change])
    checkers.raft.terms["m1"] = 5
    checkers.check_proposals("m1", [change])
    later.value = ()
    checkers.check_proposals("m1", [])
    assert ["committed a proposal for term 4" in it for it in checkers.violations] == [True] * fails


# --- the command line --------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--nodes", "3"], "'3' is not M,W"),
        (["--nodes", "0,3"], "one manager at least"),
        (["--plant", "nonsense"], "a-bug-ends-its-planner"),
        (["--seeds", "0"], "'0' is not a number from 1 on"),
    ],
)
def test_invalid_arguments_are_rejected_with_a_message(
    words: list[str], says: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        parse_arguments(words)
    assert end.value.code == 2
    assert says in capsys.readouterr().err


def test_numeric_seeds_increment_and_text_seeds_get_a_suffix() -> None:
    assert make_seeds("7", 3) == ["7", "8", "9"]
    assert make_seeds("text", 1) == ["text"]
    assert make_seeds("text", 3) == ["text-1", "text-2", "text-3"]


def test_failed_seed_is_reported_on_one_line_with_replay_command() -> None:
    found: dict[str, Any] = {"violations": ["at 1.000 s: torn\nin two", "another"], "faults": {}, "probes": {}}
    outcome = SimulationResult("a seed", virtual_s=1.0, wall_s=1.0, hash="", turns=1, **found)
    replay = "python -m tests.sim 'a seed' --nodes 3,2 --minutes 1.5 --idle --level bytes"
    line = Setting(3, 2, 1.5, level="bytes", idle=True).failure(outcome)
    assert line == f"FAILED seed a seed: at 1.000 s: torn in two (replay: {replay})"
