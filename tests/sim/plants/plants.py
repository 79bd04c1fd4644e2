"""Bugs that are planted at run time: the test of the tests. Each must be found; what is not found is a hole in the checkers.

    python -m tests.sim --plant all            every plant, with the number of seeds that it took
    python -m tests.sim --plant double-slot    one

A plant is a list of (object, attribute or key, replacement); nothing of the project knows of it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count, islice
from typing import Any

import trio
from attrs import evolve

from tests.sim.elections import elections, worst_moments
from tests.sim.intruder import admits_anybody, believes_whoever_forwards, intruder
from tests.sim.plants import (
    copies,
    drivers,
    exec_processes,
    field,
    files,
    images,
    late,
    leases,
    locks,
    log_loss,
    mesh,
    placement,
    raft,
    rebalancing,
    roots,
    scaling,
    sidecars,
    state,
    tasks,
    tunnels,
    workloads,
)
from tests.sim.plants import volumes as volume_plants
from tests.sim.runner import VOLUMES, Setting
from tests.sim.storm.volume_storm import draw_theme

Patch = tuple[Any, Any, Any]
SEEDS_MAX = 200
"""So many may be needed to find one. All need far fewer, since every change of the product has seeds tell other stories."""
VOLUME_SETTING = Setting(1, 3, 1.0, story=VOLUMES)
OUTDATED = ("AttributeError", "NameError", "TypeError")
"""What a plant raises after the code around it has changed. That is not the bug that it stands for."""


PLANTS: dict[str, Callable[[], list[Patch]]] = {
    function.__name__.replace("_", "-"): function
    for function in (
        *raft.PLANTS, *tasks.PLANTS, admits_anybody, believes_whoever_forwards, *files.PLANTS, *late.PLANTS,
        *placement.PLANTS, *state.PLANTS, *field.PLANTS, *log_loss.PLANTS, *mesh.PLANTS, *roots.PLANTS, *locks.PLANTS,
        *tunnels.PLANTS, *scaling.PLANTS, *leases.PLANTS, *leases.WHILE_CUT_OFF, *rebalancing.PLANTS, *images.PLANTS,
        *volume_plants.PLANTS, *copies.PLANTS, *sidecars.PLANTS, *drivers.PLANTS,
        *workloads.ORDER_PLANTS, *workloads.SCHEDULE_PLANTS, *exec_processes.PLANTS,
    )
}  # fmt: skip


STORIES = {
    **dict.fromkeys(("admits-anybody", "believes-whoever-forwards", "removed-is-admitted"), intruder),
    **dict.fromkeys(("newcomer-forgotten", "late-user-gets-old-content"), files.newcomers),
    "files-not-fetched-again": files.powerless,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in images.PLANTS), images.pruned_in_trouble),
    **dict.fromkeys(("restart-history-lost", "restarted-without-delay"), late.exhausted),
    **dict.fromkeys(
        ("lost-tail-not-noticed", "lossy-member-votes", "comes-back-without-asking-all"), log_loss.lost_tail
    ),
    "leader-is-not-believed": log_loss.set_back,
    "starts-without-asking-all": log_loss.all_start,
    "way-back-forgotten": late.scaled_in_trouble,
    **dict.fromkeys(("stopped-task-keeps-its-port", "packet-tables-keep-old-places"), mesh.scaled_while_published),
    **dict.fromkeys(("old-key-withdrawn-early", "tunnels-end-with-a-restart"), tunnels.keys_are_replaced),
    "root-dropped-too-early": roots.replaced_in_trouble,
    **dict.fromkeys(
        (it.__name__.replace("_", "-") for it in roots.WHILE_ONE_IS_AWAY),
        roots.replaced_while_one_is_away,
    ),
    "votes-twice": elections,
    **dict.fromkeys(
        (
            "data-key-forgotten-early",
            "data-key-never-replaced",
            "new-lock-not-followed",
            "demoted-keeps-its-lock",
        ),
        locks.locked,
    ),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in sidecars.PLANTS), sidecars.behind_a_vpn),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in drivers.PLANTS), drivers.one_disk),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in exec_processes.PLANTS), exec_processes.entered),
    "done-is-run-again": placement.drained,
    "limit-per-node-ignored": placement.crowded,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in rebalancing.PLANTS), rebalancing.joined_late),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in leases.PLANTS), leases.never_twice),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in leases.WHILE_CUT_OFF), leases.prepared_while_cut_off),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in scaling.PLANTS), scaling.scaled_by_load),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in workloads.ORDER_PLANTS), workloads.in_order),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in workloads.SCHEDULE_PLANTS), workloads.on_time),
    "snapshot-leaves-the-deleted": state.removed_while_away,
    **dict.fromkeys(("commits-an-older-term", "read-before-own-entry"), worst_moments),
}
"""Plants that the random stories have nobody for, or too rarely."""
VOLUME_SEEDS = {bug.__name__.replace("_", "-"): seed for bug, seed in (volume_plants.PLANTS | copies.PLANTS).items()}
"""Plants for the random stories about volumes, each with a seed that has found it. That seed is tried first."""


@contextmanager
def planted(name: str) -> Iterator[None]:
    """The bug is there for as long as the context lasts."""
    undo: list[Callable[[], None]] = []
    try:
        for target, key, replacement in PLANTS[name]():
            if isinstance(target, dict):
                before = target[key]
                undo.append(lambda target=target, key=key, before=before: target.__setitem__(key, before))
                target[key] = replacement
            else:
                before = target.__dict__[key]
                undo.append(lambda target=target, key=key, before=before: setattr(target, key, before))
                setattr(target, key, replacement)
        yield
    finally:
        for one in reversed(undo):
            one()


def seeds_to_find(name: str, setting: Setting, seeds: Sequence[str]) -> tuple[int, str]:
    """How many of the seeds it took to find a plant (0: it was not found), and by what.

    Without the plant, the seed that found it must pass up to the same moment.
    """
    story = STORIES.get(name)
    if name in VOLUME_SEEDS:
        setting, seeds = evolve(VOLUME_SETTING, log=setting.log), _list_similar_seeds(VOLUME_SEEDS[name], len(seeds))
    for number, seed in enumerate(seeds, 1):
        with planted(name):
            outcome = setting.run(seed, story)
        if not outcome.violations:
            continue
        if any(error in outcome.violations[0] for error in OUTDATED):
            return 0, f"it no longer fits the code: {outcome.violations[0]}"
        if others := setting.run(seed, story, until_s=outcome.virtual_s).violations:
            return 0, f"seed {seed} fails without it, too: {others[0]}"
        return number, f"seed {seed} {outcome.violations[0]}"
    return 0, ""


def _list_similar_seeds(recorded: str, size: int) -> list[str]:
    """Return the recorded seed, then others with its theme. Most other themes lack the actions that a rare bug needs."""
    others = (seed for seed in map(str, count(1)) if seed != recorded and draw_theme(seed) == draw_theme(recorded))
    return [recorded, *islice(others, size - 1)]


def find_all(names: Sequence[str], setting: Setting, seeds: Sequence[str], jobs: int) -> int:
    """Plant one bug after another; the exit code is 1 when one was not found."""
    if len(names) > 1 and jobs > 1:
        missed = trio.run(_share_out, names, jobs)
    else:
        missed = sum(not _find(name, setting, seeds) for name in names)
    print(f"{len(names)} plants, {missed} not found")
    return 1 if missed else 0


def _find(name: str, setting: Setting, seeds: Sequence[str]) -> bool:
    took, by = seeds_to_find(name, setting, seeds)
    verdict = f"found after {took} seed{'s' if took > 1 else ''}" if took else f"NOT FOUND in {len(seeds)} seeds"
    print(f"{name:30} {verdict:24} {by[:140]}", flush=True)
    return bool(took)


async def _share_out(names: Sequence[str], jobs: int) -> int:
    """Each plant in a process of its own, with the same command line but for its name; how many were not found."""
    room, missed = trio.CapacityLimiter(jobs), 0

    async def find(name: str) -> None:
        nonlocal missed
        command = [sys.executable, "-m", "tests.sim", *sys.argv[1:], "--plant", name]
        async with room:
            done = await trio.run_process(command, capture_stdout=True, check=False)
        missed += done.returncode != 0
        print(done.stdout.decode().partition("\n")[0], flush=True)

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(find, name)
    return missed
