"""Writes project paths into the files that `stack config` and `stack export` print, so that these deploy the same. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from attrs import evolve

from swarm.commands.compose.project_paths import PATHS_KEY, ProjectPath, get_mounts, normalize_key, replace_mounts
from swarm.commands.compose.source.text import SourceText, Value
from swarm.model.shipped_files import list_mounted_files
from swarm.model.specs import FileReference, Mount, ServiceSpec
from swarm.model.states import FileKind, MountType


def add_path_aliases(tree: Value, paths: Sequence[ProjectPath]) -> Value:
    """Return a file whose paths were made absolute, with an `x-paths` entry that gives each its key back."""
    if not paths or not isinstance(tree, dict):
        return tree
    settings = tree.get(SourceText(PATHS_KEY))
    written = {normalize_key(key): entry for key, entry in settings.items()} if isinstance(settings, dict) else {}
    for path in paths:
        entry = written.get(path.key)
        fields = entry if isinstance(entry, dict) else {SourceText("type"): entry} if entry else {}
        written[path.key] = {**fields, SourceText("path"): SourceText(path.path)}
    return {**tree, SourceText(PATHS_KEY): {SourceText(key): entry for key, entry in written.items()}}


def restore_shipped_paths(spec: ServiceSpec, keys: Mapping[tuple[FileKind, str], str]) -> ServiceSpec:
    """Return the spec with a mount of each path that is shipped to it, in place of the path's configs and secrets.

    `keys` has the path's key for the kind and name of each of those.
    """

    def get_key(use: FileReference) -> str:
        return keys.get((use.kind, use.name), "")

    shipped = list_mounted_files(filter(get_key, spec.task.files))
    if not shipped:
        return spec
    mounts = [Mount(use.container_path, get_key(use), MountType.BIND, read_only=True) for use in shipped]
    task = evolve(spec.task, files=tuple([use for use in spec.task.files if not get_key(use)]))
    return replace_mounts(evolve(spec, task=task), (*get_mounts(spec), *mounts))
