"""Lists every Docker Engine API field of a service, with its JSON key, its spec attribute and its converter.

If a request has a non-empty key that is not listed here, it is rejected with an error that names the key. Keys that
apply only to systems other than Linux use a constant converter.
"""

from __future__ import annotations

from typing import Any

from attrs import evolve

from swarm.classes import frozen
from swarm.docker_api.fields.container import RuntimeConverter
from swarm.docker_api.fields.converters import (
    DURATION_CONVERTER,
    FLOAT_CONVERTER,
    INT_CONVERTER,
    STRING_CONVERTER,
    STRING_LIST_CONVERTER,
    STRING_MAP_CONVERTER,
    ModeConverter,
    make_constant_converter,
    make_duration_converter,
    make_enum_converter,
    make_unsigned_converter,
)
from swarm.docker_api.fields.table import (
    FieldMapping,
    Json,
    ListConverter,
    NameTranslator,
    SectionConverter,
    ValueConverter,
    nest_fields,
)
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.object_index import BRIDGE_NETWORK, HOST_NETWORK
from swarm.docker_api.sizes import check_service_size
from swarm.model.canonical_form import keep_stored_notation
from swarm.model.ingress.label import add_routes_label, apply_routes_label
from swarm.model.specs import (
    ContainerSpec,
    GenericResource,
    LogDriver,
    NetworkAttachment,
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
    PortProtocol,
    PublishMode,
    RestartCondition,
    UpdateOrder,
)


# --- networks ------------------------------------------------------------------------------------------------------
@frozen
class NetworkIdConverter:
    """The converter between a network's name and its Docker API ID."""

    def show(self, value: str, names: NameTranslator) -> Json:
        return names.network_id(value)

    def read(self, json_field: JsonField, current: str, names: NameTranslator) -> str:
        return (
            current
            if current and json_field.text() == self.show(current, names)
            else names.network_name(json_field.text())
        )


_NETWORKS_CONVERTER = ListConverter(
    SectionConverter(
        (
            FieldMapping("Target", "name", NetworkIdConverter()),
            FieldMapping("Aliases", "aliases", STRING_LIST_CONVERTER),
        ),
        first=NetworkAttachment(""),
    ),
    lambda use: use.name.casefold(),
)


@frozen
class TaskNetworksConverter:
    """The converter for a task's networks. The host network is a list entry in the API, but a network mode in the spec."""

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        if isinstance(value.runtime, ContainerSpec) and value.runtime.network is NetworkMode.HOST:
            return [{"Target": names.network_id(HOST_NETWORK)}]
        return _NETWORKS_CONVERTER.show(value.networks, names)

    def read(self, json_field: JsonField, current: TaskSpec, names: NameTranslator) -> TaskSpec:
        uses = _NETWORKS_CONVERTER.read(json_field, current.networks, names)
        predefined_networks = {use.name for use in uses} & {HOST_NETWORK, BRIDGE_NETWORK}
        if predefined_networks and len(uses) > 1:
            json_field.refuse(f"network {min(predefined_networks)} cannot be combined with other networks")
        networks = () if predefined_networks else uses
        if not isinstance(current.runtime, ContainerSpec):
            if uses:
                json_field.refuse("only containers can join networks")
            return current
        mode = NetworkMode.HOST if HOST_NETWORK in predefined_networks else NetworkMode.DEFAULT
        if (networks, mode) == (current.networks, current.runtime.network):
            return current
        return evolve(current, networks=networks, runtime=evolve(current.runtime, network=mode))


@frozen
class LegacyNetworksConverter:
    """The converter for the top-level `Networks` field used before API 1.29. It is accepted but never included in
    responses.
    """

    def show(self, value: TaskSpec, names: NameTranslator) -> Json:
        return None

    def read(self, json_field: JsonField, current: TaskSpec, names: NameTranslator) -> TaskSpec:
        return current if json_field.is_empty else TaskNetworksConverter().read(json_field, current, names)


# --- tasks ---------------------------------------------------------------------------------------------------------
def _render_generic_resources(values: tuple[GenericResource, ...]) -> Json:
    return [{"DiscreteResourceSpec": {"Kind": resource.kind, "Value": resource.amount}} for resource in values]


def _parse_generic_resources(json_field: JsonField) -> tuple[GenericResource, ...]:
    resources = []
    for item in json_field.items():
        if not item.fields()["NamedResourceSpec"].is_empty:  # Docker accepts this, but no node ever runs the tasks
            item.fields()["NamedResourceSpec"].refuse(
                "a service cannot reserve named resources; reserve an amount with DiscreteResourceSpec"
            )
        item.fields().refuse_unknown(("DiscreteResourceSpec",))
        resource = item.fields()["DiscreteResourceSpec"].fields()
        resources.append(GenericResource(resource["Kind"].text(), resource["Value"].number()))
    return tuple(resources)


