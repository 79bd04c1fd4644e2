"""Containers ask for names at the gateways of their networks."""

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

from swarm.actors.networks.answers import OUTSIDE_S
from swarm.actors.networks.dns import Code, addresses_reply, failure_reply, is_query, read_question, replies_to
from swarm.actors.networks.resolver import LISTEN_AGAIN_S, OUTSIDE_MAX, OUTSIDE_OF_ONE_MAX, Resolver
from swarm.executors.capabilities import Asker
from swarm.model.addresses.subnets import NetworkPlace
from swarm.plan.networks.precedence import Claim, Claims
from swarm.ports.entropy import SeededEntropy
from swarm.testing.doubles.dns_client import AAAA, ANY, PTR, TXT, A, Reply, make_query, read_reply
from swarm.testing.doubles.dns_net import MemoryDnsNet

FRONT = NetworkPlace("front", 1, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
BACK = NetworkPlace("back", 2, "10.65.0.0/16", "10.65.7.0/24", "10.65.7.1")
WEB = {FRONT: "10.64.7.2", BACK: "10.65.7.2"}
"""A container on both."""
WORLD = "93.184.0.1"


@define
class Tables:
    """The node's names, by network."""

    names: dict[str, dict[str, tuple[str, ...]]] = field(factory=dict)

    def find(self, network: str, name: str) -> Claims:
        return {Claim(): self.names[network][name]} if name in self.names[network] else {}

    def guess_stack(self, network: str, address: str) -> str:
        return ""

    def name_of(self, network: str, address: str) -> str:
        return ""


@define
class Machine:
    """A node with two networks, on which somebody asks."""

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

    async def serve(self, nursery: trio.Nursery, asker: Asker | None = None) -> None:
        """`asker`: who asks, if the node can tell."""

        async def find_asker(number: int, address: str) -> Asker | None:
            assert number == (1 if address.startswith("10.64.") else 2)
            return asker

        for place in (FRONT, BACK):
            nursery.start_soon(self.resolver.serve, place, self.tables, find_asker)
        await trio.testing.wait_all_tasks_blocked()

    async def ask(self, place: NetworkPlace, name: str, type: int = A, *, by_tcp: bool = False) -> Reply:
        query = make_query(name, type)
        reply = await self.net.ask_gateway(place.gateway, WEB[place], query, by_tcp=by_tcp)
        assert reply is not None
        return read_reply(reply, query)

    async def ask_as_engine(self, name: str) -> Reply:
        """As the Docker Engine does for a container on both networks: whoever fails or refuses is followed by the next."""
        for place in (FRONT, BACK):
            reply = await self.ask(place, name)
            if reply.code not in (Code.FAILED, Code.REFUSED):
                break
        return reply


def knows(*names: str) -> Callable[[bytes], bytes]:
    """A resolver of the world that knows these names."""

    def answer(query: bytes) -> bytes:
        question = read_question(query)
        if question is None or question.name not in names:
            return failure_reply(query, question, Code.NO_SUCH_NAME)
        return addresses_reply(query, question, [WORLD], 512)

    return answer


def fails(query: bytes) -> bytes:
    return failure_reply(query, read_question(query), Code.FAILED)


def is_silent(query: bytes) -> None:
    return None


async def test_a_network_answers_with_its_own_names_only(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "db")).addresses == ("10.64.9.9",)
    assert (await machine.ask(BACK, "DB")).addresses[0].startswith("10.65.")
    assert await machine.ask(FRONT, "cache") == Reply(7, Code.REFUSED, False, (), frozenset())


async def test_whoever_is_not_on_the_network_gets_no_reply(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """The machine takes packets for each of its addresses from everywhere."""
    machine = Machine()
    await machine.serve(nursery)
    for asker in (WEB[FRONT], "192.168.1.5"):
        assert await machine.net.ask_gateway(BACK.gateway, asker, make_query("cache")) is None
        assert await machine.net.ask_gateway(BACK.gateway, asker, make_query("cache"), by_tcp=True) is None


async def test_a_reply_and_half_a_header_get_no_reply(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    for message in (fails(make_query("db")), b"", make_query("db")[:11]):
        assert await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], message) is None


