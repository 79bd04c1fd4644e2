"""Provides an in-memory `ports.ssh_account.SshAccount`."""

from __future__ import annotations

from collections.abc import Sequence

import trio
from attrs import define

from swarm.model.users import SshAccountProblem
from swarm.ports.ssh_account import SshAccountError


@define
class MemorySshAccount:
    """A simulated host's SSH account without a shell."""

    keys: tuple[str, ...] = ()
    write_error: str = ""
    """The error with which changing the keys fails, or "" if it succeeds."""
    server_problem: SshAccountProblem | None = None

    async def install_keys(self, keys: Sequence[str], host: str, port: int) -> None:
        await trio.lowlevel.checkpoint()
        if self.write_error:
            raise SshAccountError(self.write_error)
        self.keys = tuple(keys)

    def remove_keys(self) -> None:
        if self.keys and self.write_error:
            raise SshAccountError(self.write_error)
        self.keys = ()

    async def check_server(self) -> SshAccountProblem | None:
        return self.server_problem
