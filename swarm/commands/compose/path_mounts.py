"""Replaces the bind mounts of a stack's project paths with what was chosen for them. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from posixpath import join, normpath

from attrs import evolve

from swarm.commands.compose.path_choices import BindChoice, Choice, FilesChoice, VolumeChoice, find_copied_part
from swarm.commands.compose.project_paths import find_subpath, get_mounts, replace_mounts
from swarm.commands.compose.shipping import Shipment
from swarm.commands.compose.stack import Stack
from swarm.model.path_records import build_volume_mount
from swarm.model.specs import BIND_CREATE_SOURCE, Mount, ServiceSpec
from swarm.model.stacks import PathKind, PathRecord


def apply_choices(
    stack: Stack, choices: Mapping[str, Choice], shipments: Mapping[str, Shipment], stored_volumes: Mapping[str, str]
) -> Stack:
    """Return the stack with its choices applied. None may be a refusal, and `shipments` has those that are files.

    `stored_volumes` is the result of `find_stored_volumes`. All three mappings have the paths' keys.
    """
    volumes = {key: VolumeChoice(name, key) for key, name in stored_volumes.items() if key not in choices}
    volumes |= {key: choice for key, choice in choices.items() if isinstance(choice, VolumeChoice)}
    keys = {(use.service, use.target): path.key for path in stack.paths for use in path.uses}

    def convert(spec: ServiceSpec) -> ServiceSpec:
        mounts, files, nested = [], list(spec.task.files), list[Mount]()
        for mount in get_mounts(spec):
            key = keys.get((spec.name, mount.target), "")
            match choice := choices.get(key):
                case None:
                    mounts.append(mount)
                case BindChoice():
                    is_added = choice.creates_source and BIND_CREATE_SOURCE not in mount.options
                    options = (*mount.options, BIND_CREATE_SOURCE) if is_added else mount.options
                    mounts.append(evolve(mount, source=choice.host_path, options=options))
                case VolumeChoice():
                    mounts.append(_build_volume_mount(stack.name, mount, mount.target, choice))
                    nested += _mount_nested_volumes(stack.name, spec, mount, key, volumes)
                case _:
                    files += shipments[key].mount_at(mount.target)
                    in_file = {it: volume for it, volume in volumes.items() if it in choices and it != key}
                    nested += _mount_nested_volumes(stack.name, spec, mount, key, in_file)
        return replace_mounts(evolve(spec, task=evolve(spec.task, files=tuple(files))), (*mounts, *nested))

    names = {key: choice.volume for key, choice in volumes.items()}
    return evolve(
        stack,
        services=tuple(map(convert, stack.services)),
        files=(*stack.files, *(file for shipment in shipments.values() for file in shipment.files)),
        copies=(*stack.copies, *(evolve(it, name=names[path.key]) for path in stack.paths for it in path.copies)),
        backups=(*stack.backups, *(evolve(it, name=names[path.key]) for path in stack.paths for it in path.backups)),
    )


def add_records(stack: Stack, choices: Mapping[str, Choice], earlier: Mapping[str, PathRecord]) -> Stack:
    """Return the stack with the records of its choices, and with its copies. `earlier` is the result of `find_records`."""
    chosen = [_build_record(key, choice) for key, choice in choices.items()]
    # Also update the records of paths that only an inactive profile mounts, if their data moves into a volume.
    for key, record in earlier.items():
        if key not in choices and record.kind is PathKind.BIND and (part := find_copied_part(choices, record)):
            chosen.append(_build_record(key, part))
    records = [*chosen, *(record for record in earlier.values() if record not in chosen)]
    copies = [it.copy for it in choices.values() if isinstance(it, VolumeChoice) and it.copy is not None]
    return evolve(stack, path_records=tuple(records), path_copies=tuple(copies))


def _build_record(key: str, choice: Choice) -> PathRecord:
    if isinstance(choice, VolumeChoice):
        return PathRecord(key, PathKind.VOLUME, choice.volume, choice.root, choice.subpath, origin=choice.origin)
    if isinstance(choice, BindChoice):
        return PathRecord(key, PathKind.BIND, choice.host_path, creates_source=choice.creates_source)
    assert isinstance(choice, FilesChoice), "a stack with a refusal is not deployed"
    return PathRecord(key, PathKind.FILES, choice.name)


def _build_volume_mount(stack: str, bind: Mount, target: str, choice: VolumeChoice) -> Mount:
    return build_volume_mount(_build_record("", choice), stack, evolve(bind, target=target))


def _mount_nested_volumes(
    stack: str, spec: ServiceSpec, parent: Mount, key: str, volumes: Mapping[str, VolumeChoice]
) -> Iterator[Mount]:
    """Yield the mounts through which the path `key` shows the paths below it that have other volumes."""
    targets = [normpath(mount.target) for mount in get_mounts(spec)] + [use.container_path for use in spec.task.files]
    inner_targets = [target for target in targets if find_subpath(normpath(parent.target), target)]
    for nested_key in sorted(volumes):
        subpath = find_subpath(key, nested_key)
        target = normpath(join(parent.target, subpath or ""))
        # Another mount of the service covers whatever the parent has there.
        if not subpath or any(find_subpath(inner, target) is not None for inner in inner_targets):
            continue
        above = [it for it in volumes if find_subpath(it, nested_key) and find_subpath(key, it) is not None]
        if not above or volumes[max(above, key=len)].volume != volumes[nested_key].volume:
            yield _build_volume_mount(stack, parent, target, volumes[nested_key])
