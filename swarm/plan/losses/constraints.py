"""Warns when placement constraints keep a service off the node where its bind mount holds a database. Pure.

A host path is another directory on each node. A service waits for its own database (`plan/volumes/ties.py`), but not
for another service's, because a primary and its standby often use the same path. So a service that is renamed and
constrained to another node starts empty.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from posixpath import normpath

from attrs import evolve

from swarm.model.labels import STACK_LABEL
from swarm.model.placement.constraints import satisfies_constraints
from swarm.model.reports.losses import DataLoss, LossKind
from swarm.model.specs import ServiceSpec
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import FIRST_SLOT, count_concurrent_tasks
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.programs import is_same_server
from swarm.model.volumes.server_directories import describe_server
from swarm.plan.losses.locations import Location, LocationKind, list_records, locate_record, map_locations
from swarm.plan.volumes.departed import locate_departed_data
from swarm.plan.volumes.exclusive import DatabaseRole, find_database_role, list_slot_paths, parse_service_program


def find_excluded_databases(
    view: StoreView, specs: Sequence[ServiceSpec], obsolete_names: Collection[str], old_names: Mapping[str, str]
) -> Iterator[DataLoss]:
    """Yield a loss for each bind-mounted database whose node a new or changed service's constraints exclude.

    If a server in the same stack still uses the database, the service is assumed to be a standby and nothing is
    reported. If a server in another stack does, the loss is reported but needs no confirmation. If no server does, and
    the service replaces the database's server, the change is refused. `old_names` has the former names of renamed
    services.
    """
    changed = {*obsolete_names, *(spec.name for spec in specs)}
    for spec in specs:
        stored, excluded = view.get_service_by_name(spec.name), _group_excluded_records(view, spec)
        known = _group_excluded_records(view, stored.spec) if stored and excluded else {}
        for records in (records for location, records in excluded.items() if location not in known):
            writers = {it.service_name for it in records if not it.is_read_only}
            others = filter(None, map(view.get_service_by_name, writers - changed))
            stacks = {
                other.labels.get(STACK_LABEL)
                for other in (*specs, *(service.spec for service in others))
                if any(_keeps_using(view, other, it) and _is_primary(view, other, it, spec, writers) for it in records)
            }
            if spec.labels.get(STACK_LABEL) not in stacks:
                loss = _describe_loss(view, spec.name, max(records, key=lambda it: it.recency), is_served=bool(stacks))
                is_successor = any(_replaces_server(view, spec, it, old_names.get(spec.name, "")) for it in records)
                yield evolve(loss, is_refused=is_successor and not stacks)


def _replaces_server(view: StoreView, spec: ServiceSpec, record: DataMount, old_name: str) -> bool:
    if record.service_name == old_name and record.databases:
        return True
    is_gone = record.service_name == old_name or view.get_service_by_name(record.service_name) is None
    server = describe_server(spec) if is_gone and record.stack == spec.labels.get(STACK_LABEL, "") else None
    return server is not None and server.content is record.content


def _group_excluded_records(view: StoreView, spec: ServiceSpec) -> dict[Location, list[DataMount]]:
    """Return the service's bind mounts that hold a database only on excluded nodes, each with its mount records."""
    locations = map_locations(view, spec, FIRST_SLOT) if spec.task.placement.constraints else {}
    groups = {
        location: [it for it in list_records(view, location) if it.is_database and it.target == target]
        for target, location in locations.items()
        if location.kind is LocationKind.HOST_PATH and location.is_written and not location.name
    }
    return {
        key: group for key, group in groups.items() if group and not any(_can_reach(view, spec, it) for it in group)
    }


def _can_reach(view: StoreView, spec: ServiceSpec, record: DataMount) -> bool:
    """Return True if the service may run where the database is, or would wait for it."""
    if record.is_shared or record.service_name == spec.name:
        return True
    if record.departed_host:
        return locate_departed_data(view, record, spec) is not None
    node = view.node(record.node_id)
    return node is not None and satisfies_constraints(node, spec.task.placement.constraints)


def _keeps_using(view: StoreView, spec: ServiceSpec, record: DataMount) -> bool:
    location = map_locations(view, spec, FIRST_SLOT).get(record.target)
    is_mounted = location is not None and location.is_written and location == locate_record(record)
    return is_mounted and count_concurrent_tasks(spec) > 0 and _can_reach(view, spec, record)


def _is_primary(view: StoreView, spec: ServiceSpec, record: DataMount, standby: ServiceSpec, writers: set[str]) -> bool:
    """Return True if the service serves the record's database. `writers` are the services that have written to it."""
    paths = list_slot_paths(view, spec, FIRST_SLOT, record.node_id)
    roles = {find_database_role(view, spec, it) for it in paths if normpath(it.path.mount.target) == record.target}
    if roles & {DatabaseRole.SERVER, DatabaseRole.BYSTANDER}:
        return DatabaseRole.SERVER in roles
    # The role has not been observed, for example because the primary is deployed together with its standby.
    program = parse_service_program(spec)
    is_likely = program.server is not None or program.is_image_default or writers == {spec.name}
    return is_likely or is_same_server(program, parse_service_program(standby))


def _describe_loss(view: StoreView, name: str, record: DataMount, *, is_served: bool) -> DataLoss:
    node = record.departed_host or format_node_name(view, record.node_id)
    text = (
        f"service {name} would start without the data at {record.target}: {locate_record(record)} on {node} has "
        f"{record.content.description}, but the constraints exclude that node"
    )
    remedy = "" if is_served else f"; to keep using the data, allow {node}, or copy the data first"
    return DataLoss(LossKind.LEFT_BEHIND, name, text + remedy, needs_confirmation=not is_served)
