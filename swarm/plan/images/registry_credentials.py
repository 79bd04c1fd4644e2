"""The cluster's logins for registries. Each is a secret whose name begins with `registry.`. Pure.

So a login is sealed, versioned and backed up like every secret. A node gets it only for a registry that the image of one of
its own tasks comes from.
"""

from __future__ import annotations

import json

from attrs import asdict, field, frozen

from swarm.model.ids import Instant, NodeId
from swarm.model.image import registry_of
from swarm.model.objects import ClusterFile
from swarm.model.specs import ContainerSpec
from swarm.model.states import FileKind, Role
from swarm.model.store.view import StoreView

PREFIX = "registry."
LABEL = "swarm.registry"
"""On the secret: the registry's HOST[:PORT]."""
DOCKER_HUB = "docker.io"
_HUB_NAMES = frozenset({"", DOCKER_HUB, "index.docker.io", "registry-1.docker.io"})
RENEW_S = 4 * 3600.0
"""Age at which a login with a command is renewed. Tokens of cloud registries live for twelve hours."""
FAILED_S = 60.0
"""Until the next attempt after a failed one."""


@frozen
class RegistryLogin:
    """The content of such a secret."""

    username: str
    password: str = field(repr=False)
    command: str = ""
    """What prints a new password; empty for one that stays."""


def host_of(image: str) -> str:
    """The registry of an image, under the name that its login has."""
    registry = registry_of(image)
    return DOCKER_HUB if registry in _HUB_NAMES else registry


def secret_name(host: str) -> str:
    """The name of a registry's secret: `registry.localhost_5000`. No host has an underscore."""
    return PREFIX + (DOCKER_HUB if host in _HUB_NAMES else host).lower().replace(":", "_")


def encoded(login: RegistryLogin) -> bytes:
    """The content of the secret."""
    return json.dumps(asdict(login)).encode()


def decoded(file: ClusterFile | None) -> RegistryLogin | None:
    """The login in a secret. None if it holds something else."""
    try:
        return None if file is None else RegistryLogin(**json.loads(file.data))
    except (ValueError, TypeError):
        return None


def login_file(view: StoreView, host: str) -> ClusterFile | None:
    """The newest version of a registry's login."""
    return view.files.newest(FileKind.SECRET, secret_name(host))


def may_read(view: StoreView, node_id: NodeId, host: str) -> bool:
    """Whether a node gets this login. Managers have all of them anyway."""
    node = view.node(node_id)
    if node is not None and node.role is Role.MANAGER:
        return True
    runtimes = [spec.task.runtime for task in view.tasks_of_node(node_id) if (spec := view.spec_of(task)) is not None]
    return any(isinstance(it, ContainerSpec) and host_of(it.image) == host for it in runtimes)


def to_renew(view: StoreView, now: Instant) -> list[tuple[str, RegistryLogin]]:
    """The registries whose login has a command and is old enough, with the login. One that is far ahead was made by a wrong
    clock, and may be older than it looks."""
    found = []
    for file in view.files.all():
        host = file.labels.get(LABEL, "")
        if host and file is login_file(view, host) and abs(now - file.created_at) >= RENEW_S:
            login = decoded(file)
            if login is not None and login.command:
                found.append((host, login))
    return found
