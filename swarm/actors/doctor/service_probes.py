"""Has the nodes use the services as their clients do: published ports, names, and images."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress

import trio
from attrs import frozen

from swarm.actors.context import ManagerContext
from swarm.actors.doctor.examiner import ask_all
from swarm.actors.doctor.node_requests import NODES_AT_ONCE, ask
from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.ids import Instant, NodeId
from swarm.model.image import registry_of
from swarm.model.objects import Service, Task
from swarm.model.published_ports import mesh_ports
from swarm.model.specs import ContainerSpec
from swarm.model.states import Protocol, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.doctor.facts import Answer, Door, Finding, NameOnNetwork, ServiceFacts
from swarm.plan.doctor.node_findings import Examined
from swarm.plan.doctor.service_findings import (
    DOORS_MAX,
    NAMES_MAX,
    Entry,
    PublishedPort,
    RefusedTask,
    Tried,
    chosen,
    doors,
    refusal_findings,
    refused_tasks,
    service_findings,
    transfer_doors,
)
from swarm.plan.networks.directory import address_of
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.doctor import RelayServices, TryServices

SLICE = 200
"""Services that are looked at between two pauses."""
IMAGES_MAX = 5
SETTLED_S = 3.0
"""How long a task has run when its service counts. All nodes know its place by then."""


@frozen
class Running:
    """What can be used of the services that have running tasks."""

    ports: dict[int, PublishedPort]
    names: dict[int, list[str]]
    """By network number."""
    images: list[str]
    refused: defaultdict[NodeId, list[RefusedTask]]


@frozen
class Used:
    """What was tried, and the problems."""

    findings: Sequence[Finding]
    ports: int
    names: int


async def used_services(
    manager: ManagerContext, view: StoreView, examined: Sequence[Examined], seed: str, *, images: bool
) -> Used:
    """Have the nodes that answered use the services. A service that goes in the meantime is no problem of a node."""
    running = await _running(view, manager.clock.now())
    answered = [one for one in examined if isinstance(one.answer, Answer)]
    everyone = [Entry(one.node.id, host) for one in answered if (host := address_of(one.node))]
    with_mesh = {one.node.id for one in answered if MESH_PLUGIN in one.node.description.plugins}
    ports = [int(port) for port in chosen([*map(str, running.ports)], seed, DOORS_MAX)]
    to_try = doors([entry for entry in everyone if entry.node_id in with_mesh], ports, everyone)
    transfers = transfer_doors(everyone, {one.node.id: one.node.description.images_port for one in answered})
    found: dict[NodeId, Tried] = {}

    async def use(one: Examined) -> None:
        networks = one.answer.facts.machine.networks if isinstance(one.answer, Answer) else ()
        known = [NameOnNetwork(number, name) for number in networks for name in running.names.get(number, ())]
        by_text = {f"{each.network} {each.name}": each for each in known}
        names = tuple([by_text[text] for text in chosen([*by_text], seed, NAMES_MAX)])
        pulled = tuple(running.images) if images and "docker" in one.node.description.executors else ()
        published, others = to_try.get(one.node.id, ()), transfers.get(one.node.id, ())
        request = TryServices((*published, *others), names, pulled)
        if request != TryServices():
            with suppress(SwarmError):  # an older version, or it has just gone, which the next examination tells
                facts: ServiceFacts = await ask(manager, one.node, request, RelayServices(one.node.id, request))
                found[one.node.id] = Tried(published, names, pulled, facts, others)

    await ask_all(answered, use, NODES_AT_ONCE)
    findings = [
        *refusal_findings(examined, running.refused),
        *service_findings(examined, found, list(running.ports.values())),
    ]
    tried: Iterable[Door] = (door for each in found.values() for door in each.doors)
    return Used(findings, len({door.port for door in tried}), sum(len(each.names) for each in found.values()))


async def _running(view: StoreView, now: Instant) -> Running:
    """Looks at all services, with pauses in which they may change."""
    found = Running({}, {}, [], defaultdict(list))
    registries: set[str] = set()
    for count, service in enumerate(list(view.services()), 1):
        tasks = view.tasks_of_service(service.id)
        for node, refused in refused_tasks(tasks, service.spec.name, now).items():
            found.refused[node].append(refused)
        if any(_is_settled(task, now) for task in tasks):
            _add(view, service, found, registries)
        if count % SLICE == 0:
            await trio.lowlevel.checkpoint()
    return found


def _is_settled(task: Task, now: Instant) -> bool:
    status = task.status
    return task.is_live and status.state is TaskState.RUNNING and now - status.running_at > SETTLED_S


def _add(view: StoreView, service: Service, found: Running, registries: set[str]) -> None:
    spec = service.spec
    for port in mesh_ports(spec):
        if port.protocol is Protocol.TCP and port.published:
            found.ports[port.published] = PublishedPort(spec.name, port.published, port.target)
    for use in spec.task.networks:
        network = view.networks.named(use.name)
        if network is not None:
            found.names.setdefault(network.number, []).append(spec.name)
    runtime = spec.task.runtime
    if isinstance(runtime, ContainerSpec) and len(found.images) < IMAGES_MAX:
        registry = registry_of(runtime.image)
        if registry not in registries:
            registries.add(registry)
            found.images.append(runtime.image)
