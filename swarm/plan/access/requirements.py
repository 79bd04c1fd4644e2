"""Applies the spec allow-list to a service, taking the cluster's state and the user's permissions into account."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from ipaddress import IPv4Network, ip_address
from itertools import takewhile

from attrs import evolve

from swarm.model.access.field_rules import AccessContext
from swarm.model.access.privileges import Requirement, subtract_granted
from swarm.model.access.table import SIDECAR_OPTION, SPEC_ALLOW_LIST
from swarm.model.addresses.subnets import DEFAULT_ADDRESS_POOLS, LARGE_SUBNET_PREFIX_LENGTH
from swarm.model.hidden import get_registry_auth
from swarm.model.ids import ServiceId, is_id
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, Port, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, owns_name, owns_stack
from swarm.plan.images.access import find_image_refusal
from swarm.plan.nodes.manager_addresses import list_manager_ports
from swarm.plan.ownership import list_owned_stacks, resolve_user


def build_access_context(view: StoreView, user: User, service: ServiceSpec | None = None) -> AccessContext:
    """Return the cluster state that the spec allow-list needs in order to evaluate this user's request."""
    cluster_ports = _find_cluster_ports(view) if service is not None and service.ports else set()

    def is_attachable(name: str) -> bool:
        network = view.networks.get_by_name(name)
        return network is not None and network.is_attachable

    @cache
    def is_foreign_service(id: ServiceId) -> bool:
        target = view.service(id)
        return target is not None and not owns_name(user, target.spec.name)

    def is_port_taken(port: Port) -> bool:
        # A routing mesh port can belong to only one service anyway. With mode=host, a second service could keep the
        # first one's tasks off its nodes and receive their traffic there.
        ids = view.published.get_host_port_consumers((port.protocol.value, port.published))
        return port.published in cluster_ports or any(map(is_foreign_service, ids))

    return AccessContext(service, is_attachable, is_port_taken, lambda subnet: _is_pool_subnet(view, subnet))


def _find_cluster_ports(view: StoreView) -> set[int]:
    """Return the custom port numbers that this cluster uses instead of its default ports."""
    ports = {network.port for network in view.networks.all()}
    ports.add(0 if view.cluster is None else view.cluster.settings.data_path_port)
    return ports | list_manager_ports(view)


def _is_pool_subnet(view: StoreView, subnet_text: str) -> bool:
    """Return True if the cluster could have allocated this subnet itself. The subnet must lie within the address pools,
    be no larger than an automatically allocated subnet, and not overlap the nodes' own networks.
    """
    try:
        subnet = IPv4Network(subnet_text)
    except ValueError:
        return False
    chosen = () if view.cluster is None else view.cluster.settings.address_pools
    if subnet.prefixlen < LARGE_SUBNET_PREFIX_LENGTH or not any(
        subnet.subnet_of(IPv4Network(pool)) for pool in chosen or DEFAULT_ADDRESS_POOLS
    ):
        return False
    # Nobody has confirmed that the default pools are unused, so a node's own network may be in them.
    surrounding = subnet.supernet(new_prefix=LARGE_SUBNET_PREFIX_LENGTH)
    return bool(chosen) or not any(_is_in_subnet(node.status.address, surrounding) for node in view.nodes())


def _is_in_subnet(address: str, subnet: IPv4Network) -> bool:
    try:
        return ip_address(address) in subnet
    except ValueError:  # the node has not connected yet
        return False


def find_requirements(view: StoreView, user: User, spec: ServiceSpec) -> list[Requirement]:
    """Return the privileges that a service requires and the objects of other stacks that it uses.

    Privileges are included even if the user has them. Objects in the user's own stacks are omitted.
    """
    requirements = SPEC_ALLOW_LIST.find_requirements(spec, build_access_context(view, user, spec))
    return [*drop_owned_requirements(user, requirements), *_iter_inherited_privileges(view, spec)]


def drop_owned_requirements(user: User, requirements: Iterable[Requirement]) -> list[Requirement]:
    """Return `requirements` without the ownership requirements for objects that the user owns."""
    return [
        requirement
        for requirement in requirements
        if requirement.privilege is not None
        or not (owns_stack if requirement.is_stack else owns_name)(user, requirement.name)
    ]


def drop_permitted_requirements(user: User, requirements: Iterable[Requirement]) -> list[Requirement]:
    """Return the requirements that the user does not meet. A user meets a requirement by owning the object or by having
    host privileges.
    """
    if user.access is UserRole.ADMIN:
        return []
    return [
        requirement
        for requirement in drop_owned_requirements(user, requirements)
        if requirement.privilege is None or not user.has_power
    ]


