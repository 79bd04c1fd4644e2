"""Computes the ordered steps that deploy a stack, from its desired and current state.

Each step holds the request that performs it, so the plan shown is exactly what is executed. Objects that are already up
to date need no step. Settings that cannot be expressed in a Compose file keep their current values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, TypeAlias

from attrs import evolve, field, frozen

from swarm.commands.compose.cron import preserve_schedule_pause
from swarm.commands.compose.export import STACK_IMAGE_LABEL
from swarm.commands.compose.scaling import keep_current_replicas
from swarm.commands.compose.stack import Stack, StackFile
from swarm.model.canonical_form import canonicalize_file_reference, keep_stored_notation
from swarm.model.image import format_image_name, to_familiar_name
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, make_name_key, make_network_key
from swarm.model.published_ports import inherit_port_assignments
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import LATEST_FILE_NUMBER, ContainerSpec, FileReference, Labels, ServiceSpec, StartCondition
from swarm.model.states import PAUSED_UPDATE_STATES, EndpointMode, FileKind
from swarm.model.volumes.mounts import find_csi_mounts, find_owned_volumes
from swarm.model.volumes.replicas import FailoverPolicy, ReplicationPolicy
from swarm.plan.start_order.cycles import sort_by_start_order
from swarm.runtime.message import Request
from swarm.wire.messages.control import CreateService, RemoveService, ServiceView
from swarm.wire.messages.csi_volumes import CreateCsiVolume
from swarm.wire.messages.networks import CreateNetwork, NetworkView
from swarm.wire.messages.secrets import CreateFile, FileView, UpdateFile, UpdateFileResult
from swarm.wire.messages.volumes import VolumeView


@frozen
class ClusterInventory:
    """The cluster's current services, networks, secrets, configs and volumes, whether or not they belong to a stack."""

    services: tuple[ServiceView, ...] = ()
    networks: tuple[NetworkView, ...] = ()
    files: tuple[FileView, ...] = ()
    volumes: tuple[VolumeView, ...] = ()

    def filter_by_stack(self, stack: str) -> ClusterInventory:
        """Return the objects that belong to `stack`."""
        return ClusterInventory(
            tuple([view for view in self.services if view.service.spec.labels.get(STACK_LABEL) == stack]),
            tuple([view for view in self.networks if view.network.labels.get(STACK_LABEL) == stack]),
            tuple([view for view in self.files if view.labels.get(STACK_LABEL) == stack]),
        )

    @property
    def labels(self) -> Iterator[Labels]:
        """The labels of every object."""
        yield from (view.service.spec.labels for view in self.services)
        yield from (view.network.labels for view in self.networks)
        yield from (view.labels for view in self.files)

    def find_outside_consumers(self) -> list[str]:
        """Return the names of services outside this inventory that use its networks, secrets or configs."""
        members = {view.service.spec.name for view in self.services}
        users = {name for view in self.networks for name in view.services}
        users |= {user.service for view in self.files for user in view.users}
        return sorted(users - members)


@frozen
class ChangeService:
    """A deploy request that updates a service's stored spec to match the desired spec."""

    id: str
    wanted: ServiceSpec
    stale: frozenset[str]
    """The name keys (see `make_name_key`) of the secrets and configs for which the service's tasks have outdated content."""


StepRequest: TypeAlias = "Request[Any] | ChangeService"


@frozen
class DeployStep:
    verb: str
    """The action: `create`, `update` or `remove`."""
    kind: str
    name: str
    text: str = ""
    """A human-readable description of the change."""
    request: StepRequest = field(kw_only=True, repr=False)


# --- what cannot be deployed ---------------------------------------------------------------------------------------
def find_deploy_errors(stack: Stack, inventory: ClusterInventory) -> list[str]:
    """Return every error that prevents the stack from being deployed, or an empty list."""
    return [
        *_find_missing_externals(stack, inventory),
        *_find_name_conflicts(stack, inventory),
        *_find_immutable_changes(stack, inventory),
    ]


