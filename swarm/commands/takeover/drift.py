"""Compares the services of a Compose file with the containers that are running. Pure.

An import is meant to change nothing but the program that runs the project. The file may have been edited since the last
`docker compose up`, though, or have depended on the variables of that shell. Messages never contain a variable's value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarm.commands.compose.scope import qualify_name
from swarm.commands.compose.stack import Stack
from swarm.commands.services.image_digests import get_container
from swarm.model.compose_projects import ComposeProject, ProjectContainer
from swarm.model.image import to_familiar_name
from swarm.model.specs import NO_ENTRYPOINT, ContainerSpec, Replicated, ServiceSpec
from swarm.model.text.quantities import pluralize


def list_containers(project: ComposeProject, spec: ServiceSpec) -> list[ProjectContainer]:
    """Return the containers that a service replaces, the running ones first."""
    containers = [it for it in project.containers if qualify_name(project.name, it.service) == spec.name]
    return sorted(containers, key=lambda it: not project.was_running(it))


def has_same_image_name(spec: ServiceSpec, container: ProjectContainer) -> bool:
    """Return whether the file names the image that the container was created from."""
    wanted, actual = get_container(spec).image, container.image.name
    # Compose 1 named a build `shop_web` instead of `shop-web`.
    is_old_build_name = actual.lower() == spec.name.lower() and wanted.replace("-", "_") == actual.replace("-", "_")
    return is_old_build_name or to_familiar_name(wanted) == to_familiar_name(actual)


def find_changes(stack: Stack, project: ComposeProject) -> Iterator[str]:
    """Yield the differences that would make a program behave differently, and that the user must therefore accept."""
    for spec in stack.services:
        for container in list_containers(project, spec)[:1]:
            differences = list(_compare_container(spec, container))
            if differences:
                yield f"the file differs from container {container.name}: {'; '.join(differences)}"
    deployed = {spec.name for spec in stack.services}
    for service in sorted({it.service for it in project.containers if project.was_running(it)}):
        name = qualify_name(project.name, service)
        if name in stack.left_out:
            yield f"service {service} is running, but would not be deployed: name its profile in COMPOSE_PROFILES"
        elif name not in deployed:
            yield f"service {service} is running, but is not in the file, so it would stop"


def list_remarks(stack: Stack, project: ComposeProject) -> Iterator[str]:
    """Yield the differences that `docker compose up` would also remove, and that put no data at risk."""
    for spec in stack.services:
        containers = list_containers(project, spec)
        count = sum(map(project.was_running, containers))
        if not containers:
            yield f"{spec.name} has no container in the project, and will be started"
        elif not count and containers[0].exit_code == 0 and spec.schedule is None:
            yield f"{spec.name} has exited, and will run again, as it would with `docker compose up`"
        elif not count:
            yield f"{spec.name} has exited with code {containers[0].exit_code}; if it fails again, so does the import"
        elif isinstance(spec.mode, Replicated) and spec.mode.replicas != count:
            yield (
                f"{spec.name} runs {pluralize(count, 'container')}, but will have {spec.mode.replicas}, as the file "
                f"says; to keep them, write `deploy: {{replicas: {count}}}`"
            )
        published = {f"{port.published}/{port.protocol.value}" for port in spec.ports}
        if count and (closed := [port for port in containers[0].ports if port not in published]):
            yield f"{spec.name} will no longer publish {', '.join(closed)}"


def _compare_container(spec: ServiceSpec, container: ProjectContainer) -> Iterator[str]:
    wanted, image = get_container(spec), container.image
    if not has_same_image_name(spec, container):
        yield f"the image is {wanted.image} instead of {image.name}"
    expected, actual = _parse_variables((*image.env, *wanted.env)), _parse_variables(container.env)
    if names := sorted(name for name in {*expected, *actual} if expected.get(name) != actual.get(name)):
        yield f"other values for {', '.join(names)}"
    if tuple(filter(None, container.command)) not in _list_possible_commands(wanted, container):
        yield "another command"
    if (wanted.user or image.user) != container.user:
        yield f"the user is {wanted.user or image.user or 'root'} instead of {container.user or 'root'}"


def _parse_variables(entries: Iterable[str]) -> dict[str, str | None]:
    """Return the variables by name. A later entry wins, and one without a value unsets the variable."""
    parts = (entry.partition("=") for entry in entries)
    return {name: value if equals else None for name, equals, value in parts}


def _list_possible_commands(wanted: ContainerSpec, container: ProjectContainer) -> list[tuple[str, ...]]:
    entrypoint = wanted.command or container.image.entrypoint
    commands = [(*entrypoint, *(wanted.args or (() if wanted.command else container.image.args)))]
    if wanted.command == NO_ENTRYPOINT and not wanted.args:  # engines differ in whether the image's arguments remain
        commands.append(container.image.args)
    return [tuple(filter(None, command)) for command in commands]
