"""How a member reports log entries that it or its leader has lost."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarm.actors.raft.messages import FinishRecovery
from swarm.ports.storage.raft_log.store import LogGap
from swarm.raft.recovery import RecoveryConditions
from tests.actors.raft.world import open_cluster, propose_until_done


async def test_member_with_a_log_gap_is_silent_until_told_to_participate(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with open_cluster(1) as board:
        node = board.nodes[1]
        for number in range(5):
            await node.propose(b"%d" % number)
        await node.crash()
        node.disk.lose_entries(2)
        await node.start()
        await trio.sleep(5)
        status = await node.status()
        assert status.is_silent and status.has_lost and status.role == "follower"
        assert "has lost writes that it had acknowledged: the log ends at entry" in status.problem
        await node.raft.tell(FinishRecovery(RecoveryConditions(status.term, status.last_term, status.last_index)))
        await trio.sleep(1)
        status = await node.status()
        assert (status.role, status.problem, status.has_lost) == ("leader", "", False)
        assert node.disk.gap is LogGap.NONE


async def test_committed_entries_missing_on_the_leader_are_reported_by_both_sides(
    autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    """Regression test: the status showed `Reachable, 36 behind` with no reason anywhere."""
    async with open_cluster(3) as board:
        for number in range(3):
            await propose_until_done(board, b"%d" % number)
        await board.agree()
        first, second, third = board.nodes.values()
        await third.crash()
        for number in range(10):
            await propose_until_done(board, b"only two have %d" % number)
        await first.crash()
        await second.crash()
        second.disk.lose_entries(8, LogGap.NONE)  # the loss leaves no trace
        await second.start()
        await third.start()
        leader = await board.leader()
        await first.start()
        await trio.sleep(3)
        lacks = "committed entries that the leader does not have, starting at index"
        assert lacks in (await first.status()).problem and lacks in caplog.text
        problems = {member.raft_id: member.problem for member in (await leader.status()).members}
        assert lacks in problems.pop(first.raft_id) and set(problems.values()) == {""}
        assert len(first.disk.entries) > len(leader.disk.entries), "they are kept"
