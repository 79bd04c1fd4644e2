"""The daemon's interface to the transfer process. `client.py` implements it on real machines, and the simulator has its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, TypeAlias, TypeVar

import trio

from swarm.ca.credentials import Credentials
from swarm.transfer.messages import Failure, TransferRequest

R = TypeVar("R")

OnProgress: TypeAlias = Callable[[str], object]
"""Receives the progress of a request as text for the user."""


def ignore_progress(text: str) -> None:
    """Discard a progress message."""


class TransferService(Protocol):
    """Transfers images and volume data between one node and the others."""

    def has_saved_state(self) -> bool:
        """Return whether an earlier transfer process left images to serve or containers to unpause. If so, `run` must
        be started immediately.
        """
        ...

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        """Serve requests until canceled, or until the service dies. Set `started` once the service accepts requests."""
        ...

    async def set_credentials(self, credentials: Credentials, cluster_id: str) -> None:
        """Authenticate to other nodes with these credentials from now on."""
        ...

    async def refuse_nodes(self, node_ids: Sequence[str]) -> None:
        """Replace the list of nodes whose connections are refused, and close their open connections. The list persists
        across restarts.
        """
        ...

    async def ask(self, request: TransferRequest[R], on_progress: OnProgress = ignore_progress) -> R | Failure:
        """Send a request and return its result, or a `Failure`."""
        ...
