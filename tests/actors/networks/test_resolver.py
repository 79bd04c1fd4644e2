"""Containers resolve names through the gateways of their networks."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, evolve, field
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.networks.answers import UPSTREAM_TIMEOUT_S
from swarm.actors.networks.dns import (
    ResponseCode,
    build_addresses_reply,
    build_empty_reply,
    is_query,
    is_reply_to,
    parse_question,
)
from swarm.actors.networks.resolver import (
    LISTEN_RETRY_DELAY_S,
    UPSTREAM_QUERIES_MAX,
    UPSTREAM_QUERIES_PER_CLIENT_MAX,
    Resolver,
)
from swarm.executors.capabilities import DnsClient
from swarm.model.addresses.subnets import NodeNetwork
from swarm.plan.networks.precedence import NameClaim, NameClaims
from swarm.ports.entropy import SeededEntropy
from swarm.testing.doubles.dns_client import AAAA, ANY, PTR, TXT, A, DnsReply, make_query, parse_reply
from swarm.testing.doubles.dns_net import MemoryDnsNet

FRONT = NodeNetwork("front", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
BACK = NodeNetwork("back", 2, "10.65.0.0/16", "10.65.7.0/24", "10.65.7.1")
WEB = {FRONT: "10.64.7.2", BACK: "10.65.7.2"}
"""The addresses of a container that is on both networks."""
WORLD = "93.184.0.1"


@define
class Tables:
    """The node's names, by network."""

    names: dict[str, dict[str, tuple[str, ...]]] = field(factory=dict)

    def find(self, network: str, name: str, client: object = None) -> NameClaims:
        return {NameClaim(): self.names[network][name]} if name in self.names[network] else {}

    def may_depend_on_task(self, network: str, address: str, name: str) -> bool:
        return False

    def guess_stack(self, network: str, address: str) -> str:
        return ""

    def reverse_lookup(self, network: str, address: str) -> str:
        return ""


@define
class Machine:
    """A node with two networks and a resolver that the test queries."""

    net: MemoryDnsNet = field(factory=MemoryDnsNet)
    tables: Tables = field(
        factory=lambda: Tables(
            {
                "front": {"web": ("10.64.7.2",), "db": ("10.64.9.9",), "idle": ()},
                "back": {
                    "db": ("10.65.1.2", "10.65.2.2", "10.65.3.2"),
                    "cache": ("10.65.4.2",),
                    "api.example": ("10.65.5.2",),
                },
            }
        )
    )
    resolver: Resolver = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.resolver = Resolver(self.net, SeededEntropy("names"))

    async def serve(self, nursery: trio.Nursery, asker: DnsClient | None = None) -> None:
        """Start serving both networks. `asker` is the DNS client's identity, or None if the node cannot determine it."""

        async def find_asker(number: int, address: str) -> DnsClient | None:
            assert number == (1 if address.startswith("10.64.") else 2)
            return asker

        for place in (FRONT, BACK):
            nursery.start_soon(self.resolver.serve, place, self.tables, find_asker)
        await trio.testing.wait_all_tasks_blocked()

    async def ask(self, place: NodeNetwork, name: str, type: int = A, *, by_tcp: bool = False) -> DnsReply:
        query = make_query(name, type)
        reply = await self.net.ask_gateway(place.gateway, WEB[place], query, by_tcp=by_tcp)
        assert reply is not None
        return parse_reply(reply, query)

    async def ask_as_engine(self, name: str) -> DnsReply:
        """Query like the Docker Engine does for a container on both networks: try the next gateway after a failure or a
        refusal.
        """
        for place in (FRONT, BACK):
            reply = await self.ask(place, name)
            if reply.code not in (ResponseCode.FAILED, ResponseCode.REFUSED):
                break
        return reply


def make_upstream(*names: str) -> Callable[[bytes], bytes]:
    """Return a fake upstream resolver that resolves only these names."""

    def answer(query: bytes) -> bytes:
        question = parse_question(query)
        if question is None or question.name not in names:
            return build_empty_reply(query, question, ResponseCode.NO_SUCH_NAME)
        return build_addresses_reply(query, question, [WORLD], 512)

    return answer


def reply_with_failure(query: bytes) -> bytes:
    return build_empty_reply(query, parse_question(query), ResponseCode.FAILED)


def never_reply(query: bytes) -> None:
    return None


async def test_a_network_answers_with_its_own_names_only(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "db")).addresses == ("10.64.9.9",)
    assert (await machine.ask(BACK, "DB")).addresses[0].startswith("10.65.")
    assert await machine.ask(FRONT, "cache") == DnsReply(7, ResponseCode.REFUSED, False, (), frozenset())


