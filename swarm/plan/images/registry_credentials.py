"""Stores the cluster's registry credentials, each as a secret whose name starts with `registry.`. Pure.

Credentials are therefore encrypted, versioned and backed up like any other secret. A node receives them only for
registries from which one of its own tasks pulls its image, or from which it pulls one for a volume that it may take over.
"""

from __future__ import annotations

import json

from attrs import asdict, field

from swarm.classes import frozen
from swarm.model.ids import Instant, NodeId
from swarm.model.image import get_registry_host as get_image_registry_host
from swarm.model.objects import ClusterFile
from swarm.model.specs import ContainerSpec
from swarm.model.states import FileKind, Role
from swarm.model.store.view import StoreView
from swarm.plan.volumes.images import list_volume_images

REGISTRY_SECRET_PREFIX = "registry."
REGISTRY_HOST_LABEL = "swarm.registry"
"""The secret label that holds the registry's HOST[:PORT]."""
REGISTRY_USER_LABEL = "swarm.registry.user"
"""The secret label that holds the username."""
DOCKER_HUB = "docker.io"
_HUB_NAMES = frozenset({"", DOCKER_HUB, "index.docker.io", "registry-1.docker.io"})
CREDENTIALS_RENEW_AGE_S = 4 * 3600.0
"""The age in seconds at which registry credentials are renewed, if they have a renewal command. Cloud registry tokens
are valid for twelve hours.
"""
RENEW_RETRY_DELAY_S = 60.0
"""Seconds to wait before retrying a failed renewal."""


@frozen
class RegistryLogin:
    """The credentials for one registry, as stored in its secret."""

    username: str
    password: str = field(repr=False)
    command: str = ""
    """The shell command that prints a new password; empty if the password is static."""


def get_registry_host(image: str) -> str:
    """Return an image's registry host, in the canonical form under which its credentials are stored."""
    registry = get_image_registry_host(image)
    return DOCKER_HUB if registry in _HUB_NAMES else registry


def make_registry_secret_name(host: str) -> str:
    """Return the name of a registry's secret, such as `registry.localhost_5000`. It is unambiguous because hostnames
    contain no underscores.
    """
    return REGISTRY_SECRET_PREFIX + (DOCKER_HUB if host in _HUB_NAMES else host).lower().replace(":", "_")


def encode_registry_login(login: RegistryLogin) -> bytes:
    """Serialize registry credentials as the content of a secret."""
    return json.dumps(asdict(login)).encode()


def decode_registry_login(file: ClusterFile | None) -> RegistryLogin | None:
    """Parse the registry credentials in a secret. Return None if there is no secret or it holds something else."""
    try:
        return None if file is None else RegistryLogin(**json.loads(file.data))
    except (ValueError, TypeError):
        return None


def find_registry_secret(view: StoreView, host: str) -> ClusterFile | None:
    """Return the newest version of the secret with a registry's credentials, or None."""
    return view.files.get_latest(FileKind.SECRET, make_registry_secret_name(host))


def may_read_registry_login(view: StoreView, node_id: NodeId, host: str) -> bool:
    """Return whether a node may receive this registry's credentials. Managers always may, since they store all of them."""
    node = view.node(node_id)
    if node is not None and node.role is Role.MANAGER:
        return True
    tasks = view.tasks_of_node(node_id)
    runtimes = [spec.task.runtime for task in tasks if (spec := view.spec_of(task)) is not None]
    images = [runtime.image for runtime in runtimes if isinstance(runtime, ContainerSpec)]
    images += [task.prefetch.image for task in tasks if task.prefetch is not None and task.is_live]
    return any(get_registry_host(image) == host for image in images) or any(
        id == node_id and get_registry_host(wanted.image) == host
        for volume in view.volumes.all()
        for id, wanted in list_volume_images(view, volume)
    )


def find_logins_to_renew(view: StoreView, now: Instant) -> list[tuple[str, RegistryLogin]]:
    """Return each registry whose credentials are due to be renewed by running their renewal command, paired with those
    credentials.

    Credentials dated far in the future are included: they were written with a wrong clock, and may be older than they
    appear.
    """
    logins = []
    for file in view.files.all():
        host = file.labels.get(REGISTRY_HOST_LABEL, "")
        if host and file is find_registry_secret(view, host) and abs(now - file.created_at) >= CREDENTIALS_RENEW_AGE_S:
            login = decode_registry_login(file)
            if login is not None and login.command:
                logins.append((host, login))
    return logins
