"""Implements the DNS server for containers on the cluster's networks, which listens on each network's gateway address.

The server answers from tables on the node, so names resolve even when no manager is reachable. Queries for external
names are forwarded concurrently and never delay a query for a service.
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
    SHORT_UPSTREAM_TIMEOUT_S,
    expand_search_domains,
    is_client_dependent,
    is_conclusive_reply,
    is_external_host,
    is_known_name,
    make_address_reply,
    make_reverse_reply,
    make_search_domain_reply,
    make_upstream_reply,
    plan_upstream_query,
    resolve_on_networks,
    uses_search_domains,
)
from swarm.actors.networks.dns import (
    DnsQuestion,
    ResponseCode,
    build_empty_reply,
    get_response_code,
    is_query,
    parse_question,
    replace_query_name,
)
from swarm.actors.networks.messages import FindDnsClient
from swarm.backoff import compute_backoff_delay_s
from swarm.executors.capabilities import DnsClient
from swarm.model.addresses.subnets import NodeNetwork
from swarm.plan.networks.names import NameTable
from swarm.ports.entropy import Entropy
from swarm.ports.network.dns_net import DnsListenError, DnsNet, DnsRequest

LISTEN_RETRY_DELAY_S = 0.1
"""The initial delay, in seconds, before trying again to bind a gateway address. Binding fails if the address does not
exist yet or is still bound by the previous listener.
"""
LISTEN_RETRY_DELAY_MAX_S = 5.0
LISTEN_FAILURES_BEFORE_WARNING = 8
"""The number of failed attempts to listen, about ten seconds' worth, before a warning is logged. The threshold avoids a
warning when a bridge is merely being recreated.
"""
UPSTREAM_QUERIES_MAX = 128
"""The maximum number of concurrent upstream queries, each of which needs a socket. Further queries fail immediately."""
UPSTREAM_QUERIES_PER_CLIENT_MAX = UPSTREAM_QUERIES_MAX // 4
"""The maximum number of concurrent upstream DNS queries per container. The limit keeps one busy container from
exhausting `UPSTREAM_QUERIES_MAX` while the resolvers are unresponsive.
"""
ROTATION_OFFSET_MAX = 1_000_000
"""The upper bound of the random number that selects the first address of a reply. It is far larger than any task count,
which avoids bias.
"""
UNKNOWN_CLIENT = DnsClient(frozenset())
"""The placeholder for a DNS client that could not be identified. The host's own resolver settings apply to such a client."""

log = logging.getLogger("swarm.agent")


