"""Finds the conflicts between a declaration and existing objects, and the surprises that deserve a warning. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from posixpath import normpath
from typing import NamedTuple

from swarm.model.ingress.suggestions import list_proxy_ports, suggest_route
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import make_network_key
from swarm.model.stacks import StackDeclaration
from swarm.model.volumes.inventory import DataMount
from swarm.plan.losses.locations import get_mounts
from swarm.plan.stacks.inventory import Inventory, find_obsolete_services, list_stack_volumes
from swarm.plan.stacks.jobs import find_awaited_names


class Conflict(NamedTuple):
    """An object that cannot be deployed as declared, and the error message."""

    kind: str
    name: str
    text: str


def find_conflicts(declaration: StackDeclaration, inventory: Inventory) -> list[Conflict]:
    """Return the missing external objects, the names that are taken, and the changes to immutable settings."""
    return [
        *_find_missing_externals(declaration, inventory),
        *find_name_conflicts(declaration, inventory),
        *_find_network_changes(declaration, inventory),
        *_find_service_changes(declaration, inventory),
    ]


def _map_owners(existing: Inventory) -> dict[tuple[str, str], str | None]:
    """Return the stack of each object, keyed by kind and case-folded name."""
    labels = {("service", service.spec.name.casefold()): service.spec.labels for service in existing.services}
    labels |= {("network", network.id): network.labels for network in existing.networks}
    labels |= {(file.kind.value, file.name.casefold()): file.labels for file in existing.files}
    return {key: object_labels.get(STACK_LABEL) for key, object_labels in labels.items()}


def _find_missing_externals(declaration: StackDeclaration, existing: Inventory) -> Iterator[Conflict]:
    owners = _map_owners(existing)
    for need in declaration.needs:
        if (need.kind, need.name.casefold()) not in owners:
            command = f"swarm {need.kind} create {need.name}{'' if need.kind == 'network' else ' FILE'}"
            yield Conflict(
                need.kind, need.name, f"{need.where}: {need.kind} {need.name} does not exist: run `{command}`"
            )


def find_name_conflicts(declaration: StackDeclaration, inventory: Inventory) -> Iterator[Conflict]:
    """Yield a conflict for each name that is already used by an object outside the stack."""
    owners = _map_owners(inventory)
    for kind, name in [
        *(("service", spec.name) for spec in declaration.services),
        *(("network", network.name) for network in declaration.networks),
        *((file.kind.value, file.name) for file in declaration.files),
    ]:
        if owners.get((kind, name.casefold()), declaration.name) != declaration.name:
            remedy = (
                "remove that service, or give the stack another name"
                if kind == "service"
                else f"set `external: true` to use the existing {kind}"
            )
            yield Conflict(kind, name, f"there is a {kind} {name} that does not belong to this stack: {remedy}")


def _find_network_changes(declaration: StackDeclaration, existing: Inventory) -> Iterator[Conflict]:
    networks = {network.id: network for network in existing.networks}
    for network in declaration.networks:
        stored = networks.get(make_network_key(network.name))
        if stored is None:
            continue
        subnets = [(stored.subnet, network.subnet)]
        texts = []
        if network.has_ipv6 == bool(stored.subnet_ipv6):
            subnets.append((stored.subnet_ipv6, network.subnet_ipv6))
        else:
            has = "has" if stored.subnet_ipv6 else "has no"
            texts.append(f"already exists and {has} IPv6 addresses; this setting cannot be changed: use another name")
        texts += [
            f"has subnet {old} and cannot change to {new}: give the network another name"
            for old, new in subnets
            if new and new != old
        ]
        fixed = (stored.is_internal, stored.mtu, stored.is_encrypted)
        if (network.is_internal, network.mtu, network.is_encrypted) != fixed:
            texts.append(
                "already exists with a different MTU, internal or encrypted setting; these settings cannot be "
                "changed: use another name"
            )
        yield from (Conflict("network", network.name, f"network {network.name} {text}") for text in texts)


def _find_service_changes(declaration: StackDeclaration, existing: Inventory) -> Iterator[Conflict]:
    """Yield a conflict for each service whose name or mode would change.

    A service that is implicitly a job, because it has a schedule or another service waits for it to complete, is
    recreated instead. This is harmless because a job's tasks are short-lived anyway.
    """
    stored_specs = {
        service.spec.name.casefold(): service.spec
        for service in existing.services
        if service.spec.labels.get(STACK_LABEL) == declaration.name
    }
    awaited = find_awaited_names(declaration.services)
    for spec in declaration.services:
        stored = stored_specs.get(spec.name.casefold(), spec)
        remedy = f"run `swarm svc rm {stored.name}`, then deploy again"
        if stored.name != spec.name:
            text = f"service {stored.name} cannot be renamed to {spec.name}: keep the old name, or {remedy}"
            yield Conflict("service", spec.name, text)
        elif type(stored.mode) is not type(spec.mode) and spec.schedule is None and spec.name not in awaited:
            yield Conflict("service", spec.name, f"the mode of service {spec.name} cannot change: {remedy}")


def list_notes(declaration: StackDeclaration, inventory: Inventory, prune: bool) -> Iterator[str]:
    """Yield a note for each difference between the declaration and the cluster that a deploy leaves in place, and
    for each service that begins to publish a port that routes need.
    """
    labels = {network.id: network.labels for network in inventory.networks}
    for network in declaration.networks:
        if labels.get(make_network_key(network.name), network.labels) != network.labels:
            yield f"network {network.name} keeps its original labels, because network labels cannot be changed"
    for service in () if prune else find_obsolete_services(declaration, inventory):
        yield f"service {service.spec.name} is no longer in the file; --prune removes it"
    noted = {it.spec.name for it in inventory.services if list_proxy_ports(it.spec, inventory.proxy_ports)}
    for spec in declaration.services:
        if spec.name not in noted and (ports := list_proxy_ports(spec, inventory.proxy_ports)):
            yield (
                f"the cluster can have no routes while service {spec.name} publishes port {ports[0].published}; to have "
                f"the cluster serve HTTP and HTTPS, replace these ports with {suggest_route(declaration.name, ports)}"
            )


def find_empty_volume_warnings(declaration: StackDeclaration, inventory: Inventory) -> Iterator[str]:
    """Yield a warning for each new, empty volume whose data may be in an unused volume of a stack that is gone.
    The two volumes are matched by their Compose key.

    Volumes are named `STACK_KEY`, so renaming a stack silently leaves its data behind. Unrelated stacks also share keys
    such as `static`, so a match is ignored if the old volume had another use, and no other volume of its stack matches.
    """
    with_data = [view for view in inventory.volumes if view.volume.homes and view.made is None]
    stack_volumes = list_stack_volumes(declaration)
    prefixes = tuple([f"{name}_" for name in inventory.stack_names])
    abandoned = [it for it in with_data if not it.services and not it.volume.name.startswith(prefixes)]
    matches = [
        (name, suffix, other)
        for name in sorted(set(stack_volumes) - {view.volume.name for view in with_data})
        for suffix in [name.removeprefix(declaration.name)]
        for other in abandoned
        if other.volume.name.endswith(suffix) and other.volume.name not in stack_volumes
    ]
    matches_by_stack = Counter(other.volume.name.removesuffix(suffix) for _, suffix, other in matches)
    for name, suffix, other in matches:
        is_only_match = matches_by_stack[other.volume.name.removesuffix(suffix)] == 1
        if is_only_match and _had_another_use(inventory.past_mounts.get(other.volume.name, ()), declaration, name):
            continue
        yield (
            f"volume {name} starts empty, but the unused volume {other.volume.name} has data on "
            f"{', '.join(other.homes)}. If the stack was renamed, "
            f"set `name: {other.volume.name}` on volume {suffix[1:]} in the Compose file; "
            "if it is another application, ignore this"
        )


def _had_another_use(records: Sequence[DataMount], declaration: StackDeclaration, new_volume: str) -> bool:
    """Return True if an old volume's recorded mounts share neither a service key nor a mount point with `new_volume`.

    Return False if nothing is recorded, or if the old volume holds a database, which is always worth a warning.
    """
    if not records or any(record.is_database or record.holds_sqlite for record in records):
        return False
    old_keys = {record.service_name.removeprefix(f"{record.stack}_") for record in records}
    old_targets = {record.target for record in records}
    return not any(
        spec.name.removeprefix(f"{declaration.name}_") in old_keys or normpath(mount.target) in old_targets
        for spec in declaration.services
        for mount in get_mounts(spec)
        if mount.source == new_volume
    )
