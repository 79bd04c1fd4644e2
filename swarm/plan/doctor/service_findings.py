"""Decides how `swarm doctor` uses services as their clients do, and what follows from the answers. Pure.

Rules and devices can look right while nothing passes. So each published port is connected to through each node, from another
machine where there is one, and a name and the address behind it are asked for from the place of a container.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import blake2b

from attrs import frozen

from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Task
from swarm.model.states import TaskState
from swarm.plan.doctor.facts import Check, Door, Finding, NameOnNetwork, ServiceFacts
from swarm.plan.doctor.firewall_remedies import let_in
from swarm.plan.doctor.node_findings import Examined
from swarm.plan.doctor.phrases import shortened, typed
from swarm.plan.formatting import listed

DOORS_MAX = 100
"""Published ports that are tried through a node. With more, each examination takes others."""
TRIES = 4
"""Connections to each port. Each goes to one of the service's tasks, so a dead one of three is met by four of five tries."""
NAMES_MAX = 20
"""Names that are looked up on a node."""
REFUSED = "refused"
REFUSED_S = 300.0
"""How long a refused task counts. Tasks are tried again at least every five minutes."""


@frozen
class PublishedPort:
    """A TCP port that is open on every node, of a service with running tasks."""

    service: str
    published: int
    target: int


@frozen
class Entry:
    """A node through which clients reach published ports."""

    node_id: NodeId
    host: str


def chosen(items: Sequence[str], seed: str, most: int) -> list[str]:
    """Up to `most` of the items; each seed chooses others."""
    return sorted(items, key=lambda item: blake2b(f"{seed} {item}".encode(), digest_size=8).digest())[:most]


def doors(entries: Sequence[Entry], ports: Sequence[int], askers: Sequence[Entry]) -> Mapping[NodeId, list[Door]]:
    """The ports that each node tries. Everyone tries the next one in the ring; a node without another machine tries itself."""
    found: defaultdict[NodeId, list[Door]] = defaultdict(list)
    for at, entry in enumerate(entries):
        asker = _asker(at, entry, askers)
        found[asker.node_id] += [Door(entry.node_id, entry.host, port) for port in ports for _ in range(TRIES)]
    return found


def transfer_doors(entries: Sequence[Entry], ports: Mapping[NodeId, int]) -> Mapping[NodeId, list[Door]]:
    """The ports for images and volumes that each node tries. `ports` has 0 for a node that has nothing to give."""
    found: defaultdict[NodeId, list[Door]] = defaultdict(list)
    for at, entry in enumerate(entries):
        if ports[entry.node_id] and (asker := _asker(at, entry, entries)) != entry:
            found[asker.node_id].append(Door(entry.node_id, entry.host, ports[entry.node_id]))
    return found


def _asker(at: int, entry: Entry, askers: Sequence[Entry]) -> Entry:
    others = (askers[(at + step) % len(askers)] for step in range(1, len(askers) + 1))
    return next((other for other in others if other.host != entry.host), entry)


@frozen
class Tried:
    """The answers of a node to its questions."""

    doors: Sequence[Door]
    names: Sequence[NameOnNetwork]
    images: Sequence[str]
    facts: ServiceFacts
    transfers: Sequence[Door] = ()
    """Ports for images and volumes. Their answers follow those of `doors`."""


def service_findings(
    examined: Sequence[Examined], tried: Mapping[NodeId, Tried], ports: Sequence[PublishedPort]
) -> Iterator[Finding]:
    """What clients of the services would meet."""
    names = {one.node.id: one.name for one in examined}
    yield from _door_findings(names, list(tried.values()), {port.published: port for port in ports})
    yield from _transfer_findings(examined, tried)
    for id, each in tried.items():
        node = names[id]
        broken = [(asked, why) for asked, why in zip(each.names, each.facts.names, strict=False) if why]
        if broken:
            services = listed([name.name for name, _ in broken])
            text = f"containers here do not reach {services} by name: {shortened(broken[0][1])}"
            remedy = "iptables -I INPUT -i swarm-+ -p udp --dport 53 -j ACCEPT\niptables -L INPUT -nv"
            yield Finding(Check.NAME, text, remedy, node, on=node)
        for image, why in zip(each.images, each.facts.images, strict=False):
            if why:
                text = f"it cannot get the image {image} from its registry: {shortened(why)}"
                yield Finding(Check.IMAGE, text, f"docker pull {typed(image)}", node, on=node)


