"""Reads the `deploy` section of a service, and the older keys that mean the same: how its tasks are run."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.commands.common import parse
from swarm.commands.compose.values import Fields, Place, number
from swarm.model.specs import (
    GenericResource,
    Global,
    GlobalJob,
    Mode,
    Placement,
    Platform,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    UpdateConfig,
)
from swarm.model.states import EndpointMode, FailureAction, RestartCondition, UpdateOrder

DEPLOY = "services.NAME.deploy"
RESOURCES = f"{DEPLOY}.resources"


def mode(place: Place, replicas: Place) -> Mode:
    """How many tasks there are."""
    name = place.word("replicated", "global", "replicated-job", "global-job", default="replicated")
    if name.startswith("global"):
        if replicas.value is not None:
            replicas.refuse(f"it does not go with mode {name}, which runs one task on every eligible node")
        return Global() if name == "global" else GlobalJob()
    count = replicas.number(1)
    return Replicated(count) if name == "replicated" else ReplicatedJob(max_concurrent=count, total_completions=count)


def endpoint_mode(place: Place) -> EndpointMode:
    """What the service's name leads to. `vip` is the default, and never a reason to refuse a file."""
    return EndpointMode.DNSRR if place.word("vip", "dnsrr", default="vip") == "dnsrr" else EndpointMode.AUTO


def resources(fields: Fields, resources: Fields) -> ResourceRequirements:
    """Limits and reservations of the service's tasks."""
    limits = resources["limits"].fields(f"{RESOURCES}.limits")
    reserved = resources["reservations"].fields(f"{RESOURCES}.reservations")
    memory = limits.either("memory", fields["mem_limit"], parse.size_bytes).read(parse.size_bytes, 0)
    cpus = limits.either("cpus", fields["cpus"], parse.nano_cpus).read(parse.nano_cpus, 0)
    return ResourceRequirements(
        limits=Resources(nano_cpus=cpus, memory_bytes=memory),
        reservations=Resources(
            nano_cpus=reserved["cpus"].read(parse.nano_cpus, 0),
            memory_bytes=reserved.either("memory", fields["mem_reservation"], parse.size_bytes).read(
                parse.size_bytes, 0
            ),
            generic=tuple([_generic(item) for item in reserved["generic_resources"].items()]),
        ),
        pids_limit=limits.either("pids", fields["pids_limit"], _pids).read(_pids, 0),
        swap_bytes=_swap(fields["memswap_limit"], memory),
    )


_DEVICES = f"{RESOURCES}.reservations.devices[]"


def gpus(fields: Fields) -> str:
    """The GPUs of a service, as `Isolation` has them."""
    if isinstance(fields["gpus"].value, list):
        return next((found for item in fields["gpus"].items() if (found := _gpus(item))), "")
    place: Place | None = fields["deploy"]  # `resources` checks the keys on the way
    for key in ("resources", "reservations", "devices"):
        place = place.entries().get(key) if place is not None and isinstance(place.value, dict) else None
    reserved = (found for item in (place.items() if place is not None else ()) if (found := _gpus(item)))
    return next(reserved, "") or fields["gpus"].text()


def _gpus(item: Place) -> str:
    wanted = item.fields(_DEVICES)
    if "gpu" not in wanted["capabilities"].texts():
        item.refuse("only devices with the capability gpu can be reserved; list others in devices of the service")
        return ""
    ids = wanted["device_ids"].texts()
    count = wanted["count"].text()
    return f"device={','.join(ids)}" if ids else "all" if count in ("", "-1") else count


def _pids(text: str) -> int:
    """The limit, which is -1 or 0 for none."""
    return 0 if text == "-1" else number(text)


def _swap(place: Place, memory: int) -> int | None:
    """The swap in `memswap_limit`, which is memory and swap together. As for Docker, 0 means that it is not set."""
    both = place.read(parse.size_bytes, 0)
    if not both:
        return None
    if both < memory or not memory:
        place.refuse("it is memory and swap together: give a memory limit that is not larger")
        return None
    return both - memory


