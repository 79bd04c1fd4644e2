"""Decides what to ask the nodes about a stack's new tasks, and turns their findings into blockers. Pure.

The scheduler does not know these obstacles, such as an image that cannot be pulled or a port that another program holds.
A finding blocks a service only if too few other nodes remain, or if the release needs the image on that very node. A
node that was not asked, or did not answer, counts as free of obstacles.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import evolve

from swarm.model.host_paths import ENGINE_SOCKET_PATHS
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Node
from swarm.model.published_ports import list_host_ports, list_ingress_ports, listens_on_node
from swarm.model.reports.blockers import Blocker
from swarm.model.reports.host_checks import FindingKind, HostFinding, TaskCheck
from swarm.model.reports.losses import DataLoss, LossKind
from swarm.model.specs import EXTERNAL_VOLUME_OPTION, ContainerSpec, Global, GlobalJob, Port, ServiceSpec
from swarm.model.states import MountType, NodeState, PortProtocol, PublishMode, Writers
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_owned_volumes, is_writable_data_mount
from swarm.model.volumes.writers import resolve_writers
from swarm.plan.blockers.forecast import ServiceForecast, StackForecast
from swarm.plan.blockers.placement import format_node_list
from swarm.plan.scheduler.filters import Filter, find_static_failure, is_ready
from swarm.plan.scheduler.requirements import NodeRequirements, build_requirements
from swarm.plan.volumes.first_use import UnmarkedVolumes, search_existing_data
from swarm.plan.volumes.major_versions import find_version_conflict, has_postgresql_database
from swarm.plan.volumes.reconcile import create_unlisted_volume, replace_directories

_COMPOSE_KEYS = {
    FindingKind.IMAGE: "image",
    FindingKind.PORT: "ports",
    FindingKind.PROJECT_PORT: "ports",
    FindingKind.VOLUME: "volumes",
    FindingKind.WRITER: "volumes",
}


def list_candidates(view: StoreView, forecast: ServiceForecast) -> list[Node]:
    """Return the nodes that may get one of the service's tasks, starting with those of the forecast."""
    need = build_requirements(forecast.service.spec, view.networks, view.images, view.files, view.gpus)
    placed, allowed = {task.node_id for task in forecast.placed}, forecast.data_nodes
    nodes = [
        node
        for node in view.nodes()
        if node.id in placed or (_may_become_suitable(need, node) and (allowed is None or node.id in allowed))
    ]
    return sorted(nodes, key=lambda node: node.id not in placed)


def _may_become_suitable(need: NodeRequirements, node: Node) -> bool:
    """Return whether a node passes the static filters once it has reconnected, as all must do after an election."""
    if node.status.state in (NodeState.UNKNOWN, NodeState.DISCONNECTED):
        node = evolve(node, status=evolve(node.status, state=NodeState.READY))
    return find_static_failure(need, node) in (None, Filter.ADDRESSES)


def build_task_check(
    before: StoreView, after: StoreView, spec: ServiceSpec, resolved_images: Collection[str]
) -> TaskCheck | None:
    """Return what a node should check for a service, or None if it is not a container.

    `before` is the real state. A port that the cluster uses there is not checked, since the node could not tell its
    holder from another program. Nor is a volume that a service creates, or an image that the client has just found.
    """
    container = spec.task.runtime
    if type(container) is not ContainerSpec:
        return None
    addresses = {(it.protocol.value, it.published): it.address for it in spec.ports if it.mode is PublishMode.HOST}
    ports = [
        Port(number, number, PortProtocol(protocol), PublishMode.HOST, address=addresses.get((protocol, number), ""))
        for protocol, number in list_host_ports(spec)
    ]
    ports += [port for port in list_ingress_ports(spec) if not port.is_assigned]
    if _replaces_host_listener(before, after, spec):
        ports = []
    volumes = [
        mount.source
        for mount in container.mounts
        if mount.type is MountType.VOLUME and EXTERNAL_VOLUME_OPTION in mount.options and "{{" not in mount.source
    ]
    # A service that has run may have been sharing its data all along, which the node then tolerates.
    guarded = container.mounts if before.get_service_by_name(spec.name) is None else ()
    written = [
        it.source for it in guarded if is_writable_data_mount(it) and resolve_writers(it, container) is not Writers.MANY
    ]
    return TaskCheck(
        # The node gets no environment, which may hold passwords.
        evolve(spec, task=evolve(spec.task, runtime=evolve(container, env=()), files=())),
        checks_image=container.image not in resolved_images,
        ports=tuple([port for port in ports if not _is_cluster_port(before, port)]),
        volumes=tuple([name for name in volumes if not _is_cluster_volume(after, name)]),
        written=tuple(written),
        reads_version=has_postgresql_database(before, spec.name),
    )


