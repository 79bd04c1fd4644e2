"""Plans `swarm setup` and `swarm node add`: which servers get a node, with which name, role and address. Pure.

The rules:

- A server that has a node keeps it. A cluster is created only if no server has a node.
- A cluster gets three managers as soon as it can, and one until then. Two managers would lose their quorum if either failed.
- A server behind NAT that accepts no connections can only be a worker.
- Any problem stops everything, and all problems are reported together.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.host_port import split_address
from swarm.model.states import Role
from swarm.plan.servers import checks, clocks
from swarm.plan.servers.addresses import (
    CLUSTER_PORTS,
    INGRESS_PORTS,
    MANAGER_PORT,
    MANAGER_PORTS,
    OVERLAY_PORT,
    SPARE_PORT,
    WORKER_PORTS,
    PortTests,
    Probe,
    choose_address,
    format_ports,
    is_behind_nat,
    list_blocked,
    list_candidates,
)
from swarm.plan.servers.facts import ClusterFacts, ServerFacts
from swarm.plan.servers.names import choose_names

MANAGER_COUNT = 3


@frozen
class SetupInput:
    """The input of the planner: the facts about the servers and their cluster, and the user's flags."""

    servers: tuple[ServerFacts, ...]
    cluster: ClusterFacts | None = None
    """The existing cluster, whose `manager` is among the servers."""
    role: Role | None = None
    """The role of all new nodes, or None to choose."""
    addresses: Mapping[str, str] = field(factory=dict)
    """The values of `--advertise`, by server."""
    protocol: int | None = None
    """The protocol version of the program that new servers get, if it is known."""

    @property
    def new_servers(self) -> list[ServerFacts]:
        return [facts for facts in self.servers if facts.node is None]

    @property
    def testers(self) -> list[str]:
        """The servers that take part in the port tests."""
        return [facts.server for facts in self.servers if facts.has_perl]


@frozen
class NewNode:
    server: str
    name: str
    role: Role
    address: str
    """The IP address at which the other nodes reach it. Empty if they cannot, or if it has no network yet."""


@frozen
class SetupPlan:
    """The changes, or the problems that prevent them. Without a cluster, the first new node creates it."""

    new_nodes: tuple[NewNode, ...] = ()
    """The managers come first."""
    promotions: tuple[str, ...] = ()
    """The servers whose workers become managers."""
    problems: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def list_ports_to_open(facts: ServerFacts) -> tuple[str, ...]:
    """Return the ports on which a server listens during the port tests."""
    if facts.node is None:
        return (*CLUSTER_PORTS, *INGRESS_PORTS)
    return (SPARE_PORT,) if facts.node.role is Role.MANAGER else (MANAGER_PORT,)


def list_probes(given: SetupInput, tests: PortTests) -> list[Probe]:
    """Return the probes that the plan needs and that have not succeeded yet. Replies may reveal more addresses to probe."""
    targets = [
        (facts.server, host, port)
        for facts in given.new_servers
        for host in _list_addresses(given, tests, facts)
        for port in CLUSTER_PORTS
    ]
    targets += [(server, host, MANAGER_PORT) for server, host in _find_promotable_workers(given).items()]
    probes = [Probe(source, *target) for source in given.testers for target in targets if source != target[0]]
    if given.cluster is not None:
        for facts in given.new_servers:
            probes += [_make_manager_probe(facts.server, address) for address in given.cluster.manager_addresses]
            probes.append(
                Probe(facts.server, given.cluster.manager, split_address(given.cluster.address)[0], SPARE_PORT)
            )
    return [
        probe
        for probe in probes
        if probe not in tests.replies
        and probe.source in given.testers
        and probe.target in ("", *given.testers)
        and probe.port not in tests.busy_ports.get(probe.target, ())
    ]


def plan_setup(given: SetupInput, tests: PortTests) -> SetupPlan:
    """Return the plan for the servers."""
    problems = list(checks.iter_membership_problems(given.servers, given.cluster))
    warnings = list(checks.iter_member_warnings(given.servers))
    if not given.new_servers:
        return SetupPlan(problems=tuple(problems), warnings=tuple(warnings))
    problems += checks.iter_protocol_problems(given.protocol, given.cluster)
    problems += clocks.iter_clock_problems(given.servers, given.cluster)
    warnings += clocks.iter_clock_warnings(given.servers, given.cluster)
    for facts in given.new_servers:
        problems += checks.iter_system_problems(facts)
        problems += checks.iter_port_problems(facts, tests.busy_ports.get(facts.server, ()))
        warnings += checks.iter_port_warnings(facts, tests.busy_ports.get(facts.server, ()))
    if given.cluster is None and len(given.new_servers) < len(given.servers):
        # There is a cluster, but none of its managers answers. The problems of the members say why.
        return SetupPlan(problems=tuple(problems), warnings=tuple(warnings))
    nodes, promotions = _plan_nodes(given, tests)
    problems += _iter_network_problems(given, tests, nodes)
    warnings += _iter_network_warnings(given, tests, nodes)
    notes = (*_iter_name_notes(given, nodes), *_iter_manager_notes(given, nodes, promotions))
    return SetupPlan(tuple(nodes), tuple(promotions), tuple(problems), tuple(warnings), notes)