def _find_missing_externals(stack: Stack, inventory: ClusterInventory) -> Iterator[str]:
    existing = {("network", make_network_key(view.network.name)) for view in inventory.networks}
    existing |= {(view.kind.value, view.name.casefold()) for view in inventory.files}
    for need in stack.needs:
        if (need.kind, need.name.casefold()) not in existing:
            content = "" if need.kind == "network" else " FILE"
            yield (
                f"{need.where}: {need.kind} {need.name} does not exist: run "
                f"`swarm {need.kind} create {need.name}{content}`"
            )


def _find_name_conflicts(stack: Stack, inventory: ClusterInventory) -> Iterator[str]:
    """Yield an error for each name that is already used by an object outside the stack."""
    owned = inventory.filter_by_stack(stack.name)
    foreign = {
        ("service", view.service.spec.name.casefold()) for view in inventory.services if view not in owned.services
    }
    foreign |= {
        ("network", make_network_key(view.network.name)) for view in inventory.networks if view not in owned.networks
    }
    foreign |= {(view.kind.value, view.name.casefold()) for view in inventory.files if view not in owned.files}
    for spec in stack.services:
        if ("service", spec.name.casefold()) in foreign:
            yield (
                f"there is a service {spec.name} that does not belong to this stack: remove that service, or give "
                "the stack another name"
            )
    for kind, name in [
        *(("network", network.name) for network in stack.networks),
        *((file.kind.value, file.name) for file in stack.files),
    ]:
        if (kind, name.casefold()) in foreign:
            yield (
                f"there is a {kind} {name} that does not belong to this stack: set `external: true` to use the "
                f"existing {kind}"
            )


def _find_immutable_changes(stack: Stack, inventory: ClusterInventory) -> Iterator[str]:
    """Yield an error for each change to a setting that is fixed at creation."""
    networks = {make_network_key(view.network.name): view.network for view in inventory.networks}
    for network in stack.networks:
        existing = networks.get(make_network_key(network.name))
        if existing is None:
            continue
        if network.subnet and network.subnet != existing.subnet:
            yield (
                f"network {network.name} has subnet {existing.subnet} and cannot change to {network.subnet}: give the "
                "network another name"
            )
        if network.has_ipv6 != bool(existing.subnet_ipv6):
            has = "has" if existing.subnet_ipv6 else "has no"
            yield (
                f"network {network.name} already exists and {has} IPv6 addresses; this setting cannot be changed: "
                "use another name"
            )
        elif network.subnet_ipv6 and network.subnet_ipv6 != existing.subnet_ipv6:
            text = (
                f"network {network.name} has subnet {existing.subnet_ipv6} and cannot change to {network.subnet_ipv6}"
            )
            yield f"{text}: give the network another name"
        fixed = (existing.is_internal, existing.mtu, existing.is_encrypted)
        if (network.is_internal, network.mtu, network.is_encrypted) != fixed:
            yield (
                f"network {network.name} already exists with a different MTU, internal or encrypted setting; "
                "these settings cannot be changed: use another name"
            )
    services = {
        view.service.spec.name.casefold(): view.service for view in inventory.filter_by_stack(stack.name).services
    }
    for spec in stack.services:
        stored = services.get(spec.name.casefold())
        if stored is not None and stored.spec.name != spec.name:
            stored_name = stored.spec.name
            yield (
                f"service {stored_name} cannot be renamed to {spec.name}: keep the old name, or run "
                f"`swarm svc rm {stored_name}`, then deploy again"
            )
        elif stored is not None and type(stored.spec.mode) is not type(spec.mode) and not _is_implicit_job(stack, spec):
            yield f"the mode of service {spec.name} cannot change: run `swarm svc rm {spec.name}`, then deploy again"


def _is_implicit_job(stack: Stack, spec: ServiceSpec) -> bool:
    """Return True if the service is implicitly a job, because it has a cron schedule or because another service waits
    for it to complete.

    If such a service already exists in another mode, the deploy recreates it instead of rejecting the mode change. This
    is harmless because a job's tasks are short-lived anyway.
    """
    return spec.schedule is not None or any(
        needed.service == spec.name and needed.condition is StartCondition.COMPLETED
        for other in stack.services
        for needed in other.after
    )


