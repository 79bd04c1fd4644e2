"""Tests a manager whose log contains an entry that a newer version wrote."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from attrs import evolve

from swarm.actors.store.proposals import ENTRY_ID_BYTES
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage.raft_log.sqlite_store import SqliteLogStore
from swarm.ports.storage.raft_log.store import LogBatch
from swarm.ports.storage.state_dir import open_state_dir
from swarm.raft.messages import Entry, EntryKind, Index
from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration


async def write_entry_of_a_newer_version(root: Path) -> None:
    state = open_state_dir(root)
    disk = SqliteLogStore(state.path("raft"), state.ensure_data_key(SystemEntropy()), SystemEntropy())
    try:
        found = await disk.open()
        last = found.entries[-1]
        entry = Entry(Index(last.index + 1), last.term, EntryKind.NORMAL, bytes(ENTRY_ID_BYTES) + b"\x63")
        await disk.write(LogBatch(evolve(found.hard_state, commit=entry.index), entries=(entry,)))
    finally:
        await disk.aclose()
        state.close()


def test_manager_with_log_from_newer_version_asks_for_an_upgrade() -> None:
    with local_cluster() as cluster:
        cluster.start("m1")
        cluster.run("stop", node="m1")
        trio.run(write_entry_of_a_newer_version, cluster.directory / "m1")
        refused = cluster.attempt("up", "--state-dir", str(cluster.directory / "m1"), "--detach")
        assert refused.returncode == 1
        assert "error: entry" in refused.stderr and "upgrade this manager" in refused.stderr
        assert "Traceback (most recent call last)" not in refused.stderr
