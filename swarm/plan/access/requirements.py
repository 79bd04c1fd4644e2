"""Applies the allow-list to a service in its cluster, and to one user."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from ipaddress import IPv4Network, ip_address

from attrs import evolve

from swarm.model.access.field_rules import Surroundings
from swarm.model.access.privileges import Requirement, subtract_granted
from swarm.model.access.table import SIDECAR_OPTION, SPECS
from swarm.model.addresses.subnets import POOLS, ROOMY_PREFIX
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import Access, Person, owns
from swarm.plan.images.access import find_image_refusal


def describe_surroundings(view: StoreView, person: Person, service: ServiceSpec | None = None) -> Surroundings:
    """Return the facts that the allow-list needs about the cluster, as this user sees it."""
    cluster_ports = _find_cluster_ports(view) if service is not None and service.ports else set()

    def is_attachable(name: str) -> bool:
        network = view.networks.named(name)
        return network is not None and network.is_attachable

    @cache
    def is_foreign_service(id: ServiceId) -> bool:
        found = view.service(id)
        return found is not None and not owns(person, found.spec.name)

    def is_port_taken(port: Port) -> bool:
        # A port of the routing mesh has only one service anyway. With mode=host, a second service would keep the
        # first one's tasks off its nodes, and receive their clients there.
        ids = view.published.users((port.protocol.value, port.published))
        return port.published in cluster_ports or any(map(is_foreign_service, ids))

    return Surroundings(service, is_attachable, is_port_taken, lambda subnet: _is_pool_subnet(view, subnet))


def _find_cluster_ports(view: StoreView) -> set[int]:
    """Return the ports that this cluster uses in place of the default ones."""
    found = {network.port for network in view.networks.all()}
    found.add(0 if view.cluster is None else view.cluster.settings.data_path_port)
    found |= {
        int(node.manager.address.rpartition(":")[2]) for node in view.nodes() if node.manager and node.manager.address
    }
    return found


def _is_pool_subnet(view: StoreView, text: str) -> bool:
    """Return whether a subnet is in the address pools, no larger than automatic ones, and away from the nodes' own."""
    try:
        subnet = IPv4Network(text)
    except ValueError:
        return False
    chosen = () if view.cluster is None else view.cluster.settings.address_pools
    if subnet.prefixlen < ROOMY_PREFIX or not any(subnet.subnet_of(IPv4Network(pool)) for pool in chosen or POOLS):
        return False
    # Nobody has confirmed that the default pools are unused, so a node's own network may be in them.
    surrounding = subnet.supernet(new_prefix=ROOMY_PREFIX)
    return bool(chosen) or not any(_is_in(node.status.address, surrounding) for node in view.nodes())


def _is_in(address: str, subnet: IPv4Network) -> bool:
    try:
        return ip_address(address) in subnet
    except ValueError:  # the node has not connected yet
        return False


def find_requirements(view: StoreView, person: Person, spec: ServiceSpec) -> list[Requirement]:
    """Return what a service needs beyond the objects of this user's stacks, whether or not the user has privileges."""
    found = SPECS.find_requirements(spec, describe_surroundings(view, person, spec))
    return [*drop_owned(person, found), *_inherit_privileges(view, spec)]


def drop_owned(person: Person, requirements: Iterable[Requirement]) -> list[Requirement]:
    """Return the requirements except those that the user meets by owning the name."""
    return [one for one in requirements if one.privilege is not None or not owns(person, one.name)]


def drop_permitted(person: Person, requirements: Iterable[Requirement]) -> list[Requirement]:
    """Return the requirements that the user meets neither by ownership nor by having host privileges."""
    if person.access is Access.ADMIN:
        return []
    return [one for one in drop_owned(person, requirements) if one.privilege is None or not person.has_power]


def _inherit_privileges(view: StoreView, spec: ServiceSpec) -> Iterator[Requirement]:
    """Return the root-equivalent privileges of the services whose network namespace a sidecar shares.

    The sidecar joins whichever task runs in its slot, so older revisions count while they have tasks.
    """
    seen, pending = {spec.name.casefold()}, [spec]
    while pending:
        name = get_sidecar_target(pending.pop()).casefold()
        service = view.service_named(name) if name and name not in seen else None
        if service is None:
            continue
        seen.add(name)
        for target in list_running_specs(view, service):
            pending.append(target)
            for one in SPECS.find_requirements(target.task, Surroundings(target)):
                if one.is_root_equivalent:
                    yield evolve(one, option=SIDECAR_OPTION, text=f"the network of {target.name}, which has {one.text}")


def get_sidecar_target(spec: ServiceSpec) -> str:
    """Return the name of the service whose network namespace the tasks share, or an empty string."""
    return spec.task.runtime.isolation.companion if isinstance(spec.task.runtime, ContainerSpec) else ""


def list_running_specs(view: StoreView, service: Service) -> list[ServiceSpec]:
    """Return the service's current spec, followed by the spec of each revision that has unfinished tasks."""
    running = {task.revision: task for task in view.tasks_of_service(service.id) if not task.status.state.is_terminal}
    return [service.spec, *filter(None, map(view.spec_of, running.values()))]


def find_new_requirements(
    view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None
) -> list[Requirement]:
    """Return what `spec` needs that the user may not have, and that `former` did not have already."""
    required = drop_permitted(person, find_requirements(view, person, spec))
    return subtract_granted(required, find_requirements(view, person, former) if former and required else ())


def find_revoked_option(view: StoreView, current: ServiceSpec, earlier: ServiceSpec) -> str:
    """Return an option that rolling back to `earlier` would restore against an admin's removal, or an empty string.

    A deployer can make any update of their service fail, so an automatic rollback needs the same check as a manual one.
    """
    for person in () if view.cluster is None else view.cluster.people:
        if person.access is Access.DEPLOYER and owns(person, current.name):
            for requirement in find_new_requirements(view, person, earlier, current):
                return requirement.option
            if describe_image_refusal(view, person, earlier, current):
                return "--image"
    return ""


def describe_image_refusal(view: StoreView, person: Person, spec: ServiceSpec, former: ServiceSpec | None) -> str:
    """Return why the user may not change to the image of `spec`, or an empty string."""
    may_keep = person.has_power or (former is not None and has_same_image(spec, former))
    return "" if may_keep else find_image_refusal(view, spec, person.stacks)


def has_same_image(spec: ServiceSpec, former: ServiceSpec) -> bool:
    """Return whether both specs run a container from the same image reference."""
    new, old = spec.task.runtime, former.task.runtime
    return isinstance(new, ContainerSpec) and isinstance(old, ContainerSpec) and new.image == old.image
