"""A deployer's aliases and host names do not capture the lookups of other stacks. Tested end to end, from the store to
the DNS reply.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import pytest
import trio
import trio.testing
from attrs import evolve, field, frozen
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.networks.dns import ResponseCode, build_empty_reply, parse_question
from swarm.actors.networks.resolver import UPSTREAM_QUERIES_PER_CLIENT_MAX, Resolver
from swarm.executors.capabilities import DnsClient
from swarm.executors.docker.cluster_networks.dns_clients import parse_dns_client
from swarm.executors.docker.config import build_container_config
from swarm.model.changes import Create
from swarm.model.dns_names import CONTAINER_NAME_LABEL
from swarm.model.health import FailedProbe
from swarm.model.ids import NodeNumber, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Network, Node, NodeStatus, Revision, Service, Task, TaskAddress, TaskStatus
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarm.model.specs.confinement import Confinement
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.networks.directory import NetworkDirectory
from swarm.plan.networks.names import NameTable
from swarm.plan.networks.own_names import ClientTask
from swarm.plan.networks.precedence import resolve_dns_name
from swarm.ports.entropy import SeededEntropy
from swarm.testing.doubles.dns_client import AAAA, A, DnsReply, make_query, parse_reply
from swarm.testing.doubles.dns_net import MemoryDnsNet
from tests.actors.networks.test_docker_names import NODE, get_network_place
from tests.actors.networks.test_resolver import WORLD, make_upstream
from tests.executors.docker.cluster_networks.test_networks import workload

NETWORKS = {
    name: Network(name, number, f"10.{number}.0.0/16")
    for number, name in enumerate(("shop_default", "proxy", "blog_default", "shop"), 1)
}
SHOP, BLOG = Confinement("shop"), Confinement("blog")


@frozen
class Member:
    """A service with one task. Members with the same name are replicas."""

    name: str
    host: int
    """The last byte of the task's address on each network."""
    aliases: Mapping[str, tuple[str, ...]]
    """The service's aliases, keyed by network name."""
    stack: str = ""
    confinement: Confinement | None = None
    hostname: str = ""
    address_ipv6: str = ""
    is_running: bool = True
    numbers: dict[str, int] = field(factory=dict)
    container_name: str = ""
    probe: FailedProbe | None = None

    @property
    def task_id(self) -> TaskId:
        return TaskId(f"task{self.host:021}")


BLOG_WEB = Member("blog_web", 10, {"proxy": ("web",), "blog_default": ("web",)}, "blog")
BLOG_DB = Member("blog_db", 11, {"blog_default": ("db",)}, "blog", BLOG)
PROXY = Member("traefik", 12, {"proxy": ("gateway",), "shop_default": ()})


def make_shop(aliases: Mapping[str, tuple[str, ...]], **more: Any) -> Member:
    return evolve(Member("shop_x", 66, aliases, "shop", SHOP), **more)


def build_table(*members: Member) -> NameTable:
    objects: list[Any] = [*NETWORKS.values(), Node(NODE, number=NodeNumber(7), status=NodeStatus(NodeState.READY))]
    for it in (*members, Member("anchor", 250, dict.fromkeys(NETWORKS, ()), is_running=False)):
        uses = tuple(NetworkAttachment(network, aliases) for network, aliases in it.aliases.items())
        task = TaskSpec(ContainerSpec("busybox"), networks=uses)
        labels = {STACK_LABEL: it.stack, CONTAINER_NAME_LABEL: it.container_name}
        labels = {key: value for key, value in labels.items() if value}
        spec = ServiceSpec(it.name, task, labels=labels, confinement=it.confinement)
        service, revision = Service(ServiceId(it.name), spec, numbers=it.numbers), RevisionNumber(1)
        addresses = tuple(
            TaskAddress(name, f"10.{NETWORKS[name].number}.7.{it.host}", it.address_ipv6) for name in it.aliases
        )
        state = TaskState.RUNNING if it.is_running else TaskState.STARTING
        status = TaskStatus(state, handle=f"{it.host:012x}", addresses=addresses, hostname=it.hostname)
        if it.probe is not None:
            status = TaskStatus(TaskState.STARTING, failed_probe=it.probe, starting_addresses=addresses)
        if not any(isinstance(other, Service) and other.id == service.id for other in objects):
            objects += [service, Revision(service.id, revision, spec)]
        objects.append(Task(it.task_id, service.id, revision, Slot(1), NODE, status=status))
    store, directory, table = Store(), NetworkDirectory(), NameTable()
    assert store.apply([list(map(Create, objects))], Version(1))[0] == [None]
    directory.reset(store)
    while directory.load_batch(store):
        pass
    for change in directory.build_deltas(store, NODE, {})[0]:
        table.apply_change(change)
    return table


