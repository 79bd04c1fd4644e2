"""Encodes the journal from which the interim resolver and the next daemon rebuild a node's name table.

The first record holds the settings, and each further record one update of the table. Another version may read the records,
so the rules for stored fields apply.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarm.classes import frozen
from swarm.model.codec.plain import dumps, loads
from swarm.model.ids import NodeId
from swarm.plan.networks.names import NameTable, NameTableUpdate


@frozen
class ResolverSettings:
    """What the interim resolver needs to answer as the daemon does."""

    node_id: NodeId
    daemon_pid: int
    """The ID of the process that wrote the journal."""
    engine_socket: str
    forwards: bool
    """False in a rehearsal, which asks no other DNS server."""


def encode_update(update: NameTableUpdate) -> bytes:
    return dumps(update, NameTableUpdate)


def encode_journal(settings: ResolverSettings, table: NameTable) -> list[bytes]:
    """Return the records of a new journal for the table's current contents."""
    return [dumps(settings, ResolverSettings), *map(encode_update, table.to_updates())]


def decode_journal(records: Iterable[bytes]) -> tuple[ResolverSettings, NameTable]:
    """Return the settings and the table. Raises `CodecError` if a record is invalid."""
    remaining, table = iter(records), NameTable()
    settings = loads(next(remaining, b""), ResolverSettings)
    for record in remaining:
        table.apply_update(loads(record, NameTableUpdate))
    return settings, table
