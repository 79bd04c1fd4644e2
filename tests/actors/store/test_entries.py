"""Tests that the store splits proposals into entries of bounded size, and replies once they are applied."""

from __future__ import annotations

import pytest
import trio
import trio.testing
from attrs import evolve

from swarm.actors.raft.messages import AppliedEntry, ApplyEntries, SetCompactionSettings
from swarm.actors.store import store as store_module
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.actors.store.proposals import ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX
from swarm.actors.store.store import StoreActor
from swarm.model.changes import Create, RefusalCode, Transaction, Update
from swarm.model.objects import Cluster, Node
from swarm.model.specs import ClusterSettings, NodeSpec, RaftSettings
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import Scope
from tests.actors.raft.world import Node as Member
from tests.actors.raft.world import SeededEntropy, Switchboard, grow
from tests.actors.store.scripted_raft import (
    Commit,
    CommitForeign,
    FailOldest,
    gather_results,
    make_node_transactions,
    open_store_harness,
)


def make_apply_entries(index: int, data: bytes) -> ApplyEntries:
    return ApplyEntries((AppliedEntry(index, 1, data),), index)


async def test_proposal_is_answered_only_after_it_is_applied(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        answers: list[object] = []

        async def ask() -> None:
            answers.append(await it.propose(*make_node_transactions(2), (Create(Node("n0")),)))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert answers == [] and len(it.actor.view().nodes()) == 0
        await it.raft_ref.ask(Commit(), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        ((first, second, refused),) = answers
        assert first is second is None and refused.code == RefusalCode.EXISTS
        assert [node.id for node in it.actor.view().nodes()] == ["n0", "n1"]


async def test_empty_proposal_is_answered_immediately(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        assert await it.propose() == ()
        assert it.raft.waiting == []


async def test_local_proposal_is_applied_without_decoding(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[bytes] = []
    decode = store_module.decode_transactions
    monkeypatch.setattr(store_module, "decode_transactions", lambda data: decoded.append(data) or decode(data))
    async with open_store_harness() as it:
        await it.commit(*make_node_transactions(3))
        assert decoded == []
        await it.raft_ref.ask(CommitForeign(((Create(Node("other")),),)), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        assert len(decoded) == 1
        assert it.actor.view().node("other").version == 2


async def test_proposal_term_is_passed_to_raft(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        nursery.start_soon(lambda: it.propose(*make_node_transactions(1), term=7))
        await trio.testing.wait_all_tasks_blocked()
        assert it.raft.waiting[0][0].term == 7
        await it.raft_ref.ask(Commit(), timeout_s=5)


async def test_rejected_proposal_fails_with_raft_error(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        error = SwarmError(ErrorCode.NOT_LEADER, "another leads", {"leader": "a:1"})
        answers: list[object] = []

        async def ask() -> None:
            answers.extend(await gather_results(lambda: it.propose(*make_node_transactions(1))))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        proposed = it.raft.waiting[0][0]
        await it.raft_ref.ask(FailOldest(error), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        assert answers[0].code == ErrorCode.NOT_LEADER and answers[0].details == {"leader": "a:1"}
        # The next leader commits the entry after all, and it is applied like any other member's.
        it.ref.offer(make_apply_entries(1, proposed.data))
        await trio.testing.wait_all_tasks_blocked()
        assert it.actor.view().node("n0") is not None


async def test_large_proposal_is_split_into_bounded_entries(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        answers: list[object] = []

        async def ask() -> None:
            answers.append(await it.propose(*make_node_transactions(3 * ENTRY_CHANGES_MAX + 5), (Create(Node("n0")),)))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert len(it.raft.waiting) == 4
        await it.raft_ref.ask(Commit(3), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        assert answers == [] and len(it.actor.view().nodes()) == 3 * ENTRY_CHANGES_MAX
        await it.raft_ref.ask(Commit(), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        (results,) = answers
        assert len(results) == 3 * ENTRY_CHANGES_MAX + 6
        assert [place for place, result in enumerate(results) if result is not None] == [3 * ENTRY_CHANGES_MAX + 5]


class RefusedAs:
    """A matcher that equals any rejection with this code."""

    def __init__(self, code: RefusalCode) -> None:
        self.code = code

    def __eq__(self, other: object) -> bool:
        return getattr(other, "code", None) == self.code


async def test_transaction_is_never_split_across_entries(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        group = tuple(Create(Node(f"n{number}")) for number in range(ENTRY_CHANGES_MAX + 10))
        assert await it.commit(group, *make_node_transactions(1)) == (None, RefusedAs(RefusalCode.EXISTS))


def make_labeled_node_transaction(id: str, size_bytes: int) -> Transaction:
    return (Create(Node(id, NodeSpec(labels={"a": "x" * size_bytes}))),)


async def test_proposal_is_also_split_by_byte_size(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        groups = [make_labeled_node_transaction(f"n{number}", ENTRY_BYTES_MAX // 3) for number in range(7)]
        assert await it.commit(*groups) == (None,) * 7
        assert it.raft.index >= 3


async def test_oversized_transaction_is_rejected_with_its_size(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        with pytest.raises(SwarmError, match=r"a change of 15\d{5} bytes is too large.*1572864") as refused:
            await it.propose(make_labeled_node_transaction("n1", ENTRY_BYTES_MAX))
        assert refused.value.code == ErrorCode.INVALID and it.raft.waiting == []


async def test_partly_committed_proposal_reports_unknown_outcome(autojump_clock: object) -> None:
    async with open_store_harness() as it, trio.open_nursery() as nursery:
        answers: list[object] = []

        async def ask() -> None:
            answers.extend(await gather_results(lambda: it.propose(*make_node_transactions(2 * ENTRY_CHANGES_MAX))))

        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        await it.raft_ref.ask(Commit(1), timeout_s=5)
        await it.raft_ref.ask(FailOldest(SwarmError(ErrorCode.NOT_LEADER, "lost")), timeout_s=5)
        await trio.testing.wait_all_tasks_blocked()
        assert answers[0].code == ErrorCode.UNAVAILABLE and "partially committed" in answers[0].text


async def test_entry_in_unknown_format_crashes_store_with_upgrade_advice() -> None:
    actor = StoreActor(None, SeededEntropy(1))  # type: ignore[arg-type]  # no member is asked
    with pytest.raises(store_module.EntryUnreadable, match=r"entry 9 .* format 77; .* upgrade this manager"):
        await actor.apply(make_apply_entries(9, bytes(16) + b"\x4d"), None)  # type: ignore[arg-type]


async def test_changed_compaction_settings_reach_raft_without_restart(autojump_clock: object) -> None:
    async with open_store_harness() as it:
        await it.commit((Create(Cluster("c1")),))
        cluster = it.actor.view().cluster
        await it.commit((Update(evolve(cluster, root_key=b"k")),))
        settings = ClusterSettings(raft=RaftSettings(77, 5))
        await it.commit((Update(evolve(it.actor.view().cluster, settings=settings)),))
        await trio.testing.wait_all_tasks_blocked()
        assert it.raft.compaction == [SetCompactionSettings(10_000, 500), SetCompactionSettings(77, 5)]


async def test_members_converge_and_leader_crash_loses_no_writes(autojump_clock: object) -> None:
    """Uses real Raft members on an in-memory network. Snapshots are frequent, so that the restarted member needs one to
    catch up.
    """
    stores: dict[int, StoreActor] = {}

    async def start(node: Member, scope: Scope) -> None:
        stores[node.number] = StoreActor(node.raft, SeededEntropy(node.number))
        node.actors["store"] = await scope.start("states", lambda: stores[node.number])

    async with trio.open_nursery() as nursery:
        board = Switchboard(nursery, seed=3)
        board.on_start = start
        await grow(board, 3)
        leader = await board.leader()
        settings = ClusterSettings(raft=RaftSettings(20, 2))
        await leader.actors["store"].ask(ProposeChanges(((Create(Cluster("c1", settings=settings)),),)), timeout_s=5)
        acknowledged = []
        for number in range(30):
            await leader.actors["store"].ask(ProposeChanges(((Create(Node(f"n{number}")),),)), timeout_s=5)
            acknowledged.append(f"n{number}")
        await leader.crash()
        other = await board.leader()
        for number in range(30, 60):
            await other.actors["store"].ask(ProposeChanges(((Create(Node(f"n{number}")),),)), timeout_s=5)
            acknowledged.append(f"n{number}")
        await leader.start()
        view = await other.actors["store"].ask(ReadBarrier(), timeout_s=5)
        assert [node.id for node in view.nodes()] == acknowledged
        await trio.sleep(5)
        dumps = [actor._store.dump() for actor in stores.values()]
        assert dumps[0] == dumps[1] == dumps[2]
        assert leader.disk.snapshot is not None
        nursery.cancel_scope.cancel()