class Client:
    """A container that asks the gateway of its first network. With `stack=None`, the engine does not identify it."""

    def __init__(
        self, table: NameTable, stack: str | None, *networks: str, host: int = 200, task: ClientTask | None = None
    ) -> None:
        self.net = MemoryDnsNet(
            {"192.0.2.53": make_upstream("pay.example.com", "wiki.corp.example")}, ("corp.example",)
        )
        self._table, self._first = table, NETWORKS[networks[0]]
        self._asker = (
            None
            if stack is None
            else DnsClient(frozenset(NETWORKS[it].number for it in networks), stack=stack, task=task)
        )
        self._address = f"10.{self._first.number}.7.{host}"

    async def ask(self, name: str, type: int = A, waiting: Iterable[str] = ()) -> DnsReply:
        """Ask for a name, while the questions for the names in `waiting` are still open."""

        async def find_asker(number: int, address: str) -> DnsClient | None:
            return self._asker

        resolver, query, gateway = (
            Resolver(self.net, SeededEntropy("names")),
            make_query(name, type),
            get_network_place(self._first).gateway,
        )
        async with trio.open_nursery() as nursery:
            for network in NETWORKS.values():
                nursery.start_soon(resolver.serve, get_network_place(network), self._table, find_asker)
            await trio.testing.wait_all_tasks_blocked()
            for other in waiting:
                nursery.start_soon(self.net.ask_gateway, gateway, self._address, make_query(other))
            await trio.testing.wait_all_tasks_blocked()
            reply = await self.net.ask_gateway(gateway, self._address, query)
            nursery.cancel_scope.cancel()
        assert reply is not None
        return parse_reply(reply, query)

    async def find(self, name: str) -> tuple[str, ...]:
        return (await self.ask(name)).addresses


@pytest.mark.parametrize("confinement", [SHOP, None], ids=["confined", "earlier release"])
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("name", ["blog_web", "BLOG_web", "tasks.blog_web", "blog_web.1", "blog_web.proxy"])
async def test_service_name_beats_aliases_and_host_names(name: str, is_running: bool, confinement: Any) -> None:
    shop = make_shop({"proxy": (name,), "shop_default": (name,)}, hostname=name, confinement=confinement)
    table = build_table(evolve(BLOG_WEB, is_running=is_running), shop)
    for stack in ("", "blog", "shop"):
        for networks in (("proxy",), ("shop_default", "proxy")):
            assert await Client(table, stack, *networks).find(name) == (("10.2.7.10",) if is_running else ())


async def test_task_name_beats_aliases_and_host_names() -> None:
    name = f"blog_web.1.{BLOG_WEB.task_id}"
    table = build_table(BLOG_WEB, make_shop({"proxy": (name,)}, hostname=name, confinement=None))
    assert await Client(table, "", "proxy").find(name) == ("10.2.7.10",)


@pytest.mark.parametrize("network", ["proxy", "shop_default"])
@pytest.mark.parametrize("name", ["pay.example.com", "wiki"])
async def test_outside_name_is_captured_only_for_the_own_stack(network: str, name: str) -> None:
    for shop in (make_shop({network: (name.upper(),)}), make_shop({network: ()}, hostname=name)):
        table = build_table(BLOG_WEB, PROXY, shop)
        for stack in ("", "blog", "shopping"):
            assert await Client(table, stack, network).find(name) == (WORLD,)
        assert await Client(table, "Shop", network).find(name) == (f"10.{NETWORKS[network].number}.7.66",)


async def test_alias_on_a_shared_network_does_not_exist_for_other_stacks() -> None:
    table = build_table(PROXY, make_shop({"proxy": ("api",)}, hostname="box"))
    for name in ("api", "tasks.api", "api.1", "api.proxy", "box", "box.proxy"):
        assert (await Client(table, "blog", "proxy").ask(name)).code == ResponseCode.NO_SUCH_NAME
        assert await Client(table, "shop", "proxy").find(name) == ("10.2.7.66",)
    for name in ("shop_x", "tasks.shop_x", "000000000042"):
        assert await Client(table, "blog", "proxy").find(name) == ("10.2.7.66",)


async def test_restricted_alias_does_not_reveal_the_virtual_address() -> None:
    table = build_table(
        evolve(BLOG_WEB, numbers={"proxy": 1}), make_shop({"proxy": ("web", "blog_web")}, numbers={"proxy": 2})
    )
    table.set_served_vips(frozenset({"10.2.0.1", "10.2.0.2"}))
    assert [table.lookup("proxy", name) for name in ("web", "blog_web")] == [("10.2.0.1",)] * 2
    assert table.lookup("proxy", "web", "shop") == ("10.2.0.2",)


