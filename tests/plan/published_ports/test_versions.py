"""Tests which task a proxy reaches if it asks for a version, and what the leader tells the nodes about versions."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import TaskChoice
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import NodeNumber, RevisionNumber, ServiceId, TaskId
from swarm.model.labels import STOP_DELAY_LABEL
from swarm.model.objects import Revision
from swarm.model.specs import ContainerSpec, Placement, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.plan.published_ports.entries import Backend, MeshChange
from swarm.plan.published_ports.versions import PortTasks, build_choice_elements
from tests.plan.published_ports.test_directory import NODES, Cluster
from tests.plan.published_ports.test_hidden_ports import CONTAINER, KEY, MAPPINGS, make_routed_cluster

SHOP = ServiceId("shop")
NUMBERS = [NodeNumber(number) for number in (1, 2, 3)]


def follow_choice(tasks: PortTasks, choice: TaskChoice, source: NodeNumber) -> str | None:
    """Return the address of the task that a connection from the node reaches, or None if the mesh picks any task."""

    def look_up(node: NodeNumber, *, is_local: bool) -> str | None:
        mark = f"{choice.get_mark(is_local=is_local):#x}"
        found = [it for (_, key), it in build_choice_elements(node, tasks, {node}).items() if key.endswith(mark)]
        return found[0].partition(" . ")[0] if found else None

    if remote := look_up(source, is_local=False):
        return look_up(NodeNumber(int(remote.split(".")[2])), is_local=True)
    return look_up(source, is_local=True)


@given(st.lists(st.tuples(st.sampled_from(NUMBERS), st.integers(1, 3), st.booleans(), st.booleans()), max_size=6))
def test_each_choice_reaches_a_ready_task_of_its_kind_from_every_node(
    rows: list[tuple[NodeNumber, int, bool, bool]],
) -> None:
    running, stopping = list[Backend](), list[Backend]()
    for index, (node, revision, is_ready, is_stopping) in enumerate(rows):
        backend = Backend(
            str(index), SHOP, node, f"10.64.0.{index}", (), MAPPINGS, () if is_ready else KEY[1:], revision
        )
        (stopping if is_stopping else running).append(backend)
    tasks, ready = PortTasks(KEY, running, stopping, (3,)), [it for it in running + stopping if not it.unready]
    assert tasks.is_mixed == (len({revision == 3 for _, revision, _, _ in rows}) == 2)
    allowed = {
        TaskChoice.CURRENT: {it.address for it in ready if tasks.is_mixed and it.revision == 3},
        TaskChoice.OUTDATED: {it.address for it in ready if tasks.is_mixed and it.revision != 3},
        TaskChoice.LAST: {it.address for it in ready if all(other.unready for other in running)},
    }
    for source in NUMBERS:
        for choice, addresses in allowed.items():
            assert follow_choice(tasks, choice, source) in (addresses or {None})


def revise(cluster: Cluster, spec: ServiceSpec) -> None:
    service = cluster.store.service(SHOP)
    number = RevisionNumber(service.revision + 1)
    cluster.apply(Update(evolve(service, spec=spec, revision=number)), Create(Revision(SHOP, number, spec)))
    cluster.read()


def change_task(cluster: Cluster, id: str, *, desired: TaskState, state: TaskState) -> tuple[list[str], list[str]]:
    """Return the tasks that get any connection afterward, and those that are stopping."""
    task = cluster.store.task(TaskId(id))
    cluster.apply(Update(evolve(task, desired=desired, status=evolve(task.status, state=state))))
    cluster.read()
    return [it.id for it in cluster.table.list_backends(KEY)], [
        it.id for it in cluster.table.list_stopping_backends(KEY)
    ]


def test_revisions_that_run_the_same_program_are_one_version() -> None:
    cluster = make_routed_cluster()
    revise(cluster, evolve(CONTAINER, mode=Replicated(3)))
    revise(cluster, evolve(CONTAINER, task=evolve(CONTAINER.task, placement=Placement(max_replicas=2))))
    assert cluster.table.get_current_revisions(KEY) == (1, 2, 3)
    revise(cluster, evolve(CONTAINER, task=TaskSpec(ContainerSpec("other"))))
    assert cluster.table.get_current_revisions(KEY) == (4,)
    revise(cluster, CONTAINER)
    assert cluster.table.get_current_revisions(KEY) == (1, 2, 3, 5)


def test_task_can_be_chosen_from_the_order_to_stop_until_its_exit() -> None:
    cluster = make_routed_cluster()
    cluster.read()
    assert change_task(cluster, "a", desired=TaskState.SHUTDOWN, state=TaskState.RUNNING) == ([], ["a"])
    cluster.directory.reset(cluster.store)
    cluster.read()
    assert cluster.table.is_stopping("a"), "a new leader sends the same entry"
    assert change_task(cluster, "a", desired=TaskState.SHUTDOWN, state=TaskState.SHUTDOWN) == ([], [])


@pytest.mark.parametrize("has_crashed", [True, False], ids=["crashed", "no stop delay"])
def test_task_whose_address_may_be_reused_cannot_be_chosen(has_crashed: bool) -> None:
    cluster = make_routed_cluster()
    revise(cluster, evolve(CONTAINER, labels={STOP_DELAY_LABEL: "1s" if has_crashed else "0s"}))
    cluster.task("b", "shop", NODES[1])
    state = TaskState.FAILED if has_crashed else TaskState.RUNNING
    assert change_task(cluster, "b", desired=TaskState.SHUTDOWN, state=state) == (["a"], [])


@pytest.mark.parametrize("is_removed", [True, False], ids=["service removed", "route removed"])
@pytest.mark.parametrize("change", [MeshChange(gone=("a-stopping",)), MeshChange(is_full=True)], ids=["delta", "full"])
def test_port_without_a_service_stays_hidden_and_leads_to_its_stopping_tasks(is_removed, change) -> None:
    cluster = make_routed_cluster()
    cluster.task("b", "shop", NODES[1])
    cluster.read()
    if is_removed:
        cluster.apply(Delete(Kind.SERVICE, SHOP))
    else:
        revise(cluster, evolve(CONTAINER, routes=()))
    assert change_task(cluster, "a", desired=TaskState.SHUTDOWN, state=TaskState.RUNNING)[0] == ["b"]
    assert change_task(cluster, "b", desired=TaskState.SHUTDOWN, state=TaskState.RUNNING)[0] == ["a", "b"]
    assert change_task(cluster, "b", desired=TaskState.SHUTDOWN, state=TaskState.SHUTDOWN)[0] == ["a"]
    assert cluster.table.is_hidden(KEY)
    assert KEY in cluster.table.apply_change(change)
    assert (cluster.table.list_backends(KEY), cluster.table.is_hidden(KEY)) == ([], False)