def describe_node_steps(given: SetupInput, plan: SetupPlan) -> list[tuple[str, str]]:
    """Return the steps that follow the installation, in their order, as (server, step)."""
    steps = [(server, "become a manager") for server in plan.promotions]
    for node in plan.new_nodes:
        verb = "join" if given.cluster or steps else "create a cluster"
        steps.append(
            (node.server, f"{verb} as {node.role.name.lower()} {node.name}" + (node.address and f" at {node.address}"))
        )
    return steps


def _plan_nodes(given: SetupInput, tests: PortTests) -> tuple[list[NewNode], list[str]]:
    addresses = _choose_addresses(given, tests)
    hidden = [facts.server for facts in given.new_servers if _is_hidden(given, tests, facts, addresses[facts.server])]
    if given.role is Role.MANAGER or (given.cluster is None and len(hidden) == len(addresses)):
        hidden = []  # These servers cannot fall back to being workers, so their closed ports are reported.
    managers, promotions = _choose_managers(given, tests, [server for server in addresses if server not in hidden])
    names = choose_names(given.servers, (node.name for node in given.cluster.nodes) if given.cluster else ())
    manager_host = split_address(given.cluster.address)[0] if given.cluster else addresses[managers[0]]
    nodes = [NewNode(server, names[server], Role.MANAGER, addresses[server]) for server in managers]
    for server, address in addresses.items():
        if server not in managers:
            # The cluster knows a worker by the address that its connections come from.
            address = given.addresses.get(server) or _find_seen_host(tests, server, manager_host) or address
            nodes.append(NewNode(server, names[server], Role.WORKER, "" if server in hidden else address))
    return nodes, promotions


def _list_addresses(given: SetupInput, tests: PortTests, facts: ServerFacts) -> list[str]:
    return [given.addresses[facts.server]] if facts.server in given.addresses else list_candidates(facts, tests)


def _choose_addresses(given: SetupInput, tests: PortTests) -> dict[str, str]:
    """Return each new server's best address. If one node needs IPv6, the others use it too."""

    def choose(prefers_ipv6: bool) -> dict[str, str]:
        return {
            facts.server: choose_address(
                tests, facts.server, _list_addresses(given, tests, facts), given.testers, prefers_ipv6=prefers_ipv6
            )
            for facts in given.new_servers
        }

    if given.cluster is not None:
        return choose(given.cluster.address.startswith("["))
    return choose(any(":" in host for host in choose(False).values()))


def _is_hidden(given: SetupInput, tests: PortTests, facts: ServerFacts, address: str) -> bool:
    """Return True if the server is behind a NAT router that forwards none of the ports."""
    blocked = list_blocked(tests, facts.server, address, given.testers, MANAGER_PORTS)
    return facts.server not in given.addresses and MANAGER_PORTS in blocked.values() and is_behind_nat(facts, tests)


def _find_seen_host(tests: PortTests, server: str, manager_host: str) -> str:
    replies = (reply for probe, reply in tests.replies.items() if (probe.source, probe.host) == (server, manager_host))
    return next((reply.seen_host for reply in replies if reply.seen_host), "")


