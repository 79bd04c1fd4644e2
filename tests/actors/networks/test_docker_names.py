"""Compares the node's resolver with the names that containers can resolve in Docker Swarm. The table was recorded from
Docker Engine 20.10: `docker ps`, network inspections, and its DNS server's replies to a container on the same networks.

The last column notes where our answer differs, and why.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import frozen

from swarm.actors.networks.answers import UPSTREAM_TIMEOUT_S
from swarm.actors.networks.dns import ResponseCode
from swarm.actors.networks.resolver import Resolver
from swarm.executors.capabilities import DnsClient
from swarm.model.addresses.subnets import NodeNetwork, compute_node_network
from swarm.model.changes import Create
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, Node, NodeStatus, Revision, Service, Task, TaskAddress, TaskStatus
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.networks.directory import NetworkDirectory
from swarm.plan.networks.names import NameTable
from swarm.ports.entropy import SeededEntropy
from swarm.testing.doubles.dns_client import PTR, A, DnsReply, make_query, parse_reply
from swarm.testing.doubles.dns_net import MemoryDnsNet

NODE = NodeId("p40h8bpetocadfrxhxc3j5rwo")
BACK = Network("back", 1, "10.0.0.0/16")
ST = Network("st_default", 2, "10.1.0.0/16")
SU = Network("su_default", 3, "10.2.0.0/16")


@frozen
class RecordedTask:
    """A task, as `docker ps` and `docker inspect` show it."""

    service: str
    slot: int
    task: str
    container: str
    last: int
    """The last byte of its address on each network."""
    hostname: str = ""
    uses: tuple[NetworkAttachment, ...] = (NetworkAttachment("back"),)
    stack: str = ""


def use(network: str, *aliases: str) -> NetworkAttachment:
    return NetworkAttachment(network, aliases)


IN_ST = (use("back", "db"), use("st_default", "db", "other"))
TASKS = (
    RecordedTask("db", 1, "i6gbtiw3j5ga9h5yf613idebq", "c82c5ee9a122d8c33f39", 4, uses=(use("back", "sql"),)),
    RecordedTask("db", 2, "a7gert73h3cr52csoz8cv4rtk", "62f81b7827bfa3a57174", 3, uses=(use("back", "sql"),)),
    RecordedTask("hn", 1, "nerok5f3b4gjnu66uk0irydid", "9444ffe545d932c8d2bc", 9, "Myhost"),
    RecordedTask("ht", 1, "xqqg8zk2ny7kg9fvnrt809kag", "dd0df340a822dfee8507", 11, "w-1.example"),
    RecordedTask("ht", 2, "c0sd39tuqvw0z07ur9oto5fit", "73022a3d5a8a88bae9b5", 12, "w-2.example"),
    RecordedTask("gl", 0, "fcjl7wu5mdjwry2wsneo57d9m", "35b8ea7e177325e40ddf", 14),
    RecordedTask("st_db", 1, "fnhyn1vrmmcq7cdbq75l1vika", "eb343428620ff1c88737", 16, "", IN_ST, "st"),
    RecordedTask("st_web", 1, "jfac8ls4sx3mhxnnzelxccwwf", "640c952c8fafaaf1c91b", 18, "webhost",
        (use("back", "web"), use("st_default", "web")), "st"),
    RecordedTask("su_web", 1, "3kizyy2yc26ky2mc6rkdb5t5l", "5b2c87d9a40a32b0a4e8", 20, "webhost",
        (use("back", "web"), use("su_default", "web")), "su"),
    RecordedTask("su_db", 1, "i3c3yq6o1xwk6heg38ixjgr04", "436bd902294bfa3a5717", 22, "",
        (use("back", "db"), use("su_default", "db")), "su"),
)  # fmt: skip
"""The tasks of the recorded cluster. Virtual IPs are omitted, so service names resolve to task addresses here."""


def get_network_place(network: Network) -> NodeNetwork:
    found = compute_node_network(network, NodeNumber(7))
    assert found is not None
    return found


def get_task_address(task: RecordedTask, network: str) -> str:
    number = next(one.number for one in (BACK, ST, SU) if one.name == network)
    return f"10.{number - 1}.7.{task.last}"


def build_name_table(tasks: Iterable[RecordedTask] = TASKS) -> NameTable:
    """Build a node's name table for a cluster with these running tasks."""
    objects: dict[str, Any] = {it.name: it for it in (BACK, ST, SU)}
    objects[NODE] = Node(NODE, number=NodeNumber(7), status=NodeStatus(NodeState.READY))
    for it in tasks:
        labels = {STACK_LABEL: it.stack} if it.stack else {}
        spec = ServiceSpec(it.service, TaskSpec(ContainerSpec("busybox"), networks=it.uses), labels=labels)
        service, revision = Service(ServiceId(it.service), spec), RevisionNumber(1)
        addresses = tuple([TaskAddress(one.name, get_task_address(it, one.name)) for one in it.uses])
        status = TaskStatus(TaskState.RUNNING, handle=it.container, addresses=addresses, hostname=it.hostname)
        objects |= {it.service: service, f"{it.service}/1": Revision(service.id, revision, spec)}
        objects[it.task] = Task(TaskId(it.task), service.id, revision, Slot(it.slot), NODE, status=status)
    store, directory, table = Store(), NetworkDirectory(), NameTable()
    assert store.apply([list(map(Create, objects.values()))], Version(1))[0] == [None]
    directory.reset(store)
    while directory.load_batch(store):
        pass
    for change in directory.build_deltas(store, NODE, {})[0]:
        table.apply_change(change)
    return table


