"""Counts the entries of all collections that the simulated daemons hold, to find tables that only grow.

The walk starts at the actors and at the local variables of their jobs. It stops at the simulator's own objects, which
keep the history of the whole story.
"""

from __future__ import annotations

import gc
from collections import Counter, deque
from collections.abc import Iterator
from functools import partial
from types import CellType, FunctionType, MethodType
from typing import Any

import trio

from swarm.testing.world import World

_COLLECTIONS = (dict, list, set, frozenset, tuple, deque, bytearray)


def take_census(world: World) -> Counter[str]:
    """Return the number of entries by the attribute or variable that holds them, and the numbers of jobs and files."""
    counts: Counter[str] = Counter()
    pending: deque[tuple[str, Any]] = deque()
    for node in world.nodes.values():
        counts["files"] += len(node.machine.files)
        pending.extend(("", actor) for actor in node.watch.actors.values())
    for task in _walk_tasks(trio.lowlevel.current_root_task()):
        for frame, _ in task.iter_await_frames():
            if _is_product(frame.f_globals["__name__"]):
                counts[f"{frame.f_code.co_qualname}()"] += 1
                pending.extend((f"{frame.f_code.co_qualname}:{name}", it) for name, it in frame.f_locals.items())
    seen = {}
    while pending:
        owner, value = pending.popleft()
        if id(value) not in seen:
            seen[id(value)] = value
            if isinstance(value, _COLLECTIONS) and not hasattr(value, "_fields"):  # a named tuple is one record
                counts[owner] += len(value)
            pending.extend(_list_references(owner, value))
    return counts


def _list_references(owner: str, value: Any) -> list[tuple[str, Any]]:
    kind = type(value)
    if isinstance(value, (*_COLLECTIONS, partial, MethodType, CellType)):
        return [(owner, it) for it in gc.get_referents(value)]
    if kind is FunctionType and _is_product(value.__module__):
        return [(owner, cell) for cell in value.__closure__ or ()]
    if _is_product(kind.__module__):
        slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ())]
        names = (*slots, *getattr(value, "__dict__", ()))
        return [(f"{kind.__name__}.{name}", getattr(value, name, None)) for name in names]
    return []


def _walk_tasks(task: trio.lowlevel.Task) -> Iterator[trio.lowlevel.Task]:
    yield task
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            yield from _walk_tasks(child)


def _is_product(module: str | None) -> bool:
    return module is not None and module.startswith("swarm.") and not module.startswith("swarm.testing")
