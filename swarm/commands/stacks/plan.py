"""Computes the steps that deploy a stack, in order, from the wanted and the present state. Pure.

Each step holds the request that carries it out, so the plan that is shown is exactly what is done. Nothing is done for
parts that are already as wanted. Settings for which Compose files have no key keep their value.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, TypeAlias

from attrs import evolve, field, frozen

from swarm.commands.compose.cron import kept_pause
from swarm.commands.compose.export import STACK_IMAGE
from swarm.commands.compose.scaling import with_present_number
from swarm.commands.compose.stack import Stack, StackFile
from swarm.model.canonical_form import as_stored, canonical_use
from swarm.model.image import familiar_name, image_name
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, name_key, network_key
from swarm.model.published_ports import with_known
from swarm.model.rules.spec_changes import changed_fields
from swarm.model.specs import NEWEST, ContainerSpec, FileUse, Labels, ServiceSpec, StartCondition
from swarm.model.states import HALTED, EndpointMode, FileKind
from swarm.model.volumes.mounts import driver_volumes, owned_volumes
from swarm.model.volumes.replicas import CopyRule, OnLoss
from swarm.plan.start_order.cycles import in_start_order
from swarm.runtime.message import Request
from swarm.wire.messages.control import CreateService, RemoveService, ServiceView
from swarm.wire.messages.csi_volumes import CreateDriverVolume
from swarm.wire.messages.networks import CreateNetwork, NetworkView
from swarm.wire.messages.secrets import CreateFile, FileView, FileWritten, UpdateFile
from swarm.wire.messages.volumes import VolumeView


@frozen
class Present:
    """The services, networks, secrets and configs of the cluster, whether or not they belong to a stack."""

    services: tuple[ServiceView, ...] = ()
    networks: tuple[NetworkView, ...] = ()
    files: tuple[FileView, ...] = ()
    volumes: tuple[VolumeView, ...] = ()

    def of(self, stack: str) -> Present:
        """The part that belongs to a stack."""
        return Present(
            tuple([it for it in self.services if it.service.spec.labels.get(STACK_LABEL) == stack]),
            tuple([it for it in self.networks if it.network.labels.get(STACK_LABEL) == stack]),
            tuple([it for it in self.files if it.labels.get(STACK_LABEL) == stack]),
        )

    @property
    def labels(self) -> Iterator[Labels]:
        """The labels of every object."""
        yield from (it.service.spec.labels for it in self.services)
        yield from (it.network.labels for it in self.networks)
        yield from (it.labels for it in self.files)

    def outside_users(self) -> list[str]:
        """Names of services outside this set that use its networks, secrets or configs."""
        own = {it.service.spec.name for it in self.services}
        users = {name for it in self.networks for name in it.services}
        users |= {user.service for it in self.files for user in it.users}
        return sorted(users - own)


@frozen
class ChangeService:
    """Change the present spec to match the wanted one."""

    id: str
    wanted: ServiceSpec
    stale: frozenset[str]
    """The `name_key` of each secret and config whose newest content differs from what the service's tasks have."""


StepRequest: TypeAlias = "Request[Any] | ChangeService"


@frozen
class DeployStep:
    verb: str
    """`create`, `update` or `remove`."""
    kind: str
    name: str
    text: str = ""
    """What changes, in words."""
    request: StepRequest = field(kw_only=True, repr=False)


# --- what cannot be deployed ---------------------------------------------------------------------------------------
def obstacles(stack: Stack, present: Present) -> list[str]:
    """Everything that prevents the stack from being deployed; empty when nothing does."""
    return [*_missing(stack, present), *_foreign(stack, present), *_fixed(stack, present)]


def _missing(stack: Stack, present: Present) -> Iterator[str]:
    there = {("network", network_key(it.network.name)) for it in present.networks}
    there |= {(it.kind.value, it.name.casefold()) for it in present.files}
    for need in stack.needs:
        if (need.kind, need.name.casefold()) not in there:
            content = "" if need.kind == "network" else " FILE"
            yield f"{need.where}: {need.kind} {need.name} does not exist: swarm {need.kind} create {need.name}{content}"


