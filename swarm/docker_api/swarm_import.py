"""Converts the services of a Docker Swarm, and everything that they use, for import into a cluster. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from attrs import evolve, field

from swarm.classes import frozen
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.docker_api.files import RequestedFile, parse_file_spec
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.network_json import OVERLAY_DRIVER, parse_network_spec
from swarm.docker_api.object_index import BRIDGE_NETWORK, HOST_NETWORK
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.ingress.label import qualify_auth_secrets
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import STOP_GRACE_S, ContainerSpec, Mount, Port, Replicated, ServiceSpec
from swarm.model.states import FileKind, MountType, PublishMode
from swarm.model.volumes.mounts import is_local_volume, is_writable_data_mount
from swarm.runtime.errors import ErrorCode, SwarmError

_NETWORK_KEYS = ("Name", "Labels", "Internal", "Attachable", "EnableIPv6")
_TERMINAL_STATES = frozenset(("complete", "shutdown", "failed", "rejected", "remove", "orphaned"))
_DROPPED_NETWORK_OPTIONS = frozenset(("com.docker.network.driver.overlay.vxlanid_list",))


@frozen
class DockerSwarmState:
    """The objects of a Docker Swarm, as returned by the Docker API's list endpoints."""

    services: Sequence[Mapping[str, Any]]
    networks: Sequence[Mapping[str, Any]] = ()
    secrets: Sequence[Mapping[str, Any]] = ()
    configs: Sequence[Mapping[str, Any]] = ()
    tasks: Sequence[Mapping[str, Any]] = ()
    nodes: Sequence[Mapping[str, Any]] = ()


@frozen
class ImportableService:
    """A converted service, and the networks, configs and secrets that must exist before it is created."""

    spec: ServiceSpec
    networks: tuple[NetworkSpec, ...] = ()
    configs: tuple[RequestedFile, ...] = ()
    secrets: tuple[str, ...] = ()
    """The names of the secrets. Docker does not return their contents."""
    id: str = ""
    """The service's ID in the Docker Swarm."""
    runs_on: tuple[str, ...] = ()
    """The hostnames of the Docker Swarm nodes that currently run the service."""
    secret_stacks: Mapping[str, str] = field(factory=dict, hash=False)
    """The stack of each secret that belongs to one."""


@frozen
class UnimportableService:
    """A service that cannot be imported, and the reason."""

    name: str
    why: str


@frozen
class _DockerSwarmNames:
    """A `NameTranslator` for a Docker Swarm's objects, which are indexed by both ID and name."""

    networks: Mapping[str, Mapping[str, Any]]
    files: Mapping[FileKind, Mapping[str, Mapping[str, Any]]] = field(factory=dict)

    def network_id(self, name: str) -> str:
        return str(self.networks.get(name, {}).get("Id", name))

    def network_name(self, name_or_id: str) -> str:
        network = self.networks.get(name_or_id)
        if network is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"network {name_or_id} no longer exists")
        return str(network["Name"])

    def file_id(self, kind: FileKind, name: str) -> str:
        return str(self.files[kind].get(name, {}).get("ID", name))

    def file_name(self, kind: FileKind, name_or_id: str) -> str:
        file = self.files[kind].get(name_or_id)
        if file is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"{kind} {name_or_id} no longer exists")
        return str(file["Spec"]["Name"])

    def get_secret_stack(self, name: str) -> str:
        labels = self.files[FileKind.SECRET].get(name, {}).get("Spec", {}).get("Labels") or {}
        return str(labels.get(STACK_LABEL, ""))


def convert_services(swarm_state: DockerSwarmState) -> list[ImportableService | UnimportableService]:
    """Convert all of a Docker Swarm's services, sorted by name."""
    files = {FileKind.SECRET: swarm_state.secrets, FileKind.CONFIG: swarm_state.configs}
    names = _DockerSwarmNames(
        {key: network for network in swarm_state.networks for key in (network["Id"], network["Name"])},
        {
            kind: {key: file for file in all for key in (file["ID"], file["Spec"]["Name"])}
            for kind, all in files.items()
        },
    )
    hostnames = {node["ID"]: str(node["Description"]["Hostname"]) for node in swarm_state.nodes}
    running: dict[str, set[str]] = {}
    for task in filter(is_docker_task_live, swarm_state.tasks):
        node = task.get("NodeID", "")
        running.setdefault(task["ServiceID"], set()).add(hostnames.get(node, node))
    services = []
    for service in sorted(swarm_state.services, key=lambda service: str(service["Spec"]["Name"])):
        converted, id = _convert_service(service["Spec"], names), service["ID"]
        services.append(
            converted
            if isinstance(converted, UnimportableService)
            else evolve(converted, id=id, runs_on=tuple(sorted(running.get(id, ()))))
        )
    return services


def is_docker_task_live(task: Mapping[str, Any]) -> bool:
    """Return True if a Docker Swarm task is running or about to run."""
    return task["Status"]["State"] not in _TERMINAL_STATES


