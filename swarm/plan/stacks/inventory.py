"""Describes the part of the cluster that a deploy compares its declaration with. Pure.

The leader reads these existing objects from the store. For a cluster that cannot store releases yet, the command uses
list requests instead, so that both compute the same steps.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence

from attrs import field

from swarm.classes import frozen
from swarm.model.cluster_files import list_used_files
from swarm.model.ids import Instant
from swarm.model.labels import SHIPPED_LABEL, STACK_LABEL
from swarm.model.objects import ClusterFile, Network, Service, make_name_key
from swarm.model.reports.views import FileView, VolumeView
from swarm.model.specs import Mount
from swarm.model.specs.services import is_job
from swarm.model.stacks import StackDeclaration, StackFile
from swarm.model.states import ACTIVE_UPDATE_STATES, FileKind
from swarm.model.store.route_checks import get_ingress_settings, get_proxy_ports
from swarm.model.store.view import StoreView
from swarm.model.users import User, owns_name
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.mounts import find_owned_volumes
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.requests.in_use import find_current_consumers
from swarm.plan.requests.volumes import list_volume_views
from swarm.plan.slices import Slices
from swarm.plan.stacks.handovers import Handover, find_overdue_handovers
from swarm.plan.stacks.jobs import needs_retry
from swarm.plan.stacks.specs import get_file_key
from swarm.plan.volumes.imported import find_former_mounts


@frozen
class Inventory:
    """The stored objects that belong to a stack or that its declaration names. It may hold other objects too."""

    services: tuple[Service, ...] = ()
    networks: tuple[Network, ...] = ()
    files: tuple[ClusterFile | FileView, ...] = field(default=(), repr=False)
    """The latest version of each secret and config."""
    volumes: tuple[VolumeView, ...] = ()
    changed_files: frozenset[str] = frozenset()
    """The name keys of the declared secrets and configs that differ from their latest version."""
    stale: Mapping[str, frozenset[str]] = field(factory=dict)
    """For each service name, the name keys of the declared secrets and configs whose content its tasks do not have."""
    failed_jobs: frozenset[str] = frozenset()
    """The names of the jobs whose last run a deploy retries."""
    unfinished: frozenset[str] = frozenset()
    """The names of the services that lack tasks or are being updated, and of the jobs that have not completed."""
    proxy_ports: tuple[int, ...] = ()
    """The HTTP and HTTPS ports of the ingress proxies, which no service may use while the cluster has routes."""
    overdue_handovers: tuple[Handover, ...] = ()
    """The pairs of services that run a server on the same data directory, where only one is still in the Compose file."""
    imported_mounts: Mapping[str, tuple[Mount, ...]] = field(factory=dict)
    """For each declared service that does not exist, the mounts that an import added to a removed service of the same name."""
    given_up_databases: frozenset[str] = frozenset()
    """The names of the services whose tasks fail their database check, if the release's author allows any data (`--yes`)."""
    stack_names: frozenset[str] = frozenset()
    """The names of the stacks that have services, if `volumes` are listed."""
    past_mounts: Mapping[str, Sequence[DataMount]] = field(factory=dict)
    """For each unused volume's name, the mounts that the nodes have recorded."""


