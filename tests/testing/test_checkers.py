"""The checkers see what must not be, and nothing else."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.actors.raft.waiting import never_committed, outcome_unknown
from swarm.actors.store.store import _Failed
from swarm.executors.base import Workload
from swarm.model.changes import Advance, Change, Create, Update
from swarm.model.codec.changes import encode_groups
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import Cluster, Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.placement_reasons import Reason, ReasonCode
from swarm.model.specs import NodeSpec, Placement, ProcessSpec, Replicated, ReplicatedJob, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, TaskState
from swarm.ports.entropy import SeededEntropy
from swarm.raft.codec import encode
from swarm.raft.messages import AppendReply, Entry, EntryKind, HardState, VoteReply
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.checkers import NUMBER_BYTES, Checkers
from swarm.testing.executor import Script, SimulatedExecutor, SimulatedMachine
from swarm.testing.sim.machine import SimClock, SimMachine


def machine(name: str) -> SimMachine:
    clock = SimClock()
    return SimMachine(name, SeededEntropy(name), SimulatedMachine(script=lambda _: Script(), clock=clock), clock)


def member(id: int, term: int, *, leads: bool, last: int, commit: int, silent: bool = False) -> Any:
    snapshot = SimpleNamespace(index=0, membership=())
    log = SimpleNamespace(
        last_index=last, commit=commit, term_at=lambda index: 1, membership_index=0, membership=(), snapshot=snapshot
    )
    state = SimpleNamespace(id=id, log=log, read_rounds=(), is_recovering=silent)
    return SimpleNamespace(_state=state, term=term, is_leader=leads)


async def test_a_leader_lacks_nothing_that_was_committed_before_its_term() -> None:
    checkers = Checkers()
    checkers.raft_turn(machine("m1"), "m1", member(1, 2, leads=True, last=43, commit=43))
    checkers.raft_turn(machine("m2"), "m2", member(2, 3, leads=True, last=42, commit=42))
    assert "leads term 3 with a log that ends at 42, and 43 was committed before" in checkers.violations[0]


async def test_a_leader_of_a_term_that_is_over_may_lack_what_came_after_it() -> None:
    """Seed 20573 at 04adc03: votes of term 3 came after term 4 had committed an entry."""
    checkers = Checkers()
    checkers.raft_turn(machine("m2"), "m2", member(2, 4, leads=True, last=43, commit=43))
    checkers.raft_turn(machine("m3"), "m3", member(3, 3, leads=True, last=42, commit=41))
    assert checkers.violations == []


@pytest.mark.parametrize("erased", [False, True])
async def test_a_vote_is_on_the_disk_unless_the_disk_was_erased_since(erased: bool) -> None:
    """Seed 20391 at c92b357: a vote was under way when its giver was demoted, which erases its log."""
    checkers, giver = Checkers(), machine("m1")
    checkers.raft_turn(giver, "m1", member(1, 3, leads=False, last=0, commit=0))
    giver.log.hard_state = HardState(3, 2, 0)
    if erased:
        await giver.log.erase()
    else:
        giver.log.hard_state = HardState(3, 0, 0)
    checkers.raft_messages([encode(VoteReply(2, 1, 3, True))], to=2)  # type: ignore[arg-type]
    assert bool(checkers.violations) is not erased


@pytest.mark.parametrize(("led", "silent"), [(2, False), (2, True), (3, False)])
async def test_a_member_begins_with_what_it_acknowledged_and_was_committed(led: int, silent: bool) -> None:
    """What only a later term committed at that place may be another entry, and the log shorter for a while.

    One that takes no part may lack anything.
    """
    checkers, giver = Checkers(), machine("m1")
    giver.log.hard_state = HardState(2, 0, 0)
    giver.log.entries = [Entry(index, 2, EntryKind.EMPTY, b"") for index in range(1, 43)]  # type: ignore[arg-type]
    checkers.raft_turn(giver, "m1/1", member(1, 2, leads=False, last=42, commit=40))
    checkers.raft_messages([encode(AppendReply(2, 1, 2, 42))], to=2)  # type: ignore[arg-type]
    checkers.raft_turn(machine("m2"), "m2", member(2, led, leads=True, last=42, commit=42))
    checkers.raft_turn(giver, "m1/2", member(1, 2, leads=False, last=41, commit=0, silent=silent))
    found = [
        "begins with a log that ends at 41; it had acknowledged 42, and 42 was committed" in it
        for it in checkers.violations
    ]
    assert found == ([True] if led == 2 and not silent else [])


WEB = ServiceId("web")
REASON = Reason(ReasonCode.PLACED, "it is here")
REPLACE_AFTER_S = 10.0


class Slot1:
    """A service or a job with one slot, whose old task runs on a node, and a new one that waits."""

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
        self.machine = SimulatedMachine(on_start=self.checkers.started)
        self.spec = spec

    def commit(self, *changes: Change) -> None:
        index = self.checkers.store.version + 1
        self.checkers._apply(index, 1, bytes(NUMBER_BYTES) + encode_groups([changes]))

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
async def test_a_slot_is_not_double_when_its_node_was_lost_as_that_was_decided(
    autojump_clock: object, away_s: float, back_s: float, fails: bool
) -> None:
    """Seed 262: the node of the old task came back in the moment in which the new one was let go."""
    slot = Slot1()
    if away_s:
        slot.see(NodeState.DISCONNECTED)
        await trio.sleep(away_s)
        slot.see(NodeState.READY)
        await trio.sleep(back_s)
    slot.let_go()
    assert bool(slot.checkers.violations) is fails


@pytest.mark.parametrize(("waited_s", "fails"), [(50.0, True), (70.0, False)])
async def test_a_successor_has_waited_a_minute_for_a_task_that_does_not_stop(
    autojump_clock: object, waited_s: float, fails: bool
) -> None:
    """Seed 52 of three managers and two workers: by the clock of its own creation, whatever that of the old task was."""
    await trio.sleep(100.0)
    slot = Slot1()
    await trio.sleep(waited_s)
    slot.let_go()
    assert bool(slot.checkers.violations) is fails


@pytest.mark.parametrize("job", [False, True])
async def test_a_drained_service_has_its_replacement_first_and_a_job_has_not(job: bool) -> None:
    slot = Slot1(job=job)
    slot.declare(NodeSpec(availability=Availability.DRAIN))
    slot.let_go()
    assert any("task new may run while old is RUNNING" in it for it in slot.checkers.violations) is job


@pytest.mark.parametrize("ends", [False, True])
async def test_what_machines_run_counts_whatever_is_said_of_it(autojump_clock: object, ends: bool) -> None:
    slot = Slot1()
    await slot.start(slot.old)
    slot.commit(Advance(slot.old.id, status=TaskStatus(TaskState.SHUTDOWN)))
    slot.let_go()
    if ends:
        slot.machine.power_off()
    await slot.start(slot.new)
    found = [
        "task new was started while old runs, which is said to be SHUTDOWN" in it for it in slot.checkers.violations
    ]
    assert found == [True] * (not ends)


@pytest.mark.parametrize("zone", ["a", "b"])
async def test_a_task_is_rejected_while_it_runs_only_where_it_may_not_be(autojump_clock: object, zone: str) -> None:
    """Seed 23: its successor does not wait for it."""
    slot = Slot1()
    await slot.start(slot.old)
    slot.declare(NodeSpec(labels={"zone": zone}))
    slot.commit(Advance(slot.old.id, status=TaskStatus(TaskState.REJECTED)))
    slot.let_go()
    await slot.start(slot.new)
    assert bool(slot.checkers.violations) is (zone == "a")


async def test_a_task_without_a_reason_is_found() -> None:
    slot = Slot1()
    slot.commit(Create(evolve(slot.old, id=TaskId("mute"), slot=Slot(2), reason=None)))
    assert ["task mute is RUNNING (desired RUNNING) without a reason" in it for it in slot.checkers.violations] == [
        True
    ]


@pytest.mark.parametrize(("led_s", "fails"), [(5.0, True), (14.0, False)])
async def test_a_leader_gives_up_no_node_before_it_could_have_been_found(
    autojump_clock: object, led_s: float, fails: bool
) -> None:
    slot = Slot1()
    await trio.sleep(100.0)
    slot.checkers.raft_turn(machine("m1"), "m1", member(1, 1, leads=True, last=0, commit=0))
    await trio.sleep(led_s)
    slot.see(NodeState.DOWN)
    assert ["was taken for down by a leader that had led for 5.0 s" in it for it in slot.checkers.violations] == [
        True
    ] * fails


@pytest.mark.parametrize(("error", "is_certain"), [(never_committed(), True), (outcome_unknown(), False)])
async def test_a_change_that_was_said_not_to_be_made_never_is(error: SwarmError, is_certain: bool) -> None:
    number = bytes(NUMBER_BYTES)
    checkers = Checkers()
    checkers.store_turn("m1", _Failed(number, error), checkers.store)
    checkers._apply(1, 1, number + encode_groups([]))
    assert ["said of a change that it was not made" in it for it in checkers.violations] == [True] * is_certain