async def test_client_outside_the_network_gets_no_reply(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """The host accepts packets for any of its addresses from any source."""
    machine = Machine()
    await machine.serve(nursery)
    for asker in (WEB[FRONT], "192.168.1.5"):
        assert await machine.net.ask_gateway(BACK.gateway, asker, make_query("cache")) is None
        assert await machine.net.ask_gateway(BACK.gateway, asker, make_query("cache"), by_tcp=True) is None


async def test_replies_and_truncated_headers_are_ignored(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    for message in (reply_with_failure(make_query("db")), b"", make_query("db")[:11]):
        assert await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], message) is None


async def test_addresses_are_shuffled_evenly(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    replies = [(await machine.ask(BACK, "db")).addresses for _ in range(300)]
    assert {frozenset(reply) for reply in replies} == {frozenset(machine.tables.names["back"]["db"])}
    assert min(Counter(reply[0] for reply in replies).values()) > 70


async def test_names_have_ipv6_addresses_on_ipv6_networks(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    machine.tables.names["front"]["both"] = ("10.64.7.2", "fd00::7:2", "10.64.7.3", "fd00::7:3")
    place = evolve(FRONT, subnet_ipv6="fd00::/64")
    nursery.start_soon(machine.resolver.serve, place, machine.tables)
    await trio.testing.wait_all_tasks_blocked()
    first = Counter([(await machine.ask(FRONT, "both", AAAA)).addresses[0] for _ in range(100)])
    assert min(first["fd00::7:2"], first["fd00::7:3"]) > 20 and first.total() == 100
    assert {*(await machine.ask(FRONT, "both", A)).addresses} == {"10.64.7.2", "10.64.7.3"}
    assert await machine.ask(FRONT, "web", AAAA) == DnsReply(7, ResponseCode.OK, False, (), frozenset())
    reverse = ip_address("fd00::7:2").reverse_pointer
    assert (await machine.ask(FRONT, reverse, PTR)).code == ResponseCode.NO_SUCH_NAME
    for elsewhere in (ip_address("fd01::1").reverse_pointer, "1.2.ip6.arpa"):
        assert (await machine.ask(FRONT, elsewhere, PTR)).code != ResponseCode.NO_SUCH_NAME, (
            "the machine's resolvers know it"
        )


@pytest.mark.parametrize("type", [AAAA, TXT, ANY])
async def test_known_name_is_never_forwarded_upstream(autojump_clock: Any, nursery: trio.Nursery, type: int) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("web", "idle")}))
    await machine.serve(nursery)
    reply = await machine.ask(FRONT, "web", type)
    assert reply.code == ResponseCode.OK and reply.addresses == (("10.64.7.2",) if type == ANY else ())
    assert await machine.ask(FRONT, "idle") == DnsReply(7, ResponseCode.OK, False, (), frozenset()), (
        "a service without running tasks"
    )


async def test_unknown_names_are_forwarded_upstream(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine(
        MemoryDnsNet(
            {"192.0.2.53": reply_with_failure, "192.0.2.54": make_upstream("example.org", "1.0.0.93.in-addr.arpa")}
        )
    )
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "1.0.0.93.in-addr.arpa", PTR)).code == ResponseCode.OK
    assert (await machine.ask(FRONT, "nowhere.example.org", by_tcp=True)).code == ResponseCode.NO_SUCH_NAME


async def test_reverse_lookup_of_an_unnamed_network_address_fails_immediately(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": never_reply}))
    await machine.serve(nursery)
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "2.7.64.10.in-addr.arpa", PTR)).code == ResponseCode.NO_SUCH_NAME
    assert trio.current_time() == begun
    for other in ("2.7.65.10.in-addr.arpa", "64.10.in-addr.arpa", "in-addr.arpa"):
        assert (await machine.ask(FRONT, other, PTR)).code == ResponseCode.FAILED


async def test_unparsed_query_is_forwarded_unchanged(autojump_clock: Any, nursery: trio.Nursery) -> None:
    seen: list[bytes] = []
    machine = Machine(MemoryDnsNet({"192.0.2.53": lambda query: seen.append(query) or reply_with_failure(query)}))
    await machine.serve(nursery)
    update = make_query("db")[:2] + b"\x28\x00" + make_query("db")[4:]
    reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], update)
    assert seen == [update] and reply is not None and reply[2:4] == b"\xa8\x82"


