"""Tests that the checkers report invariant violations, and nothing else."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.raft.waiting import make_not_committed_error, make_outcome_unknown_error
from swarm.actors.store.store import _EntryFailed
from swarm.executors.base import Workload
from swarm.model.changes import Advance, Change, Create, Update
from swarm.model.codec.changes import encode_transactions
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Cluster, Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import NodeSpec, Placement, ProcessSpec, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, TaskOrigin, TaskState
from swarm.ports.entropy import SeededEntropy
from swarm.raft.codec import encode
from swarm.raft.messages import AppendReply, Entry, EntryKind, HardState, VoteReply
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.checkers import ENTRY_ID_BYTES, Checkers
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine, TaskScript
from swarm.testing.sim.machine import SimClock, SimMachine


def make_machine(name: str) -> SimMachine:
    clock = SimClock()
    return SimMachine(name, SeededEntropy(name), SimulatedMachine(script=lambda _: TaskScript(), clock=clock), clock)


def make_member(id: int, term: int, *, leads: bool, last: int, commit: int, silent: bool = False) -> Any:
    snapshot = SimpleNamespace(index=0, membership=())
    log = SimpleNamespace(
        last_index=last, commit=commit, term_at=lambda index: 1, membership_index=0, membership=(), snapshot=snapshot
    )
    state = SimpleNamespace(id=id, log=log, read_rounds=(), is_recovering=silent)
    return SimpleNamespace(_state=state, term=term, is_leader=leads)


async def test_leader_missing_an_entry_committed_before_its_term_is_a_violation() -> None:
    checkers = Checkers()
    checkers.check_raft_turn(make_machine("m1"), "m1", make_member(1, 2, leads=True, last=43, commit=43))
    checkers.check_raft_turn(make_machine("m2"), "m2", make_member(2, 3, leads=True, last=42, commit=42))
    assert "leads term 3 with a log that ends at index 42, but index 43 was committed" in checkers.violations[0]


async def test_stale_leader_may_lack_entries_from_later_terms() -> None:
    """Seed 20573 at 04adc03: votes for term 3 arrived after term 4 had committed an entry."""
    checkers = Checkers()
    checkers.check_raft_turn(make_machine("m2"), "m2", make_member(2, 4, leads=True, last=43, commit=43))
    checkers.check_raft_turn(make_machine("m3"), "m3", make_member(3, 3, leads=True, last=42, commit=41))
    assert checkers.violations == []


@pytest.mark.parametrize("erased", [False, True])
async def test_vote_must_be_durable_unless_the_disk_was_erased(erased: bool) -> None:
    """Seed 20391 at c92b357: a vote was in flight when the voter was demoted, which erases its log."""
    checkers, giver = Checkers(), make_machine("m1")
    checkers.check_raft_turn(giver, "m1", make_member(1, 3, leads=False, last=0, commit=0))
    giver.log.hard_state = HardState(3, 2, 0)
    if erased:
        await giver.log.erase()
    else:
        giver.log.hard_state = HardState(3, 0, 0)
    checkers.check_raft_messages([encode(VoteReply(2, 1, 3, True))], to=2)  # type: ignore[arg-type]
    assert bool(checkers.violations) is not erased


@pytest.mark.parametrize(("led", "silent"), [(2, False), (2, True), (3, False)])
async def test_restarted_member_must_keep_its_acknowledged_committed_entries(led: int, silent: bool) -> None:
    """If only a later term committed that index, the entry may be a different one, and the log may be shorter for a while.

    A recovering member may lack any entry.
    """
    checkers, giver = Checkers(), make_machine("m1")
    giver.log.hard_state = HardState(2, 0, 0)
    giver.log.entries = [Entry(index, 2, EntryKind.EMPTY, b"") for index in range(1, 43)]  # type: ignore[arg-type]
    checkers.check_raft_turn(giver, "m1/1", make_member(1, 2, leads=False, last=42, commit=40))
    checkers.check_raft_messages([encode(AppendReply(2, 1, 2, 42))], to=2)  # type: ignore[arg-type]
    checkers.check_raft_turn(make_machine("m2"), "m2", make_member(2, led, leads=True, last=42, commit=42))
    checkers.check_raft_turn(giver, "m1/2", make_member(1, 2, leads=False, last=41, commit=0, silent=silent))
    found = [
        "ends at index 41, but it had acknowledged index 42, and index 42 was committed" in it
        for it in checkers.violations
    ]
    assert found == ([True] if led == 2 and not silent else [])


WEB = ServiceId("web")
REASON = TaskReason(ReasonCode.PLACED, "it is here")
REPLACE_AFTER_S = 10.0


class SingleSlot:
    """A service or job with one slot, which has an old task running on a node and a new task waiting."""

    def __init__(self, *, job: bool = False) -> None:
        self.checkers = Checkers(latest_clock=trio.current_time)
        mode = ReplicatedJob(1, 1) if job else Replicated(1)
        work = TaskSpec(ProcessSpec(("work",)), placement=Placement(("node.labels.zone!=b",)))
        spec = ServiceSpec("web", work, mode, replace_after_s=REPLACE_AFTER_S)
        self.goal = TaskState.COMPLETE if job else TaskState.RUNNING
        self.commit(Create(Cluster("cluster")))
        self.see(NodeState.READY)
        self.commit(Create(Service(WEB, spec, RevisionNumber(1))), Create(Revision(WEB, RevisionNumber(1), spec)))
        running = TaskStatus(TaskState.RUNNING)
        self.old = Task(TaskId("old"), WEB, RevisionNumber(1), Slot(1), NodeId("n1"), status=running, reason=REASON)
        self.old = evolve(self.old, job_iteration=0 if job else None)
        self.new = evolve(self.old, id=TaskId("new"), desired=TaskState.READY, status=TaskStatus(TaskState.READY))
        self.new = evolve(self.new, created_at=Instant(trio.current_time()))
        self.commit(Create(self.old))
        self.commit(Create(self.new))
        self.machine = SimulatedMachine(on_start=self.checkers.check_task_start)
        self.spec = spec

    def commit(self, *changes: Change, term: int = 1) -> None:
        index = self.checkers.store.version + 1
        self.checkers._apply_entry(index, term, bytes(ENTRY_ID_BYTES) + encode_transactions([changes]))

    def see(self, state: NodeState) -> None:
        stored = self.checkers.store.node(NodeId("n1"))
        node = Node(NodeId("n1")) if stored is None else stored
        node = evolve(node, status=NodeStatus(state, since=Instant(trio.current_time())))
        self.commit(Create(node) if stored is None else Update(node))

    def declare(self, spec: NodeSpec) -> None:
        node = self.checkers.store.node(NodeId("n1"))
        assert node is not None
        self.commit(Update(evolve(node, spec=spec)))

    def let_go(self) -> None:
        self.commit(Advance(self.new.id, desired=self.goal))

    async def start(self, task: Task) -> None:
        work = Workload(task.id, WEB, task.revision, task.slot, task.node_id, "n1", self.spec)
        await SimulatedExecutor(self.machine).controller(work).start()


@pytest.mark.parametrize(
    ("away_s", "back_s", "fails"), [(0.0, 0.0, True), (5.0, 0.0, True), (20.0, 0.0, False), (20.0, 5.0, True)]
)
async def test_slot_overlap_is_allowed_only_if_the_node_was_lost_at_decision_time(
    autojump_clock: object, away_s: float, back_s: float, fails: bool
) -> None:
    """Seed 262: the old task's node came back just as the new task was released."""
    slot = SingleSlot()
    if away_s:
        slot.see(NodeState.DISCONNECTED)
        await trio.sleep(away_s)
        slot.see(NodeState.READY)
        await trio.sleep(back_s)
    slot.let_go()
    assert bool(slot.checkers.violations) is fails