def find_networks_with_outdated_labels(stack: Stack, inventory: ClusterInventory) -> list[str]:
    """Return the names of networks whose labels differ from the file. A network keeps the labels it was created with."""
    labels = {make_network_key(view.network.name): view.network.labels for view in inventory.networks}
    return [
        network.name
        for network in stack.networks
        if labels.get(make_network_key(network.name), network.labels) != network.labels
    ]


# --- the steps -----------------------------------------------------------------------------------------------------
def build_file_updates(stack: Stack, inventory: ClusterInventory) -> list[UpdateFile]:
    """Return the requests that update existing secrets and configs. The requests do not update the stack's own
    services, because the deploy updates those services separately.
    """
    existing = {make_name_key(view.kind, view.name): view for view in inventory.files}
    leave = tuple([spec.name for spec in stack.services])
    return [
        _build_file_update(file, existing[make_name_key(file.kind, file.name)], leave)
        for file in stack.files
        if make_name_key(file.kind, file.name) in existing
    ]


def _build_file_update(file: StackFile, view: FileView, skipped_services: tuple[str, ...]) -> UpdateFile:
    removed_labels = tuple([label for label in view.labels if label not in file.labels])
    template = None if file.template == view.template else file.template
    driver = None if file.driver == view.driver else file.driver
    return UpdateFile(
        file.kind, view.name, file.data, file.labels, removed_labels, skipped_services, template=template, driver=driver
    )


def plan_deploy_steps(
    stack: Stack, inventory: ClusterInventory, previews: Iterable[tuple[UpdateFile, UpdateFileResult]], prune: bool
) -> Iterator[DeployStep]:
    """Yield all deploy steps in dependency order.

    `previews` holds the predicted result of each secret or config update, computed as if no service were excluded from
    the update.
    """
    networks = {make_network_key(view.network.name) for view in inventory.networks}
    for network in stack.networks:
        if make_network_key(network.name) not in networks:
            yield DeployStep("create", "network", network.name, request=CreateNetwork.from_spec(network))
    stale: dict[str, set[str]] = {}
    """Maps each service to the name keys (see `make_name_key`) of the secrets and configs for which its tasks have
    outdated content.
    """
    files = {make_name_key(view.kind, view.name) for view in inventory.files}
    for file in stack.files:
        if make_name_key(file.kind, file.name) not in files:
            create = CreateFile(file.kind, file.name, file.data, file.labels, file.template, file.driver)
            yield DeployStep("create", file.kind.value, file.name, request=create)
    for update, written in previews:
        users = [service.spec.name for service in written.services]
        for name in users:
            stale.setdefault(name, set()).add(make_name_key(update.kind, update.name))
        others = [name for name in users if name not in update.leave]
        if written.is_new or others:
            text = f"also for {', '.join(others)}" if others else ""
            yield DeployStep("update", update.kind.value, update.name, text, request=update)
    csi_volumes = {view.volume.name for view in inventory.volumes if view.made is not None}
    for volume in stack.volumes:
        if volume.name not in csi_volumes:
            yield DeployStep("create", "volume", volume.name, request=CreateCsiVolume(volume))
    # `on_loss: copy` requires `x-at-most-one`, so it is turned off before services change, and on after they have.
    yield from _plan_replication_steps(stack, inventory, ends_failover=True)
    services = {view.service.spec.name: view.service for view in inventory.services}
    for spec in _sort_by_start_order(stack.services):
        stored = services.get(spec.name)
        if stored is not None and type(stored.spec.mode) is not type(spec.mode):
            yield DeployStep("remove", "service", spec.name, "it becomes a job", request=RemoveService(stored.id))
            stored = None
        if stored is None:
            yield DeployStep("create", "service", spec.name, request=CreateService(spec))
        elif text := _describe_change(stored, spec, stale.get(spec.name, ())):
            change = ChangeService(stored.id, spec, frozenset(stale.get(spec.name, ())))
            yield DeployStep("update", "service", spec.name, text, request=change)
    yield from _plan_replication_steps(stack, inventory, ends_failover=False)
    for service in find_obsolete_services(stack, inventory) if prune else ():
        yield DeployStep(
            "remove", "service", service.spec.name, "no longer in the file", request=RemoveService(service.id)
        )


