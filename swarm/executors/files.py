"""Makes a task's secrets and configs readable for the task's user, and for no other.

The agent has written them for its own user alone (`Workload.files_dir`). Here each gets the owner and mode that the
service asks for. Only files change their owner, never directories: the agent, often root, keeps writing in them, and a
task that owned one could place a link there to a file of others. Errors contain nothing of a file except its name.
"""

from __future__ import annotations

from pathlib import PurePath
from posixpath import dirname

from swarm.executors.base import ExecutorError, TemporaryError, Workload
from swarm.ports.storage import disk

KEPT = -1
"""In place of an owner or group: keep the daemon's own."""
READABLE_BY_ALL = 0o004
DIRECTORY_MODE = 0o750
"""The mode of a directory that a group may enter. Its members can list the names, and read what the files' own modes
allow."""


def hand_over(workload: Workload, *, user_id: int, group_id: int, mode: int, first: tuple[int, int] = (0, 0)) -> None:
    """Give each file the owner and mode that its use names, or these. Succeeds if that is done already.

    `first` are the IDs on this machine for user 0 and group 0 in the uses and arguments. A daemon that does not run as
    root cannot change owners; files without a requested owner that everyone may read then stay its own. Raises
    `TemporaryError` when a file is missing, since the agent fetches it again, and `ExecutorError` when the owner cannot
    be set.
    """
    for use in workload.spec.task.files:
        path = workload.path_of(use)
        owner = user, group = (user_id if use.uid is None else use.uid, group_id if use.gid is None else use.gid)
        wanted = mode if use.mode is None else use.mode
        try:
            disk.set_mode(path, wanted)
            disk.give_to(path, *(KEPT if id == KEPT else start + id for start, id in zip(first, owner, strict=True)))
        except FileNotFoundError:
            raise TemporaryError(f"{use.kind} {use.name} is not on this node yet") from None
        except PermissionError:
            if use.uid is None and use.gid is None and wanted & READABLE_BY_ALL:
                continue
            raise ExecutorError(
                f"{use.kind} {use.name} cannot belong to user {user}, group {group}: this node does not run as root "
                "and may not give files away; run it as root, or name neither an owner nor a mode"
            ) from None
        except OSError as error:
            raise TemporaryError(f"{use.kind} {use.name} cannot be given to its task: {error.strerror}") from None


def let_in(workload: Workload, group_id: int) -> None:
    """Let a group enter the directories of the task's files, which still belong to the daemon's user.

    Raises `ExecutorError` when a directory above them is closed to others.
    """
    if not workload.spec.task.files:
        return
    own = [workload.files_dir, *(dirname(workload.path_of(use)) for use in workload.spec.task.files)]
    try:
        for path in dict.fromkeys(own):
            disk.give_to(path, KEPT, group_id)
            disk.set_mode(path, DIRECTORY_MODE)
        closed = [str(path) for path in PurePath(workload.files_dir).parents if not disk.lets_others_pass(str(path))]
    except OSError as error:
        raise TemporaryError(f"{error.filename} cannot be opened to the task's user: {error.strerror}") from None
    if closed:
        raise ExecutorError(
            f"the task's user cannot get to its secrets and configs: {closed[-1]} is closed to others; "
            f"`chmod o+x {closed[-1]}` lets them pass"
        )
