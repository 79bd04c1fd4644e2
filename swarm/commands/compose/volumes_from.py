"""Implements `volumes_from` by copying the mounts of other services in the same file.

Docker takes the mounts from a container on the same engine. A cluster has no such container, so only mounts that a spec
identifies can be shared: named volumes and bind mounts. As in Docker, a service's own mount takes precedence over an
inherited one with the same target, a later entry takes precedence over an earlier one, and inherited mounts are passed on.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import evolve, field

from swarm.classes import frozen
from swarm.commands.compose.project_paths import is_project_mount
from swarm.commands.compose.service import validate_spec
from swarm.commands.compose.values import ComposeValue
from swarm.model.canonical_form import normalize_path
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    ContainerSpec,
    Dependency,
    Global,
    GlobalJob,
    Mount,
    ServiceSpec,
)
from swarm.model.states import MountType
from swarm.model.volumes.mounts import is_local_volume


def inherit_volumes(services: Mapping[str, ComposeValue], specs: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Add the mounts and the start order that each service's `volumes_from` implies. `specs` has the order of `services`."""
    resolver = _VolumesFromResolver(services, dict(zip(services, specs, strict=True)))
    return [resolver.resolve(key, ()) for key in services]


@frozen
class _VolumesFromResolver:
    services: Mapping[str, ComposeValue]
    specs: Mapping[str, ServiceSpec]
    _resolved: dict[str, ServiceSpec] = field(factory=dict)

    def resolve(self, key: str, heirs: tuple[str, ...]) -> ServiceSpec:
        """Return a service's spec with its inherited mounts. `heirs` are the services that are waiting for the result."""
        if key not in self._resolved:
            service, spec = self.services[key], self.specs[key]
            element = service.entries().get("volumes_from") if isinstance(service.value, dict) else None
            # The first mount of a target is kept, so the entry with the highest precedence goes first.
            for item in reversed(element.items()) if element is not None else ():
                spec = self._apply_entry(spec, item, (*heirs, key))
            self._resolved[key] = spec
        return self._resolved[key]

    def _apply_entry(self, spec: ServiceSpec, item: ComposeValue, heirs: tuple[str, ...]) -> ServiceSpec:
        key, _, mode = item.text().partition(":")
        if key == "container" and mode not in ("", "ro", "rw"):
            item.refuse(
                "the volumes of a container are not known to the cluster: name a service, or list the volumes here"
            )
        elif mode not in ("", "ro", "rw"):
            item.refuse("write SERVICE, SERVICE:ro or SERVICE:rw")
        elif key not in self.specs:
            item.refuse(f"there is no service {key!r} in the file, or none of its profiles is active")
        elif key in heirs:
            item.refuse(f"volumes_from forms a cycle: {' -> '.join((*heirs[heirs.index(key) :], key))}")
        else:
            item.warn(
                f"only the volumes that the file lists for {key} are shared, not those that its image declares with VOLUME"
            )
            return _copy_mounts(spec, self.resolve(key, heirs), item, is_read_only=mode == "ro")
        return spec


def _copy_mounts(spec: ServiceSpec, source: ServiceSpec, item: ComposeValue, *, is_read_only: bool) -> ServiceSpec:
    """Return `spec` with the mounts of `source` whose targets are free, and with a dependency on `source`."""
    container, source_container = spec.task.runtime, source.task.runtime
    assert isinstance(container, ContainerSpec) and isinstance(source_container, ContainerSpec)
    targets = {normalize_path(mount.target) for mount in container.mounts}
    has_global_service = any(isinstance(it.mode, Global | GlobalJob) for it in (spec, source))
    mounts = list(container.mounts)
    for mount in source_container.mounts:
        if mount.type is MountType.TMPFS or normalize_path(mount.target) in targets:
            continue
        if not mount.source:
            item.refuse(
                f"the anonymous volume at {mount.target} belongs to one task and cannot be shared: give it a name"
            )
        elif "{{" in mount.source or "{{" in mount.target:
            item.refuse(f"the mount at {mount.target} has placeholders, which differ between services: list it here")
        else:
            if _differs_between_nodes(mount, has_global_service):
                item.warn(f"{mount.target} has the same content only for tasks that run on the same node")
            mounts.append(evolve(mount, read_only=mount.read_only or is_read_only))
    is_ordered = any(dependency.service == source.name for dependency in spec.after)
    result = evolve(
        spec,
        task=evolve(spec.task, runtime=evolve(container, mounts=tuple(mounts))),
        after=spec.after if is_ordered else (*spec.after, Dependency(source.name)),
    )
    known_problems = {*validate_spec(spec), *validate_spec(source)}
    for problem in validate_spec(result):
        if problem not in known_problems:
            item.refuse(problem)
    return result


def _differs_between_nodes(mount: Mount, has_global_service: bool) -> bool:
    """Return True if the mount's data is local to a node, and volume affinity does not keep both services there."""
    if is_local_volume(mount):
        return has_global_service or ANYWHERE_VOLUME_OPTION in mount.options
    return mount.type is MountType.BIND and not is_project_mount(mount)
