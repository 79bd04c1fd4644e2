"""Converts the engine's descriptions of a Compose project's objects, and orders its containers. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from posixpath import normpath
from typing import Any

from swarm.model.compose_projects import OtherContainer, ProjectContainer, ProjectImage, ProjectMount, ProjectNetwork
from swarm.model.image import get_repository
from swarm.transfer.engine import LABEL_SERVICE_ID

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"
NETWORK_LABEL = "com.docker.compose.network"
_ANONYMOUS_NAME_PATTERN = re.compile(r"[0-9a-f]{64}")

Description = Mapping[str, Any]


def is_service_container(listed: Description, project: str) -> bool:
    """Return whether `docker compose up` created a listed container for the project.

    An image that Compose has built has the project and service labels too, and passes them on to every container.
    """
    labels = listed.get("Labels") or {}
    return labels.get(PROJECT_LABEL) == project and str(labels.get("com.docker.compose.oneoff")).lower() == "false"


def is_compose_container(listed: Description, project: str) -> bool:
    """Return whether `docker compose up` or `docker compose run` created a listed container for the project."""
    labels = listed.get("Labels") or {}
    return labels.get(PROJECT_LABEL) == project and "com.docker.compose.oneoff" in labels


def is_anonymous_name(volume: str) -> bool:
    """Return whether the engine has generated a volume's name."""
    return _ANONYMOUS_NAME_PATTERN.fullmatch(volume) is not None


def parse_container(found: Description, image: Description) -> ProjectContainer:
    """Convert an inspected container and its inspected image."""
    config, state, host = found["Config"], found["State"], found["HostConfig"]
    labels, policy = config.get("Labels") or {}, host.get("RestartPolicy") or {}
    dependencies = [entry.partition(":")[0] for entry in labels.get("com.docker.compose.depends_on", "").split(",")]
    return ProjectContainer(
        found["Id"],
        found["Name"].lstrip("/"),
        labels.get(SERVICE_LABEL, ""),
        _parse_image(found["Image"], config["Image"], image),
        is_running=bool(state.get("Running") or state.get("Restarting")),
        is_paused=bool(state.get("Paused")),
        exit_code=int(state.get("ExitCode") or 0),
        created_at=_parse_time(found["Created"]),
        started_at=state.get("StartedAt") or "",
        restart_policy=policy.get("Name") or "no",
        restart_attempts_max=int(policy.get("MaximumRetryCount") or 0),
        dependencies=tuple(filter(None, dependencies)),
        env=tuple(config.get("Env") or ()),
        command=(*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())),
        user=config.get("User") or "",
        mounts=tuple(_parse_mounts(found)),
        ports=tuple(sorted(set(_parse_ports(host)))),
        networks=list_networks(found),
    )


def parse_other_container(listed: Description) -> OtherContainer:
    """Convert a listed container that is not part of the project."""
    name = str((listed.get("Names") or [listed["Id"]])[0]).lstrip("/")
    is_task = LABEL_SERVICE_ID in (listed.get("Labels") or {})
    return OtherContainer(name, tuple(_parse_mounts(listed)), list_networks(listed), is_task)


def list_networks(listed: Description) -> tuple[str, ...]:
    """Return the names of a listed or inspected container's networks."""
    return tuple((listed.get("NetworkSettings") or {}).get("Networks") or ())


def parse_network(found: Description) -> ProjectNetwork:
    pools = (found.get("IPAM") or {}).get("Config") or ()
    return ProjectNetwork(found["Name"], tuple([pool["Subnet"] for pool in pools if pool.get("Subnet")]))


def parse_project_files(found: Description) -> tuple[str, tuple[str, ...], tuple[str, ...]]:
    """Return the directory, the Compose files and the env files with which an inspected container was created."""
    labels = found["Config"].get("Labels") or {}
    directory = labels.get(f"{PROJECT_LABEL}.working_dir", "")

    def list_paths(key: str) -> tuple[str, ...]:  # Compose 1 records relative paths
        names = filter(None, labels.get(f"{PROJECT_LABEL}.{key}", "").split(","))
        return tuple([normpath(name if name.startswith("/") else f"{directory}/{name}") for name in names])

    return directory, list_paths("config_files"), list_paths("environment_file")


def group_by_start_order(containers: Sequence[ProjectContainer]) -> list[list[ProjectContainer]]:
    """Return the containers in groups, each of which depends only on earlier groups. A cycle forms one group."""
    groups, remaining = [], list(containers)
    while remaining:
        services = {container.service for container in remaining}
        groups.append([it for it in remaining if services.isdisjoint(it.dependencies)] or remaining)
        remaining = [it for it in remaining if it not in groups[-1]]
    return groups


def _parse_image(id: str, name: str, found: Description) -> ProjectImage:
    config, references = found.get("Config") or {}, found.get("RepoDigests") or ()
    digests = [it.partition("@")[2] for it in references if get_repository(it) == get_repository(name)]
    # In the containerd store, the ID is the digest, and it is all that remains once the tag has moved.
    digests += [id] if found.get("Descriptor") else []
    return ProjectImage(
        id,
        name,
        tuple(dict.fromkeys(digests)),
        tuple(config.get("Env") or ()),
        tuple(config.get("Entrypoint") or ()),
        tuple(config.get("Cmd") or ()),
        config.get("User") or "",
    )


def _parse_mounts(found: Description) -> Iterator[ProjectMount]:
    options = (found.get("HostConfig") or {}).get("Mounts") or ()
    subpaths = {normpath(it["Target"]): (it.get("VolumeOptions") or {}).get("Subpath") or "" for it in options}
    for mount in found.get("Mounts") or ():
        if mount.get("Type") in ("volume", "bind"):
            target, name = normpath(mount["Destination"]), mount.get("Name") or ""
            path = mount.get("Source") and normpath(f"{mount['Source']}/{subpaths.get(target, '')}")
            yield ProjectMount(target, path or "", name, is_anonymous_name(name), bool(mount.get("RW", True)))


def _parse_ports(host: Description) -> Iterator[str]:
    for target, bindings in (host.get("PortBindings") or {}).items():
        protocol = target.partition("/")[2] or "tcp"
        numbers = (str(binding.get("HostPort") or "").partition("-")[0] for binding in bindings or ())
        yield from (f"{number}/{protocol}" for number in numbers if number not in ("", "0"))


def _parse_time(text: str) -> float:
    with suppress(ValueError):
        return datetime.fromisoformat(text).timestamp()
    return 0.0
