"""Builds the values that a task's templates can read."""

from __future__ import annotations

from collections.abc import Callable

from swarm.model.specs import FileReference, Platform, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.text.templates import TemplateValue

_SAMPLE_ID = "x" * 25
"""A stand-in for an ID during validation, with the length of a real one."""


def build_context(
    spec: ServiceSpec,
    *,
    service_id: str,
    node_id: str,
    hostname: str,
    platform: Platform,
    task_id: str,
    task_name: str,
    slot: int,
    locate_file: Callable[[FileReference], str],
) -> dict[str, TemplateValue]:
    """Return the values of a task's placeholders as nested mappings, such as `values["Service"]["Name"]`.

    `locate_file` returns the path at which the task sees one of its secrets or configs.
    """

    def map_file_paths(kind: FileKind) -> dict[str, TemplateValue]:
        return {use.name: locate_file(use) for use in spec.task.files if use.kind is kind}

    return {
        "Service": {"ID": service_id, "Name": spec.name, "Labels": dict(spec.labels)},
        "Node": {
            "ID": node_id,
            "Hostname": hostname,
            "Platform": {"Architecture": platform.architecture, "OS": platform.os},
        },
        "Task": {
            "ID": task_id,
            "Name": task_name,
            "Slot": spec.format_task_suffix(slot, node_id),
            "Secrets": map_file_paths(FileKind.SECRET),
            "Configs": map_file_paths(FileKind.CONFIG),
        },
    }


def build_sample_context(spec: ServiceSpec) -> dict[str, TemplateValue]:
    """Return plausible values for the service's first task, for use before a node is chosen."""
    return build_context(
        spec,
        service_id=_SAMPLE_ID,
        node_id=_SAMPLE_ID,
        hostname="nodeHostname",  # as in SwarmKit, so that `slice` accepts the same positions
        platform=Platform("architecture", "linux"),
        task_id=_SAMPLE_ID,
        task_name=f"{spec.name}.1.{_SAMPLE_ID}",
        slot=1,
        locate_file=lambda use: use.container_path,
    )
