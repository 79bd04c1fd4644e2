"""The DNS server for containers on the cluster's networks: one resolver at each network's gateway address.

It answers from tables on the node, so names work while no manager is reachable. Questions about the outside world wait
in parallel and never delay a question about a service.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from ipaddress import IPv4Network

import trio
from attrs import evolve

from swarm.actors.networks.answers import (
    BRIEFLY_S,
    is_contested,
    is_final,
    is_known,
    is_outside_host,
    is_short,
    make_address_reply,
    make_reverse_reply,
    names_in,
    reply_from_outside,
    reply_of_domain,
    resolve_on,
    way_out,
)
from swarm.actors.networks.dns import Code, Question, code_of, failure_reply, is_query, read_question, renamed
from swarm.actors.networks.messages import FindAsker
from swarm.backoff import growing_pause_s
from swarm.executors.capabilities import Asker
from swarm.model.addresses.subnets import NetworkPlace
from swarm.plan.networks.names import NameTable
from swarm.ports.entropy import Entropy
from swarm.ports.network.dns_net import Asked, CannotListen, DnsNet

LISTEN_AGAIN_S = 0.1
"""First pause before trying a gateway address again that does not exist yet, or that the previous job still uses."""
LISTEN_AGAIN_S_MAX = 5.0
LOGGED_AFTER = 8
"""Failures to listen, about ten seconds, before one is logged: a bridge that is being created again is not worth a
message."""
OUTSIDE_MAX = 128
"""Questions that may wait for the resolvers at once, each with a socket. More fail at once."""
OUTSIDE_OF_ONE_MAX = OUTSIDE_MAX // 4
"""The same for one container. Otherwise, while the resolvers are silent, a busy container would use up all of them."""
FIRST_MAX = 1_000_000
"""Upper limit of the number that chooses the first address. It is large against any number of tasks, so that none is
preferred."""
UNKNOWN = Asker(frozenset())
"""A container about which nothing is known: the machine's own settings apply to it."""

log = logging.getLogger("swarm.agent")


class Resolver:
    """The DNS server of one node. `serve` runs as a job for each network that the node has tasks on."""

    def __init__(self, net: DnsNet, entropy: Entropy) -> None:
        self._net = net
        self._entropy = entropy
        self._served: list[NetworkPlace] = []
        """One for each job. A network may be in it twice while one job replaces another."""
        self._outside: Counter[str] = Counter()
        """Questions that wait for the machine's resolvers, by the container's address."""

    async def serve(self, place: NetworkPlace, names: NameTable, find_asker: FindAsker | None = None) -> None:
        """Answer the containers on that network until cancelled. Retries while the address cannot be used.

        Other clients get no answer: through the machine, containers can reach the gateways of all its networks.
        `find_asker` finds the container that asks, by the network's number and the container's address.
        """
        self._served.append(place)
        subnet = IPv4Network(place.subnet)
        answer = partial(self._answer, place, names, find_asker)
        failures = 0
        try:
            while True:
                try:
                    await self._net.serve(place.gateway, subnet, answer)
                except CannotListen as error:
                    failures += 1
                    if failures == LOGGED_AFTER:
                        log.warning("containers here cannot look up names on network %s: %s", place.name, error)
                    await trio.sleep(growing_pause_s(LISTEN_AGAIN_S, LISTEN_AGAIN_S_MAX, failures))
        finally:
            self._served.remove(place)

    async def _answer(
        self, place: NetworkPlace, names: NameTable, find_asker: FindAsker | None, asked: Asked
    ) -> bytes | None:
        query = asked.query
        if not is_query(query):
            return None
        question = read_question(query)
        everywhere = [other.name for other in self._served]
        if question is not None and not is_contested(names, everywhere, question.name):
            reply = await self._answer_from_networks(asked, question, [place], names, UNKNOWN)
            if reply is not None:
                return reply
        asker = None if find_asker is None else await find_asker(place.number, asked.asker)
        places = [place]
        if asker is not None:
            others = (other for other in self._served if other.number in asker.networks - {place.number})
            places += sorted(others, key=lambda it: it.number)
        if question is not None:
            reply = await self._answer_from_networks(asked, question, places, names, asker)
            if reply is not None:
                return reply
        is_elsewhere = asker is None and question is not None and is_known(names, everywhere, question.name)
        limit_s, otherwise = way_out(question, places, is_asker_known=asker is not None, is_elsewhere=is_elsewhere)
        found = await self._find_outside(asked, question, asker or UNKNOWN, limit_s) if limit_s else None
        return reply_from_outside(query, question, found, otherwise)

    async def _answer_from_networks(
        self, asked: Asked, question: Question, places: Sequence[NetworkPlace], names: NameTable, asker: Asker | None
    ) -> bytes | None:
        """Return the reply if the container's networks have the name, else None. `asker` is None if it is unidentified."""
        if reverse := make_reverse_reply(asked, question, places, names):
            return reverse
        stack = names.guess_stack(places[0].name, asked.asker) if asker is None else asker.stack
        resolution = resolve_on(names, places, question.name, stack)
        if resolution is None:
            return None
        if resolution.is_fallback:
            # An unidentified container may be on another network where the name has a better claim.
            if asker is None and is_known(names, [it.name for it in self._served if it not in places], question.name):
                return None
            if not all(place.is_internal for place in places):
                # Any container can fill the queue, so a full queue must not select the fallback.
                if self._is_queue_full(asked):
                    return failure_reply(asked.query, question, Code.FAILED)
                found = await self._find_outside(asked, question, asker or UNKNOWN, BRIEFLY_S)
                if found is not None and is_outside_host(question, found):
                    return found
        return make_address_reply(asked, question, resolution.addresses, self._entropy.integer(0, FIRST_MAX))

    def _is_queue_full(self, asked: Asked) -> bool:
        """Return whether too many questions wait for the machine's resolvers, of this container or in total."""
        return self._outside[asked.asker] >= OUTSIDE_OF_ONE_MAX or self._outside.total() >= OUTSIDE_MAX

    async def _find_outside(
        self, asked: Asked, question: Question | None, asker: Asker, limit_s: float
    ) -> bytes | None:
        """The resolvers' reply within this time, for a short name also in the search domains.

        None when they give none, or too many questions wait.
        """
        if self._is_queue_full(asked):
            return None
        self._outside[asked.asker] += 1
        try:
            until = trio.current_time() + limit_s
            servers = asker.servers or self._net.upstreams()
            reply = await self._ask(servers, asked, until)
            if question is None or not is_short(question) or (reply is not None and code_of(reply) == Code.OK):
                return reply
            for name in names_in(question, asker.domains or self._net.domains()):
                longer = renamed(asked.query, question, name)
                found = None if longer is None else await self._ask(servers, evolve(asked, query=longer), until)
                if found is not None and code_of(found) == Code.OK:
                    return reply_of_domain(asked, question, name, found)
            return reply
        finally:
            self._outside[asked.asker] -= 1
            if not self._outside[asked.asker]:
                del self._outside[asked.asker]

    async def _ask(self, servers: Sequence[str], asked: Asked, until: float) -> bytes | None:
        """The first final reply of these servers, in their order. Each gets its share of the time that is left."""
        gateways = [place.gateway for place in self._served]
        servers = [server for server in servers if server not in gateways]
        for tried, server in enumerate(servers):
            share_s = (until - trio.current_time()) / (len(servers) - tried)
            with trio.move_on_after(max(0.0, share_s)):
                reply = await self._net.ask(server, asked.query, by_tcp=asked.by_tcp)
                if is_final(asked.query, reply):
                    return reply
        return None
