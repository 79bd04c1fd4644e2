"""Tests row encoding: records round-trip, and malformed bytes raise `InvalidRecordError`."""

from __future__ import annotations

import random

from swarm.ports.storage.raft_log.records import InvalidRecordError, pack_record, unpack_record
from swarm.raft.messages import HardState
from tests.odd_values import mutate_one_value
from tests.ports.storage.raft_log.log_stores import entries


def test_record_round_trips() -> None:
    for added in (entries(5, 9), ()):
        hard, first, found = unpack_record(pack_record(HardState(3, 2, 1), added))
        assert (hard, tuple(found)) == (HardState(3, 2, 1), added)
        assert first == (5 if added else 0)


def test_record_with_one_mutated_value_is_rejected_or_well_typed() -> None:
    chance = random.Random(1)
    data = pack_record(HardState(3, 2, 1), entries(5, 9))
    for _ in range(2000):
        try:
            hard, first, found = unpack_record(mutate_one_value(data, chance))
        except InvalidRecordError:
            continue
        assert {type(number) for number in (hard.term, hard.vote, hard.commit, first)} == {int}
        assert all(type(entry.term) is int and type(entry.data) is bytes for entry in found)