def _foreign(stack: Stack, present: Present) -> Iterator[str]:
    """Names that are taken by objects outside the stack."""
    own = present.of(stack.name)
    taken = {("service", it.service.spec.name.casefold()) for it in present.services if it not in own.services}
    taken |= {("network", network_key(it.network.name)) for it in present.networks if it not in own.networks}
    taken |= {(it.kind.value, it.name.casefold()) for it in present.files if it not in own.files}
    for spec in stack.services:
        if ("service", spec.name.casefold()) in taken:
            yield f"there is a service {spec.name} that does not belong to this stack: remove it, or give the stack another name"
    for kind, name in [
        *(("network", it.name) for it in stack.networks),
        *((it.kind.value, it.name) for it in stack.files),
    ]:
        if (kind, name.casefold()) in taken:
            yield f"there is a {kind} {name} that does not belong to this stack: external: true uses it as it is"


def _fixed(stack: Stack, present: Present) -> Iterator[str]:
    """Changes of settings that are fixed at creation."""
    networks = {network_key(it.network.name): it.network for it in present.networks}
    for network in stack.networks:
        there = networks.get(network_key(network.name))
        if there is None:
            continue
        if network.subnet and network.subnet != there.subnet:
            yield f"network {network.name} has subnet {there.subnet} and cannot get {network.subnet}: give it another name"
        if network.has_ipv6 != bool(there.subnet_ipv6):
            has = "has" if there.subnet_ipv6 else "has no"
            yield f"network {network.name} exists and {has} IPv6 addresses, which cannot change: use another name"
        elif network.subnet_ipv6 and network.subnet_ipv6 != there.subnet_ipv6:
            text = f"network {network.name} has subnet {there.subnet_ipv6} and cannot get {network.subnet_ipv6}"
            yield f"{text}: give it another name"
        fixed = (there.is_internal, there.mtu, there.is_encrypted)
        if (network.is_internal, network.mtu, network.is_encrypted) != fixed:
            yield f"network {network.name} exists with another MTU, internal or encrypted, which cannot change: use another name"
    services = {it.service.spec.name.casefold(): it.service for it in present.of(stack.name).services}
    for spec in stack.services:
        stored = services.get(spec.name.casefold())
        if stored is not None and stored.spec.name != spec.name:
            before = stored.spec.name
            yield f"service {before} cannot become {spec.name}: write it as before, or swarm svc rm {before}, then deploy again"
        elif stored is not None and type(stored.spec.mode) is not type(spec.mode) and not _becomes_job(stack, spec):
            yield f"the mode of service {spec.name} cannot change: swarm svc rm {spec.name}, then deploy again"


def _becomes_job(stack: Stack, spec: ServiceSpec) -> bool:
    """Whether the service is a job only because others wait for its end, or because it has a schedule. Then it is made again if
    it was none: it ends soon anyway."""
    return spec.schedule is not None or any(
        needed.service == spec.name and needed.condition is StartCondition.COMPLETED
        for other in stack.services
        for needed in other.after
    )


def old_labels(stack: Stack, present: Present) -> list[str]:
    """Networks whose labels differ from the file. They keep the labels that they were created with."""
    labels = {network_key(it.network.name): it.network.labels for it in present.networks}
    return [it.name for it in stack.networks if labels.get(network_key(it.name), it.labels) != it.labels]


# --- the steps -----------------------------------------------------------------------------------------------------
def file_updates(stack: Stack, present: Present) -> list[UpdateFile]:
    """The requests that update existing secrets and configs. They leave out the stack's own services, which are updated
    separately."""
    there = {name_key(it.kind, it.name): it for it in present.files}
    leave = tuple([spec.name for spec in stack.services])
    return [
        _update(file, there[name_key(file.kind, file.name)], leave)
        for file in stack.files
        if name_key(file.kind, file.name) in there
    ]


def _update(file: StackFile, view: FileView, leave: tuple[str, ...]) -> UpdateFile:
    gone = tuple([label for label in view.labels if label not in file.labels])
    template = None if file.template == view.template else file.template
    driver = None if file.driver == view.driver else file.driver
    return UpdateFile(file.kind, view.name, file.data, file.labels, gone, leave, template=template, driver=driver)


