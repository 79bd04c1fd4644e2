"""Batching of writes: every waiter is notified exactly once, and the store ends up with the newest requested value."""

from __future__ import annotations

from attrs import define, evolve, field
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.actors.dispatcher.batch import (
    STATUSES_PER_PROPOSAL_MAX,
    PendingNodeUpdate,
    PendingWrites,
    WriteBatch,
    apply_node_update,
)
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import Instant, NodeId, RevisionNumber, ServiceId, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import NodeDescription, NodeSpec, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.examples import examples

NOW = Instant(1.8e9)
SPEC = ServiceSpec("web", TaskSpec(ProcessSpec(("true",))))
SERVICE = Service(ServiceId("s"), SPEC)
NODES = [NodeId(f"n{number}") for number in range(3)]
TASKS = [TaskId(f"t{number}") for number in range(4)]
LOST = SwarmError(ErrorCode.UNAVAILABLE, "leadership was lost")


def new_store(tasks: list[TaskId] = TASKS) -> Store:
    store = Store()
    made = [
        Create(Task(id, SERVICE.id, RevisionNumber(1), node_id=NODES[0], status=TaskStatus(TaskState.ASSIGNED)))
        for id in tasks
    ]
    nodes = [Create(Node(id)) for id in NODES]
    revision = Create(Revision(SERVICE.id, RevisionNumber(1), SPEC))
    results, _ = store.apply([(Create(SERVICE), revision, *nodes, *made)], Version(1))
    assert results == [None]
    return store


@define
class WaiterRecorder:
    """A factory of waiters that records the results that each one receives."""

    told: list[list[SwarmError | None]] = field(factory=list)

    def new(self) -> object:
        mine: list[SwarmError | None] = []
        self.told.append(mine)
        return mine.append


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("status"), st.sampled_from(TASKS), st.sampled_from([s for s in TaskState if s > 192 and s != 800])),
        st.tuples(st.just("state"), st.sampled_from(NODES), st.sampled_from(NodeState)),
        st.tuples(st.just("describe"), st.sampled_from(NODES), st.sampled_from("abc")),
        st.tuples(st.just("label"), st.sampled_from(NODES), st.sampled_from("xyz")),
        st.tuples(st.just("remove"), st.sampled_from(NODES[2:]), st.none()),
        st.tuples(st.sampled_from(["take", "commit", "lose", "lose"]), st.none(), st.none()),
    ),
    max_size=40,
)  # fmt: skip


@settings(max_examples=examples(200))
@given(STEPS)
def test_every_waiter_is_notified_once_and_the_newest_value_is_stored(steps: list[tuple[str, str, object]]) -> None:
    store, gathered, waits = new_store(), PendingWrites(), WaiterRecorder()
    flying: WriteBatch | None = None
    states: dict[NodeId, NodeState] = {}
    names: dict[NodeId, str] = {}
    furthest: dict[TaskId, TaskState] = {}

    def apply(*groups: object) -> list[object]:
        return store.apply(list(groups), Version(store.version + 1))[0]

    for verb, who, what in steps:
        if verb == "status":
            gathered.add_status(TaskId(who), TaskStatus(what))
            gathered.add_status_waiter(waits.new())
            furthest[TaskId(who)] = max(furthest.get(TaskId(who), TaskState.ASSIGNED), what)
        elif verb == "state":
            gathered.add_node(NodeId(who), PendingNodeUpdate(what, waiters=[waits.new()]))
            states[NodeId(who)] = what
        elif verb == "describe":
            gathered.add_node(NodeId(who), PendingNodeUpdate(description=NodeDescription(what), waiters=[waits.new()]))
            names[NodeId(who)] = what
        elif verb == "label" and (node := store.node(NodeId(who))) is not None:
            apply((Update(evolve(node, spec=NodeSpec(labels={"l": what}))),))
        elif verb == "remove":
            apply((Delete(Kind.NODE, who),))
        elif verb == "take" and flying is None:
            flying = gathered.take_batch(store, NOW)
        elif verb == "commit" and flying is not None:
            gathered.settle(flying, apply(*flying.groups))
            flying = None
        elif verb == "lose" and flying is not None:
            gathered.fail(flying, LOST)
            flying = None
    lost = any(error is LOST for told in waits.told for error in told)
    for _ in range(10):
        flying = flying or gathered.take_batch(store, NOW)
        gathered.settle(flying, apply(*flying.groups))
        flying = None
    assert not gathered
    assert all(len(told) == 1 for told in waits.told)
    for task_id, state in furthest.items():
        task = store.task(task_id)
        assert task is not None and task.status.state is state, "what was reported is not lost with a proposal"
    for node_id in NODES:
        node = store.node(node_id)
        if node is not None and not lost:
            assert node.status.state is states.get(node_id, NodeState.UNKNOWN)
            assert node.description.hostname == names.get(node_id, "")


