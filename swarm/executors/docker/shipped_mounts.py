"""Prepares the files and directories that were shipped to a task, once its container exists.

Only the container shows what the image adds: its user, its working directory and its volumes.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator, Mapping
from posixpath import normpath
from typing import Any

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.executors.docker.config import HOSTS_FILE, RESOLVER_FILE
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.inspection import get_container_root_ids
from swarm.executors.docker.volume_owners import fetch_container_user
from swarm.model.canonical_form import normalize_capability
from swarm.model.shipped_files import list_mounted_files
from swarm.model.specs import FileReference
from swarm.model.states import FileKind
from swarm.ports import threads
from swarm.ports.storage.shipped_trees import change_tree_owner, is_mounted_as_directory, make_mount_point

_ENGINE_FILES = (HOSTS_FILE, RESOLVER_FILE, "/etc/hostname")
"""The files that the engine mounts in every container."""
_INIT_FILE = "/sbin/docker-init"
REMAPPED_IDS = 65_536
"""The usual number of IDs under `userns-remap`. Not even root can read the private file of a higher ID there."""


async def prepare_shipped_mounts(engine: Engine, workload: Workload) -> None:
    """Create the mount points inside the task's shipped directories, and set the owner of all shipped files.

    The task's container must exist and must not have started. This function is idempotent.
    """
    trees = [use for use in list_mounted_files(workload.spec.task.files) if use.part]
    if not trees:
        return
    container = await engine.inspect("container", workload.name)
    try:
        # The mount points come first, because the engine mounts everything in order to read the image's /etc/passwd.
        await threads.run_sync(lambda: _make_mount_points(workload, trees, container), abandon_on_cancel=True)
        user = await fetch_container_user(engine, workload.name) or (0, 0)
        root = get_container_root_ids(await engine.call(lambda api: api.info(), is_read=True))
        for tree in trees:
            await threads.run_sync(_set_owner, workload, tree, user, container["HostConfig"], root)
    except OSError as error:
        raise TemporaryError(f"cannot prepare the files that were shipped to the task: {error.strerror}") from None


def _make_mount_points(workload: Workload, trees: list[FileReference], container: Mapping[str, Any]) -> None:
    needed = dict(_list_needed_paths(container))
    for tree in trees:
        prefix = tree.container_path + "/"
        for path, is_directory in needed.items():
            if path.startswith(prefix):
                make_mount_point(workload.path_of(tree), path.removeprefix(prefix), is_directory=is_directory)


def _list_needed_paths(container: Mapping[str, Any]) -> Iterator[tuple[str, bool]]:
    """Yield each path that the engine would create in a container, and whether it is a directory."""
    host = container["HostConfig"]
    yield from ((path, False) for path in _ENGINE_FILES)
    if host.get("Init"):
        yield _INIT_FILE, False
    yield from ((normpath(device["PathInContainer"]), False) for device in host.get("Devices") or ())
    yield from ((normpath(path), True) for path in host.get("Tmpfs") or ())
    yield normpath(container["Config"].get("WorkingDir") or "/"), True
    for mount in container.get("Mounts") or ():
        yield normpath(mount["Destination"]), mount["Type"] != "bind" or is_mounted_as_directory(mount["Source"])


def choose_owner(tree: FileReference, user: tuple[int, int], host_config: Mapping[str, Any]) -> tuple[int, int]:
    """Return the IDs, inside the container, that own a shipped source. `user` holds the IDs that the container starts with.

    Root can read any file, and often switches to another user later. So private files then keep the owner that they had
    on the client, as under Docker Compose. Any other user has to own them.
    """
    dropped, added = ({*map(normalize_capability, host_config.get(key) or ())} for key in ("CapDrop", "CapAdd"))
    overriding = {normalize_capability("ALL"), normalize_capability("DAC_OVERRIDE")}
    reads_any_file = user[0] == 0 and (overriding.isdisjoint(dropped) or not overriding.isdisjoint(added))
    return (tree.uid or 0, tree.gid or 0) if reads_any_file else user


def _set_owner(
    workload: Workload,
    tree: FileReference,
    user: tuple[int, int],
    host_config: Mapping[str, Any],
    root: tuple[int, int],
) -> None:
    parts = [use for use in workload.spec.task.files if use.container_path == tree.container_path]
    secret = next((use for use in parts if use.kind is FileKind.SECRET), None)
    user_id, group_id = choose_owner(secret or tree, user, host_config)
    if root != (0, 0) and max(user_id, group_id) >= REMAPPED_IDS:
        user_id, group_id = user
    try:
        change_tree_owner(workload.path_of(tree), root[0] + user_id, root[1] + group_id)
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.EINVAL):
            raise
        if secret is not None and secret.uid is not None and user[0] != 0:
            raise ExecutorError(
                f"cannot give the private files at {tree.container_path} to user {user_id}: this node does not run "
                "as root; run the node as root, or make the files world-readable"
            ) from None
