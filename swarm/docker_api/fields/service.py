"""Every field of a service in the Docker Engine API: its JSON key, its attribute in the spec, and its converter.

A key that is missing here is refused by name, unless it is empty. Keys that clients send for other systems than Linux
have a `constant`.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve, frozen

from swarm.docker_api.fields.container import Runtime
from swarm.docker_api.fields.converters import (
    DURATION,
    MAP,
    NUMBER,
    REAL,
    TEXT,
    TEXTS,
    ModeKind,
    choice,
    constant,
    duration,
    unsigned,
)
from swarm.docker_api.fields.table import Field, Items, Json, NameTranslator, Plain, Section, nested
from swarm.docker_api.json_field import Came
from swarm.docker_api.object_index import BRIDGE, HOST
from swarm.docker_api.sizes import check_service_size
from swarm.model.canonical_form import as_stored
from swarm.model.specs import (
    ContainerSpec,
    GenericResource,
    LogDriver,
    NetworkUse,
    Placement,
    Platform,
    Port,
    ResourceRequirements,
    RestartPolicy,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.states import (
    EndpointMode,
    FailureAction,
    NetworkMode,
    Protocol,
    PublishMode,
    RestartCondition,
    UpdateOrder,
)


# --- networks ------------------------------------------------------------------------------------------------------
@frozen
class NetworkId:
    """The id of a network, for its name."""

    def show(self, value: str, names: NameTranslator) -> Json:
        return names.network_id(value)

    def read(self, came: Came, present: str, names: NameTranslator) -> str:
        return present if present and came.text() == self.show(present, names) else names.network_name(came.text())


_NETWORKS = Items(
    Section((Field("Target", "name", NetworkId()), Field("Aliases", "aliases", TEXTS)), first=NetworkUse("")),
    lambda use: use.name.casefold(),
)


@frozen
class TaskNetworks:
    """The networks of a task. That of the machine is one of them here, and a mode in the spec."""

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        if isinstance(value.runtime, ContainerSpec) and value.runtime.network is NetworkMode.HOST:
            return [{"Target": names.network_id(HOST)}]
        return _NETWORKS.show(value.networks, names)

    def read(self, came: Came, present: TaskSpec, names: NameTranslator) -> TaskSpec:
        uses = _NETWORKS.read(came, present.networks, names)
        own = {use.name for use in uses} & {HOST, BRIDGE}
        if own and len(uses) > 1:
            came.refuse(f"network {min(own)} cannot be combined with others")
        networks = () if own else uses
        if not isinstance(present.runtime, ContainerSpec):
            if uses:
                came.refuse("only containers can join networks")
            return present
        mode = NetworkMode.HOST if HOST in own else NetworkMode.DEFAULT
        if (networks, mode) == (present.networks, present.runtime.network):
            return present
        return evolve(present, networks=networks, runtime=evolve(present.runtime, network=mode))


@frozen
class OlderNetworks:
    """The networks in the field that clients before API 1.29 used. It is read, but never shown."""

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        return None

    def read(self, came: Came, present: TaskSpec, names: NameTranslator) -> TaskSpec:
        return present if came.is_empty else TaskNetworks().read(came, present, names)


# --- tasks ---------------------------------------------------------------------------------------------------------
def _show_generic(values: tuple[GenericResource, ...]) -> Json:
    return [{"DiscreteResourceSpec": {"Kind": each.kind, "Value": each.amount}} for each in values]


def _read_generic(came: Came) -> tuple[GenericResource, ...]:
    found = []
    for item in came.items():
        if not item.fields()["NamedResourceSpec"].is_empty:  # Docker takes it, and no node ever runs the tasks
            item.fields()["NamedResourceSpec"].refuse(
                "a service reserves an amount, with DiscreteResourceSpec, not items"
            )
        item.fields().refuse_others(("DiscreteResourceSpec",))
        resource = item.fields()["DiscreteResourceSpec"].fields()
        found.append(GenericResource(resource["Kind"].text(), resource["Value"].number()))
    return tuple(found)


def _read_preferences(came: Came) -> tuple[str, ...]:
    return tuple([item.fields()["Spread"].fields()["SpreadDescriptor"].text() for item in came.items()])


_PREFERENCES = Plain(lambda values: [{"Spread": {"SpreadDescriptor": label}} for label in values], _read_preferences)
_PLATFORMS = Plain(
    lambda values: [{"Architecture": each.architecture, "OS": each.os} for each in values],
    lambda came: tuple(
        [Platform(item.fields()["Architecture"].text(), item.fields()["OS"].text()) for item in came.items()]
    ),
)
RESOURCES = Section(
    (
        nested(
            "Limits",
            Field("NanoCPUs", "limits.nano_cpus", NUMBER),
            Field("MemoryBytes", "limits.memory_bytes", NUMBER),
            Field("Pids", "pids_limit", NUMBER),
        ),
        Field(
            "Reservations",
            "reservations",
            Section(
                (
                    Field("NanoCPUs", "nano_cpus", NUMBER),
                    Field("MemoryBytes", "memory_bytes", NUMBER),
                    Field("GenericResources", "generic", Plain(_show_generic, _read_generic)),
                )
            ),
        ),
    ),
    blank=ResourceRequirements(),
)
RESTART = Section(
    (
        Field("Condition", "condition", choice(RestartCondition.ANY)),
        Field("Delay", "delay_s", duration(RestartPolicy().delay_s), always=True),
        Field("MaxAttempts", "max_attempts", NUMBER, always=True),
        Field("Window", "window_s", DURATION, always=True),
    ),
    blank=RestartPolicy(),
)
PLACEMENT = Section(
    (
        Field("Constraints", "constraints", TEXTS),
        Field("Preferences", "preferences", _PREFERENCES),
        Field("MaxReplicas", "max_replicas", NUMBER),
        Field("Platforms", "platforms", _PLATFORMS),
    ),
    blank=Placement(),
)
LOG_DRIVER = Section((Field("Name", "name", TEXT), Field("Options", "options", MAP)), first=LogDriver())
TASK = Section(
    (
        Field("ContainerSpec", "", Runtime(), always=True),
        Field("Resources", "resources", RESOURCES),
        Field("RestartPolicy", "restart", RESTART),
        Field("Placement", "placement", PLACEMENT),
        Field("Networks", "", TaskNetworks()),
        Field("LogDriver", "log_driver", LOG_DRIVER),
        Field("ForceUpdate", "force_update", unsigned(), always=True),
        Field("Runtime", "", constant("container", why="services run containers")),
    )
)

# --- services ------------------------------------------------------------------------------------------------------
_USUAL = UpdateConfig()


def _monitor(came: Came) -> float:
    return came.number() / 1e9 or _USUAL.monitor_s


UPDATE = Section(
    (
        Field("Parallelism", "parallelism", NUMBER, always=True),
        Field("Delay", "delay_s", DURATION),
        Field("FailureAction", "failure_action", choice(FailureAction.PAUSE)),
        Field("Monitor", "monitor_s", Plain(duration(0.0).to_json, _monitor)),
        Field("MaxFailureRatio", "max_failure_ratio", REAL, always=True),
        Field("Order", "order", choice(UpdateOrder.STOP_FIRST)),
    ),
    first=_USUAL,
)


@frozen
class Published:
    """Whether a port is open on every node. Clients always send a mode, so `ingress` means the default: open on every
    node if that is possible."""

    def show(self, value: Port, names: NameTranslator) -> Json:
        return str(value.mode)

    def read(self, came: Came, present: Port, names: NameTranslator) -> Port:
        mode = choice(PublishMode.INGRESS).from_json(came)
        if mode is present.mode:
            return present
        return evolve(present, mode=PublishMode.HOST, is_mode_open=mode is PublishMode.INGRESS)


@frozen
class ChosenNumber:
    """The number that the author chose. One that the managers chose is shown beside the spec, as in Docker."""

    def show(self, value: Port, names: NameTranslator) -> Json:
        return 0 if value.is_assigned else value.published

    def read(self, came: Came, present: Port, names: NameTranslator) -> Port:
        number = came.number()
        return present if number == self.show(present, names) else evolve(present, published=number, is_assigned=False)


PORT = Section(
    (
        Field("Name", "name", TEXT),
        Field("Protocol", "protocol", choice(Protocol.TCP)),
        Field("TargetPort", "target", NUMBER),
        Field("PublishedPort", "", ChosenNumber()),
        Field("PublishMode", "", Published()),
    ),
    first=Port(0),
)


def _read_endpoint_mode(came: Came) -> EndpointMode:
    """Clients send `vip` unless the user chose a mode, so it means the default."""
    found = choice(EndpointMode.VIP).from_json(came)
    return EndpointMode.DNSRR if found is EndpointMode.DNSRR else EndpointMode.AUTO


_ENDPOINT_MODE = Plain(lambda mode: str(mode if mode is EndpointMode.DNSRR else EndpointMode.VIP), _read_endpoint_mode)
ENDPOINT = Section(
    (
        Field("Mode", "endpoint_mode", _ENDPOINT_MODE),
        Field("Ports", "ports", Items(PORT, lambda port: (port.target, port.protocol))),
    )
)
SERVICE = Section(
    (
        Field("Name", "name", TEXT, always=True),
        Field("Labels", "labels", MAP, always=True),
        Field("TaskTemplate", "task", TASK),
        Field("Mode", "mode", ModeKind()),
        Field("UpdateConfig", "update", UPDATE),
        Field("RollbackConfig", "rollback", UPDATE),
        Field("EndpointSpec", "", ENDPOINT),
        Field("Networks", "task", OlderNetworks()),
    )
)
BLANK = ServiceSpec("", TaskSpec(ContainerSpec("")))


def show_service(spec: ServiceSpec, names: NameTranslator) -> dict[str, Any]:
    """The `Spec` of a service."""
    return SERVICE.show_all(spec, names)


def read_service(body: object, present: ServiceSpec, names: NameTranslator) -> ServiceSpec:
    """The spec that a client sent, merged into the present one, or into `BLANK` for a new service."""
    check_service_size(body)
    found: ServiceSpec = SERVICE.read(Came(body), present, names)
    return as_stored(found, present)
