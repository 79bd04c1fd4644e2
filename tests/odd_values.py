"""Generates well-formed msgpack with one unexpected value, from a seed. A decoder must either parse or reject it, and
not fail in any other way.
"""

from __future__ import annotations

import random
from typing import Any

import msgpack

ODD: tuple[Any, ...] = (
    None, True, -1, 0, 1 << 40, 0.5, "", "text", b"", b"\xff", [], [[]], [1], [None], {}, {1: 2}, {"a": []},
)  # fmt: skip


def mutate_one_value(data: bytes, chance: random.Random) -> bytes:
    """Return `data` with one of its values replaced, removed or duplicated."""
    value = msgpack.unpackb(data, strict_map_key=False)
    lists = [value] if isinstance(value, list) else []
    for found in lists:
        lists.extend(part for part in found if isinstance(part, list))
    target = chance.choice([found for found in lists if found] or [[0]])
    at = chance.randrange(len(target))
    move = chance.random()
    if move < 0.1:
        del target[at]
    elif move < 0.2:
        target.insert(at, target[at])
    else:
        target[at] = chance.choice(ODD)
    packed: bytes = msgpack.packb(value)
    return packed