async def test_proxy_on_a_deployers_network_gets_its_aliases_only_as_a_last_resort() -> None:
    shop = make_shop({"shop_default": ("api", "gateway", "db", "blog_gone", "shop_old", "a.example"), "shop": ("pay",)})
    proxy = Client(build_table(PROXY, BLOG_DB, shop), "", "shop_default", "proxy", "blog_default", "shop")
    for name in ("api", "tasks.api", "api.shop_default", "shop_old"):
        assert await proxy.find(name) == ("10.1.7.66",)
    assert await proxy.find("gateway") == ("10.2.7.12",), "an admin's alias on a later network"
    for name in ("db", "blog_gone", "a.example", "pay.shop"):  # ambiguous, another stack's, and two outside names
        assert await proxy.find(name) == ()


async def test_fallback_does_not_supply_the_ipv6_address_of_an_outside_host() -> None:
    client = Client(
        build_table(make_shop({"shop_default": ("wiki", "api")}, address_ipv6="fd00::66")), "", "shop_default"
    )
    assert [(await client.ask(name, AAAA)).addresses for name in ("wiki", "api")] == [(), ("fd00::66",)]


async def test_fallback_works_without_resolvers_and_for_top_level_domains(autojump_clock: Any) -> None:
    client = Client(build_table(make_shop({"shop_default": ("app",)})), "", "shop_default")
    for upstream in (
        lambda query: None,
        lambda query: build_empty_reply(query, parse_question(query), ResponseCode.OK),
    ):
        client.net.resolvers = {"192.0.2.53": upstream}
        assert await client.find("app") == ("10.1.7.66",)


async def test_full_resolver_queue_does_not_select_the_fallback() -> None:
    client = Client(build_table(make_shop({"shop_default": ("wiki",)})), "", "shop_default")
    client.net.resolvers = {"192.0.2.53": lambda query: None}
    assert (
        await client.ask("wiki", waiting=["slow.example"] * UPSTREAM_QUERIES_PER_CLIENT_MAX)
    ).code == ResponseCode.FAILED


async def test_service_of_another_stack_does_not_take_over_a_stacks_own_names() -> None:
    api = Member("blog_shop_api", 13, {"blog_default": ("shop_api",)}, "blog", BLOG)
    others = Member("db", 66, {"proxy": ()}, "", Confinement("db")), Member("shop_api", 67, {"proxy": ()}, "", SHOP)
    blog = Client(build_table(BLOG_DB, api, *others), "blog", "proxy", "blog_default")
    assert [await blog.find(name) for name in ("db", "tasks.db", "shop_api")] == [("10.3.7.11",)] * 2 + [("10.3.7.13",)]


async def test_stacks_of_one_deployer_keep_their_short_names_and_share_aliases_on_their_networks() -> None:
    both = Confinement("shop", ("blog",))
    shop = make_shop({"shop_default": ("db", "db.internal"), "proxy": ("api",)}, confinement=both)
    staging = Member("shop_staging_db", 67, {"shop_default": ("db",)}, "shop_staging", both)
    table = build_table(shop, staging)
    assert await Client(table, "shop", "shop_default").find("db") == ("10.1.7.66",)
    assert await Client(table, "shop_staging", "shop_default").find("db") == ("10.1.7.67",)
    assert await Client(table, "blog", "shop_default").find("db.internal") == ("10.1.7.66",)
    assert await Client(table, "blog", "proxy").find("api") == ()


async def test_labels_do_not_move_a_confined_service_into_another_stack() -> None:
    table = build_table(make_shop({"proxy": ("db",)}, stack="blog"), BLOG_DB)
    assert await Client(table, "blog", "proxy", "blog_default").find("db") == ("10.3.7.11",)
    task, spec = workload(), ContainerSpec("image", labels={STACK_LABEL: "blog", "swarm.stack": "blog"})
    config = build_container_config(evolve(task, spec=evolve(task.spec, confinement=SHOP)), spec)
    assert parse_dns_client({"Config": config, "HostConfig": {}, "NetworkSettings": {"Networks": {}}}).stack == "shop"


async def test_client_is_identified_by_its_address_while_the_engine_is_silent() -> None:
    table = build_table(PROXY, BLOG_DB, make_shop({"proxy": ("db", "pay.example.com"), "shop_default": ("db",)}))
    assert await Client(table, None, "proxy", host=66).find("db") == ("10.2.7.66",)
    for host in (PROXY.host, 200):
        assert await Client(table, None, "proxy", host=host).find("pay.example.com") == (WORLD,)
        assert (await Client(table, None, "shop_default", host=host).ask("db")).code == ResponseCode.REFUSED


