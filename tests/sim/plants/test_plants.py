"""Planted bugs are found: the quick ones here, all of them by `make plants`. And what the command line says."""

from __future__ import annotations

import inspect
from types import SimpleNamespace
from typing import Any

import pytest

from swarm.actors.agent.reporter import Reporter
from swarm.actors.manager.leader import ACTORS, PLANNERS
from swarm.actors.store.proposals import Proposal
from swarm.testing.checks.checkers import Checkers
from swarm.testing.world import Outcome, World, run_world
from tests.sim.__main__ import parse, seeds_of
from tests.sim.plants.late import exhausted
from tests.sim.plants.plants import PLANTS, STORIES, planted, seeds_to_find
from tests.sim.runner import Setting


@pytest.mark.parametrize("name", sorted(PLANTS))
def test_every_plant_still_has_a_place_to_be_planted_in(name: str) -> None:
    """It takes the arguments of what it replaces; otherwise it would plant a `TypeError`."""
    for target, key, replacement in PLANTS[name]():
        replaced = (target if isinstance(target, dict) else vars(target))[key]
        if inspect.isfunction(replaced):
            parameters = inspect.signature(replaced).parameters.values()
            by_place = [one for one in parameters if one.kind <= one.POSITIONAL_OR_KEYWORD]
            by_name = {one.name: one for one in parameters if one.kind is one.KEYWORD_ONLY}
            inspect.signature(replacement).bind(*by_place, **by_name)


SEEDS = [str(number) for number in range(1, 11)]
LONG = {
    "any-slot-will-do",
    "comes-back-without-asking-all",
    "data-key-forgotten-early",
    "idle-tasks-go-at-once",
    "missed-runs-are-caught-up",
    "new-leader-lowers-at-once",
    "new-leader-starts-nothing",
    "new-leader-trusts-silence",
    "new-lock-not-followed",
    "next-node-does-not-wait",
    "old-key-withdrawn-early",
    "old-records-are-believed",
    "root-dropped-too-early",
    "set-back-clock-repeats",
    "silence-counts-as-idle",
    "tunnels-end-with-a-restart",
    "votes-twice",
}
"""Stories that take two seconds of a processor or more, 110 together."""
QUICK = (*sorted(STORIES.keys() - LONG), "acknowledged-before-durable", "follower-skips-an-entry", "status-goes-back")


@pytest.mark.parametrize("name", QUICK)
def test_a_planted_bug_is_found(name: str) -> None:
    seeds, by = seeds_to_find(name, Setting(3, 2, 1.0), SEEDS)
    assert seeds, f"not found in {len(SEEDS)} seeds"
    assert by


def test_each_actor_of_the_leader_is_seen_to_outlive_its_term() -> None:
    """In the first story in which a leader's term ends."""
    with planted("leader-scope-lives-on"):
        violations = next(filter(None, (Setting(3, 2, 1.0).run(seed).violations for seed in SEEDS)))
    names = {entry.name for entry in ACTORS} | {planner().name for planner in PLANNERS}
    assert names == {it.partition("/leader/")[2].partition(" of term ")[0] for it in violations}


def test_a_seed_that_fails_without_the_plant_has_not_found_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def broken(world: World) -> None:
        world.checkers.fail("whatever is planted")

    monkeypatch.setitem(PLANTS, "nothing", list)
    monkeypatch.setitem(STORIES, "nothing", broken)
    seeds, by = seeds_to_find("nothing", Setting(1, 0, 0.1), ["1"])
    assert seeds == 0
    assert "seed 1 fails without it, too" in by and "whatever is planted" in by


def test_a_plant_that_no_longer_fits_the_code_is_not_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(PLANTS, "outdated", lambda: [(Reporter, "_bring", lambda self: self.renamed)])
    seeds, by = seeds_to_find("outdated", Setting(1, 0, 0.1), ["1"])
    assert seeds == 0
    assert "no longer fits" in by and "renamed" in by


def test_restarts_are_counted_through_a_change_of_leader() -> None:
    assert run_world("exhausted", exhausted).violations == []


@pytest.mark.parametrize(("term_then", "fails"), [(4, False), (5, True)])
async def test_a_change_is_not_made_for_a_leader_whose_term_was_over_when_it_asked(term_then: int, fails: bool) -> None:
    """One that was under way when the term ended may be."""
    checkers, later = Checkers(), SimpleNamespace(value=None)
    change = Proposal((), 4, later)  # type: ignore[arg-type]  # only whether it was answered is looked at
    checkers.raft.terms["m1"] = term_then
    checkers.proposals("m1", [change])
    checkers.raft.terms["m1"] = 5
    checkers.proposals("m1", [change])
    later.value = ()
    checkers.proposals("m1", [])
    assert ["made a change of the leader of term 4" in it for it in checkers.violations] == [True] * fails


# --- the command line --------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--nodes", "3"], "'3' is not M,W"),
        (["--nodes", "0,3"], "one manager at least"),
        (["--plant", "nonsense"], "'nonsense' is none; there are all, a-bug-ends-its-planner, "),
        (["--seeds", "0"], "'0' is not a number from 1 on"),
    ],
)
def test_what_cannot_be_meant_is_refused_in_words(
    words: list[str], says: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as end:
        parse(words)
    assert end.value.code == 2
    assert says in capsys.readouterr().err


def test_seeds_are_counted_up_from_a_number_and_behind_a_text() -> None:
    assert seeds_of("7", 3) == ["7", "8", "9"]
    assert seeds_of("text", 1) == ["text"]
    assert seeds_of("text", 3) == ["text-1", "text-2", "text-3"]


def test_a_seed_that_failed_is_one_line_that_ends_with_its_replay_command() -> None:
    found: dict[str, Any] = {"violations": ["at 1.000 s: torn\nin two", "another"], "faults": {}, "probes": {}}
    outcome = Outcome("a seed", virtual_s=1.0, wall_s=1.0, hash="", turns=1, **found)
    replay = "python -m tests.sim 'a seed' --nodes 3,2 --minutes 1.5 --idle --level bytes"
    line = Setting(3, 2, 1.5, level="bytes", idle=True).failure(outcome)
    assert line == f"FAILED seed a seed: at 1.000 s: torn in two (replay: {replay})"