async def test_a_container_on_two_networks_finds_the_names_of_both(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """Unreachable upstream resolvers must not delay the lookup of a service name."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": never_reply}))
    await machine.serve(nursery)
    begun = trio.current_time()
    assert (await machine.ask_as_engine("web")).addresses == ("10.64.7.2",)
    assert (await machine.ask_as_engine("cache")).addresses == ("10.65.4.2",)
    assert trio.current_time() == begun
    assert (await machine.ask_as_engine("api.example")).addresses == ("10.65.5.2",)


async def test_alias_shadows_an_external_name_only_on_its_own_network(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("api.example")}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "api.example")).addresses == (WORLD,)
    assert (await machine.ask(BACK, "api.example")).addresses == ("10.65.5.2",)


async def test_unresponsive_resolvers_leave_time_for_the_last_one(autojump_clock: Any, nursery: trio.Nursery) -> None:
    resolvers = {"192.0.2.53": never_reply, "192.0.2.54": never_reply, "192.0.2.55": make_upstream("example.org")}
    machine = Machine(MemoryDnsNet(resolvers))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)
    machine.net.resolvers["192.0.2.55"] = never_reply
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "example.org")).code == ResponseCode.FAILED
    assert trio.current_time() - begun == pytest.approx(UPSTREAM_TIMEOUT_S)


async def test_forged_upstream_reply_is_not_forwarded(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine(
        MemoryDnsNet({"192.0.2.53": lambda query: make_upstream("example.org")(make_query("example.org", id=8))})
    )
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).code == ResponseCode.FAILED


async def test_gateway_is_never_used_as_an_upstream_resolver(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """An operator may have listed a gateway as a resolver in order to resolve service names on the host itself."""
    machine = Machine(MemoryDnsNet({BACK.gateway: make_upstream("example.org")}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).code == ResponseCode.FAILED


async def test_upstream_queries_are_limited_and_do_not_delay_service_names(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": never_reply}))
    await machine.serve(nursery)

    async def ask_much(container: int) -> None:
        async with trio.open_nursery() as questions:
            for _ in range(UPSTREAM_QUERIES_MAX):
                query = make_query("example.org")
                questions.start_soon(machine.net.ask_gateway, FRONT.gateway, f"10.64.7.{container}", query)

    for container in range(10, 10 + UPSTREAM_QUERIES_MAX // UPSTREAM_QUERIES_PER_CLIENT_MAX):
        with trio.move_on_after(0.001) as waiting:
            await machine.ask(FRONT, "example.org")
        assert waiting.cancelled_caught, "there is room for others, however much one asks"
        nursery.start_soon(ask_much, container)
        await trio.testing.wait_all_tasks_blocked()
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "example.org")).code == ResponseCode.FAILED
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
    assert trio.current_time() == begun
    await trio.sleep(UPSTREAM_TIMEOUT_S)
    machine.net.resolvers["192.0.2.53"] = make_upstream("example.org")
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)


@given(
    query=st.binary(max_size=60) | st.binary(max_size=40).map(lambda tail: make_query("x", id=1)[:12] + tail),
    found=st.binary(max_size=40)
    | st.binary(max_size=20).map(lambda tail: reply_with_failure(make_query("x", id=1))[:3] + tail),
    by_tcp=st.booleans(),
)
def test_arbitrary_queries_and_upstream_replies_do_not_break_the_resolver(
    query: bytes, found: bytes, by_tcp: bool
) -> None:
    """Both inputs are untrusted. A query gets one matching reply or none, and the next query is still answered."""

    async def ask() -> None:
        machine = Machine(MemoryDnsNet({"192.0.2.53": lambda _: found}))
        async with trio.open_nursery() as nursery:
            await machine.serve(nursery)
            reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], query, by_tcp=by_tcp)
            assert is_reply_to(reply, query) if reply is not None else not is_query(query)
            assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
            nursery.cancel_scope.cancel()

    trio.run(ask, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_address_in_use_is_retried_and_logged_once(
    autojump_clock: Any, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    machine = Machine(MemoryDnsNet(taken={FRONT.gateway}))
    await machine.serve(nursery)
    assert (await machine.ask(BACK, "cache")).addresses == ("10.65.4.2",)
    await trio.sleep(2)
    assert not caplog.records
    with caplog.at_level(logging.WARNING):
        await trio.sleep(600)
    (record,) = caplog.records
    assert "front" in record.getMessage() and "in use by another program" in record.getMessage()
    machine.net.taken.clear()
    await trio.sleep(5)
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)


async def test_new_server_job_takes_over_the_address_from_the_old_one(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    """The caller that restarts the job does not wait for the old job to release the address."""
    machine = Machine()
    async with trio.open_nursery() as former:
        former.start_soon(machine.resolver.serve, FRONT, machine.tables)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(machine.resolver.serve, FRONT, machine.tables)
        await trio.testing.wait_all_tasks_blocked()
        former.cancel_scope.cancel()
    await trio.sleep(2 * LISTEN_RETRY_DELAY_S)
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)


async def test_query_with_an_unknown_edns_version_is_rejected(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    query = bytearray(make_query("web", udp_bytes_max=1232))
    query[-5] = 1
    reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], bytes(query))
    assert (
        reply is not None
        and reply[-6] == ResponseCode.BAD_VERSION >> 4
        and parse_reply(reply, bytes(query)).addresses == ()
    )


# --- identified clients --------------------------------------------------------------------------------------------------
BOTH, FRONT_ONLY = DnsClient(frozenset({1, 2})), DnsClient(frozenset({1}))


async def test_each_gateway_resolves_names_on_all_of_the_containers_networks(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    """This includes a dotted alias that also exists upstream, because the C library uses the first reply."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("api.example", "cache")}))
    await machine.serve(nursery, BOTH)
    assert (await machine.ask(FRONT, "api.example")).addresses == ("10.65.5.2",)
    assert (await machine.ask(FRONT, "cache")).addresses == ("10.65.4.2",)
    assert (await machine.ask(FRONT, "db")).addresses == ("10.64.9.9",), "its own network comes first"
    assert (await machine.ask(FRONT, "2.1.65.10.in-addr.arpa", PTR)).code == ResponseCode.NO_SUCH_NAME


async def test_names_of_other_networks_are_forwarded_upstream(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("api.example")}))
    await machine.serve(nursery, FRONT_ONLY)
    assert (await machine.ask(FRONT, "api.example")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "cache")).code == ResponseCode.NO_SUCH_NAME