def steps(
    stack: Stack, present: Present, previews: Iterable[tuple[UpdateFile, FileWritten]], prune: bool
) -> Iterator[DeployStep]:
    """All steps, each after the ones that it needs.

    `previews` holds, for each update of a secret or config, the result that it would have if it left no service out.
    """
    networks = {network_key(it.network.name) for it in present.networks}
    for network in stack.networks:
        if network_key(network.name) not in networks:
            yield DeployStep("create", "network", network.name, request=CreateNetwork.of(network))
    stale: dict[str, set[str]] = {}
    """Maps a service to the `name_key` of each file whose new content its tasks do not have."""
    there = {name_key(it.kind, it.name) for it in present.files}
    for file in stack.files:
        if name_key(file.kind, file.name) not in there:
            create = CreateFile(file.kind, file.name, file.data, file.labels, file.template, file.driver)
            yield DeployStep("create", file.kind.value, file.name, request=create)
    for update, written in previews:
        users = [service.spec.name for service in written.services]
        for name in users:
            stale.setdefault(name, set()).add(name_key(update.kind, update.name))
        others = [name for name in users if name not in update.leave]
        if written.is_new or others:
            text = f"also for {', '.join(others)}" if others else ""
            yield DeployStep("update", update.kind.value, update.name, text, request=update)
    made = {it.volume.name for it in present.volumes if it.made is not None}
    for volume in stack.volumes:
        if volume.name not in made:
            yield DeployStep("create", "volume", volume.name, request=CreateDriverVolume(volume))
    # `on_loss: copy` requires `x-at-most-one`, so it is turned off before services change, and on after they have.
    yield from _copies(stack, present, ends_failover=True)
    services = {view.service.spec.name: view.service for view in present.services}
    for spec in _in_start_order(stack.services):
        stored = services.get(spec.name)
        if stored is not None and type(stored.spec.mode) is not type(spec.mode):
            yield DeployStep("remove", "service", spec.name, "it becomes a job", request=RemoveService(stored.id))
            stored = None
        if stored is None:
            yield DeployStep("create", "service", spec.name, request=CreateService(spec))
        elif text := _change_text(stored, spec, stale.get(spec.name, ())):
            change = ChangeService(stored.id, spec, frozenset(stale.get(spec.name, ())))
            yield DeployStep("update", "service", spec.name, text, request=change)
    yield from _copies(stack, present, ends_failover=False)
    for service in left_over(stack, present) if prune else ():
        yield DeployStep(
            "remove", "service", service.spec.name, "no longer in the file", request=RemoveService(service.id)
        )


def _copies(stack: Stack, present: Present, *, ends_failover: bool) -> Iterator[DeployStep]:
    """Yield the changes to replication rules: either those that turn automatic failover off, or all others."""
    there = {it.volume.name: it.volume.copies.rule for it in present.volumes}
    for wanted in stack.copies:
        stored = there.get(wanted.name, CopyRule())
        found = CopyRule(
            wanted.count or 0,
            wanted.every_s or stored.every_s,
            wanted.on_loss or stored.on_loss,
            stored.max_age_s if wanted.max_age_s is None else wanted.max_age_s or None,
        )
        is_ending = stored.on_loss is OnLoss.COPY and (found.on_loss is not OnLoss.COPY or not found.count)
        if found != stored and is_ending == ends_failover:
            yield DeployStep("update", "volume", wanted.name, _describe_rule_change(stored, found), request=wanted)


def _describe_rule_change(before: CopyRule, after: CopyRule) -> str:
    parts = [f"{after.count} copies"]
    if after.every_s != before.every_s:
        parts.append(f"every {after.every_s:g} s")
    if after.on_loss is not before.on_loss:
        parts.append(f"on loss {after.on_loss}")
    if after.max_age_s != before.max_age_s:
        parts.append("default max age" if after.max_age_s is None else f"max age {after.max_age_s:g} s")
    return ", ".join(parts)


def list_own_volumes(stack: Stack) -> list[str]:
    """Return the names of the local volumes that are named after the stack."""
    names = {name for spec in stack.services for name in owned_volumes(spec)}
    return sorted(name for name in names if name.startswith(f"{stack.name}_"))


def warn_of_empty_volumes(stack: Stack, present: Present) -> Iterator[str]:
    """Yield a warning for each volume that would start empty beside an unused one with the same key under another stack name.

    Volumes are named `STACK_KEY`, so renaming a stack silently leaves its data behind.
    """
    with_data = [it for it in present.volumes if it.volume.homes and it.made is None]
    own = list_own_volumes(stack)
    for name in sorted(set(own) - {it.volume.name for it in with_data}):
        suffix = name.removeprefix(stack.name)
        for other in with_data:
            if other.volume.name.endswith(suffix) and other.volume.name not in own and not other.services:
                yield (
                    f"volume {name} starts empty, but the unused volume {other.volume.name} has data on "
                    f"{', '.join(other.homes)}. If the stack was renamed, "
                    f"set `name: {other.volume.name}` at volume {suffix[1:]} in the file"
                )


