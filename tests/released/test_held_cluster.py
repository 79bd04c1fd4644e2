"""Has the released program read the Raft log and a snapshot of a held cluster that has been through a random scenario.

It must accept the same transactions, and arrive at the same state except for the fields that are declared `ungated`.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import attrs
import msgpack
import pytest

from swarm.actors.store.proposals import ENTRY_ID_BYTES
from swarm.model.codec.changes import decode_objects, decode_transactions, encode_objects
from swarm.model.codec.plain_class import get_default_factory, get_stored_fields
from swarm.model.features import UNGATED
from swarm.model.ids import Version
from swarm.model.store.store import Store
from swarm.testing.checks.checkers import Checkers
from swarm.testing.world import World, run_world
from tests.released.releases import HELD_RELEASE
from tests.released.test_stored_gates import RELEASED
from tests.sim.storm.features.catalog import ALL
from tests.sim.storm.features.upgrades import Upgrades
from tests.sim.storm.storm import Storm

READER = """
import sys, msgpack
from swarm.model.codec.changes import decode_objects, decode_transactions, encode_objects
from swarm.model.store.store import Store

entries, snapshot = msgpack.unpackb(sys.stdin.buffer.read())
store = Store()
accepted = [[it is None for it in store.apply(decode_transactions(data), index)[0]] for index, data in entries]
states = [encode_objects(list(objects)) for objects in (store.dump(), decode_objects(snapshot))]
sys.stdout.buffer.write(msgpack.packb([accepted, *states]))
"""
RELEASED_FIELDS = {cls: set(names) for cls, *names in map(str.split, RELEASED.read_text().splitlines()[1:])}


def record_held_log(seed: str, monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, bytes]]:
    """Run a scenario with all features, and return the index and data of its entries until a restore or the finalization."""
    storm, entries, apply = (
        Storm(1, 2, 1.0, f"{ALL},{Upgrades.name}", is_brief=True),
        list[tuple[int, bytes]](),
        Checkers._apply_entry,
    )
    restores: list[object] = []

    def record(checkers: Checkers, index: int, term: int, data: bytes) -> None:
        upgrades = storm.story.feature(Upgrades)
        if upgrades is not None and upgrades.is_held and not restores:
            entries.append((index, data[ENTRY_ID_BYTES:]))
        apply(checkers, index, term, data)

    async def story(world: World) -> None:
        world.checkers.on_restore.append(lambda *arguments: restores.append(arguments))
        await storm(world)

    monkeypatch.setattr(Checkers, "_apply_entry", record)
    monkeypatch.setattr(Upgrades, "faults", lambda self: {})
    assert run_world(seed, story).violations == []
    return entries


def drop_ungated_fields(value: Any) -> Any:
    """Return a value with the defaults of all fields that the released version lacks and may drop."""
    if isinstance(value, tuple | list):
        return type(value)(map(drop_ungated_fields, value))
    if isinstance(value, dict):
        return {key: drop_ungated_fields(item) for key, item in value.items()}
    if not attrs.has(type(value)):
        return value
    fields = {}
    for field in get_stored_fields(type(value)):
        is_dropped = UNGATED in field.metadata and field.name not in RELEASED_FIELDS.get(type(value).__name__, ())
        make_default = get_default_factory(field) if is_dropped else None
        fields[field.alias] = make_default() if make_default else drop_ungated_fields(getattr(value, field.name))
    return attrs.evolve(value, **fields)


def index_objects(objects: Any) -> dict[tuple[str, str], Any]:
    return {(type(it).__name__, it.id): it for it in objects}


@pytest.mark.needs("git", probe=HELD_RELEASE.probe_history)
@pytest.mark.parametrize("seed", ["1"])
def test_released_program_reads_the_state_of_a_held_cluster(
    seed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries, store = record_held_log(seed, monkeypatch), Store()
    accepted = [[it is None for it in store.apply(decode_transactions(data), Version(at))[0]] for at, data in entries]
    assert len({type(it) for it in store.dump()}) > 10, "the scenario has stored too little"

    request = msgpack.packb([entries, encode_objects(list(store.dump()))])
    program = HELD_RELEASE.extract_program(tmp_path)
    reply = subprocess.run(
        [sys.executable, "-c", READER], cwd=program, input=request, stdout=subprocess.PIPE, check=True
    )
    released_accepted, from_log, from_snapshot = msgpack.unpackb(reply.stdout)
    assert released_accepted == accepted
    expected = index_objects(map(drop_ungated_fields, store.dump()))
    assert expected != index_objects(store.dump()), "the scenario has not stored any ungated field"
    assert index_objects(decode_objects(from_snapshot)) == expected
    assert index_objects(decode_objects(from_log)) == expected
