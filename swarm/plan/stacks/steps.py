"""Computes the steps that take a stack from its existing objects to a declaration, and the order in which they may run. Pure.

Objects that are already up to date need no step. The steps are listed in an order in which they can be applied one by
one. A release applies them by stage instead, and within a stage as soon as the steps in `after` have finished.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

from attrs import evolve

from swarm.model.cluster_files import list_used_files
from swarm.model.imported_settings import add_imported_volumes, keep_imported_settings, list_imported_volumes
from swarm.model.objects import Service, make_name_key, make_network_key
from swarm.model.path_records import writes_to_source
from swarm.model.published_ports import list_ingress_ports
from swarm.model.rules.dependencies import sort_by_start_order
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import COPY_STEP_KIND, ReleaseStep, StackDeclaration, StepStage, StepVerb
from swarm.model.states import PAUSED_UPDATE_STATES, PortProtocol
from swarm.model.store.route_checks import list_occupied_tcp_ports
from swarm.model.volumes.replicas import FailoverPolicy, ReplicationPolicy
from swarm.plan.stacks.backups import expand_backup_rules, plan_backup_steps
from swarm.plan.stacks.handovers import Handover, find_handovers, order_removals
from swarm.plan.stacks.inventory import Inventory, find_obsolete_services, is_updating
from swarm.plan.stacks.jobs import find_awaited_names, is_unscheduled_job
from swarm.plan.stacks.routes import find_undeclared_followers, order_route_moves, spread_access_rules
from swarm.plan.stacks.specs import get_file_key, keep_file_versions, keep_operational_state, merge_with_stored_spec

RestoreHiddenFields: TypeAlias = Callable[[ServiceSpec, Service], ServiceSpec]
"""A function that completes a requested spec with the parts of the stored service that its author cannot see."""
_Graph: TypeAlias = Mapping[str, Sequence[str]]
"""For each declared service, the names of the services whose steps come before its own."""


def resolve_declaration(
    declaration: StackDeclaration, inventory: Inventory, restore: RestoreHiddenFields = lambda spec, service: spec
) -> StackDeclaration:
    """Return the declaration with each existing service's spec completed from the stored spec, and with one backup rule
    for each volume.

    Operational state stays as declared. It may change before the step is applied, so it is merged only then.
    """
    stored = {service.spec.name: service for service in inventory.services}

    def resolve(spec: ServiceSpec) -> ServiceSpec:
        service = stored.get(spec.name)
        if service is None:
            return add_imported_volumes(spec, inventory.imported_mounts.get(spec.name, ()))
        if type(service.spec.mode) is not type(spec.mode):
            return keep_imported_settings(spec, service.spec)
        merged = merge_with_stored_spec(service.spec, spec, inventory.stale.get(spec.name, ()))
        return evolve(restore(merged, service), mode=spec.mode, schedule=spec.schedule)

    services = tuple(map(resolve, spread_access_rules(declaration).services))
    return evolve(declaration, services=services, backups=expand_backup_rules(declaration, inventory))


def plan_steps(
    declaration: StackDeclaration, inventory: Inventory, *, prune: bool, is_restoring: bool = False
) -> tuple[ReleaseStep, ...]:
    """Return the steps for a declaration that `resolve_declaration` or a rollback has completed."""
    obsolete = find_obsolete_services(declaration, inventory) if prune else []
    handled = {spec.name for spec in declaration.services} | {service.spec.name for service in obsolete}
    outsiders = {name: keys for name, keys in inventory.stale.items() if name not in handled}
    declared = {spec.name: spec for spec in declaration.services}
    stored = {service.spec.name: service.spec for service in inventory.services}
    handovers = find_handovers({name: spec for name, spec in stored.items() if name in handled}, declared)
    handovers += [handover for handover in inventory.overdue_handovers if handover.old_writer in handled]
    graph, recreated = _order_old_writers_first(declared, stored, handovers)
    # A service that is removed normally keeps serving until the end, unless its successor needs its port or its data.
    urgent = _find_port_holders(declaration, inventory, obsolete) | set(recreated)
    early = urgent | {handover.old_writer for handover in handovers}
    reason = "not in the restored release" if is_restoring else "no longer in the file"
    reasons = {**{it.spec.name: reason for it in obsolete}, **dict.fromkeys(recreated, "to be created again")}
    removals = [
        ReleaseStep(StepVerb.REMOVE, "service", name, text, StepStage.SERVICES if name in early else StepStage.CLEANUP)
        for name, text in reasons.items()
    ]
    backups = list(plan_backup_steps(declaration, inventory))
    steps = [
        *_plan_resource_steps(declaration, inventory, outsiders),
        *(step for step in backups if step.stage is StepStage.RESOURCES),
        # `on_loss: copy` requires `x-at-most-one`, so it is turned off before services change, and on after they have.
        *_plan_replication_steps(declaration, inventory, StepStage.RESOURCES),
    ]
    steps += _plan_copy_steps(declaration, stored.values(), len(steps))
    steps += [step for step in removals if step.stage is StepStage.SERVICES]
    remaining = evolve(inventory, services=tuple(it for it in inventory.services if it.spec.name not in recreated))
    steps += _plan_service_steps(declaration, graph, remaining, len(steps), is_restoring)
    followers = set() if is_restoring else find_undeclared_followers(declared, stored) - handled
    return (
        *order_route_moves(order_removals(steps, handovers, urgent), declared, stored),
        *(ReleaseStep(StepVerb.PROPAGATE, "service", name) for name in sorted({*outsiders, *followers})),
        *_plan_replication_steps(declaration, inventory, StepStage.CLEANUP),
        *(step for step in (*backups, *removals) if step.stage is StepStage.CLEANUP),
    )


def _find_port_holders(declaration: StackDeclaration, existing: Inventory, obsolete: Iterable[Service]) -> set[str]:
    """Return the names of the obsolete services that hold a port which the declaration needs."""
    ports = {port for spec in declaration.services for port in _list_port_keys(spec)}
    has_routes = any(spec.routes for spec in declaration.services)
    occupied = {number for spec in declaration.services for number in list_occupied_tcp_ports(spec)}
    ports |= {(PortProtocol.TCP.value, number) for number in existing.proxy_ports if has_routes or number in occupied}
    return {it.spec.name for it in obsolete if ports.intersection(_list_released_ports(it.spec, existing, has_routes))}


def _list_port_keys(spec: ServiceSpec) -> list[tuple[str, int]]:
    """Return the protocol and number of each port that the service publishes, or may publish, on every node."""
    ports = [*list_ingress_ports(spec), *(port for port in spec.ports if port.is_mode_open)]
    return [(port.protocol.value, port.published) for port in ports if port.published]


def _list_released_ports(spec: ServiceSpec, existing: Inventory, do_routes_remain: bool) -> list[tuple[str, int]]:
    """Return the protocol and number of each port that may become available to others when this service is removed."""
    # Removing the service frees the ingress proxies' ports in two cases. If the new stack has routes and the service
    # occupies those ports, the proxies can then use them. If the service has routes and the new stack has none, other
    # services may then be able to publish them.
    freed = list_occupied_tcp_ports(spec) if do_routes_remain else existing.proxy_ports if spec.routes else ()
    for_proxies = [number for number in existing.proxy_ports if number in freed]
    return [*_list_port_keys(spec), *((PortProtocol.TCP.value, number) for number in for_proxies)]


# --- networks, files and volumes -----------------------------------------------------------------------------------
def _plan_resource_steps(
    declaration: StackDeclaration, existing: Inventory, outsiders: Mapping[str, Collection[str]]
) -> Iterator[ReleaseStep]:
    stage = StepStage.RESOURCES
    networks = {network.id for network in existing.networks}
    for network in declaration.networks:
        if make_network_key(network.name) not in networks:
            yield ReleaseStep(StepVerb.CREATE, "network", network.name, stage=stage)
    stored = {make_name_key(file.kind, file.name) for file in existing.files}
    files = {make_name_key(file.kind, file.name): file for file in declaration.files}
    for key, file in files.items():
        if key not in stored:
            yield ReleaseStep(StepVerb.CREATE, file.kind.value, file.name, stage=stage)
    for key, file in files.items():
        others = sorted(name for name, keys in outsiders.items() if key in keys)
        if key in existing.changed_files or others:
            text = f"also for {', '.join(others)}" if others else ""
            yield ReleaseStep(StepVerb.UPDATE, file.kind.value, file.name, text, stage)
    csi_volumes = {view.volume.name for view in existing.volumes if view.made is not None}
    for volume in declaration.volumes:
        if volume.name not in csi_volumes:
            yield ReleaseStep(StepVerb.CREATE, "volume", volume.name, stage=stage)


def _plan_copy_steps(
    declaration: StackDeclaration, specs: Collection[ServiceSpec], earlier_steps: int
) -> Iterator[ReleaseStep]:
    """Yield a step for each copy of a host directory. `specs` are the specs of the deployed services.

    A copy stops the directory's writers, so it runs after the first `earlier_steps` steps, which stop no tasks.
    """
    for copy in declaration.path_copies:
        writers = ", ".join(sorted(spec.name for spec in specs if writes_to_source(spec, copy)))
        text = f"of {copy.source} on {copy.hostname}" + (f"; stops {writers} meanwhile" if writers else "")
        after = tuple(range(earlier_steps))
        yield ReleaseStep(StepVerb.CREATE, COPY_STEP_KIND, copy.volume, text, StepStage.RESOURCES, after)


def _plan_replication_steps(
    declaration: StackDeclaration, existing: Inventory, stage: StepStage
) -> Iterator[ReleaseStep]:
    """Yield the changes to replication rules that belong to this stage. Those that turn automatic failover off belong
    to RESOURCES, and all others to CLEANUP.
    """
    policies = {view.volume.name: view.volume.copies.rule for view in existing.volumes}
    for rule in declaration.copies:
        stored = policies.get(rule.name, ReplicationPolicy())
        desired = ReplicationPolicy(
            rule.count or 0,
            rule.every_s or stored.every_s,
            rule.on_loss or stored.on_loss,
            stored.max_age_s if rule.max_age_s is None else rule.max_age_s or None,
        )
        ends_failover = stored.on_loss is FailoverPolicy.COPY and (
            desired.on_loss is not FailoverPolicy.COPY or not desired.count
        )
        if desired != stored and ends_failover == (stage is StepStage.RESOURCES):
            yield ReleaseStep(StepVerb.UPDATE, "volume", rule.name, _describe_policy_change(stored, desired), stage)


def _describe_policy_change(old_policy: ReplicationPolicy, new_policy: ReplicationPolicy) -> str:
    parts = [f"{new_policy.count} {'copy' if new_policy.count == 1 else 'copies'}"]
    if new_policy.every_s != old_policy.every_s:
        parts.append(f"every {new_policy.every_s:g} s")
    if new_policy.on_loss is not old_policy.on_loss:
        parts.append(f"on loss {new_policy.on_loss}")
    if new_policy.max_age_s != old_policy.max_age_s:
        parts.append("default max age" if new_policy.max_age_s is None else f"max age {new_policy.max_age_s:g} s")
    return ", ".join(parts)


# --- services ------------------------------------------------------------------------------------------------------
def group_by_start_order(specs: Iterable[ServiceSpec]) -> list[list[str]]:
    """Group the service names by start order. Each group starts after the previous group."""
    return sort_by_start_order({spec.name: [needed.service for needed in spec.after] for spec in specs})


def _order_old_writers_first(
    declared: Mapping[str, ServiceSpec], stored: Mapping[str, ServiceSpec], handovers: Iterable[Handover]
) -> tuple[_Graph, list[str]]:
    """Return the order of the services' steps, in which a service gives up a directory before another one takes it.

    Also return the services that cannot be updated first, because they depend on their successor, swap directories with
    it or change their mode. These are removed, and created again in their turn.
    """
    graph = {name: [needed.service for needed in spec.after] for name, spec in declared.items()}
    recreated: list[str] = []
    for old, new in dict.fromkeys((it.old_writer, it.new_writer) for it in handovers if it.old_writer in declared):
        if new not in _find_dependencies(graph, [old]) and type(stored[old].mode) is type(declared[old].mode):
            graph[new].append(old)
        elif old not in recreated:
            recreated.append(old)
    return graph, recreated


def _plan_service_steps(
    declaration: StackDeclaration, graph: _Graph, existing: Inventory, first_index: int, is_restoring: bool
) -> list[ReleaseStep]:
    """Return the steps for the declared services, in start order. `first_index` is the index of the first of them."""
    specs = {spec.name: spec for spec in declaration.services}
    stored = {service.spec.name: service for service in existing.services}
    order = [name for group in sort_by_start_order(graph) for name in group]
    actions = {name: _choose_actions(specs[name], stored.get(name), existing, is_restoring) for name in order}
    # A rollback exists to leave a broken state, so it waits for nothing but the updates that are already under way.
    needed = set() if is_restoring else _find_dependencies(graph, [name for name in order if actions[name]])
    for name in order:
        if not actions[name] and name in existing.unfinished and (name in needed or is_updating(stored[name])):
            actions[name] = [(StepVerb.WAIT, "")]
    awaited = find_awaited_names(specs.values())
    jobs = {name for name in order if actions[name] and name in awaited and is_unscheduled_job(specs[name])}
    early = jobs if is_restoring else jobs | _find_dependencies(graph, jobs)

    steps: list[ReleaseStep] = []
    gates: dict[str, set[int]] = {}
    """For each service, the steps that its dependents wait for: its own last step, or else those that it inherits."""
    for name in order:
        gates[name] = {index for needed in graph[name] for index in gates.get(needed, ())}
        stage = StepStage.JOBS if name in early else StepStage.SERVICES
        for verb, text in actions[name]:
            after = tuple(sorted(index for index in gates[name] if steps[index - first_index].stage is stage))
            gates[name] = {first_index + len(steps)}
            steps.append(ReleaseStep(verb, "service", name, text, stage, after))
    return steps


def _find_dependencies(graph: _Graph, names: Iterable[str]) -> set[str]:
    """Return the declared services that these services depend on, directly or indirectly."""
    found: set[str] = set()
    pending = list(names)
    while pending:
        new = {needed for needed in graph[pending.pop()] if needed in graph} - found
        found |= new
        pending += new
    return found


def _choose_actions(
    spec: ServiceSpec, service: Service | None, existing: Inventory, is_restoring: bool
) -> list[tuple[StepVerb, str]]:
    """Return the verb and description of each step that one service needs."""
    if service is None:
        imported = ", ".join(f"volume {it.source} at {it.target}" for it in list_imported_volumes(spec))
        return [(StepVerb.CREATE, imported and f"with the imported {imported}")]
    if type(service.spec.mode) is not type(spec.mode):
        return [(StepVerb.REMOVE, "its mode changes" if is_restoring else "it becomes a job"), (StepVerb.CREATE, "")]
    if text := _describe_change(service, spec, () if is_restoring else existing.stale.get(spec.name, ())):
        return [(StepVerb.UPDATE, text)]
    if spec.name in existing.given_up_databases:
        return [(StepVerb.UPDATE, "start without its database")]
    if spec.name not in existing.failed_jobs:
        return []
    if not is_restoring:
        return [(StepVerb.RUN, "its last run failed")]
    return [] if service.is_run_waived else [(StepVerb.UPDATE, "stop waiting for its failed run")]


def _describe_change(service: Service, desired: ServiceSpec, stale_files: Container[str]) -> str:
    """Describe what changes for a service, or return "" if nothing does. Resuming a halted update counts as a change."""
    stored = service.spec
    changes = describe_spec_changes(stored, keep_operational_state(keep_file_versions(desired, stored), stored))
    uses = dict.fromkeys((use.kind, use.name) for use in list_used_files(stored) if get_file_key(use) in stale_files)
    changes += [f"content of {kind.value} {name}" for kind, name in uses]
    if not changes and service.update_status is not None and service.update_status.state in PAUSED_UPDATE_STATES:
        return "continue its update"
    return ", ".join(changes)


# --- order ---------------------------------------------------------------------------------------------------------
def find_current_stage(steps: Sequence[ReleaseStep], finished: Container[int]) -> StepStage | None:
    """Return the earliest stage that has an unfinished step, or None if all steps have finished."""
    return min((step.stage for index, step in enumerate(steps) if index not in finished), default=None)


def list_ready_steps(steps: Sequence[ReleaseStep], applied: Container[int], finished: Container[int]) -> list[int]:
    """Return the indexes of the steps that may be applied now."""
    stage = find_current_stage(steps, finished)
    return [
        index
        for index, step in enumerate(steps)
        if step.stage is stage and index not in applied and all(other in finished for other in step.after)
    ]


def only_creates_services(steps: Iterable[ReleaseStep]) -> bool:
    """Return True if the steps change no existing service, as in a first deploy.

    No running task needs protection then, so all services are created at once, and their tasks wait for their
    dependencies by themselves.
    """
    return all(step.verb in (StepVerb.CREATE, StepVerb.WAIT) for step in steps if step.kind == "service")