def _transfer_findings(examined: Sequence[Examined], tried: Mapping[NodeId, Tried]) -> Iterator[Finding]:
    """They are suggestions, since a node behind address translation is meant to only receive."""
    ends = {one.node.id: one for one in examined}
    answers = (
        (ends[id].name, door, why)
        for id, each in tried.items()
        for door, why in zip(each.transfers, each.facts.doors[len(each.doors) :], strict=False)
    )
    remedies: dict[tuple[int, bool], str] = {}
    for asker, door, why in answers:
        if why:
            end = ends[door.entry]
            if (kind := (door.port, end.has_firewalld)) not in remedies:
                nodes = [one.node for one in examined]
                remedies[kind] = let_in(f"-p tcp --dport {door.port}", nodes, has_firewalld=end.has_firewalld)
            text = f"{asker} cannot get images and volumes from this node: TCP port {door.port}: {shortened(why)}"
            yield Finding(Check.TRANSFER_PORT, text, remedies[kind], end.name, end.name, (asker,), is_suggestion=True)


@frozen
class RefusedTask:
    """A task that its node could not start, and none of the same service since."""

    service: str
    why: str


def refused_tasks(tasks: Iterable[Task], service: str, now: Instant) -> Mapping[NodeId, RefusedTask]:
    """Where a service's tasks are refused at present. `tasks` are all of them, in any order."""
    newest: dict[NodeId, Task] = {}
    for task in tasks:
        former = newest.get(task.node_id)
        if task.status.state >= TaskState.RUNNING and (former is None or former.created_at < task.created_at):
            newest[task.node_id] = task
    return {
        node: RefusedTask(service, task.status.error)
        for node, task in newest.items()
        if task.status.state is TaskState.REJECTED and now - task.status.at < REFUSED_S
    }


def refusal_findings(
    examined: Sequence[Examined], refused: Mapping[NodeId, Sequence[RefusedTask]]
) -> Iterator[Finding]:
    """What keeps nodes from starting tasks."""
    for one in examined:
        if found := refused.get(one.node.id):
            names = listed(sorted({each.service for each in found}))
            why = found[0].why
            remedy = f"swarm svc why {typed(found[0].service)}"
            if "iptables" in why:  # the engine's own rules are gone, or another kind of iptables was chosen
                remedy = "systemctl restart docker"
            text = f"it cannot start tasks of {names}: {shortened(why)}"
            yield one.finding(Check.RUNTIME, text, remedy)


def _door_findings(
    names: Mapping[NodeId, str], tried: Sequence[Tried], ports: Mapping[int, PublishedPort]
) -> Iterator[Finding]:
    answers: defaultdict[int, defaultdict[NodeId, list[str]]] = defaultdict(lambda: defaultdict(list))
    for each in tried:
        for door, why in zip(each.doors, each.facts.doors, strict=False):
            answers[door.port][door.entry].append(why)
    closed: defaultdict[NodeId, dict[int, str]] = defaultdict(dict)
    for number, entries in answers.items():
        port = ports[number]
        shut = {entry: whys[0] for entry, whys in entries.items() if all(whys)}
        failed = [why for whys in entries.values() for why in whys if why]
        if len(shut) == len(entries):
            yield _shut_everywhere(port, failed)
        elif shut:
            for entry, why in shut.items():
                closed[entry][number] = why
        elif failed:
            count = sum(map(len, entries.values()))
            text = (
                f"{len(failed)} of {count} connections to port {number} of {port.service} failed, which points at one of its "
                f"tasks: {shortened(failed[0])}"
            )
            yield Finding(Check.PUBLISHED_PORT, text, f"swarm svc ps {typed(port.service)}")
    for entry, found in closed.items():
        text = f"clients get no answer from published ports through this node: {listed([*map(str, sorted(found))])}"
        remedy = "iptables -L -nv; nft list ruleset; swarm status"
        yield Finding(
            Check.PUBLISHED_PORT,
            f"{text} ({shortened(next(iter(found.values())))})",
            remedy,
            names[entry],
            names[entry],
        )


def _shut_everywhere(port: PublishedPort, failed: Sequence[str]) -> Finding:
    service, text = typed(port.service), f"port {port.published} of {port.service}"
    if any(REFUSED in why for why in failed):
        text += f" is refused on all nodes: its program does not listen on port {port.target}"
        return Finding(Check.PUBLISHED_PORT, text, f"swarm svc logs {service} --tail 20; swarm svc inspect {service}")
    text += " gives no answer on any node; a firewall may be meant to close it to the nodes"
    return Finding(Check.PUBLISHED_PORT, text, f"swarm svc why {service}; iptables -L -nv", is_suggestion=True)