async def ask(nursery: trio.Nursery, table: NameTable, name: str, asker: DnsClient | None, type: int = A) -> DnsReply:
    """Return the reply that a container on `back` gets from that network's gateway while the host's resolvers are
    unresponsive.
    """
    net = MemoryDnsNet({"192.0.2.53": lambda query: None})
    resolver = Resolver(net, SeededEntropy("names"))

    async def find_asker(number: int, address: str) -> DnsClient | None:
        return asker

    for network in (BACK, ST, SU):
        nursery.start_soon(resolver.serve, get_network_place(network), table, find_asker)
    await trio.testing.wait_all_tasks_blocked()
    query = make_query(name, type)
    reply = await net.ask_gateway(get_network_place(BACK).gateway, "10.0.7.18", query)
    assert reply is not None
    return parse_reply(reply, query)


IN_STACK = DnsClient(frozenset({1, 2}), stack="st")
PLAIN = DnsClient(frozenset({1}))
DOCKER = [
    # asked by a container of stack `st`, on its own network and on `back`
    ("db.back", IN_STACK, (16,), "of its own stack alone, where Docker answers with all three services"),
    ("db", IN_STACK, (16,), "the same"),
    ("tasks.db", IN_STACK, (16,), "the same"),
    ("tasks.db.back", IN_STACK, (16,), "the same"),
    ("web", IN_STACK, (18,), "the same"),
    ("webhost", IN_STACK, (18,), "the same"),
    ("db.st_default", IN_STACK, ("10.1.7.16",), ""),
    ("tasks.db.st_default", IN_STACK, ("10.1.7.16",), ""),
    ("other", IN_STACK, ("10.1.7.16",), ""),
    ("other.st_default", IN_STACK, ("10.1.7.16",), ""),
    ("webhost.st_default", IN_STACK, ("10.1.7.18",), ""),
    ("eb343428620f.st_default", IN_STACK, ("10.1.7.16",), ""),
    ("st_db.1.fnhyn1vrmmcq7cdbq75l1vika.st_default", IN_STACK, ("10.1.7.16",), ""),
    ("su_db", IN_STACK, (22,), ""),
    ("sql", IN_STACK, (3, 4), ""),
    ("db.1", IN_STACK, (16,), "Docker has no names of slots"),
    # asked by a container without a stack
    (
        "db",
        PLAIN,
        (3, 4),
        "the service's name beats other stacks' aliases, where Docker answers with all three services",
    ),
    ("tasks.db", PLAIN, (3, 4), "the same"),
    ("DB", PLAIN, (3, 4), "the same"),
    ("db.back", PLAIN, (3, 4), "the same"),
    ("web", PLAIN, (18, 20), ""),
    ("db.BACK", PLAIN, (3, 4), "Docker tells the network's name by its case"),
    ("sql", PLAIN, (3, 4), ""),
    ("sql.back", PLAIN, (3, 4), ""),
    ("tasks.sql", PLAIN, (3, 4), ""),
    ("tasks.sql.back", PLAIN, (3, 4), ""),
    ("c82c5ee9a122", PLAIN, (4,), ""),
    ("C82C5EE9A122", PLAIN, (4,), ""),
    ("c82c5ee9a122.back", PLAIN, (4,), ""),
    ("db.1.i6gbtiw3j5ga9h5yf613idebq", PLAIN, (4,), ""),
    ("db.1.i6gbtiw3j5ga9h5yf613idebq.back", PLAIN, (4,), ""),
    ("gl.p40h8bpetocadfrxhxc3j5rwo.fcjl7wu5mdjwry2wsneo57d9m", PLAIN, (14,), ""),
    ("gl.p40h8bpetocadfrxhxc3j5rwo.fcjl7wu5mdjwry2wsneo57d9m.back", PLAIN, (14,), ""),
    ("Myhost", PLAIN, (9,), ""),
    ("myhost.back", PLAIN, (9,), ""),
    ("9444ffe545d9", PLAIN, (9,), "beside its host name"),
    ("w-2.example", PLAIN, (12,), ""),
    ("w-2.example.back", PLAIN, (12,), ""),
    ("ht", PLAIN, (11, 12), ""),
    ("webhost", PLAIN, (18, 20), ""),
    ("db.2", PLAIN, (3,), "Docker has no names of slots"),
    ("db.2.back", PLAIN, (3,), "the same"),
    ("sql.2", PLAIN, (3,), "the same"),
]


