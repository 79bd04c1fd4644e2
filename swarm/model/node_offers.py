"""Records which features a node offers to tasks and to other nodes, and why any features are unavailable. Pure.

Each subsystem that tasks rely on reports a single `why_not` message with the cause and the remedy. The node's
description then contains either the plugin or the reason, never both. The scheduler places tasks based on the plugins;
`svc why`, `node ls` and `doctor` show the reasons.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import NodeDescription, Platform


class Limitation(str):
    """A reason for a missing feature that results from the node's setup or version. Any other reason is a fault."""

    __slots__ = ()


NOT_ROOT_REASON = Limitation(ReleasedPhrase.NOT_ROOT)
ENGINE_OWN_NETWORK_REASON = Limitation(ReleasedPhrase.ENGINE_OWN_NETWORK)
ENGINE_REMOTE_REASON = Limitation(ReleasedPhrase.ENGINE_REMOTE)
ENGINE_PODMAN_REASON = Limitation(ReleasedPhrase.ENGINE_PODMAN)
_PLUGIN_DESCRIPTIONS = {
    MESH_PLUGIN: "ports that are published on every node",
    NETWORK_PLUGIN: "cluster networks",
}


def record_limitations(description: NodeDescription) -> NodeDescription:
    """Return the description with each `Limitation` listed in `limitations`, because encoding drops a reason's class."""
    pairs = (*description.lacks, *description.refused_ports, *description.refused_certificates)
    reasons = {
        str(reason) for _, reason in pairs if isinstance(reason, Limitation) or reason in description.limitations
    }
    return evolve(description, limitations=tuple(sorted(reasons)))


def add_plugin_status(
    description: NodeDescription, plugin: tuple[str, str], unavailable_reason: str
) -> NodeDescription:
    """Return the node description with this plugin added. If `unavailable_reason` is set, record that reason instead of
    the plugin.
    """
    if unavailable_reason:
        lacks = tuple(sorted({*description.lacks, (plugin[1], unavailable_reason)}))
        return record_limitations(evolve(description, lacks=lacks))
    return evolve(description, plugins=tuple(sorted({*description.plugins, plugin})))


def fill_missing_fields(current: NodeDescription, previous: NodeDescription) -> NodeDescription:
    """Return the `current` node description with its missing fields filled in from the `previous` one. Fields are
    missing when a runtime does not respond.
    """
    if "docker" in current.stalled:  # the engine still has all of these
        current = evolve(
            current,
            guests=previous.guests,
            devices=previous.devices,
            images=previous.images,
            images_port=previous.images_port,
            pulled_images=previous.pulled_images,
        )
    resources = evolve(
        current.resources,
        nano_cpus=current.resources.nano_cpus or previous.resources.nano_cpus,
        memory_bytes=current.resources.memory_bytes or previous.resources.memory_bytes,
        generic=current.resources.generic or previous.resources.generic,
    )
    return evolve(
        fill_missing_plugin_statuses(current, previous),
        platform=previous.platform if current.platform == Platform() else current.platform,
        resources=resources,
        engine_version=current.engine_version or previous.engine_version,
        gpus=current.gpus or previous.gpus,
        gpu_vendors=current.gpu_vendors or previous.gpu_vendors,
        cdi_devices=current.cdi_devices or previous.cdi_devices,
        engine_labels={**previous.engine_labels, **current.engine_labels},
        guests=current.guests if "docker" in current.executors else previous.guests,
    )


def fill_missing_plugin_statuses(new_description: NodeDescription, old_description: NodeDescription) -> NodeDescription:
    """Return `new_description` with missing plugin statuses copied from `old_description`. A status is missing when its
    runtime is not responding.
    """
    reported = {name for _, name in new_description.plugins} | {name for name, _ in new_description.lacks}
    merged = evolve(
        new_description,
        limitations=(*new_description.limitations, *old_description.limitations),
        plugins=tuple(
            sorted(
                {
                    *new_description.plugins,
                    *((kind, name) for kind, name in old_description.plugins if name not in reported),
                }
            )
        ),
        lacks=tuple(
            sorted(
                {
                    *new_description.lacks,
                    *((name, reason) for name, reason in old_description.lacks if name not in reported),
                }
            )
        ),
    )
    return record_limitations(merged)


def get_missing_plugin_reason(description: NodeDescription, plugin: tuple[str, str]) -> str:
    """Return why the node lacks this plugin, or an empty string if it has the plugin or gives no reason."""
    return next((reason for name, reason in description.lacks if name == plugin[1]), "")


def iter_missing_features(description: NodeDescription) -> Iterator[tuple[str, str]]:
    """Yield (features, reason) pairs that describe what the node cannot offer to tasks, and why. One reason may cover
    several features.
    """
    features_by_reason: dict[str, list[str]] = {}
    for plugin, words in _PLUGIN_DESCRIPTIONS.items():
        if reason := get_missing_plugin_reason(description, plugin):
            features_by_reason.setdefault(reason, []).append(words)
    yield from ((" or ".join(words), reason) for reason, words in features_by_reason.items())
