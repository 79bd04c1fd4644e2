"""Reports what an override file adds to a deploy, if the user has not named that file.

Docker Compose merges `compose.override.yaml` by default, and so does `stack deploy`. By convention it holds the settings
for local development, such as a debug flag or a database's published port.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from posixpath import normpath

from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack
from swarm.commands.services.image_digests import get_container
from swarm.commands.stacks.sources import parse_stack
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.volumes.project_paths import get_project_path


def describe_override(
    stack: Stack, files: Sequence[ComposeFile], environment: Mapping[str, str] | None, deployed: Sequence[ServiceSpec]
) -> list[str]:
    """Return a warning if the override file brings services or settings that are not deployed yet.

    `stack` was read from `files`: the default file and its override file.
    """
    default, override = files
    try:
        plain = {spec.name: spec for spec in parse_stack(stack.name, [default], environment).services}
    except ComposeError:
        return []  # The override file is a required part of the stack, so it is not just for development.
    stored = {spec.name: spec for spec in deployed if isinstance(spec.task.runtime, ContainerSpec)}
    effects = []
    for spec in stack.services:
        others = [_list_settings(specs[spec.name]) for specs in (plain, stored) if spec.name in specs]
        new = [label for label, value in _list_settings(spec) if all((label, value) not in it for it in others)]
        if spec.name in stored:
            new = [label for label in new if label not in _list_deployed_paths(stack, stored[spec.name])]
        if not others:
            effects.append(f"adds {spec.name}")
        elif new and spec.name in plain:
            effects.append(f"changes {spec.name} ({', '.join(new)})")
    if not effects:
        return []
    return [
        f"{override.name} is usually meant for development, and {' and '.join(effects)}; "
        f"to leave it out, deploy with -f {default.name}"
    ]


def _list_deployed_paths(stack: Stack, deployed: ServiceSpec) -> list[str]:
    """Return the labels of the project paths that a deployed service has as volumes or as shipped files."""
    targets = {normpath(mount.target) for mount in get_container(deployed).mounts if get_project_path(mount)}
    targets |= {use.container_path for use in deployed.task.files}
    return [f"mount {use.target}" for path in stack.paths for use in path.uses if normpath(use.target) in targets]


def _list_settings(spec: ServiceSpec) -> list[tuple[str, object]]:
    """Return the label and value of each setting that is typical of development. Values may be secret; labels are not."""
    container = get_container(spec)
    command = (*container.command, *container.args)
    return [
        *([("command", command)] if command else []),
        *((f"variable {item.partition('=')[0]}", item) for item in container.env),
        *((f"mount {mount.target}", mount.source) for mount in container.mounts),
        *((f"published port {port.target}", None) for port in spec.ports),
    ]
