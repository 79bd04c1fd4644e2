"""List responses that are generated while they are streamed."""

from __future__ import annotations

import json

import pytest
from attrs import frozen

from swarm.actors.engine_api.cluster.answers import (
    CHUNK_BYTES,
    ENCODE_BATCH_SIZE,
    ListResponseCache,
    make_list_response,
)
from swarm.http.values import Response


@frozen
class Item:
    """A stand-in for a store object, with only the fields that list responses use."""

    number: int
    id: str = "x"


async def read_body_parts(response: Response) -> list[bytes]:
    return [response.body] if isinstance(response.body, bytes) else [part async for part in response.body]


@pytest.mark.parametrize("count", [0, 1, ENCODE_BATCH_SIZE, ENCODE_BATCH_SIZE + 1, 10 * ENCODE_BATCH_SIZE])
@pytest.mark.parametrize("length", [1, CHUNK_BYTES // ENCODE_BATCH_SIZE])
async def test_list_of_any_length_is_complete_and_omits_deleted_items(count: int, length: int) -> None:
    def text(item: Item) -> bytes:
        return b"" if item.number % 3 == 0 else json.dumps([item.number, "x" * length]).encode()

    found = await read_body_parts(make_list_response([*map(Item, range(count))], text))
    assert [item[0] for item in json.loads(b"".join(found))] == [number for number in range(count) if number % 3]
    assert max(map(len, found)) < 3 * CHUNK_BYTES


async def test_long_list_of_only_deleted_items_is_empty() -> None:
    assert (
        json.loads(b"".join(await read_body_parts(make_list_response([*map(Item, range(1_000))], lambda item: b""))))
        == []
    )


async def test_cached_list_is_rebuilt_only_when_an_item_changes() -> None:
    made: list[int] = []

    def text(item: Item) -> bytes:
        made.append(item.number)
        return b"%d" % item.number

    kept, items = ListResponseCache[Item](), [*map(Item, range(10 * ENCODE_BATCH_SIZE))]
    for _ in range(3):
        assert json.loads(b"".join(await read_body_parts(kept.make_response([*items], text)))) == [
            item.number for item in items
        ]
    assert made == [item.number for item in items]
    items[5] = Item(-1)
    assert json.loads(b"".join(await read_body_parts(kept.make_response([*items], text)))) == [
        item.number for item in items
    ]
