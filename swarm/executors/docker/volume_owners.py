"""Gives the unused directories of a container's CSI volumes to the container's user.

The engine copies the owner of a new local volume from the image. A CSI volume reaches the container as a bind mount,
so a new disk would belong to root, and an image that does not start as root could not write to it. Only a directory
that is still empty is changed, and never recursively.
"""

from __future__ import annotations

import io
import logging
import tarfile
from functools import partial
from typing import TYPE_CHECKING

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.inspection import get_container_root_ids
from swarm.model.volumes.csi import OWNER_ID_MAX
from swarm.ports import threads
from swarm.ports.volumes.csi_directories import initialize_directory, is_unused_directory

if TYPE_CHECKING:
    from docker import APIClient

log = logging.getLogger("swarm.volumes")

ACCOUNT_FILE_BYTES_MAX = 1 << 20
"""The size limit for an image's /etc/passwd and /etc/group, whose content the image's author controls."""


async def initialize_volume_directories(engine: Engine, workload: Workload) -> None:
    """Set the owner of each unused directory in `workload.initial_owners`. The task's container must exist.

    Raise `ExecutorError` if an owner that the volume's spec names cannot be set.
    """
    for directory, owner in workload.initial_owners:
        try:
            if await threads.run_sync(is_unused_directory, directory, abandon_on_cancel=True) and (
                ids := await _resolve_host_ids(engine, workload.name, owner)
            ):
                await threads.run_sync(initialize_directory, directory, *ids, abandon_on_cancel=True)
        except OSError as error:
            if owner:
                raise ExecutorError(f"cannot change the owner of a volume to {owner}: {error.strerror}") from None
            # Some file systems have no owners or do not trust root. The task may be able to write to them anyway.
            log.warning("cannot give %s to the user of task %s: %s", directory, workload.name, error.strerror)


async def _resolve_host_ids(engine: Engine, container: str, owner: str) -> tuple[int, int] | None:
    """Return the host's IDs for `owner`, or for the container's user if `owner` is empty. Return None if the image has
    no such user, which the engine reports when the container starts.
    """
    if owner:
        user, _, group = owner.partition(":")
        ids: tuple[int, int] | None = int(user), int(group or user)
    else:
        ids = await fetch_container_user(engine, container)
    root_user, root_group = get_container_root_ids(await engine.call(lambda api: api.info(), is_read=True))
    return None if ids is None else (root_user + ids[0], root_group + ids[1])


async def fetch_container_user(engine: Engine, container: str) -> tuple[int, int] | None:
    """Return the user and group IDs that a container starts with, or None if its image has no such user."""
    user = (await engine.inspect("container", container))["Config"].get("User")
    if not user:
        return 0, 0
    return resolve_user(
        user, *[await _read_account_file(engine, container, it) for it in ("/etc/passwd", "/etc/group")]
    )


def resolve_user(text: str, passwd: str, groups: str) -> tuple[int, int] | None:
    """Resolve a container's `USER[:GROUP]` to numeric IDs, given the content of its /etc/passwd and /etc/group.

    As in the engine, a numeric user need not be listed, and then has group 0. Return None for an unknown name.
    """
    user, _, group = text.partition(":")
    _, _, user_id, group_id = _find_account(passwd, user or "0") or ("", "", user or "0", "0")
    if group:
        _, _, group_id, _ = _find_account(groups, group) or ("", "", group, "")
    if not all(
        id.isdecimal() and len(id) <= len(str(OWNER_ID_MAX)) and int(id) <= OWNER_ID_MAX for id in (user_id, group_id)
    ):
        return None
    return int(user_id), int(group_id)


def _find_account(content: str, name_or_id: str) -> list[str] | None:
    """Return the first four fields of the entry with this name or ID. Both files have the ID in their third field."""
    entries = ([*line.strip().split(":"), "", "", ""][:4] for line in content.splitlines())
    return next((entry for entry in entries if name_or_id == entry[2 if name_or_id.isdecimal() else 0]), None)


async def _read_account_file(engine: Engine, container: str, path: str) -> str:
    """Return the content of a file in the container, or an empty string if it is missing or unusable."""
    try:
        return await engine.call(partial(_download_file, container=container, path=path), is_read=True)
    except EngineRefused:
        return ""


def _download_file(api: APIClient, container: str, path: str) -> str:
    chunks, status = api.get_archive(container, path, chunk_size=ACCOUNT_FILE_BYTES_MAX)
    if status and status.get("linkTarget"):  # the engine has resolved the entire chain of links
        chunks.close()
        chunks, _ = api.get_archive(container, status["linkTarget"], chunk_size=ACCOUNT_FILE_BYTES_MAX)
    archive = bytearray()
    for chunk in chunks:
        archive += chunk
        if len(archive) > ACCOUNT_FILE_BYTES_MAX:
            chunks.close()
            return ""
    try:
        with tarfile.open(fileobj=io.BytesIO(archive), mode="r:") as tar:
            member = tar.next()
            file = tar.extractfile(member) if member is not None and member.isreg() else None
            return "" if file is None else file.read(ACCOUNT_FILE_BYTES_MAX).decode(errors="replace")
    except tarfile.TarError:
        return ""