def _plan_replication_steps(stack: Stack, inventory: ClusterInventory, *, ends_failover: bool) -> Iterator[DeployStep]:
    """Yield the deploy steps that change volume replication rules. If `ends_failover` is set, yield only the steps that
    turn automatic failover off. Otherwise yield only the remaining steps.
    """
    policies = {view.volume.name: view.volume.copies.rule for view in inventory.volumes}
    for request in stack.copies:
        stored = policies.get(request.name, ReplicationPolicy())
        desired = ReplicationPolicy(
            request.count or 0,
            request.every_s or stored.every_s,
            request.on_loss or stored.on_loss,
            stored.max_age_s if request.max_age_s is None else request.max_age_s or None,
        )
        is_ending = stored.on_loss is FailoverPolicy.COPY and (
            desired.on_loss is not FailoverPolicy.COPY or not desired.count
        )
        if desired != stored and is_ending == ends_failover:
            yield DeployStep(
                "update", "volume", request.name, _describe_policy_change(stored, desired), request=request
            )


def _describe_policy_change(old_policy: ReplicationPolicy, new_policy: ReplicationPolicy) -> str:
    parts = [f"{new_policy.count} {'copy' if new_policy.count == 1 else 'copies'}"]
    if new_policy.every_s != old_policy.every_s:
        parts.append(f"every {new_policy.every_s:g} s")
    if new_policy.on_loss is not old_policy.on_loss:
        parts.append(f"on loss {new_policy.on_loss}")
    if new_policy.max_age_s != old_policy.max_age_s:
        parts.append("default max age" if new_policy.max_age_s is None else f"max age {new_policy.max_age_s:g} s")
    return ", ".join(parts)


def list_stack_volumes(stack: Stack) -> list[str]:
    """Return the names of the local volumes that are named after the stack."""
    names = {name for spec in stack.services for name in find_owned_volumes(spec)}
    return sorted(name for name in names if name.startswith(f"{stack.name}_"))


def find_empty_volume_warnings(stack: Stack, inventory: ClusterInventory) -> Iterator[str]:
    """Yield a warning for each new, empty volume whose data may be in an unused volume of another stack. The two
    volumes are matched by their Compose key.

    Volumes are named `STACK_KEY`, so renaming a stack silently leaves its data behind.
    """
    with_data = [view for view in inventory.volumes if view.volume.homes and view.made is None]
    stack_volumes = list_stack_volumes(stack)
    for name in sorted(set(stack_volumes) - {view.volume.name for view in with_data}):
        suffix = name.removeprefix(stack.name)
        for other in with_data:
            if other.volume.name.endswith(suffix) and other.volume.name not in stack_volumes and not other.services:
                yield (
                    f"volume {name} starts empty, but the unused volume {other.volume.name} has data on "
                    f"{', '.join(other.homes)}. If the stack was renamed, "
                    f"set `name: {other.volume.name}` on volume {suffix[1:]} in the Compose file"
                )


