"""Makes a task's secrets and configs readable by the task's user only.

The agent writes them so that only its own user can read them (`Workload.files_dir`). This module gives each file the
owner and mode that the service specifies. Only files change owner, never directories: the agent, which is often root,
keeps writing in them, and a task that owned one could plant a link to someone else's file. Error messages reveal
nothing about a file except its name.
"""

from __future__ import annotations

from pathlib import PurePath
from posixpath import dirname

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.ports.storage import disk

UNCHANGED_ID = -1
"""A special user or group ID which means that the file stays owned by the daemon's user or group."""
WORLD_READABLE_BIT = 0o004
DIRECTORY_MODE = 0o750
"""The mode of a directory that the task's group may enter. Members can list the files, and read those whose own modes
allow it.
"""


def apply_file_permissions(
    workload: Workload, *, user_id: int, group_id: int, mode: int, first: tuple[int, int] = (0, 0)
) -> None:
    """Set the owner and mode of each of the task's secrets and configs. The arguments are the defaults for files whose
    spec sets no owner or mode. This function is idempotent.

    `first` holds the host IDs that user 0 and group 0 map to. A daemon that is not root cannot change owners. This is
    tolerated for a world-readable file whose spec requests no owner.

    Raises `TemporaryError` if a file is missing, since the agent will fetch it again, and `ExecutorError` if the owner
    cannot be set.
    """
    for use in workload.spec.task.files:
        if use.part:
            continue  # an archive holds its own modes, and its owner depends on the image
        path = workload.path_of(use)
        owner = user, group = (user_id if use.uid is None else use.uid, group_id if use.gid is None else use.gid)
        file_mode = mode if use.mode is None else use.mode
        try:
            disk.set_mode(path, file_mode)
            disk.change_owner(
                path,
                *(UNCHANGED_ID if id == UNCHANGED_ID else start + id for start, id in zip(first, owner, strict=True)),
            )
        except FileNotFoundError:
            raise TemporaryError(f"{use.kind} {use.name} is not on this node yet") from None
        except PermissionError:
            if use.uid is None and use.gid is None and file_mode & WORLD_READABLE_BIT:
                continue
            raise ExecutorError(
                f"cannot change the owner of {use.kind} {use.name} to user {user}, group {group}: this node "
                f"does not run as root; run the node as root, or omit the {use.kind}'s owner and mode"
            ) from None
        except OSError as error:
            raise TemporaryError(f"cannot set the owner and mode of {use.kind} {use.name}: {error.strerror}") from None


def grant_directory_access(workload: Workload, group_id: int) -> None:
    """Allow a group to enter the directories of the task's files. The daemon's user remains their owner.

    Raises `ExecutorError` if a parent directory cannot be traversed by other users.
    """
    if not workload.spec.task.files:
        return
    directories = [workload.files_dir, *(dirname(workload.path_of(use)) for use in workload.spec.task.files)]
    try:
        for path in dict.fromkeys(directories):
            disk.change_owner(path, UNCHANGED_ID, group_id)
            disk.set_mode(path, DIRECTORY_MODE)
        inaccessible_dirs = [
            str(path) for path in PurePath(workload.files_dir).parents if not disk.is_world_searchable(str(path))
        ]
    except OSError as error:
        raise TemporaryError(f"cannot give the task's user access to {error.filename}: {error.strerror}") from None
    if inaccessible_dirs:
        raise ExecutorError(
            f"the task's user cannot read the task's secrets and configs: directory {inaccessible_dirs[-1]} is not "
            f"accessible to other users; run `chmod o+x {inaccessible_dirs[-1]}`"
        )
