"""Lists that are made while they are sent."""

from __future__ import annotations

import json

import pytest
from attrs import frozen

from swarm.actors.engine_api.cluster.answers import ITEMS_AT_ONCE, PART_BYTES, KeptList, listed
from swarm.http.values import Response


@frozen
class Item:
    """An object of the store, as far as lists know it."""

    number: int
    id: str = "x"


async def parts(response: Response) -> list[bytes]:
    return [response.body] if isinstance(response.body, bytes) else [part async for part in response.body]


@pytest.mark.parametrize("count", [0, 1, ITEMS_AT_ONCE, ITEMS_AT_ONCE + 1, 10 * ITEMS_AT_ONCE])
@pytest.mark.parametrize("length", [1, PART_BYTES // ITEMS_AT_ONCE])
async def test_a_list_of_any_length_is_whole_without_what_has_gone(count: int, length: int) -> None:
    def text(item: Item) -> bytes:
        return b"" if item.number % 3 == 0 else json.dumps([item.number, "x" * length]).encode()

    found = await parts(listed([*map(Item, range(count))], text))
    assert [item[0] for item in json.loads(b"".join(found))] == [number for number in range(count) if number % 3]
    assert max(map(len, found)) < 3 * PART_BYTES


async def test_a_long_list_whose_items_have_all_gone_is_empty() -> None:
    assert json.loads(b"".join(await parts(listed([*map(Item, range(1_000))], lambda item: b"")))) == []


async def test_a_list_is_made_again_only_when_an_item_has_changed() -> None:
    made: list[int] = []

    def text(item: Item) -> bytes:
        made.append(item.number)
        return b"%d" % item.number

    kept, items = KeptList[Item](), [*map(Item, range(10 * ITEMS_AT_ONCE))]
    for _ in range(3):
        assert json.loads(b"".join(await parts(kept.listed([*items], text)))) == [item.number for item in items]
    assert made == [item.number for item in items]
    items[5] = Item(-1)
    assert json.loads(b"".join(await parts(kept.listed([*items], text)))) == [item.number for item in items]
