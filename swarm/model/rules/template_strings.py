"""Finds the strings of a spec that contain placeholders, without loading the template engine."""

from __future__ import annotations

from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec


def list_template_strings(spec: ServiceSpec) -> list[str]:
    """Return the spec's strings that support placeholders and contain `{{`."""
    texts: list[str] = []
    match spec.task.runtime:
        case ProcessSpec() as process:
            texts += (*process.command, *process.env, process.dir)
        case ContainerSpec() as container:
            texts += (*container.command, *container.args, *container.env, container.hostname)
            for mount in container.mounts:
                texts += (mount.source, mount.target, *mount.labels.values(), *mount.driver_options.values())
    return [text for text in texts if "{{" in text]
