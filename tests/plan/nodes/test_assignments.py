"""Tests a node's assignments (full sets, deltas, and specs sent once per session) against a node that applies the
messages literally.
"""

from __future__ import annotations

from collections.abc import Collection

from attrs import define, evolve, field
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.ids import NodeId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import Revision, Task, TaskStatus
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.plan.nodes.assignments import AssignmentTracker, AssignmentUpdate, NodeSpecCache, SpecKey

ME, OTHER = NodeId("me"), NodeId("other")


@define
class View:
    """A fake of the part of a store snapshot that assignments read."""

    by_id: dict[TaskId, Task] = field(factory=dict)

    def task(self, id: TaskId) -> Task | None:
        return self.by_id.get(id)

    def tasks_of_node(self, id: NodeId) -> Collection[Task]:
        return [task for task in self.by_id.values() if task.node_id == id]

    def spec_of(self, task: Task) -> ServiceSpec:
        return ServiceSpec(f"{task.service_id}-{task.revision}", TaskSpec(ProcessSpec(("true",))))

    def revision(self, service_id: ServiceId, number: RevisionNumber) -> Revision:
        return Revision(service_id, number, ServiceSpec(f"{service_id}-{number}", TaskSpec(ProcessSpec(("true",)))))

    def put(self, task: Task) -> TaskId:
        self.by_id[task.id] = task
        return task.id


def task(number: int, state: TaskState = TaskState.ASSIGNED, *, node: NodeId = ME, revision: int = 1) -> Task:
    return Task(
        TaskId(f"t{number}"), ServiceId("s"), RevisionNumber(revision), node_id=node, status=TaskStatus(state=state)
    )


def ids(change: AssignmentUpdate | None) -> list[str]:
    assert change is not None
    return [each.id for each in change.tasks]


def test_first_message_has_all_tasks_assigned_to_the_node() -> None:
    view = View()
    for each in (task(1), task(2, TaskState.FAILED), task(3, TaskState.PENDING), task(4, node=OTHER)):
        view.put(each)
    full = AssignmentTracker(ME).build_full_update(view)
    assert full.full and full.sequence == 1
    assert ids(full) == ["t1", "t2"]
    assert [key for key, _ in full.specs] == [("s", 1)]


def test_status_only_change_is_not_sent_back() -> None:
    view, share = View(), AssignmentTracker(ME)
    view.put(task(1))
    share.build_full_update(view)
    changed = view.put(task(1, TaskState.RUNNING))
    assert share.build_incremental_update(view, [changed]) is None
    view.put(evolve(task(1, TaskState.RUNNING), desired=TaskState.SHUTDOWN))
    assert ids(share.build_incremental_update(view, [changed])) == ["t1"]


def test_task_created_and_deleted_in_one_batch_sends_nothing() -> None:
    share = AssignmentTracker(ME)
    share.build_full_update(View())
    assert share.build_incremental_update(View(), [TaskId("t1")]) is None


def test_spec_is_sent_once_and_resent_after_its_last_task_was_removed() -> None:
    view, share = View(), AssignmentTracker(ME)
    share.build_full_update(view)
    first = share.build_incremental_update(view, [view.put(task(1))])
    second = share.build_incremental_update(view, [view.put(task(2))])
    assert first is not None and len(first.specs) == 1 and first.sequence == 2
    assert second is not None and second.specs == () and second.sequence == 3
    view.by_id.clear()
    gone = share.build_incremental_update(view, [TaskId("t1"), TaskId("t2")])
    assert gone is not None and gone.removed == ("t1", "t2")
    third = share.build_incremental_update(view, [view.put(task(3))])
    assert third is not None and len(third.specs) == 1


@define
class LiteralNode:
    """A node that applies messages exactly as they are documented."""

    sequence: int = 0
    tasks: dict[TaskId, Task] = field(factory=dict)
    specs: dict[SpecKey, ServiceSpec] = field(factory=dict)
    kept: NodeSpecCache = field(factory=NodeSpecCache)

    def take(self, change: AssignmentUpdate | None) -> None:
        if change is None:
            return
        assert change.full or change.sequence == self.sequence + 1, "a gap"
        self.sequence = change.sequence
        if change.full:
            self.tasks.clear()
            self.specs.clear()
        for key, spec in change.specs:
            assert key not in self.specs, "a spec was sent twice"
            self.specs[key] = spec
        for each in change.tasks:
            assert (each.service_id, each.revision) in self.specs, "a task came without its spec"
            self.tasks[each.id] = each
        for task_id in change.removed:
            del self.tasks[task_id]
        used = {(each.service_id, each.revision) for each in self.tasks.values()}
        self.specs = {key: spec for key, spec in self.specs.items() if key in used}
        self._check_kept(change)

    def _check_kept(self, change: AssignmentUpdate) -> None:
        """Check that a real node's incrementally maintained specs match the ones computed from all tasks."""
        if change.full:
            self.kept.clear()
        self.kept.add_assignments(change.specs, change.tasks)
        assert all(self.kept.get(each) is not None for each in change.tasks)
        self.kept.forget(change.removed)
        assert len(self.kept) == len(self.specs)
        assert all(self.kept.get(each) == self.specs[each.service_id, each.revision] for each in self.tasks.values())


TASKS = st.builds(
    lambda number, state, node, desired: evolve(task(number, state, node=node, revision=number % 3), desired=desired),
    st.integers(0, 7),
    st.sampled_from([TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.FAILED]),
    st.sampled_from([ME, OTHER]),
    st.sampled_from([TaskState.RUNNING, TaskState.SHUTDOWN]),
)


@given(st.lists(st.lists(TASKS | st.integers(0, 7), max_size=6), max_size=12), st.integers(0, 12))
def test_node_that_applies_every_message_matches_the_store(batches: list[list[Task | int]], reset_at: int) -> None:
    view, share, me = View(), AssignmentTracker(ME), LiteralNode()
    me.take(share.build_full_update(view))
    for number, batch in enumerate(batches):
        touched: dict[TaskId, None] = {}
        for change in batch:
            if isinstance(change, int):
                view.by_id.pop(TaskId(f"t{change}"), None)
                touched[TaskId(f"t{change}")] = None
            else:
                touched[view.put(change)] = None
        if number == reset_at:
            me.take(share.build_full_update(view))
        else:
            me.take(share.build_incremental_update(view, touched))
        visible = {
            each.id: each.desired
            for each in view.by_id.values()
            if each.node_id == ME and each.status.state >= TaskState.ASSIGNED
        }
        assert {each.id: each.desired for each in me.tasks.values()} == visible
