"""Tests the names and the addresses of tasks that are not endpoints."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.changes import Advance
from swarm.model.objects import NodeStatus, TaskAddress, TaskStatus
from swarm.model.specs import Global, Members
from swarm.model.states import NodeState
from swarm.plan.networks.lost_peers import NEW_HOLDER_S, AddressHolders, is_remote_container
from swarm.plan.networks.names import NameTable
from swarm.plan.networks.own_names import ClientTask
from swarm.plan.networks.precedence import resolve_dns_name
from swarm.plan.nodes.task_step import mark_attached
from tests.plan.networks.test_directory import NODES, Cluster, S
from tests.plan.networks.test_name_table import PLACE

OLD, NEW = "10.64.2.2", "10.64.2.3"
NAMES = ("db.2", "KV-2", "db.2.backend", "kv-2.backend")


def start(it, id, address):
    it.task(id, node=NODES[1], slot=2)
    status = mark_attached(TaskStatus(S.STARTING), (TaskAddress("Backend", address),), "kv-2", 1.0)
    assert it.apply(Advance(id, status=status))


def report(it, state, **fields):
    status = TaskStatus(state, addresses=(TaskAddress("Backend", OLD),), hostname="kv-2", **fields)
    assert it.apply(Advance("t2", status=status))


def read_table(it):
    it.read(NODES[0])
    return it.readers[NODES[0]].table


def resolve(table, service, names=NAMES):
    client = ClientTask("t1", service, "1", "kv-1", {})
    return [getattr(resolve_dns_name("", [table.find("backend", name, client)]), "addresses", None) for name in names]


@pytest.fixture
def it():
    cluster = Cluster(at_most_one=True)
    cluster.task("t1")
    start(cluster, "t2", OLD)
    return cluster


@pytest.mark.parametrize("stage", ["starting", "unhealthy", "stopping", "waiting"])
def test_only_peers_resolve_a_task_that_is_no_endpoint(it, stage):
    if stage != "starting":
        report(it, S.RUNNING, is_withdrawn=stage == "unhealthy")
    if stage == "stopping":
        it.wants("t2", S.SHUTDOWN)
    if stage == "waiting":
        it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN))
    table, copy = read_table(it), NameTable()
    for update in table.to_updates():
        copy.apply_update(update)
    assert resolve(table, "db") == resolve(copy, "db") == [(OLD,)] * 4
    assert resolve(table, "web") == [(), None, (), None]
    assert resolve(table, "db", ("db", "tasks.db")) == [(), ()]
    assert table.get("backend").map_address_holders() == {OLD: "t2"}
    assert copy.get("backend").map_address_holders() is None, "a stored table may be outdated"
    report(it, S.FAILED)
    assert resolve(read_table(it), "db") == [(), None, (), None]
    assert table.get("backend").map_address_holders() == {}


def test_names_pass_to_the_successor_when_the_old_task_stops(it):
    report(it, S.RUNNING)
    start(it, "t3", NEW)
    assert resolve(read_table(it), "db") == [(OLD,)] * 4
    it.wants("t2", S.SHUTDOWN)
    assert resolve(read_table(it), "db") == [(NEW,)] * 4


def test_task_that_is_given_up_with_its_node_holds_no_address(it):
    report(it, S.RUNNING)
    it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN))
    it.wants("t2", S.SHUTDOWN)
    assert read_table(it).get("backend").map_address_holders() == {}


def test_clients_do_not_wait_for_a_lost_global_task_while_another_one_serves():
    it = Cluster(mode=Global())
    for id, node, address in (("t1", NODES[0], "10.64.1.2"), ("t2", NODES[1], OLD)):
        it.task(id, node=node, slot=0)
        assert it.runs(id, address)
    it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN))
    assert OLD not in read_table(it).get("backend").map_address_holders()
    it.task("starting", node=NODES[0], slot=0)  # keeps the first node on the network
    assert it.runs("t1", "", S.FAILED)
    assert read_table(it).get("backend").map_address_holders() == {OLD: "t2"}, "the last one may still be serving"


def test_only_containers_of_other_nodes_can_be_lost():
    addresses = ("10.64.8.2", "10.64.8.1", "10.64.7.2", "10.65.8.2", "fd00::2", "nonsense")
    assert [it for it in addresses if is_remote_container(PLACE, it)] == ["10.64.8.2"]


@given(st.lists(st.sampled_from([None, "a", "b"])))
def test_address_is_settled_once_it_has_kept_one_holder(history):
    holders, seen = AddressHolders(), [None, None]
    for step, id in enumerate(history):
        now = step * NEW_HOLDER_S / 2
        assert bool(holders.update({OLD: id} if id else {}, now)) == (seen[-1] not in (None, id))
        assert holders.is_settled(OLD, now) == (id is not None and seen[-2:] == [id, id])
        seen.append(id)


@pytest.mark.parametrize("settings", [{"members": Members()}, {"mode": Global()}])
def test_lost_task_that_nothing_replaces_loses_its_connections_and_keeps_its_names(settings):
    it = Cluster(**settings)
    it.task("t1")
    assert it.runs("t1", "10.64.1.2")
    start(it, "t2", OLD)
    report(it, S.RUNNING)
    it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN))
    table = read_table(it)
    assert OLD not in table.get("backend").map_address_holders()
    assert resolve(table, "db", ["kv-2"]) == [(OLD,)], "the node may only have lost its daemon"
