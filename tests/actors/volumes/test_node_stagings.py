"""Tests the deletion of staged data that nothing needs anymore."""

from __future__ import annotations

from types import SimpleNamespace

import trio

from swarm.actors.volumes.node_stagings import RETRY_DELAY_S, NodeStagings
from swarm.ports.volumes import staging


async def test_undeletable_data_is_retried_and_does_not_block_other_data(autojump_clock, monkeypatch):
    present, undeletable = {"a", "b", "needed"}, {"a"}

    def discard_staging(storage, staging_id):
        if staging_id in undeletable:
            raise PermissionError("immutable")
        present.remove(staging_id)

    async def run(procedure):
        return procedure(SimpleNamespace(list_volumes=list))

    monkeypatch.setattr(staging, "list_stagings", lambda storage: set(present))
    monkeypatch.setattr(staging, "discard_staging", discard_staging)
    stagings = NodeStagings(SimpleNamespace(run=run))
    stagings.retain(["needed"])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stagings.run)
        await trio.sleep(1)
        assert present == {"a", "needed"}
        undeletable.clear()
        await trio.sleep(RETRY_DELAY_S)
        assert present == {"needed"}
        nursery.cancel_scope.cancel()