def _generic(item: Place) -> GenericResource:
    section = f"{RESOURCES}.reservations.generic_resources[]"
    fields = item.fields(section)["discrete_resource_spec"].fields(f"{section}.discrete_resource_spec")
    return GenericResource(fields["kind"].text(), fields["value"].number())


_RESTART = {
    "no": RestartCondition.NONE,
    "always": RestartCondition.ANY,
    "unless-stopped": RestartCondition.ANY,
    "on-failure": RestartCondition.ON_FAILURE,
}


_CONDITIONS = {**{condition.value: condition for condition in RestartCondition}, **_RESTART}
"""The words of `deploy.restart_policy`; those of `restart` are accepted there too."""


def restart(short: Place, place: Place) -> RestartPolicy:
    """When an ended task is replaced: as `deploy.restart_policy` says, otherwise as `restart` does."""
    usual = RestartPolicy()
    if place.value is None:
        condition, colon, attempts = short.text().partition(":")
        return RestartPolicy(
            _RESTART[short.part(condition).word(*_RESTART, default="always")],
            max_attempts=short.part(attempts).number() if colon else 0,
        )
    fields = place.fields(f"{DEPLOY}.restart_policy")
    return RestartPolicy(
        condition=_CONDITIONS[fields["condition"].word(*_CONDITIONS, default=usual.condition)],
        delay_s=fields["delay"].read(parse.duration_s, usual.delay_s),
        max_attempts=fields["max_attempts"].number(usual.max_attempts),
        window_s=fields["window"].read(parse.duration_s, usual.window_s),
    )


def placement(fields: Fields, placement: Fields) -> Placement:
    """On which nodes the tasks may run."""
    platform = fields["platform"]
    platforms = [platform.read(_platform, None)]
    return Placement(
        constraints=placement["constraints"].texts(),
        preferences=tuple(_preferences(placement["preferences"])),
        platforms=tuple([found for found in platforms if found is not None]),
        max_replicas=placement["max_replicas_per_node"].number(),
    )


def _preferences(place: Place) -> Iterator[str]:
    """Yield the labels to spread over. Anything else has no effect, as in Docker: tasks are spread over nodes
    anyway."""
    for item in place.items():
        spread = item.fields(f"{DEPLOY}.placement.preferences[]")["spread"]
        if spread.text().lower().startswith(("node.labels.", "engine.labels.")):
            yield spread.text()
        elif spread.text() not in ("node.id", "node.hostname"):
            spread.warn(f"ignored: {spread.text()} is not a label like node.labels.zone")


def _platform(text: str) -> Platform | None:
    """The system and architecture; a variant does not matter here."""
    system, _, rest = text.partition("/")
    return Platform(architecture=rest.partition("/")[0], os=system) if system else None


def update(place: Place, key: str) -> UpdateConfig | None:
    """How tasks are replaced by newer ones; `key` names the section, for updates or for rollbacks."""
    if place.value is None:
        return None
    fields, usual = place.fields(f"{DEPLOY}.{key}"), UpdateConfig()
    action = fields["failure_action"].choice(FailureAction, usual.failure_action)
    if key == "rollback_config" and action is FailureAction.ROLLBACK:
        fields["failure_action"].warn("a rollback is not rolled back: it pauses, as with failure_action: pause")
    return UpdateConfig(
        parallelism=fields["parallelism"].number(usual.parallelism),
        delay_s=fields["delay"].read(parse.duration_s, usual.delay_s),
        failure_action=action,
        monitor_s=fields["monitor"].read(parse.duration_s, usual.monitor_s),
        max_failure_ratio=fields["max_failure_ratio"].read(float, usual.max_failure_ratio),
        order=fields["order"].choice(UpdateOrder, usual.order),
    )