@pytest.mark.parametrize(("waited_s", "fails"), [(50.0, True), (70.0, False)])
async def test_replacement_must_wait_a_minute_for_a_task_that_does_not_stop(
    autojump_clock: object, waited_s: float, fails: bool
) -> None:
    """Seed 52 with three managers and two workers: the wait is measured by the clock that created the replacement,
    regardless of the old task's clock.
    """
    await trio.sleep(100.0)
    slot = SingleSlot()
    await trio.sleep(waited_s)
    slot.let_go()
    assert bool(slot.checkers.violations) is fails


@pytest.mark.parametrize("job", [False, True])
async def test_drain_may_start_replacement_first_for_services_but_not_jobs(job: bool) -> None:
    slot = SingleSlot(job=job)
    slot.declare(NodeSpec(availability=Availability.DRAIN))
    slot.let_go()
    assert any("task new was allowed to run while task old is RUNNING" in it for it in slot.checkers.violations) is job


@pytest.mark.parametrize("ends", [False, True])
async def test_slot_overlap_is_detected_on_machines_despite_reported_status(autojump_clock: object, ends: bool) -> None:
    slot = SingleSlot()
    await slot.start(slot.old)
    slot.commit(Advance(slot.old.id, status=TaskStatus(TaskState.SHUTDOWN)))
    slot.let_go()
    if ends:
        slot.machine.power_off()
    await slot.start(slot.new)
    found = [
        "task new was started while task old is still running; the store lists the latter as SHUTDOWN" in it
        for it in slot.checkers.violations
    ]
    assert found == [True] * (not ends)