def _iter_inherited_privileges(view: StoreView, spec: ServiceSpec) -> Iterator[Requirement]:
    """Yield the root-equivalent privileges of the services whose network namespace a sidecar shares.

    The sidecar joins whichever task runs in its slot, so older revisions count while they have tasks.
    """
    seen, pending = {spec.name.casefold()}, [spec]
    while pending:
        name = get_sidecar_target(pending.pop()).casefold()
        service = view.get_service_by_name(name) if name and name not in seen else None
        if service is None:
            continue
        seen.add(name)
        for target in list_running_specs(view, service):
            pending.append(target)
            for requirement in SPEC_ALLOW_LIST.find_requirements(target.task, AccessContext(target)):
                if requirement.is_root_equivalent:
                    yield evolve(
                        requirement,
                        option=SIDECAR_OPTION,
                        text=f"the network of service {target.name}, which has {requirement.text}",
                    )


def get_sidecar_target(spec: ServiceSpec) -> str:
    """Return the name of the service whose network namespace the tasks share, or an empty string."""
    return spec.task.runtime.isolation.sidecar_target if isinstance(spec.task.runtime, ContainerSpec) else ""


def list_running_specs(view: StoreView, service: Service) -> list[ServiceSpec]:
    """Return the service's current spec, followed by the spec of each revision that has unfinished tasks."""
    running = {task.revision: task for task in view.tasks_of_service(service.id) if not task.status.state.is_terminal}
    unfinished = (task for task in view.one_off_tasks_of(service.id) if not task.status.state.is_terminal)
    one_offs = (view.revision(service.id, task.revision) for task in unfinished)
    return [
        service.spec,
        *filter(None, map(view.spec_of, running.values())),
        *(revision.spec for revision in one_offs if revision is not None),
    ]


def find_new_requirements(
    view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None
) -> list[Requirement]:
    """Return the requirements that `spec` adds compared with `old_spec`, omitting those that the user meets."""
    required = drop_permitted_requirements(user, find_requirements(view, user, spec))
    return subtract_granted(required, find_requirements(view, user, old_spec) if old_spec and required else ())


def find_revoked_option(view: StoreView, current: ServiceSpec, earlier: ServiceSpec) -> str:
    """Return an option that an admin has removed but that a rollback to `earlier` would restore. Return an empty string
    if there is none.

    A deployer can make any update of their service fail, so an automatic rollback needs the same check as a manual one.
    """
    for stored in () if view.cluster is None else view.cluster.people:
        user = resolve_user(view, stored)
        if user.access is UserRole.DEPLOYER and owns_name(user, current.name):
            for requirement in find_new_requirements(view, user, earlier, current):
                return requirement.option
            if describe_image_refusal(view, user, earlier, current):
                return "--image"
            if is_registry_login_revoked(view, current.name, earlier):
                return "--with-registry-auth"
    return ""


def is_registry_login_revoked(view: StoreView, name: str, earlier: ServiceSpec) -> bool:
    """Return True if an admin has written the service without any registry login since it last had that of `earlier`.

    The allow-list cannot tell, since deployers may supply logins of their own. A deployer's update also drops the login
    when it changes the registry, and such an update must remain reversible.
    """
    service, login = view.get_service_by_name(name), get_registry_auth(earlier)
    if service is None or not login:
        return False
    newest_first = reversed(list(view.revisions_of(service.id)))
    later = takewhile(lambda revision: get_registry_auth(revision.spec) != login, newest_first)
    return any(not get_registry_auth(revision.spec) and _is_admin_author(view, revision.author) for revision in later)


def _is_admin_author(view: StoreView, author: str) -> bool:
    """Return True if a revision's author is neither a deployer nor a planner. An operator on a node is an admin."""
    users = () if view.cluster is None else view.cluster.people
    if any(user.access is UserRole.DEPLOYER and author == f"{USER_PREFIX}{user.name}" for user in users):
        return False
    return USER_PREFIX in author or is_id(author)


def describe_image_refusal(view: StoreView, user: User, spec: ServiceSpec, old_spec: ServiceSpec | None) -> str:
    """Return the reason why the user may not switch to the image of `spec`, or "" if they may."""
    may_keep = user.has_power or (old_spec is not None and has_same_image(spec, old_spec))
    return "" if may_keep else find_image_refusal(view, spec, list_owned_stacks(view, user))


def has_same_image(spec: ServiceSpec, old_spec: ServiceSpec) -> bool:
    """Return True if both specs run a container from the same image reference."""
    new, old = spec.task.runtime, old_spec.task.runtime
    return isinstance(new, ContainerSpec) and isinstance(old, ContainerSpec) and new.image == old.image