def read_inventory(
    view: StoreView, declaration: StackDeclaration, user: User | None, now: Instant
) -> Slices[Inventory]:
    """Read the existing objects from the store. Secrets that `user` does not own are left out, as if they did not exist, so
    that a plan reveals nothing about them.
    """
    members = view.stacks.list_services(declaration.name)
    named = filter(None, [view.get_service_by_name(spec.name) for spec in declaration.services])
    network_names = [network.name for network in declaration.networks]
    network_names += [need.name for need in declaration.needs if need.kind == "network"]
    file_names = [(file.kind, file.name) for file in declaration.files]
    file_names += [(kind, need.name) for need in declaration.needs for kind in FileKind if kind.value == need.kind]
    files = {
        make_name_key(kind, name): latest
        for kind, name in file_names
        if (kind is FileKind.CONFIG or user is None or owns_name(user, name))
        and (latest := view.files.get_latest(kind, name))
    }
    declared = {spec.name for spec in declaration.services}
    changed_files: set[str] = set()
    stale: dict[str, frozenset[str]] = {}
    for file in declaration.files:
        key = make_name_key(file.kind, file.name)
        if key in files:
            if not has_same_content(file, files[key]) or file.labels != files[key].labels:
                changed_files.add(key)
            for name in _find_stale_consumers(view, file, declared):
                stale[name] = stale.get(name, frozenset()) | {key}
    unfinished: set[str] = set()
    for service in members:
        progress = yield from compute_service_progress(view, service.id, now, accepts_majority=True)
        has_majority = progress.converged and service.spec.members is not None
        if (progress.running < progress.desired and not has_majority) or is_updating(service):
            unfinished.add(service.spec.name)
        yield
    undeclared = {service.spec.name for service in members} - declared
    overdue: list[Handover] = []
    for spec in declaration.services if undeclared else ():
        overdue += [it for it in find_overdue_handovers(view, spec) if it.old_writer in undeclared]
        yield
    missing = [spec for spec in declaration.services if view.get_service_by_name(spec.name) is None]
    volumes = list_volume_views(view) if has_volumes(declaration) else ()
    unused = [it.volume.name for it in volumes if not it.services]
    return Inventory(
        tuple({service.id: service for service in (*members, *named)}.values()),
        tuple(filter(None, map(view.networks.get_by_name, network_names))),
        tuple(files.values()),
        volumes,
        frozenset(changed_files),
        stale,
        frozenset([service.spec.name for service in members if needs_retry(view, service)]),
        frozenset(unfinished),
        get_proxy_ports(get_ingress_settings(view)),
        tuple(overdue),
        find_former_mounts(view, declaration.name, missing),
        stack_names=list_stack_names(view.services() if has_volumes(declaration) else ()),
        past_mounts={name: tuple(view.data_mounts.list_for_source(name)) for name in unused},
    )


def list_stack_names(services: Iterable[Service]) -> frozenset[str]:
    """Return the names of the stacks that these services belong to."""
    return frozenset(filter(None, (service.spec.labels.get(STACK_LABEL) for service in services)))


def _find_stale_consumers(view: StoreView, file: StackFile, declared: Container[str]) -> list[str]:
    """Return the names of the services whose version of the file differs in content, and that should get the new one.

    Shipped content goes to exactly the `declared` services. Other content goes to every service that is not a job.
    """
    key = make_name_key(file.kind, file.name)
    services = find_current_consumers(
        view,
        view.files.find_name_consumers(file.kind, file.name),
        lambda spec: any(
            get_file_key(use) == key and not has_same_content(file, view.files.resolve_reference(use))
            for use in list_used_files(spec)
        ),
    )
    if SHIPPED_LABEL in file.labels:
        return [service.spec.name for service in services if service.spec.name in declared]
    return [service.spec.name for service in services if not is_job(service.spec)]


def has_same_content(file: StackFile | ClusterFile, other: ClusterFile | None) -> bool:
    """Return True if tasks would receive the same content from both."""
    return other is not None and (file.data, file.template, file.driver) == (other.data, other.template, other.driver)


def is_updating(service: Service) -> bool:
    """Return True if a rolling update or rollback of the service is in progress."""
    return service.update_status is not None and service.update_status.state in ACTIVE_UPDATE_STATES


def has_volumes(declaration: StackDeclaration) -> bool:
    """Return True if the declaration must be compared with the cluster's volumes."""
    return bool(declaration.copies or declaration.volumes or declaration.backups or list_stack_volumes(declaration))


def list_stack_volumes(declaration: StackDeclaration) -> list[str]:
    """Return the names of the local volumes that are named after the stack."""
    names = {name for spec in declaration.services for name in find_owned_volumes(spec)}
    return sorted(name for name in names if name.startswith(f"{declaration.name}_"))


def find_obsolete_services(declaration: StackDeclaration, inventory: Inventory) -> list[Service]:
    """Return the stack's services that the declaration no longer lists."""
    declared = {*(spec.name for spec in declaration.services), *declaration.left_out}
    return [
        service
        for service in inventory.services
        if service.spec.labels.get(STACK_LABEL) == declaration.name and service.spec.name not in declared
    ]
