"""Parses the `deploy` section of a service and its legacy equivalents, which define how the tasks are run."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.commands.common import parse
from swarm.commands.compose.values import ComposeSection, ComposeValue, parse_integer
from swarm.model.rules.validate import NANO_CPUS_MIN
from swarm.model.specs import (
    GenericResource,
    Global,
    GlobalJob,
    Placement,
    Platform,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FailureAction, RestartCondition, UpdateOrder

DEPLOY_SECTION = "services.NAME.deploy"
RESOURCES_SECTION = f"{DEPLOY_SECTION}.resources"
CPU_PERIOD_US_DEFAULT = 100_000
UNLIMITED_SWAP_BYTES = 1 << 50
"""The swap limit that stands for `memswap_limit: -1`. No machine reaches it, and nodes of every version can apply it."""


def parse_mode(element: ComposeValue, replicas: ComposeValue) -> ServiceMode:
    """Parse the service mode and replica count."""
    name = element.read_keyword("replicated", "global", "replicated-job", "global-job", default="replicated")
    if name.startswith("global"):
        if replicas.value is not None:
            replicas.refuse(f"cannot be used with mode {name}, which runs one task on every eligible node")
        return Global() if name == "global" else GlobalJob()
    count = replicas.number(1)
    return Replicated(count) if name == "replicated" else ReplicatedJob(max_concurrent=count, total_completions=count)


def parse_endpoint_mode(element: ComposeValue) -> EndpointMode:
    """Parse the endpoint mode. The default, `vip`, is mapped to `AUTO`, so specifying `vip` never causes a file to be
    rejected.
    """
    return EndpointMode.DNSRR if element.read_keyword("vip", "dnsrr", default="vip") == "dnsrr" else EndpointMode.AUTO


def parse_resources(fields: ComposeSection, resources: ComposeSection) -> ResourceRequirements:
    """Parse the resource limits and reservations of the service's tasks."""
    limits = resources["limits"].fields(f"{RESOURCES_SECTION}.limits")
    reserved = resources["reservations"].fields(f"{RESOURCES_SECTION}.reservations")
    memory = limits.get_with_alias("memory", fields["mem_limit"], _parse_memory).read_quantity(_parse_memory, 0)
    cpus = limits.get_with_alias("cpus", fields["cpus"], parse.parse_cpus).read_quantity(parse.parse_cpus, 0)
    return ResourceRequirements(
        limits=Resources(nano_cpus=_apply_cpu_quota(fields, cpus), memory_bytes=memory),
        reservations=Resources(
            nano_cpus=_parse_cpu_reservation(reserved["cpus"]),
            memory_bytes=reserved.get_with_alias("memory", fields["mem_reservation"], parse.parse_size).read_quantity(
                parse.parse_size, 0
            ),
            generic=tuple([_parse_generic_resource(item) for item in reserved["generic_resources"].items()]),
        ),
        pids_limit=limits.get_with_alias("pids", fields["pids_limit"], _parse_pids_limit).read_quantity(
            _parse_pids_limit, 0
        ),
        swap_bytes=_parse_swap(fields["memswap_limit"], memory),
    )


def _parse_cpu_reservation(element: ComposeValue) -> int:
    nano_cpus = element.read_quantity(parse.parse_cpus, 0)
    if 0 < nano_cpus < NANO_CPUS_MIN:
        element.warn(f"rounded up to {NANO_CPUS_MIN / 1e9:g} cores, the smallest reservation")
        return NANO_CPUS_MIN
    return nano_cpus


def _apply_cpu_quota(fields: ComposeSection, nano_cpus: int) -> int:
    """Return the CPU limit: `cpu_quota` divided by `cpu_period` if there is a quota, otherwise `nano_cpus`."""
    quota_us, period_us = fields["cpu_quota"].number(), fields["cpu_period"].number() or CPU_PERIOD_US_DEFAULT
    if period_us != CPU_PERIOD_US_DEFAULT:
        fields["cpu_period"].warn("the period is always 100 ms; this value only scales cpu_quota")
    if quota_us <= 0:
        return nano_cpus
    limit = quota_us * 10**9 // period_us
    if nano_cpus not in (0, limit):
        fields["cpu_quota"].refuse("cpus sets a different limit: remove one of the two")
    return limit


def _parse_memory(text: str) -> int:
    """Parse a memory limit. Both -1 and 0 mean unlimited and return 0."""
    return 0 if text == "-1" else parse.parse_size(text)


def _parse_pids_limit(text: str) -> int:
    """Parse a PID limit. Both -1 and 0 mean unlimited and return 0."""
    return 0 if text == "-1" else parse_integer(text)


def _parse_swap(element: ComposeValue, memory: int) -> int | None:
    """Return the swap size from `memswap_limit`, which is memory plus swap. As in Docker, 0 means that it is not set."""
    if element.value == "-1":
        return UNLIMITED_SWAP_BYTES if memory else None
    both = element.read_quantity(parse.parse_size, 0)
    if not both:
        return None
    if both < memory or not memory:
        element.refuse("memswap_limit is the total of memory and swap: set a memory limit that does not exceed it")
        return None
    return both - memory


