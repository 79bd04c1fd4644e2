"""Changes the password of a repository.

A restic key is a file that holds the repository's master key, encrypted with one password. A key is removed only by a
process that has opened the repository with the new password, and restic never removes the key that it is using. So no
interruption leaves a repository without a key.
"""

from __future__ import annotations

import json
from contextlib import ExitStack

from attrs import evolve

from swarm.classes import frozen
from swarm.model.backups.targets import RepositoryAccess
from swarm.ports.backups.restic import ResticError, ResticErrorKind
from swarm.ports.backups.restic_process import ResticCommand, create_private_file
from swarm.ports.backups.restic_runner import ResticRunner


@frozen
class _Keys:
    """The keys of a repository."""

    current: str
    """The ID of the key that the password has opened."""
    count: int


async def change_password(runner: ResticRunner, access: RepositoryAccess) -> None:
    """Add a key for `access.password` unless it has one, and remove the keys of `access.former_passwords`."""
    if (keys := await _list_keys(runner, access, access.password)) is None:
        with ExitStack() as stack:
            file = create_private_file(stack, access.password.encode())
            await runner.run_with_lock(access, ResticCommand(["key", "add", f"--new-password-file={file}"]))
    elif keys.count == 1:
        return
    for password in access.former_passwords:
        # A password has several keys if an earlier attempt has overlapped with another one.
        while (keys := await _list_keys(runner, access, password)) is not None:
            command = ResticCommand(["key", "remove", keys.current])
            await runner.run_exclusively(evolve(access, former_passwords=()), command)
            if (
                remaining := await _list_keys(runner, access, access.password)
            ) is None or remaining.count >= keys.count:
                raise ResticError(ResticErrorKind.OTHER, "the key of the old password was not deleted")
            if remaining.count == 1:
                return


async def _list_keys(runner: ResticRunner, access: RepositoryAccess, password: str) -> _Keys | None:
    """Return the repository's keys, or None if the password opens none of them."""
    try:
        output = await runner.read(evolve(access, password=password, former_passwords=()), "key", "list", "--json")
    except ResticError as error:
        if error.kind is not ResticErrorKind.WRONG_PASSWORD:
            raise
        return None
    try:
        keys = json.loads(output)
        (current,) = [key["id"] for key in keys if key["current"]]
    except (ValueError, LookupError, TypeError):
        raise ResticError(ResticErrorKind.OTHER, "cannot parse the output of `restic key list`") from None
    return _Keys(current, len(keys))
