"""Converts the services of a Docker Swarm, and everything that they use, for import into a cluster. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from attrs import evolve, field, frozen

from swarm.docker_api.fields.service import BLANK, read_service
from swarm.docker_api.files import SentFile, read_file
from swarm.docker_api.json_field import Came
from swarm.docker_api.network_json import read_network
from swarm.docker_api.object_index import BRIDGE, HOST
from swarm.model.addresses.subnets import NetworkSpec
from swarm.model.specs import STOP_GRACE_S, ContainerSpec, Mount, Port, Replicated, ServiceSpec
from swarm.model.states import FileKind, MountType, PublishMode
from swarm.model.volumes.mounts import is_on_one_node, is_written_data
from swarm.runtime.errors import ErrorCode, SwarmError

_NETWORK_KEYS = ("Name", "Labels", "Internal", "Attachable")
_ENDED = frozenset(("complete", "shutdown", "failed", "rejected", "remove", "orphaned"))
_OPTIONS_LEFT_OUT = frozenset(("com.docker.network.driver.overlay.vxlanid_list",))


@frozen
class DockerSwarm:
    """The lists from Docker's API."""

    services: Sequence[Mapping[str, Any]]
    networks: Sequence[Mapping[str, Any]] = ()
    secrets: Sequence[Mapping[str, Any]] = ()
    configs: Sequence[Mapping[str, Any]] = ()
    tasks: Sequence[Mapping[str, Any]] = ()
    nodes: Sequence[Mapping[str, Any]] = ()


@frozen
class Moved:
    """One service, and what has to exist before it."""

    spec: ServiceSpec
    networks: tuple[NetworkSpec, ...] = ()
    configs: tuple[SentFile, ...] = ()
    secrets: tuple[str, ...] = ()
    """Only names, since Docker does not return the contents."""
    id: str = ""
    """Its id in the Docker Swarm."""
    runs_on: tuple[str, ...] = ()
    """The nodes there that run it now."""


@frozen
class Unmoved:
    """A service that cannot be imported, and the reason."""

    name: str
    why: str


@frozen
class _Names:
    """The names of a Docker Swarm's objects, by id and by name, as a `NameTranslator`."""

    networks: Mapping[str, Mapping[str, Any]]
    files: Mapping[FileKind, Mapping[str, Mapping[str, Any]]] = field(factory=dict)

    def network_id(self, name: str) -> str:
        return str(self.networks.get(name, {}).get("Id", name))

    def network_name(self, who: str) -> str:
        found = self.networks.get(who)
        if found is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"network {who} is gone")
        return str(found["Name"])

    def file_id(self, kind: FileKind, name: str) -> str:
        return str(self.files[kind].get(name, {}).get("ID", name))

    def file_name(self, kind: FileKind, who: str) -> str:
        found = self.files[kind].get(who)
        if found is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"{kind} {who} is gone")
        return str(found["Spec"]["Name"])


def moved(swarm: DockerSwarm) -> list[Moved | Unmoved]:
    """All services, by name."""
    files = {FileKind.SECRET: swarm.secrets, FileKind.CONFIG: swarm.configs}
    names = _Names(
        {key: each for each in swarm.networks for key in (each["Id"], each["Name"])},
        {
            kind: {key: each for each in all for key in (each["ID"], each["Spec"]["Name"])}
            for kind, all in files.items()
        },
    )
    hostnames = {node["ID"]: str(node["Description"]["Hostname"]) for node in swarm.nodes}
    running: dict[str, set[str]] = {}
    for task in filter(is_live, swarm.tasks):
        node = task.get("NodeID", "")
        running.setdefault(task["ServiceID"], set()).add(hostnames.get(node, node))
    found = []
    for service in sorted(swarm.services, key=lambda service: str(service["Spec"]["Name"])):
        one, id = _moved(service["Spec"], names), service["ID"]
        found.append(
            one if isinstance(one, Unmoved) else evolve(one, id=id, runs_on=tuple(sorted(running.get(id, ()))))
        )
    return found


def is_live(task: Mapping[str, Any]) -> bool:
    """Whether a task of a Docker Swarm runs, or is about to."""
    return task["Status"]["State"] not in _ENDED