def _in_start_order(specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """The services, each after those that it waits for. The cluster starts them in order whatever comes first; written in this
    order, none is said to wait for a service that is not there yet."""
    named = {spec.name: spec for spec in specs}
    return [named[name] for group in start_groups(named.values()) for name in group]


def start_groups(specs: Iterable[ServiceSpec]) -> list[list[str]]:
    """The names of services in groups that start one after the other."""
    return in_start_order({spec.name: [needed.service for needed in spec.after] for spec in specs})


def left_over(stack: Stack, present: Present) -> list[Service]:
    """The stack's services that are no longer in the file."""
    described = {*(spec.name for spec in stack.services), *stack.left_out}
    return [it.service for it in present.of(stack.name).services if it.service.spec.name not in described]


def _change_text(service: Service, wanted: ServiceSpec, stale: Collection[str]) -> str:
    """What changes for a service, in words; empty when nothing does. A halted update is continued."""
    found = changed_fields(service.spec, fitted(service.spec, wanted))
    uses = dict.fromkeys((use.kind, use.name) for use in service.spec.task.files if _key(use) in stale)
    found += [f"content of {kind.value} {name}" for kind, name in uses]
    if not found and service.update_status is not None and service.update_status.state in HALTED:
        return "continue its update"
    return ", ".join(found)


def fitted(stored: ServiceSpec, wanted: ServiceSpec, stale: Collection[str] = ()) -> ServiceSpec:
    """The wanted spec, with stored values for everything that the file does not set. Equal to the stored spec when
    nothing has changed.

    A secret or config keeps its version unless it is `stale`, because another version number alone would replace the
    tasks.
    """
    before, after, labels = stored.task.runtime, wanted.task.runtime, wanted.labels
    wanted = evolve(wanted, schedule=kept_pause(stored.schedule, wanted.schedule))
    versions = {
        canonical_use(evolve(use, number=NEWEST), before): use.number
        for use in stored.task.files
        if _key(use) not in stale
    }
    uses = [evolve(use, number=versions.get(canonical_use(use, after), NEWEST)) for use in wanted.task.files]
    task = evolve(wanted.task, files=tuple(uses), force_update=stored.task.force_update)
    if isinstance(before, ContainerSpec) and isinstance(after, ContainerSpec):
        auth, image = after.registry_auth or before.registry_auth, _image(before.image, after.image)
        task = evolve(task, runtime=evolve(after, image=image, registry_auth=auth))
        if image == before.image and STACK_IMAGE in stored.labels:  # Docker's client adds both for each image
            labels = {**labels, STACK_IMAGE: stored.labels[STACK_IMAGE]}
            platforms = task.placement.platforms or stored.task.placement.platforms
            task = evolve(task, placement=evolve(task.placement, platforms=platforms))
    # The cluster adds this for some volumes of drivers.
    is_alone = wanted.at_most_one or (stored.at_most_one and bool(driver_volumes(wanted)))
    mode = stored.endpoint_mode if wanted.endpoint_mode is EndpointMode.AUTO else wanted.endpoint_mode
    ports = with_known(wanted.ports, stored.ports)
    found = evolve(
        wanted,
        task=task,
        labels=labels,
        ports=ports,
        replace_after_s=stored.replace_after_s,
        endpoint_mode=mode,
        at_most_one=is_alone,
    )
    return as_stored(with_present_number(found, stored), stored)


def _image(stored: str, wanted: str) -> str:
    """The stored image reference, if the wanted one has the same name and tag but no digest; else the wanted one."""
    return stored if familiar_name(image_name(stored)) == familiar_name(wanted) else wanted


def _key(use: FileUse) -> str:
    return name_key(use.kind, use.name)


# --- stacks --------------------------------------------------------------------------------------------------------
@frozen
class StackView:
    """A stack with the numbers of its objects."""

    name: str
    services: int
    networks: int = 0
    secrets: int = 0
    configs: int = 0


def stacks(present: Present) -> list[StackView]:
    """All stacks by name, including those of which only networks or secrets are left."""
    found = []
    for name in sorted({labels[STACK_LABEL] for labels in present.labels if STACK_LABEL in labels}):
        own = present.of(name)
        kinds = [it.kind for it in own.files]
        found.append(
            StackView(
                name, len(own.services), len(own.networks), kinds.count(FileKind.SECRET), kinds.count(FileKind.CONFIG)
            )
        )
    return found