def _convert_service(spec: Mapping[str, Any], names: _DockerSwarmNames) -> ImportableService | UnimportableService:
    try:
        parsed = parse_service_spec(spec, BLANK_SERVICE_SPEC, names)
        # The counter only serves to replace existing tasks, and the new service has none.
        parsed = evolve(parsed, task=evolve(parsed.task, force_update=0))
        parsed = qualify_auth_secrets(parsed, lambda name: name in names.files[FileKind.SECRET])
        uses = {kind: [use.name for use in parsed.task.files if use.kind is kind] for kind in FileKind}
        uses[FileKind.SECRET] += [route.auth for route in parsed.routes if route.auth]
        return ImportableService(
            parsed,
            tuple(
                [
                    _convert_network(names.networks[use.name])
                    for use in parsed.task.networks
                    if use.name not in (HOST_NETWORK, BRIDGE_NETWORK)
                ]
            ),
            tuple(
                [
                    parse_file_spec(names.files[FileKind.CONFIG][name]["Spec"])
                    for name in dict.fromkeys(uses[FileKind.CONFIG])
                ]
            ),
            tuple(dict.fromkeys(uses[FileKind.SECRET])),
            secret_stacks={name: stack for name in uses[FileKind.SECRET] if (stack := names.get_secret_stack(name))},
        )
    except SwarmError as error:
        return UnimportableService(str(spec["Name"]), error.text)


def _convert_network(network_json: Mapping[str, Any]) -> NetworkSpec:
    """Convert a network, dropping its addresses because the cluster assigns its own. Raises INVALID unless it is an
    overlay network: a service that was on the LAN through macvlan would become unreachable on an overlay.
    """
    if (driver := network_json.get("Driver", OVERLAY_DRIVER)) != OVERLAY_DRIVER:
        raise SwarmError(
            ErrorCode.INVALID,
            f"network {network_json['Name']} uses the {driver} driver, but the cluster has only overlay networks; "
            "move the service to an overlay network or to the host network first",
        )
    options = {
        key: value for key, value in (network_json.get("Options") or {}).items() if key not in _DROPPED_NETWORK_OPTIONS
    }
    fields = {key: JsonField(network_json).fields()[key].value for key in _NETWORK_KEYS}
    return parse_network_spec({**fields, "Options": options})


# --- conflicts with the original service ---------------------------------------------------------------------------
def describe_held_resources(service: ImportableService) -> str:
    """Describe the data and host ports that the Docker Swarm tasks are using and that the imported tasks would also
    need. Return an empty string if there are no such resources.
    """
    if not service.runs_on:
        return ""
    sources = [
        f"{'volume ' if mount.type is MountType.VOLUME else ''}{mount.source}"
        for mount in _get_mounts(service.spec)
        if is_writable_data_mount(mount)
    ]
    ports = [str(port.published) for port in service.spec.ports if port.published and not _is_ingress_port(port)]
    holds = (("writes to", sources), ("has port", ports))
    return " and ".join(f"{verb} {', '.join(dict.fromkeys(resources))}" for verb, resources in holds if resources)


def pin_to_volume_node(service: ImportableService, hostnames: Collection[str]) -> ServiceSpec:
    """Return the service's spec, constrained to the node that has its volume. `hostnames` are the cluster's hostnames.

    Docker Swarm does not pin such a service to a node, but its tasks rarely move. After the import, an unconstrained
    task could start on any node and get an empty volume. Raises `SwarmError` if the volume's node is not in the
    cluster.
    """
    spec, volumes = service.spec, _list_local_volumes(service.spec)
    if not volumes or len(service.runs_on) != 1 or not isinstance(spec.mode, Replicated):
        return spec
    (node,) = service.runs_on
    if node not in hostnames:
        text = (
            f"the service's volume {volumes[0]} is on {node}, which is not a node of this cluster; "
            "join that host to the cluster first"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text)
    placement = spec.task.placement
    if len(hostnames) == 1 or any(text.startswith("node.hostname") for text in placement.constraints):
        return spec
    constraints = (*placement.constraints, f"node.hostname=={node}")
    return evolve(spec, task=evolve(spec.task, placement=evolve(placement, constraints=constraints)))


def list_import_notes(service: ImportableService, spec: ServiceSpec) -> Iterator[str]:
    """Yield notes for the user about importing this service with `spec`."""
    if spec != service.spec:
        yield f"pinned to node {service.runs_on[0]}, which holds the service's volume {_list_local_volumes(spec)[0]}"
    ports = [str(port.published) for port in spec.ports if port.published and _is_ingress_port(port)]
    if ports and service.runs_on:
        yield f"traffic to port {', '.join(ports)} will be routed to the imported service as soon as it is running"
    if isinstance(spec.mode, Replicated) and not spec.mode.replicas:
        volumes = _list_local_volumes(spec)
        constraint = " --constraint-add node.hostname==NODE" if volumes else ""
        node_hint = f", where NODE is the node that holds volume {volumes[0]}" if volumes else ""
        yield (
            "the service is scaled to 0 replicas, as it was in Docker Swarm; to start the service, run "
            f"`swarm svc update {spec.name} --replicas 1{constraint}`{node_hint}"
        )


def format_stop_command(spec: ServiceSpec) -> str:
    """Return the `docker` command that stops the service in Docker Swarm. A non-replicated service can only be removed."""
    return f"docker service {f'scale {spec.name}=0' if isinstance(spec.mode, Replicated) else f'rm {spec.name}'}"


def get_stop_grace_s(spec: ServiceSpec) -> float:
    """Return the number of seconds that the service's containers may take to stop."""
    runtime = spec.task.runtime
    grace_s = runtime.stop_grace_s if isinstance(runtime, ContainerSpec) else None
    return STOP_GRACE_S if grace_s is None else grace_s


def _get_mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    return spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()


def _is_ingress_port(port: Port) -> bool:
    return port.is_mode_open or port.mode is PublishMode.INGRESS


def _list_local_volumes(spec: ServiceSpec) -> list[str]:
    return [mount.source for mount in _get_mounts(spec) if is_local_volume(mount)]