def _choose_managers(given: SetupInput, tests: PortTests, candidates: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return the new servers that become managers, and the members that are promoted."""
    if given.role is not None:
        return list(candidates) if given.role is Role.MANAGER else [], []
    missing_count = max(0, MANAGER_COUNT - _count_managers(given))
    workers = [
        server
        for server, host in _find_promotable_workers(given).items()
        if not list_blocked(tests, server, host, given.testers, [MANAGER_PORT])
    ]
    if len(candidates) + len(workers) < missing_count:
        return [] if given.cluster else list(candidates[:1]), []
    managers = list(candidates[:missing_count])
    return managers, workers[: missing_count - len(managers)]


def _count_managers(given: SetupInput) -> int:
    return sum(node.role is Role.MANAGER for node in given.cluster.nodes) if given.cluster else 0


def _find_promotable_workers(given: SetupInput) -> dict[str, str]:
    """Return the worker of a two-node cluster as {server: address}. It is promoted when a third server is added."""
    if given.role is not None or given.cluster is None or len(given.cluster.nodes) >= MANAGER_COUNT:
        return {}
    workers = {node.id for node in given.cluster.nodes if node.role is Role.WORKER}
    return {
        facts.server: split_address(facts.node.advertise)[0]
        for facts in given.servers
        if facts.node is not None and facts.node.id in workers and facts.node.advertise and facts.has_perl
    }


def _make_manager_probe(source: str, address: str) -> Probe:
    host, port = split_address(address)
    return Probe(source, "", host, f"tcp/{port}")


def _iter_network_problems(given: SetupInput, tests: PortTests, nodes: Sequence[NewNode]) -> Iterator[str]:
    peers = [node.address for node in nodes] + [node.address for node in (given.cluster.nodes if given.cluster else ())]
    for node in nodes:
        if node.server not in given.testers:
            continue
        if node.address:
            ports = MANAGER_PORTS if node.role is Role.MANAGER else WORKER_PORTS
            for sources, blocked in _group_sources(
                list_blocked(tests, node.server, node.address, given.testers, ports)
            ):
                advice = checks.advise_on_node_ports(node.server, node.address, blocked, peers, tests)
                yield (
                    f"{sources} cannot reach {node.server} at {node.address} on {format_ports(blocked)}: {advice}; if "
                    f"the address is wrong, pass --advertise {node.server}=IP"
                )
        elif node.role is Role.MANAGER and len(given.servers) > 1:
            yield f"{node.server} has no address that other machines could reach: pass --advertise {node.server}=IP"
        for address in given.cluster.manager_addresses if given.cluster else ():
            if (probe := _make_manager_probe(node.server, address)) not in tests.replies:
                manager = next((it.server for it in given.servers if it.node and it.node.advertise == address), "")
                advice = checks.advise_on_node_ports(manager, probe.host, [probe.port], [node.address], tests)
                yield (
                    f"{node.server} cannot reach the manager at {probe.host} on {format_ports([probe.port])}: {advice}; "
                    "if the address is wrong, run `swarm stop && swarm up --detach --advertise IP:PORT` there"
                )


def _iter_network_warnings(given: SetupInput, tests: PortTests, nodes: Sequence[NewNode]) -> Iterator[str]:
    for node in nodes:
        if node.address:
            yield from checks.iter_ingress_warnings(node.server, tests)
            blocked = list_blocked(tests, node.server, node.address, given.testers, [OVERLAY_PORT])
            if blocked and not list_blocked(tests, node.server, node.address, given.testers, WORKER_PORTS):
                yield (
                    f"{', '.join(blocked)} cannot reach {node.server} at {node.address} on "
                    f"{format_ports([OVERLAY_PORT])}: allow this in the firewalls unless all nodes have WireGuard"
                )
        elif node.role is Role.WORKER:
            yield (
                f"{node.server} is behind NAT and accepts no connections, so it can only be a worker, and cannot send "
                f"images or volumes or share container networks: forward {format_ports(MANAGER_PORTS)} to it, or allow "
                "them in its provider's firewall"
            )


def _group_sources(blocked: Mapping[str, tuple[str, ...]]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield each set of blocked ports with the servers for which it is blocked, as (servers, ports)."""
    for ports in dict.fromkeys(blocked.values()):
        yield ", ".join(source for source in blocked if blocked[source] == ports), ports


def _iter_name_notes(given: SetupInput, nodes: Sequence[NewNode]) -> Iterator[str]:
    hostnames = {facts.server: facts.hostname for facts in given.servers}
    if renamed := [node for node in nodes if node.name != hostnames[node.server]]:
        old = ", ".join(dict.fromkeys(hostnames[node.server] for node in renamed))
        new = ", ".join(node.name for node in renamed)
        yield f"the host name {old} does not identify a server, so the cluster uses {new}; no machine is renamed"


def _iter_manager_notes(given: SetupInput, nodes: Sequence[NewNode], promotions: Sequence[str]) -> Iterator[str]:
    managers = _count_managers(given) + len(promotions) + sum(node.role is Role.MANAGER for node in nodes)
    total = len(nodes) + (len(given.cluster.nodes) if given.cluster else 0)
    if managers == 2:
        yield "the cluster has two managers, and cannot be managed if either fails; add a third"
    elif managers == 1 and total < MANAGER_COUNT:
        reason = ", because two would both have to be up" if total == 2 else ""
        yield f"the cluster has one manager{reason}; `swarm setup` with three servers survives the loss of any one"
    elif managers == 1:
        yield "the cluster has one manager; to survive its loss, promote two workers with `swarm node promote`"