@pytest.mark.parametrize(("name", "asker", "found", "difference"), DOCKER)
async def test_names_resolve_as_in_docker_swarm(
    autojump_clock: Any,
    nursery: trio.Nursery,
    name: str,
    asker: DnsClient,
    found: tuple[int | str, ...],
    difference: str,
) -> None:
    reply = await ask(nursery, build_name_table(), name, asker)
    assert sorted(reply.addresses) == sorted(it if isinstance(it, str) else f"10.0.7.{it}" for it in found)
    assert trio.current_time() == 0, "the machine's resolvers were not waited for"


@pytest.mark.parametrize(
    ("last", "name"),
    [
        (4, "db.1.i6gbtiw3j5ga9h5yf613idebq.back"),
        (9, "hn.1.nerok5f3b4gjnu66uk0irydid.back"),
        (14, "gl.p40h8bpetocadfrxhxc3j5rwo.fcjl7wu5mdjwry2wsneo57d9m.back"),
        (99, ""),
    ],
)
async def test_reverse_lookup_returns_a_task_name_that_resolves_back(
    autojump_clock: Any, nursery: trio.Nursery, last: int, name: str
) -> None:
    reply = await ask(nursery, build_name_table(), f"{last}.7.0.10.in-addr.arpa", PLAIN, PTR)
    assert (reply.code, reply.names) == ((ResponseCode.OK, (name,)) if name else (ResponseCode.NO_SUCH_NAME, ()))
    assert trio.current_time() == 0
    if name:
        assert build_name_table().lookup("back", name) == (f"10.0.7.{last}",)


@pytest.mark.parametrize(
    ("name", "seconds"),
    [
        ("db.9", 0),
        ("gone.3", 0),
        ("gone.st_default", 0),
        ("tasks.gone.st_default", 0),
        ("db.1.t7uwr881uj9cxh2cj7hbmfgma", 0),
        ("db.1.t7uwr881uj9cxh2cj7hbmfgma.back", 0),
        ("99.7.1.10.in-addr.arpa", 0),
        ("676a5f26d986", 0.5),
        ("676a5f26d986.back", 0.5),
        ("gone.back", 0.5),
        ("tasks.gone", 0.5),
        ("tasks.gone.back", 0.5),
        ("gone", UPSTREAM_TIMEOUT_S),
        ("gone.example", UPSTREAM_TIMEOUT_S),
    ],
)
async def test_unresponsive_upstream_resolvers_do_not_delay_cluster_only_names(
    autojump_clock: Any, nursery: trio.Nursery, name: str, seconds: float
) -> None:
    reply = await ask(nursery, build_name_table(), name, IN_STACK, PTR if name.endswith("arpa") else A)
    assert not reply.addresses and trio.current_time() == pytest.approx(seconds)
    assert reply.code != ResponseCode.FAILED or seconds == UPSTREAM_TIMEOUT_S, "C libraries ask again after a failure"