def _parse_generic_resource(item: ComposeValue) -> GenericResource:
    section = f"{RESOURCES_SECTION}.reservations.generic_resources[]"
    fields = item.fields(section)["discrete_resource_spec"].fields(f"{section}.discrete_resource_spec")
    return GenericResource(fields["kind"].text(), fields["value"].number())


_RESTART_SHORTHANDS = {
    "no": RestartCondition.NONE,
    "always": RestartCondition.ANY,
    "unless-stopped": RestartCondition.ANY,
    "on-failure": RestartCondition.ON_FAILURE,
}


_RESTART_CONDITIONS = {**{condition.value: condition for condition in RestartCondition}, **_RESTART_SHORTHANDS}
"""The values accepted for `deploy.restart_policy.condition`. The values of the service-level `restart` key are accepted
too.
"""


def parse_restart_policy(restart_value: ComposeValue, element: ComposeValue) -> RestartPolicy:
    """Parse the restart policy from `deploy.restart_policy`, falling back to `restart`."""
    defaults = RestartPolicy()
    if element.value is None:
        condition, colon, attempts = restart_value.text().partition(":")
        return RestartPolicy(
            _RESTART_SHORTHANDS[restart_value.derive(condition).read_keyword(*_RESTART_SHORTHANDS, default="always")],
            max_attempts=restart_value.derive(attempts).number() if colon else 0,
        )
    fields = element.fields(f"{DEPLOY_SECTION}.restart_policy")
    return RestartPolicy(
        condition=_RESTART_CONDITIONS[
            fields["condition"].read_keyword(*_RESTART_CONDITIONS, default=defaults.condition)
        ],
        delay_s=fields["delay"].read(parse.parse_duration_s, defaults.delay_s),
        max_attempts=fields["max_attempts"].number(defaults.max_attempts),
        window_s=fields["window"].read(parse.parse_duration_s, defaults.window_s),
    )


def parse_may_complete(
    restart_value: ComposeValue, element: ComposeValue, policy: RestartPolicy, mode: ServiceMode
) -> bool | None:
    """Return `ServiceSpec.may_complete`. `policy` is the parsed restart policy."""
    if policy.condition is not RestartCondition.ANY or isinstance(mode, ReplicatedJob | GlobalJob):
        return None
    return element.value is None and not restart_value.text()


def parse_placement(fields: ComposeSection, placement: ComposeSection) -> Placement:
    """Parse the placement rules, which determine the nodes on which tasks may run."""
    platform = fields["platform"]
    platforms = [platform.read(_parse_platform, None)]
    return Placement(
        constraints=placement["constraints"].read_texts(),
        preferences=tuple(_parse_preferences(placement["preferences"])),
        platforms=tuple([platform for platform in platforms if platform is not None]),
        max_replicas=placement["max_replicas_per_node"].number(),
    )


def _parse_preferences(element: ComposeValue) -> Iterator[str]:
    """Yield the labels named in `spread` placement preferences. As in Docker, other preference values are ignored,
    because tasks are spread across nodes by default.
    """
    for item in element.items():
        spread = item.fields(f"{DEPLOY_SECTION}.placement.preferences[]")["spread"]
        if spread.text().lower().startswith(("node.labels.", "engine.labels.")):
            yield spread.text()
        elif spread.text() not in ("node.id", "node.hostname"):
            spread.warn(f"ignored: {spread.text()} is not a label like node.labels.zone")


def _parse_platform(text: str) -> Platform | None:
    """Parse `OS/ARCH[/VARIANT]` into a platform, ignoring the variant."""
    system, _, rest = text.partition("/")
    return Platform(architecture=rest.partition("/")[0], os=system) if system else None


def parse_update_config(element: ComposeValue, key: str) -> UpdateConfig | None:
    """Parse an update or rollback configuration. `key` is the name of the section."""
    if element.value is None:
        return None
    fields, defaults = element.fields(f"{DEPLOY_SECTION}.{key}"), UpdateConfig()
    action = fields["failure_action"].read_enum(FailureAction, defaults.failure_action)
    if key == "rollback_config" and action is FailureAction.ROLLBACK:
        fields["failure_action"].warn("a failed rollback is not rolled back: it pauses, as with failure_action: pause")
    return UpdateConfig(
        parallelism=fields["parallelism"].number(defaults.parallelism),
        delay_s=fields["delay"].read(parse.parse_duration_s, defaults.delay_s),
        failure_action=action,
        monitor_s=fields["monitor"].read(parse.parse_duration_s, defaults.monitor_s),
        max_failure_ratio=fields["max_failure_ratio"].read(float, defaults.max_failure_ratio),
        order=fields["order"].read_enum(UpdateOrder, defaults.order),
        is_order_automatic=fields["order"].value is None,
    )