async def test_each_address_comes_first_as_often_as_the_others(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    await machine.serve(nursery)
    replies = [(await machine.ask(BACK, "db")).addresses for _ in range(300)]
    assert {frozenset(reply) for reply in replies} == {frozenset(machine.tables.names["back"]["db"])}
    assert min(Counter(reply[0] for reply in replies).values()) > 70


async def test_names_have_ipv6_addresses_on_networks_that_have_them(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine()
    machine.tables.names["front"]["both"] = ("10.64.7.2", "fd00::7:2", "10.64.7.3", "fd00::7:3")
    place = evolve(FRONT, subnet_ipv6="fd00::/64")
    nursery.start_soon(machine.resolver.serve, place, machine.tables)
    await trio.testing.wait_all_tasks_blocked()
    first = Counter([(await machine.ask(FRONT, "both", AAAA)).addresses[0] for _ in range(100)])
    assert min(first["fd00::7:2"], first["fd00::7:3"]) > 20 and first.total() == 100
    assert {*(await machine.ask(FRONT, "both", A)).addresses} == {"10.64.7.2", "10.64.7.3"}
    assert await machine.ask(FRONT, "web", AAAA) == Reply(7, Code.OK, False, (), frozenset())
    reverse = ip_address("fd00::7:2").reverse_pointer
    assert (await machine.ask(FRONT, reverse, PTR)).code == Code.NO_SUCH_NAME
    for elsewhere in (ip_address("fd01::1").reverse_pointer, "1.2.ip6.arpa"):
        assert (await machine.ask(FRONT, elsewhere, PTR)).code != Code.NO_SUCH_NAME, "the machine's resolvers know it"


@pytest.mark.parametrize("type", [AAAA, TXT, ANY])
async def test_a_known_name_is_never_asked_for_outside(autojump_clock: Any, nursery: trio.Nursery, type: int) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": knows("web", "idle")}))
    await machine.serve(nursery)
    reply = await machine.ask(FRONT, "web", type)
    assert reply.code == Code.OK and reply.addresses == (("10.64.7.2",) if type == ANY else ())
    assert await machine.ask(FRONT, "idle") == Reply(7, Code.OK, False, (), frozenset()), (
        "a service without running tasks"
    )


async def test_the_world_is_asked_for_everything_else(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": fails, "192.0.2.54": knows("example.org", "1.0.0.93.in-addr.arpa")}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "1.0.0.93.in-addr.arpa", PTR)).code == Code.OK
    assert (await machine.ask(FRONT, "nowhere.example.org", by_tcp=True)).code == Code.NO_SUCH_NAME


async def test_addresses_of_the_network_have_no_names_and_nobody_waits_to_hear_it(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": is_silent}))
    await machine.serve(nursery)
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "2.7.64.10.in-addr.arpa", PTR)).code == Code.NO_SUCH_NAME
    assert trio.current_time() == begun
    for other in ("2.7.65.10.in-addr.arpa", "64.10.in-addr.arpa", "in-addr.arpa"):
        assert (await machine.ask(FRONT, other, PTR)).code == Code.FAILED


async def test_what_is_not_understood_goes_on_as_it_is(autojump_clock: Any, nursery: trio.Nursery) -> None:
    seen: list[bytes] = []
    machine = Machine(MemoryDnsNet({"192.0.2.53": lambda query: seen.append(query) or fails(query)}))
    await machine.serve(nursery)
    update = make_query("db")[:2] + b"\x28\x00" + make_query("db")[4:]
    reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], update)
    assert seen == [update] and reply is not None and reply[2:4] == b"\xa8\x82"