async def test_container_on_only_internal_networks_cannot_resolve_external_names(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    vault = evolve(FRONT, is_internal=True)
    for asker, code, addresses in (
        (FRONT_ONLY, ResponseCode.NO_SUCH_NAME, ()),
        (BOTH, ResponseCode.OK, (WORLD,)),
        (None, ResponseCode.REFUSED, ()),
    ):
        machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("example.org")}))

        async def find_asker(number: int, address: str, found: DnsClient | None = asker) -> DnsClient | None:
            return found

        async with trio.open_nursery() as here:
            for place in (vault, BACK):
                here.start_soon(machine.resolver.serve, place, machine.tables, find_asker)
            await trio.testing.wait_all_tasks_blocked()
            reply = await machine.ask(FRONT, "example.org")
            assert (reply.code, reply.addresses) == (code, addresses)
            assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
            here.cancel_scope.cancel()


async def test_service_without_tasks_is_not_looked_up_in_search_domains(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    """A wildcard search domain would resolve the name to an unrelated host."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("idle.corp.example")}, ("corp.example",)))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "idle")).addresses == ()
    assert (await machine.ask(FRONT, "idle.corp.example")).addresses == (WORLD,), "who means that one gets it"


async def test_short_name_is_looked_up_in_the_hosts_search_domains(autojump_clock: Any, nursery: trio.Nursery) -> None:
    net = MemoryDnsNet(
        {"192.0.2.53": make_upstream("printer.b.example", "host.example.b.example")}, (".", "a.example", "b.example.")
    )
    machine = Machine(net)
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "Printer")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "printer", AAAA)) == DnsReply(7, ResponseCode.OK, False, (), frozenset())
    assert (await machine.ask(FRONT, "printer", TXT)).code == ResponseCode.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "scanner")).code == ResponseCode.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "host.example")).code == ResponseCode.NO_SUCH_NAME


async def test_container_can_have_its_own_name_servers_and_search_domains(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    resolvers = {
        "192.0.2.53": make_upstream("printer.a.example", "x.example"),
        "192.0.2.99": make_upstream("printer.c.example"),
    }
    machine = Machine(MemoryDnsNet(resolvers, ("a.example",)))
    await machine.serve(nursery, DnsClient(frozenset({1}), ("192.0.2.99",), ("c.example",)))
    assert (await machine.ask(FRONT, "printer")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "x.example")).code == ResponseCode.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)


async def test_container_whose_name_server_is_the_gateway_uses_the_hosts_resolvers(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": make_upstream("x.example")}))
    await machine.serve(nursery, DnsClient(frozenset({1}), (FRONT.gateway,)))
    assert (await machine.ask(FRONT, "x.example")).addresses == (WORLD,)