def _parse_placement_preferences(json_field: JsonField) -> tuple[str, ...]:
    return tuple([item.fields()["Spread"].fields()["SpreadDescriptor"].text() for item in json_field.items()])


_PREFERENCES_CONVERTER = ValueConverter(
    lambda values: [{"Spread": {"SpreadDescriptor": label}} for label in values], _parse_placement_preferences
)
_PLATFORMS_CONVERTER = ValueConverter(
    lambda values: [{"Architecture": platform.architecture, "OS": platform.os} for platform in values],
    lambda json_field: tuple(
        [Platform(item.fields()["Architecture"].text(), item.fields()["OS"].text()) for item in json_field.items()]
    ),
)
RESOURCES_SECTION = SectionConverter(
    (
        nest_fields(
            "Limits",
            FieldMapping("NanoCPUs", "limits.nano_cpus", INT_CONVERTER),
            FieldMapping("MemoryBytes", "limits.memory_bytes", INT_CONVERTER),
            FieldMapping("Pids", "pids_limit", INT_CONVERTER),
        ),
        FieldMapping(
            "Reservations",
            "reservations",
            SectionConverter(
                (
                    FieldMapping("NanoCPUs", "nano_cpus", INT_CONVERTER),
                    FieldMapping("MemoryBytes", "memory_bytes", INT_CONVERTER),
                    FieldMapping(
                        "GenericResources",
                        "generic",
                        ValueConverter(_render_generic_resources, _parse_generic_resources),
                    ),
                )
            ),
        ),
    ),
    blank=ResourceRequirements(),
)
RESTART_POLICY_SECTION = SectionConverter(
    (
        FieldMapping("Condition", "condition", make_enum_converter(RestartCondition.ANY)),
        FieldMapping("Delay", "delay_s", make_duration_converter(RestartPolicy().delay_s), always=True),
        FieldMapping("MaxAttempts", "max_attempts", INT_CONVERTER, always=True),
        FieldMapping("Window", "window_s", DURATION_CONVERTER, always=True),
    ),
    blank=RestartPolicy(),
)
PLACEMENT_SECTION = SectionConverter(
    (
        FieldMapping("Constraints", "constraints", STRING_LIST_CONVERTER),
        FieldMapping("Preferences", "preferences", _PREFERENCES_CONVERTER),
        FieldMapping("MaxReplicas", "max_replicas", INT_CONVERTER),
        FieldMapping("Platforms", "platforms", _PLATFORMS_CONVERTER),
    ),
    blank=Placement(),
)
LOG_DRIVER_SECTION = SectionConverter(
    (FieldMapping("Name", "name", STRING_CONVERTER), FieldMapping("Options", "options", STRING_MAP_CONVERTER)),
    first=LogDriver(),
)
TASK_TEMPLATE_SECTION = SectionConverter(
    (
        FieldMapping("ContainerSpec", "", RuntimeConverter(), always=True),
        FieldMapping("Resources", "resources", RESOURCES_SECTION),
        FieldMapping("RestartPolicy", "restart", RESTART_POLICY_SECTION),
        FieldMapping("Placement", "placement", PLACEMENT_SECTION),
        FieldMapping("Networks", "", TaskNetworksConverter()),
        FieldMapping("LogDriver", "log_driver", LOG_DRIVER_SECTION),
        FieldMapping("ForceUpdate", "force_update", make_unsigned_converter(), always=True),
        FieldMapping(
            "Runtime", "", make_constant_converter("container", reason="only the container runtime is supported")
        ),
    )
)

# --- services ------------------------------------------------------------------------------------------------------
_DEFAULT_UPDATE_CONFIG = UpdateConfig()


def _parse_monitor_period(json_field: JsonField) -> float:
    return json_field.number() / 1e9 or _DEFAULT_UPDATE_CONFIG.monitor_s


class _OrderConverter:
    """The converter for `Order`. An omitted order is left to the cluster, and one that is sent back keeps its origin."""

    def show(self, value: UpdateConfig, names: NameTranslator) -> Json:
        return str(value.order)

    def read(self, json_field: JsonField, current: UpdateConfig, names: NameTranslator) -> UpdateConfig:
        order = make_enum_converter(UpdateOrder.STOP_FIRST).from_json(json_field)
        if not json_field.text():
            return evolve(current, order=order, is_order_automatic=True)
        return current if order is current.order else evolve(current, order=order, is_order_automatic=False)


UPDATE_CONFIG_SECTION = SectionConverter(
    (
        FieldMapping("Parallelism", "parallelism", INT_CONVERTER, always=True),
        FieldMapping("Delay", "delay_s", DURATION_CONVERTER),
        FieldMapping("FailureAction", "failure_action", make_enum_converter(FailureAction.PAUSE)),
        FieldMapping(
            "Monitor", "monitor_s", ValueConverter(make_duration_converter(0.0).to_json, _parse_monitor_period)
        ),
        FieldMapping("MaxFailureRatio", "max_failure_ratio", FLOAT_CONVERTER, always=True),
        FieldMapping("Order", "", _OrderConverter()),
    ),
    first=_DEFAULT_UPDATE_CONFIG,
)