async def test_a_container_on_two_networks_finds_the_names_of_both(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """Resolvers that are out of reach must not hold up a service's name."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": is_silent}))
    await machine.serve(nursery)
    begun = trio.current_time()
    assert (await machine.ask_as_engine("web")).addresses == ("10.64.7.2",)
    assert (await machine.ask_as_engine("cache")).addresses == ("10.65.4.2",)
    assert trio.current_time() == begun
    assert (await machine.ask_as_engine("api.example")).addresses == ("10.65.5.2",)


async def test_an_alias_hides_a_name_of_the_world_on_its_own_network_only(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": knows("api.example")}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "api.example")).addresses == (WORLD,)
    assert (await machine.ask(BACK, "api.example")).addresses == ("10.65.5.2",)


async def test_silent_resolvers_leave_time_for_the_last_one(autojump_clock: Any, nursery: trio.Nursery) -> None:
    resolvers = {"192.0.2.53": is_silent, "192.0.2.54": is_silent, "192.0.2.55": knows("example.org")}
    machine = Machine(MemoryDnsNet(resolvers))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)
    machine.net.resolvers["192.0.2.55"] = is_silent
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "example.org")).code == Code.FAILED
    assert trio.current_time() - begun == pytest.approx(OUTSIDE_S)


async def test_a_forged_reply_is_not_passed_on(autojump_clock: Any, nursery: trio.Nursery) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": lambda query: knows("example.org")(make_query("example.org", id=8))}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).code == Code.FAILED


async def test_a_gateway_is_not_asked_as_a_resolver_of_the_machine(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """An operator who wants services by name on the machine itself may have put it there."""
    machine = Machine(MemoryDnsNet({BACK.gateway: knows("example.org")}))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "example.org")).code == Code.FAILED


async def test_questions_for_the_world_are_limited_and_hold_up_no_service(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": is_silent}))
    await machine.serve(nursery)

    async def ask_much(container: int) -> None:
        async with trio.open_nursery() as questions:
            for _ in range(OUTSIDE_MAX):
                query = make_query("example.org")
                questions.start_soon(machine.net.ask_gateway, FRONT.gateway, f"10.64.7.{container}", query)

    for container in range(10, 10 + OUTSIDE_MAX // OUTSIDE_OF_ONE_MAX):
        with trio.move_on_after(0.001) as waiting:
            await machine.ask(FRONT, "example.org")
        assert waiting.cancelled_caught, "there is room for others, however much one asks"
        nursery.start_soon(ask_much, container)
        await trio.testing.wait_all_tasks_blocked()
    begun = trio.current_time()
    assert (await machine.ask(FRONT, "example.org")).code == Code.FAILED
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
    assert trio.current_time() == begun
    await trio.sleep(OUTSIDE_S)
    machine.net.resolvers["192.0.2.53"] = knows("example.org")
    assert (await machine.ask(FRONT, "example.org")).addresses == (WORLD,)


@given(
    query=st.binary(max_size=60) | st.binary(max_size=40).map(lambda tail: make_query("x", id=1)[:12] + tail),
    found=st.binary(max_size=40) | st.binary(max_size=20).map(lambda tail: fails(make_query("x", id=1))[:3] + tail),
    by_tcp=st.booleans(),
)
def test_no_query_and_no_reply_from_outside_is_too_strange(query: bytes, found: bytes, by_tcp: bool) -> None:
    """Both come from strangers: a query gets one reply that is its own, or none, and the next one is answered."""

    async def ask() -> None:
        machine = Machine(MemoryDnsNet({"192.0.2.53": lambda _: found}))
        async with trio.open_nursery() as nursery:
            await machine.serve(nursery)
            reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], query, by_tcp=by_tcp)
            assert replies_to(reply, query) if reply is not None else not is_query(query)
            assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
            nursery.cancel_scope.cancel()

    trio.run(ask, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_an_address_that_is_taken_is_waited_for_and_told_once(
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
    assert "front" in record.getMessage() and "another program answers there" in record.getMessage()
    machine.net.taken.clear()
    await trio.sleep(5)
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)


async def test_a_job_that_follows_another_takes_over(autojump_clock: Any, nursery: trio.Nursery) -> None:
    """Whoever restarts the job does not wait for the former to have left the address."""
    machine = Machine()
    async with trio.open_nursery() as former:
        former.start_soon(machine.resolver.serve, FRONT, machine.tables)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(machine.resolver.serve, FRONT, machine.tables)
        await trio.testing.wait_all_tasks_blocked()
        former.cancel_scope.cancel()
    await trio.sleep(2 * LISTEN_AGAIN_S)
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)


async def test_a_question_with_options_of_another_version_is_refused(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine()
    await machine.serve(nursery)
    query = bytearray(make_query("web", udp_bytes_max=1232))
    query[-5] = 1
    reply = await machine.net.ask_gateway(FRONT.gateway, WEB[FRONT], bytes(query))
    assert reply is not None and reply[-6] == Code.BAD_VERSION >> 4 and read_reply(reply, bytes(query)).addresses == ()


# --- who asks ------------------------------------------------------------------------------------------------------------
BOTH, FRONT_ONLY = Asker(frozenset({1, 2})), Asker(frozenset({1}))


async def test_each_gateway_knows_the_names_of_all_networks_of_a_container(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    """An alias with a dot, too, that the world also knows: the C library takes the first reply."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": knows("api.example", "cache")}))
    await machine.serve(nursery, BOTH)
    assert (await machine.ask(FRONT, "api.example")).addresses == ("10.65.5.2",)
    assert (await machine.ask(FRONT, "cache")).addresses == ("10.65.4.2",)
    assert (await machine.ask(FRONT, "db")).addresses == ("10.64.9.9",), "its own network comes first"
    assert (await machine.ask(FRONT, "2.1.65.10.in-addr.arpa", PTR)).code == Code.NO_SUCH_NAME