class Resolver:
    """The DNS server of one node. `serve` runs as a job for each network on which the node has tasks."""

    def __init__(self, net: DnsNet, entropy: Entropy, *, forwards: bool = True) -> None:
        self._net = net
        self._forwards = forwards
        self._entropy = entropy
        self._served: list[NodeNetwork] = []
        """The network of each running `serve` job. A network may appear twice while one job replaces another."""
        self._upstream_queries: Counter[str] = Counter()
        """The number of pending upstream queries, by container address."""

    async def serve(self, network: NodeNetwork, names: NameTable, find_client: FindDnsClient | None = None) -> None:
        """Serve DNS to the containers on a network until canceled, retrying while the gateway address cannot be bound.

        Clients outside the network's subnet are ignored, because containers can reach the gateways of all the host's
        networks. `find_client` identifies the querying container from the network number and its address.
        """
        self._served.append(network)
        subnet = IPv4Network(network.subnet)
        answer = partial(self._answer_query, network, names, find_client)
        failures = 0
        try:
            while True:
                try:
                    await self._net.serve(network.gateway, subnet, answer)
                except DnsListenError as error:
                    failures += 1
                    if failures == LISTEN_FAILURES_BEFORE_WARNING:
                        log.warning(
                            "containers on this node cannot resolve names on network %s: %s", network.name, error
                        )
                    await trio.sleep(compute_backoff_delay_s(LISTEN_RETRY_DELAY_S, LISTEN_RETRY_DELAY_MAX_S, failures))
        finally:
            self._served.remove(network)

    async def _answer_query(
        self, network: NodeNetwork, names: NameTable, find_client: FindDnsClient | None, request: DnsRequest
    ) -> bytes | None:
        query = request.query
        if not is_query(query):
            return None
        question = parse_question(query)
        everywhere = [other.name for other in self._served]
        # Fast path: skip identifying the client if every client would get the same answer.
        if question is not None and not (
            is_client_dependent(names, everywhere, question.name)
            or (
                is_known_name(names, everywhere, question.name)
                and names.may_depend_on_task(network.name, request.asker, question.name)
            )
        ):
            reply = await self._answer_from_networks(request, question, [network], names, UNKNOWN_CLIENT)
            if reply is not None:
                return reply
        client = None if find_client is None else await find_client(network.number, request.asker)
        networks = [network]
        if client is not None:
            others = (other for other in self._served if other.number in client.networks - {network.number})
            networks += sorted(others, key=lambda other: other.number)
        if question is not None:
            reply = await self._answer_from_networks(request, question, networks, names, client)
            if reply is not None:
                return reply
        is_elsewhere = client is None and question is not None and is_known_name(names, everywhere, question.name)
        limit_s, otherwise = plan_upstream_query(
            question, networks, is_client_known=client is not None, is_on_other_network=is_elsewhere
        )
        upstream_reply = (
            await self._query_upstream(request, question, client or UNKNOWN_CLIENT, limit_s) if limit_s else None
        )
        return make_upstream_reply(query, question, upstream_reply, otherwise)

    async def _answer_from_networks(
        self,
        request: DnsRequest,
        question: DnsQuestion,
        networks: Sequence[NodeNetwork],
        names: NameTable,
        client: DnsClient | None,
    ) -> bytes | None:
        """Return the DNS reply if the queried name exists on one of the container's networks, and None otherwise.
        `client` is None if the container could not be identified.
        """
        if reverse := make_reverse_reply(request, question, networks, names):
            return reverse
        stack = names.guess_stack(networks[0].name, request.asker) if client is None else client.stack
        resolution = resolve_on_networks(names, networks, question.name, stack, None if client is None else client.task)
        if resolution is None:
            return None
        if resolution.is_fallback:
            # An unidentified container may be on another network where the name has a better claim.
            if client is None and is_known_name(
                names, [network.name for network in self._served if network not in networks], question.name
            ):
                return None
            if not all(network.is_internal for network in networks):
                # Any container can fill the queue, so a full queue must not select the fallback.
                if self._is_upstream_limit_reached(request):
                    return build_empty_reply(request.query, question, ResponseCode.FAILED)
                upstream_reply = await self._query_upstream(
                    request, question, client or UNKNOWN_CLIENT, SHORT_UPSTREAM_TIMEOUT_S
                )
                if upstream_reply is not None and is_external_host(question, upstream_reply):
                    return upstream_reply
        return make_address_reply(
            request, question, resolution.addresses, self._entropy.integer(0, ROTATION_OFFSET_MAX)
        )

    def _is_upstream_limit_reached(self, request: DnsRequest) -> bool:
        """Return True if too many upstream queries are pending, for this container or in total."""
        return (
            self._upstream_queries[request.asker] >= UPSTREAM_QUERIES_PER_CLIENT_MAX
            or self._upstream_queries.total() >= UPSTREAM_QUERIES_MAX
        )

    async def _query_upstream(
        self, request: DnsRequest, question: DnsQuestion | None, client: DnsClient, timeout_s: float
    ) -> bytes | None:
        """Query the upstream resolvers within `timeout_s`, also trying the search domains for a short name.

        Return None if there is no conclusive reply, or if too many queries are pending.
        """
        if self._is_upstream_limit_reached(request):
            return None
        self._upstream_queries[request.asker] += 1
        try:
            until = trio.current_time() + timeout_s
            servers = self._choose_upstreams(client)
            reply = await self._query_servers(servers, request, until)
            if (
                question is None
                or not uses_search_domains(question)
                or (reply is not None and get_response_code(reply) == ResponseCode.OK)
            ):
                return reply
            for name in expand_search_domains(question, client.domains or self._net.list_search_domains()):
                longer = replace_query_name(request.query, question, name)
                upstream_reply = (
                    None if longer is None else await self._query_servers(servers, evolve(request, query=longer), until)
                )
                if upstream_reply is not None and get_response_code(upstream_reply) == ResponseCode.OK:
                    return make_search_domain_reply(request, question, name, upstream_reply)
            return reply
        finally:
            self._upstream_queries[request.asker] -= 1
            if not self._upstream_queries[request.asker]:
                del self._upstream_queries[request.asker]

    def _choose_upstreams(self, client: DnsClient) -> list[str]:
        """Return the container's name servers, or else the host's. The gateways do not count, because they would loop."""
        if not self._forwards:
            return []
        gateways = [network.gateway for network in self._served]
        own = [server for server in client.servers if server not in gateways]
        return own or [server for server in self._net.list_upstreams() if server not in gateways]

    async def _query_servers(self, servers: Sequence[str], request: DnsRequest, deadline: float) -> bytes | None:
        """Try the servers in order and return the first conclusive reply. Each gets an equal share of the remaining time."""
        for tried, server in enumerate(servers):
            share_s = (deadline - trio.current_time()) / (len(servers) - tried)
            with trio.move_on_after(max(0.0, share_s)):
                reply = await self._net.ask(server, request.query, by_tcp=request.by_tcp)
                if is_conclusive_reply(request.query, reply):
                    return reply
        return None