def _moved(spec: Mapping[str, Any], names: _Names) -> Moved | Unmoved:
    try:
        read = read_service(spec, BLANK, names)
        # The counter only serves to replace existing tasks, and the new service has none.
        read = evolve(read, task=evolve(read.task, force_update=0))
        uses = {kind: [use.name for use in read.task.files if use.kind is kind] for kind in FileKind}
        return Moved(
            read,
            tuple([_network(names.networks[use.name]) for use in read.task.networks if use.name not in (HOST, BRIDGE)]),
            tuple(
                [read_file(names.files[FileKind.CONFIG][name]["Spec"]) for name in dict.fromkeys(uses[FileKind.CONFIG])]
            ),
            tuple(dict.fromkeys(uses[FileKind.SECRET])),
        )
    except SwarmError as error:
        return Unmoved(str(spec["Name"]), error.text)


def _network(shown: Mapping[str, Any]) -> NetworkSpec:
    """The network without its addresses, since the cluster has its own."""
    options = {key: value for key, value in (shown.get("Options") or {}).items() if key not in _OPTIONS_LEFT_OUT}
    kept = {key: Came(shown).fields()[key].value for key in _NETWORK_KEYS}
    return read_network({**kept, "Options": options})


# --- beside its old self -------------------------------------------------------------------------------------------
def held(each: Moved) -> str:
    """What a service's tasks there hold that tasks here need for themselves, in words. Empty for nothing."""
    if not each.runs_on:
        return ""
    places = [
        f"{'volume ' if mount.type is MountType.VOLUME else ''}{mount.source}"
        for mount in _mounts(each.spec)
        if is_written_data(mount)
    ]
    ports = [str(port.published) for port in each.spec.ports if port.published and not _is_everywhere(port)]
    holds = (("writes to", places), ("has port", ports))
    return " and ".join(f"{verb} {', '.join(dict.fromkeys(what))}" for verb, what in holds if what)


def at_its_data(each: Moved, nodes: Collection[str]) -> ServiceSpec:
    """The service's spec, bound to the node that has its volume. `nodes` are the hostnames of the cluster's nodes.

    Docker Swarm binds nothing, but its tasks seldom move; here they would begin on any node, with an empty volume.
    Raises `SwarmError` when that node is not in the cluster.
    """
    spec, volumes = each.spec, _local_volumes(each.spec)
    if not volumes or len(each.runs_on) != 1 or not isinstance(spec.mode, Replicated):
        return spec
    (node,) = each.runs_on
    if node not in nodes:
        text = f"its volume {volumes[0]} is on {node}, which is not a node of this cluster: let it join first"
        raise SwarmError(ErrorCode.PRECONDITION, text)
    placement = spec.task.placement
    if len(nodes) == 1 or any(text.startswith("node.hostname") for text in placement.constraints):
        return spec
    constraints = (*placement.constraints, f"node.hostname=={node}")
    return evolve(spec, task=evolve(spec.task, placement=evolve(placement, constraints=constraints)))


def notes(each: Moved, spec: ServiceSpec) -> Iterator[str]:
    """What its user should know of the service that `spec` makes here of the one that is there."""
    if spec != each.spec:
        yield f"bound to {each.runs_on[0]}, which has its volume {_local_volumes(spec)[0]}"
    ports = [str(port.published) for port in spec.ports if port.published and _is_everywhere(port)]
    if ports and each.runs_on:
        yield f"port {', '.join(ports)} leads to it as soon as it runs"
    if isinstance(spec.mode, Replicated) and not spec.mode.replicas:
        volumes = _local_volumes(spec)
        where = f" --constraint-add node.hostname==NODE, which has its volume {volumes[0]}" if volumes else ""
        yield f"it has no replicas, as there: swarm svc update {spec.name} --replicas 1{where}"


def stop_command(spec: ServiceSpec) -> str:
    """What stops the service in a Docker Swarm. One without a number of replicas can only be removed."""
    return f"docker service {f'scale {spec.name}=0' if isinstance(spec.mode, Replicated) else f'rm {spec.name}'}"


def grace_s(spec: ServiceSpec) -> float:
    """The seconds that the service's containers may take to stop."""
    runtime = spec.task.runtime
    grace_s = runtime.stop_grace_s if isinstance(runtime, ContainerSpec) else None
    return STOP_GRACE_S if grace_s is None else grace_s


def _mounts(spec: ServiceSpec) -> tuple[Mount, ...]:
    return spec.task.runtime.mounts if isinstance(spec.task.runtime, ContainerSpec) else ()


def _is_everywhere(port: Port) -> bool:
    return port.is_mode_open or port.mode is PublishMode.INGRESS


def _local_volumes(spec: ServiceSpec) -> list[str]:
    return [mount.source for mount in _mounts(spec) if is_on_one_node(mount)]