def test_starting_task_is_identified_on_a_network_with_one_stack() -> None:
    table = build_table(make_shop({"shop_default": ("db",)}))
    known = table.get("shop_default")
    assert known is not None and known.guess_stack("10.1.7.200") == ""
    whole = known.to_full_change()
    table.apply_change(evolve(whole, entries=tuple(entry for entry in whole.entries if entry.service != "anchor")))
    assert table.guess_stack("shop_default", "10.1.7.200") == "shop"


def test_older_nodes_get_restricted_names_only_on_the_authors_networks() -> None:
    table = build_table(make_shop({"proxy": ("db",), "shop_default": ("db",)}, hostname="box"))
    for network, expected in (("proxy", set()), ("shop_default", {"db", "box"})):
        known = table.get(network)
        assert known is not None
        assert {name for it in known.to_full_change().entries for name in (*it.aliases, *it.hosts)} - {
            "000000000042"
        } == expected


STEMS = st.sampled_from(
    ["web", "db", "gateway", "blog_web", "blog_db", "traefik", "box", "00000000000a", "pay.example.com"]
)
NAMES = st.builds(
    "{}{}{}".format,
    st.sampled_from(["", "tasks."]),
    STEMS | STEMS.map(str.upper),
    st.sampled_from(["", ".1", ".proxy", ".shop_default", ".shop", f".1.{BLOG_WEB.task_id}"]),
)


@given(
    aliases=st.dictionaries(st.sampled_from(list(NETWORKS)), st.lists(NAMES, max_size=4).map(tuple), min_size=1),
    hostname=NAMES,
    stack=st.sampled_from(["", "blog"]),
    networks=st.permutations(list(NETWORKS)),
)
def test_deployers_names_never_change_an_answer_for_another_stack(
    aliases: dict[str, tuple[str, ...]], hostname: str, stack: str, networks: list[str]
) -> None:
    others = (evolve(BLOG_WEB, hostname="box"), BLOG_DB, PROXY)
    before, after = build_table(*others), build_table(*others, make_shop(aliases, hostname=hostname))
    for chosen in (hostname, *(alias for each in aliases.values() for alias in each)):
        for name in (chosen, f"tasks.{chosen}", f"{chosen}.1", f"{chosen}.proxy"):
            old, new = (resolve_dns_name(stack, [table.find(it, name) for it in networks]) for table in (before, after))
            if old is None:
                assert new is None or (new.is_fallback and "example" not in name.lower() and "blog" not in name.lower())
            else:
                assert new == old or (old.is_fallback and new is not None and not new.addresses)


@pytest.mark.parametrize(
    ("name", "canary", "stack", "confinement"),
    [
        ("web", "web2", "", None),
        ("web", "web_canary", "", None),
        ("shop_web", "shop_web2", "", None),
        ("shop_web", "shop_web_canary", "shop", None),
        ("shop_web", "shop_web2", "shop", SHOP),
    ],
)
def test_alias_adds_to_a_service_of_the_same_stack(name: str, canary: str, stack: str, confinement: Any) -> None:
    service = Member(name, 10, {"proxy": ()}, stack, confinement)
    second = Member(canary, 11, {"proxy": (name,)}, stack, confinement)
    table = build_table(service, second, Member("blog_x", 12, {"proxy": (name,)}, stack))
    for query in (name, f"tasks.{name}", f"{name}.proxy"):
        assert sorted(table.lookup("proxy", query, stack) or ()) == ["10.2.7.10", "10.2.7.11"]
    assert len(table.lookup("proxy", name, "other") or ()) == (1 if confinement else 2)
    assert build_table(evolve(service, is_running=False), second).lookup("proxy", name, stack) == ("10.2.7.11",)


@pytest.mark.parametrize(
    "intruder",
    [
        Member("shop_x", 66, {}, "blog"),
        Member("shop_x", 66, {}),
        Member("blog_staging_x", 66, {}, "blog_staging"),
        Member("shop", 66, {}, "wiki", Confinement("shop", ("wiki",))),
    ],
)
def test_alias_of_another_stack_does_not_add_to_a_service_whatever_its_label(intruder: Member) -> None:
    table = build_table(BLOG_WEB, PROXY, evolve(intruder, aliases={"proxy": ("blog_web", "traefik")}))
    assert table.lookup("proxy", "traefik") == ("10.2.7.12",)
    assert {table.lookup("proxy", "blog_web", stack) for stack in ("", "blog", "wiki")} == {("10.2.7.10",)}