def _sort_by_start_order(specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """Sort services so that each service comes after its dependencies.

    The cluster starts them in the right order regardless. Creating them in this order avoids warnings about
    dependencies that do not exist yet.
    """
    by_name = {spec.name: spec for spec in specs}
    return [by_name[name] for group in group_by_start_order(by_name.values()) for name in group]


def group_by_start_order(specs: Iterable[ServiceSpec]) -> list[list[str]]:
    """Group the service names by start order. Each group starts after the previous group."""
    return sort_by_start_order({spec.name: [needed.service for needed in spec.after] for spec in specs})


def find_obsolete_services(stack: Stack, inventory: ClusterInventory) -> list[Service]:
    """Return the stack's services that are no longer in the file."""
    described = {*(spec.name for spec in stack.services), *stack.left_out}
    return [
        view.service
        for view in inventory.filter_by_stack(stack.name).services
        if view.service.spec.name not in described
    ]


def _describe_change(service: Service, desired: ServiceSpec, stale_files: Collection[str]) -> str:
    """Describe what changes for a service, or return "" if nothing does. Resuming a halted update counts as a change."""
    changes = describe_spec_changes(service.spec, merge_with_stored_spec(service.spec, desired))
    uses = dict.fromkeys((use.kind, use.name) for use in service.spec.task.files if _get_file_key(use) in stale_files)
    changes += [f"content of {kind.value} {name}" for kind, name in uses]
    if not changes and service.update_status is not None and service.update_status.state in PAUSED_UPDATE_STATES:
        return "continue its update"
    return ", ".join(changes)


def merge_with_stored_spec(stored: ServiceSpec, desired: ServiceSpec, stale_files: Collection[str] = ()) -> ServiceSpec:
    """Return the desired spec with stored values for everything that the file does not set. If nothing has changed, the
    result equals the stored spec.

    A secret or config keeps its version unless it is in `stale_files`, because a different version number alone would
    replace the tasks.
    """
    before, after, labels = stored.task.runtime, desired.task.runtime, desired.labels
    desired = evolve(desired, schedule=preserve_schedule_pause(stored.schedule, desired.schedule))
    versions = {
        canonicalize_file_reference(evolve(use, number=LATEST_FILE_NUMBER), before): use.number
        for use in stored.task.files
        if _get_file_key(use) not in stale_files
    }
    uses = [
        evolve(use, number=versions.get(canonicalize_file_reference(use, after), LATEST_FILE_NUMBER))
        for use in desired.task.files
    ]
    task = evolve(desired.task, files=tuple(uses), force_update=stored.task.force_update)
    if isinstance(before, ContainerSpec) and isinstance(after, ContainerSpec):
        auth, image = after.registry_auth or before.registry_auth, _choose_image(before.image, after.image)
        task = evolve(task, runtime=evolve(after, image=image, registry_auth=auth))
        # Keep the label and platforms that the Docker CLI adds for each image.
        if image == before.image and STACK_IMAGE_LABEL in stored.labels:
            labels = {**labels, STACK_IMAGE_LABEL: stored.labels[STACK_IMAGE_LABEL]}
            platforms = task.placement.platforms or stored.task.placement.platforms
            task = evolve(task, placement=evolve(task.placement, platforms=platforms))
    # The cluster sets `at_most_one` itself for some CSI volumes.
    is_alone = desired.at_most_one or (stored.at_most_one and bool(find_csi_mounts(desired)))
    mode = stored.endpoint_mode if desired.endpoint_mode is EndpointMode.AUTO else desired.endpoint_mode
    ports = inherit_port_assignments(desired.ports, stored.ports)
    merged = evolve(
        desired,
        task=task,
        labels=labels,
        ports=ports,
        replace_after_s=stored.replace_after_s,
        endpoint_mode=mode,
        at_most_one=is_alone,
    )
    return keep_stored_notation(keep_current_replicas(merged, stored), stored)


def _choose_image(stored_image: str, desired_image: str) -> str:
    """Choose the image reference to deploy. Keep `stored_image` if `desired_image` has the same name and tag and
    specifies no digest. Otherwise return `desired_image`.
    """
    return (
        stored_image
        if to_familiar_name(format_image_name(stored_image)) == to_familiar_name(desired_image)
        else desired_image
    )


def _get_file_key(reference: FileReference) -> str:
    return make_name_key(reference.kind, reference.name)


# --- stacks --------------------------------------------------------------------------------------------------------
@frozen
class StackView:
    """A stack and the number of objects of each kind in it."""

    name: str
    services: int
    networks: int = 0
    secrets: int = 0
    configs: int = 0


def summarize_stacks(inventory: ClusterInventory) -> list[StackView]:
    """Return all stacks sorted by name, including those that have only networks or secrets left."""
    summaries = []
    for name in sorted({labels[STACK_LABEL] for labels in inventory.labels if STACK_LABEL in labels}):
        owned = inventory.filter_by_stack(name)
        kinds = [view.kind for view in owned.files]
        summaries.append(
            StackView(
                name,
                len(owned.services),
                len(owned.networks),
                kinds.count(FileKind.SECRET),
                kinds.count(FileKind.CONFIG),
            )
        )
    return summaries