async def test_a_container_that_is_on_one_network_only_hears_what_the_world_says(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    machine = Machine(MemoryDnsNet({"192.0.2.53": knows("api.example")}))
    await machine.serve(nursery, FRONT_ONLY)
    assert (await machine.ask(FRONT, "api.example")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "cache")).code == Code.NO_SUCH_NAME


async def test_a_container_on_internal_networks_only_hears_nothing_of_the_world(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    vault = evolve(FRONT, is_internal=True)
    for asker, code, addresses in (
        (FRONT_ONLY, Code.NO_SUCH_NAME, ()),
        (BOTH, Code.OK, (WORLD,)),
        (None, Code.REFUSED, ()),
    ):
        machine = Machine(MemoryDnsNet({"192.0.2.53": knows("example.org")}))

        async def find_asker(number: int, address: str, found: Asker | None = asker) -> Asker | None:
            return found

        async with trio.open_nursery() as here:
            for place in (vault, BACK):
                here.start_soon(machine.resolver.serve, place, machine.tables, find_asker)
            await trio.testing.wait_all_tasks_blocked()
            reply = await machine.ask(FRONT, "example.org")
            assert (reply.code, reply.addresses) == (code, addresses)
            assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
            here.cancel_scope.cancel()


async def test_a_service_without_tasks_is_not_looked_for_in_a_domain(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    """A domain that answers to everything would lead to a stranger."""
    machine = Machine(MemoryDnsNet({"192.0.2.53": knows("idle.corp.example")}, ("corp.example",)))
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "idle")).addresses == ()
    assert (await machine.ask(FRONT, "idle.corp.example")).addresses == (WORLD,), "who means that one gets it"


async def test_a_short_name_is_looked_for_in_the_machines_domains(autojump_clock: Any, nursery: trio.Nursery) -> None:
    net = MemoryDnsNet(
        {"192.0.2.53": knows("printer.b.example", "host.example.b.example")}, (".", "a.example", "b.example.")
    )
    machine = Machine(net)
    await machine.serve(nursery)
    assert (await machine.ask(FRONT, "Printer")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "printer", AAAA)) == Reply(7, Code.OK, False, (), frozenset())
    assert (await machine.ask(FRONT, "printer", TXT)).code == Code.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "scanner")).code == Code.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "host.example")).code == Code.NO_SUCH_NAME


async def test_a_container_may_have_name_servers_and_domains_of_its_own(
    autojump_clock: Any, nursery: trio.Nursery
) -> None:
    resolvers = {"192.0.2.53": knows("printer.a.example", "x.example"), "192.0.2.99": knows("printer.c.example")}
    machine = Machine(MemoryDnsNet(resolvers, ("a.example",)))
    await machine.serve(nursery, Asker(frozenset({1}), ("192.0.2.99",), ("c.example",)))
    assert (await machine.ask(FRONT, "printer")).addresses == (WORLD,)
    assert (await machine.ask(FRONT, "x.example")).code == Code.NO_SUCH_NAME
    assert (await machine.ask(FRONT, "web")).addresses == ("10.64.7.2",)