def _replaces_host_listener(before: StoreView, after: StoreView, spec: ServiceSpec) -> bool:
    """Return whether the service, or one that leaves its stack, uses the host's network, where it may hold any port."""
    members = before.stacks.list_services(spec.labels.get(STACK_LABEL, ""))
    return any(listens_on_node(it.spec) for it in members if it.spec.name == spec.name or after.service(it.id) is None)


def _is_cluster_port(view: StoreView, port: Port) -> bool:
    key = port.protocol.value, port.published
    return view.published.get_ingress_owner(key) is not None or bool(view.published.get_host_port_consumers(key))


def _is_cluster_volume(view: StoreView, name: str) -> bool:
    volume = view.volumes.get_by_name(name)
    is_owned = any(name in find_owned_volumes(revision.spec) for revision in view.volumes.get_consumers(name))
    return is_owned or (volume is not None and bool(volume.homes))


def needs_all_nodes(forecast: ServiceForecast, check: TaskCheck) -> bool:
    """Return whether one node without findings is too little to show that a service starts."""
    return isinstance(forecast.service.spec.mode, Global | GlobalJob) or bool(check.ports or check.written)


def judge_findings(
    view: StoreView, forecast: ServiceForecast, findings: Mapping[NodeId, Sequence[HostFinding]]
) -> Iterator[Blocker | str]:
    """Yield a blocker or a warning for each distinct finding about a service."""
    spec, candidates = forecast.service.spec, list_candidates(view, forecast)
    by_subject: dict[tuple[FindingKind, str], dict[NodeId, HostFinding]] = {}
    for node in candidates:
        for finding in findings.get(node.id, ()):
            by_subject.setdefault((finding.kind, finding.subject), {})[node.id] = finding
    # The release may pull the image on a node that is no candidate.
    for node_id in sorted(forecast.image_nodes):
        for finding in findings.get(node_id, ()):
            if finding.kind is FindingKind.IMAGE:
                by_subject.setdefault((finding.kind, finding.subject), {})[node_id] = finding
    mesh_ports = {f"{port.published}/{port.protocol}" for port in list_ingress_ports(spec)}
    for (kind, subject), found in by_subject.items():
        if kind is FindingKind.POSTGRESQL_VERSION:
            continue
        first, names = next(iter(found.values())), format_node_list([format_node_name(view, id) for id in found])
        text, remedy = _describe_finding(spec, first, names)
        key = _COMPOSE_KEYS.get(kind, "")
        entry = _find_mount_target(spec, subject) if key == "volumes" else subject.partition("/")[0]
        # A task waits for another container's data, and gets its port, once that container has stopped. Deploying first
        # keeps the outage of such a handover short.
        is_handover = kind in (FindingKind.WRITER, FindingKind.PROJECT_PORT)
        # Only a new service's tasks try again. An update fails at its first error.
        may_clear = first.may_clear and forecast.service.revision == 1
        # A global service that already fails on these nodes must still be able to get a fix on the others.
        running = forecast.running_nodes if isinstance(spec.mode, Global) else frozenset()
        is_no_worse = bool(running) and running.isdisjoint(found)
        blocker = Blocker(spec.name, key, text, remedy, entry, may_clear, stops_deploy=not (is_handover or is_no_worse))
        is_predicted = any(task.node_id in found for task in forecast.placed)
        if kind is FindingKind.WRITER:
            if is_predicted or not subject.startswith("/"):  # a task follows its volume
                yield blocker
        elif key == "ports" and subject in mesh_ports:  # the tasks start, and other nodes serve the port
            is_unreachable = len(found) == sum(map(is_ready, view.nodes()))
            yield evolve(blocker, stops_deploy=False) if is_unreachable else f"{text}; {remedy}"
        elif kind is FindingKind.IMAGE and not forecast.image_nodes.isdisjoint(found):
            yield evolve(blocker, may_clear=False, stops_deploy=True)
        elif len(candidates) - len(found) < _count_needed_nodes(forecast, key, len(candidates)):
            yield blocker
        elif kind is not FindingKind.VOLUME and is_predicted:
            constraint = f"node.hostname != {format_node_name(view, next(iter(found)))}"
            yield f"{text}; {remedy}; or add `{constraint}` to `deploy.placement.constraints`"