@pytest.mark.parametrize("zone", ["a", "b"])
async def test_running_task_may_be_rejected_only_if_it_violates_constraints(autojump_clock: object, zone: str) -> None:
    """Seed 23: the replacement does not wait for the rejected task."""
    slot = SingleSlot()
    await slot.start(slot.old)
    slot.declare(NodeSpec(labels={"zone": zone}))
    slot.commit(Advance(slot.old.id, status=TaskStatus(TaskState.REJECTED)))
    slot.let_go()
    await slot.start(slot.new)
    assert bool(slot.checkers.violations) is (zone == "a")


async def test_task_without_a_reason_is_a_violation() -> None:
    slot = SingleSlot()
    slot.commit(Create(evolve(slot.old, id=TaskId("mute"), slot=Slot(2), reason=None)))
    assert [
        "task mute is RUNNING (desired RUNNING) but has no recorded reason" in it for it in slot.checkers.violations
    ] == [True]


@pytest.mark.parametrize(("led_s", "fails"), [(5.0, True), (14.0, False)])
async def test_new_leader_must_not_mark_node_down_before_it_could_reconnect(
    autojump_clock: object, led_s: float, fails: bool
) -> None:
    slot = SingleSlot()
    await trio.sleep(100.0)
    slot.checkers.check_raft_turn(make_machine("m1"), "m1", make_member(1, 1, leads=True, last=0, commit=0))
    await trio.sleep(led_s)
    slot.see(NodeState.DOWN)
    assert ["DOWN by a leader that was elected only 5.0 s earlier" in it for it in slot.checkers.violations] == [
        True
    ] * fails


@pytest.mark.parametrize(
    ("error", "is_certain"), [(make_not_committed_error(), True), (make_outcome_unknown_error(), False)]
)
async def test_change_reported_as_not_committed_must_never_be_applied(error: SwarmError, is_certain: bool) -> None:
    number = bytes(ENTRY_ID_BYTES)
    checkers = Checkers()
    checkers.check_store_turn("m1", _EntryFailed(number, error), checkers.store)
    checkers._apply_entry(1, 1, number + encode_transactions([]))
    assert ["reported a proposal as definitely failed" in it for it in checkers.violations] == [True] * is_certain


@pytest.mark.parametrize(("decided_after_s", "term", "is_blamed"), [(1.0, 1, True), (-1.0, 1, False), (-1.0, 2, True)])
async def test_early_stop_is_excused_only_if_the_same_leader_decided_it_before_the_start(
    monkeypatch: pytest.MonkeyPatch, decided_after_s: float, term: int, is_blamed: bool
) -> None:
    monkeypatch.setattr("swarm.testing.checks.updates.find_early_stop", lambda *_: "stopped too early")
    slot, leader = SingleSlot(), make_machine("m1")
    slot.checkers.latest_clock = lambda: leader.clock.now() + 60  # another host's clock is ahead
    slot.checkers.check_raft_turn(leader, "m1", make_member(1, 1, leads=True, last=0, commit=0))
    slot.commit(Advance(slot.new.id, desired=TaskState.RUNNING))
    slot.commit(Advance(slot.new.id, status=TaskStatus(TaskState.RUNNING)))
    decided_at = Instant(leader.clock.now() + decided_after_s)
    step = evolve(slot.new, id=TaskId("step"), origin=TaskOrigin.UPDATE, created_at=decided_at)
    slot.commit(Advance(slot.new.id, desired=TaskState.SHUTDOWN), Create(step), term=term)
    assert any("stopped too early" in it for it in slot.checkers.violations) == is_blamed