@frozen
class PublishModeConverter:
    """The converter for a port's publish mode.

    Clients always send a mode, even if the user did not choose one. `ingress` is therefore treated as the default mode,
    which publishes the port on every node if possible.
    """

    def show(self, value: Port, names: NameTranslator) -> Json:
        return str(value.mode)

    def read(self, json_field: JsonField, current: Port, names: NameTranslator) -> Port:
        mode = make_enum_converter(PublishMode.INGRESS).from_json(json_field)
        if mode is current.mode:
            return current
        return evolve(current, mode=PublishMode.HOST, is_mode_open=mode is PublishMode.INGRESS)


@frozen
class PublishedPortConverter:
    """The converter for a published port number that the user chose. As in Docker, an automatically assigned port
    number is reported outside the spec.
    """

    def show(self, value: Port, names: NameTranslator) -> Json:
        return 0 if value.is_assigned else value.published

    def read(self, json_field: JsonField, current: Port, names: NameTranslator) -> Port:
        number = json_field.number()
        return current if number == self.show(current, names) else evolve(current, published=number, is_assigned=False)


PORT_SECTION = SectionConverter(
    (
        FieldMapping("Name", "name", STRING_CONVERTER),
        FieldMapping("Protocol", "protocol", make_enum_converter(PortProtocol.TCP)),
        FieldMapping("TargetPort", "target", INT_CONVERTER),
        FieldMapping("PublishedPort", "", PublishedPortConverter()),
        FieldMapping("PublishMode", "", PublishModeConverter()),
    ),
    first=Port(0),
)


def _parse_endpoint_mode(json_field: JsonField) -> EndpointMode:
    """Parse the endpoint mode. `vip` is mapped to `AUTO`, because clients send `vip` whenever the user did not choose a
    mode.
    """
    mode = make_enum_converter(EndpointMode.VIP).from_json(json_field)
    return EndpointMode.DNSRR if mode is EndpointMode.DNSRR else EndpointMode.AUTO


_ENDPOINT_MODE_CONVERTER = ValueConverter(
    lambda mode: str(mode if mode is EndpointMode.DNSRR else EndpointMode.VIP), _parse_endpoint_mode
)
ENDPOINT_SECTION = SectionConverter(
    (
        FieldMapping("Mode", "endpoint_mode", _ENDPOINT_MODE_CONVERTER),
        FieldMapping("Ports", "ports", ListConverter(PORT_SECTION, lambda port: (port.target, port.protocol))),
    )
)


@frozen
class ServiceLabelsConverter:
    """The converter for a service's labels. Docker clients see the service's routes as the label `swarm.routes`."""

    def show(self, value: ServiceSpec, names: NameTranslator) -> Json:
        return STRING_MAP_CONVERTER.show(add_routes_label(value), names)

    def read(self, json_field: JsonField, current: ServiceSpec, names: NameTranslator) -> ServiceSpec:
        labels = STRING_MAP_CONVERTER.read(json_field, add_routes_label(current), names)
        try:
            return apply_routes_label(current, labels)
        except ValueError as error:
            json_field.refuse(str(error))


SERVICE_SECTION = SectionConverter(
    (
        FieldMapping("Name", "name", STRING_CONVERTER, always=True),
        FieldMapping("Labels", "", ServiceLabelsConverter(), always=True),
        FieldMapping("TaskTemplate", "task", TASK_TEMPLATE_SECTION),
        FieldMapping("Mode", "mode", ModeConverter()),
        FieldMapping("UpdateConfig", "update", UPDATE_CONFIG_SECTION),
        FieldMapping("RollbackConfig", "rollback", UPDATE_CONFIG_SECTION),
        FieldMapping("EndpointSpec", "", ENDPOINT_SECTION),
        FieldMapping("Networks", "task", LegacyNetworksConverter()),
    )
)
BLANK_SERVICE_SPEC = ServiceSpec("", TaskSpec(ContainerSpec("")))


def render_service_spec(spec: ServiceSpec, names: NameTranslator) -> dict[str, Any]:
    """Return a service spec as Docker API JSON."""
    return SERVICE_SECTION.show_fields(spec, names)


def parse_service_spec(body: object, current: ServiceSpec, names: NameTranslator) -> ServiceSpec:
    """Parse a client's service spec and merge it into `current`, which is `BLANK_SERVICE_SPEC` for a new service."""
    check_service_size(body)
    spec: ServiceSpec = SERVICE_SECTION.read(JsonField(body), current, names)
    return keep_stored_notation(spec, current)