def test_lost_proposal_is_retried_unless_a_later_state_is_pending() -> None:
    """Found by the property test above: an older status that arrives while a newer one is in flight must not replace it."""
    for later, expected in ((TaskState.ACCEPTED, TaskState.RUNNING), (TaskState.FAILED, TaskState.FAILED)):
        store, gathered = new_store(), PendingWrites()
        gathered.add_status(TASKS[0], TaskStatus(TaskState.RUNNING))
        lost = gathered.take_batch(store, NOW)
        gathered.add_status(TASKS[0], TaskStatus(later))
        gathered.fail(lost, LOST)
        store.apply(gathered.take_batch(store, NOW).groups, Version(store.version + 1))
        task = store.task(TASKS[0])
        assert task is not None and task.status.state is expected


def test_overflow_goes_into_the_next_batch_and_the_reply_waits_for_both() -> None:
    ids = [TaskId(f"m{number}") for number in range(STATUSES_PER_PROPOSAL_MAX + 5)]
    store, gathered, waits = new_store(ids), PendingWrites(), WaiterRecorder()
    for id in ids:
        gathered.add_status(id, TaskStatus(TaskState.RUNNING))
    gathered.add_status_waiter(waits.new())
    for size, told in ((STATUSES_PER_PROPOSAL_MAX, []), (5, [None])):
        batch = gathered.take_batch(store, NOW)
        assert len(batch.groups) == size
        gathered.settle(batch, store.apply(batch.groups, Version(store.version + 1))[0])
        assert waits.told == [told]
    assert not gathered


def test_later_reports_do_not_delay_a_reply_but_a_failed_batch_does() -> None:
    ids = [TaskId(f"m{number}") for number in range(2 * STATUSES_PER_PROPOSAL_MAX)]
    store, gathered, waits = new_store(ids), PendingWrites(), WaiterRecorder()
    for at in range(0, len(ids), STATUSES_PER_PROPOSAL_MAX // 2):
        for id in ids[at : at + STATUSES_PER_PROPOSAL_MAX // 2]:
            gathered.add_status(id, TaskStatus(TaskState.RUNNING))
        gathered.add_status_waiter(waits.new())
    batch = gathered.take_batch(store, NOW)
    gathered.settle(batch, store.apply(batch.groups, Version(store.version + 1))[0])
    assert waits.told == [[None], [None], [], []]
    gathered.add_status(ids[0], TaskStatus(TaskState.COMPLETE))
    gathered.add_status_waiter(waits.new())
    gathered.fail(gathered.take_batch(store, NOW), LOST)
    assert waits.told == [[None], [None], [LOST], [LOST], []]
    batch = gathered.take_batch(store, NOW)
    gathered.settle(batch, store.apply(batch.groups, Version(store.version + 1))[0])
    assert not waits.told[4], "one status is left, and it may be the one"
    batch = gathered.take_batch(store, NOW)
    gathered.settle(batch, store.apply(batch.groups, Version(store.version + 1))[0])
    assert waits.told[4] == [None] and not gathered


def test_no_op_update_is_acknowledged_without_a_write() -> None:
    store, gathered, waits = new_store(), PendingWrites(), WaiterRecorder()
    gathered.add_node(NODES[0], PendingNodeUpdate(NodeState.UNKNOWN, waiters=[waits.new()]))
    assert gathered.take_batch(store, NOW).groups == ()
    assert waits.told == [[None]] and not gathered


def test_since_timestamp_changes_only_with_the_state() -> None:
    node = Node(NODES[0], status=NodeStatus(NodeState.READY, "", "1.2.3.4", Instant(5.0)))
    same = apply_node_update(node, PendingNodeUpdate(NodeState.READY, "again"), NOW)
    assert (same.status.since, same.status.message, same.status.address) == (5.0, "again", "1.2.3.4")
    assert apply_node_update(node, PendingNodeUpdate(NodeState.DOWN), NOW).status.since == NOW