def find_version_losses(
    before: StoreView, spec: ServiceSpec, findings: Mapping[NodeId, Sequence[HostFinding]]
) -> Iterator[DataLoss]:
    """Yield a refused loss if a node has found that the service's image cannot read its database."""
    versions = {it.subject for found in findings.values() for it in found if it.kind is FindingKind.POSTGRESQL_VERSION}
    # A tag without a digest may name another image on each node.
    if len(versions) == 1 and (conflict := find_version_conflict(before, spec, versions.pop())):
        yield DataLoss(LossKind.HIDDEN, spec.name, conflict, is_refused=True)


def _count_needed_nodes(forecast: ServiceForecast, key: str, candidates: int) -> int:
    if isinstance(forecast.service.spec.mode, Global | GlobalJob):
        return candidates
    return max(1, len(forecast.placed)) if key == "ports" else 1


def _find_mount_target(spec: ServiceSpec, source: str) -> str:
    mounts = spec.task.runtime.mounts if type(spec.task.runtime) is ContainerSpec else ()
    return next((mount.target for mount in mounts if mount.source == source), "")


def _describe_finding(spec: ServiceSpec, finding: HostFinding, nodes: str) -> tuple[str, str]:
    """Return the text and the remedy. A deployer is not told the names of the containers on a node."""
    subject, is_named = finding.subject, bool(finding.command) and spec.confinement is None
    holder = f"container {finding.text}" if is_named else "another program"
    stop = f"stop that container (`{finding.command}`)" if is_named else "stop that program"
    match finding.kind:
        case FindingKind.IMAGE:
            remedy = "correct `image`, run `swarm registry login`, or upload a local image with `swarm image push`"
            return f"image {subject} of {spec.name} is not on {nodes} and cannot be pulled: {finding.text}", remedy
        case FindingKind.VOLUME:
            remedy = (
                f"to start empty, replace `external: true` with `name: {subject}` in the top-level `volumes`; otherwise "
                f"run `docker volume create {subject}` on a node"
            )
            return f"external volume {subject} of {spec.name} does not exist on {nodes}", remedy
        case FindingKind.PORT | FindingKind.PROJECT_PORT:
            return f"port {subject} of {spec.name} is in use by {holder} on {nodes}", f"publish another port, or {stop}"
        case FindingKind.WRITER:
            remedy = (
                f"{stop}, or take a Compose project over with `swarm import compose`; to share, set `x-writers: many`"
            )
            return f"{spec.name} would wait, because {holder} on {nodes} writes to {subject}", remedy
        case FindingKind.SETTINGS:
            return f"{spec.name} cannot be created on {nodes}: {finding.text}", "correct or remove that setting"
        case FindingKind.POSTGRESQL_VERSION:
            raise AssertionError("`find_version_losses` judges this finding")


def find_volume_choices(
    before: StoreView, forecast: ServiceForecast, unmarked: UnmarkedVolumes, now: Instant, ids: IdGenerator
) -> Iterator[Blocker]:
    """Yield a blocker for each volume whose first task would wait for a choice among existing data.

    The deploy goes on, because the commands that make the choice need the waiting task.
    """
    spec, task = forecast.service.spec, next(iter(forecast.placed), None)
    node = None if task is None else before.node(task.node_id)
    if task is None or node is None or unmarked.find_awaited_node(before, now) is not None:
        return
    for name, source in expand_volume_names(spec, task.service_id, task.slot).items():
        volume = before.volumes.get_by_name(name) or create_unlisted_volume(name, now)
        if volume.homes:
            continue
        if local := [it for it in unmarked.list_directories(name) if it.node_id == node.id]:
            volume = replace_directories(volume, node.id, local)
        is_owned = source in find_owned_volumes(spec)
        volume, reason = search_existing_data(before, volume, node, spec, unmarked, now, ids, is_owned=is_owned)
        if reason and not volume.homes:
            text, entry = f"{spec.name} would wait: {reason}", _find_mount_target(spec, source)
            yield Blocker(spec.name, "volumes", text, entry=entry, stops_deploy=False)


def warn_about_engine_sockets(forecast: StackForecast) -> Iterator[str]:
    """Warn about each changed service that mounts the Docker socket and would see only some of the containers."""
    if sum("docker" in node.description.executors for node in forecast.view.nodes()) < 2:
        return
    for spec in (it.service.spec for it in forecast.services if it.is_changed):
        mounts = spec.task.runtime.mounts if type(spec.task.runtime) is ContainerSpec else ()
        has_socket = any(it.type is MountType.BIND and it.source in ENGINE_SOCKET_PATHS for it in mounts)
        if has_socket and not isinstance(spec.mode, Global | GlobalJob):
            yield (
                f"{spec.name} mounts the Docker socket, which shows only the containers of its own node; use the "
                "program's Swarm mode with the constraint `node.role == manager`, or `mode: global`, or for a "
                "proxy, `x-routes`"
            )
