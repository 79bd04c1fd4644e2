"""What moves images between a machine's engine and other nodes. On real machines, a process of its own (`transfer`)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

import trio

from swarm.ca.credentials import Credentials


class ImageMover(Protocol):
    """Takes orders from one node. Each returns a result; one with an `error` has a `kind` that says what helps."""

    def has_images(self) -> bool:
        """Whether other nodes could get images here the last time."""
        ...

    async def run(self, credentials: Credentials, cluster_id: str, started: trio.Event) -> None:
        """Move images until cancelled. `started` is set when orders can come. Returns when it has ended by itself."""
        ...

    async def use(self, credentials: Credentials, cluster_id: str) -> None:
        """Prove this node with another certificate from now on."""
        ...

    async def refuse_nodes(self, node_ids: Sequence[str]) -> None:
        """Refuse exactly these nodes from now on, also after a restart, and close their open connections."""
        ...

    async def ask(self, do: str, say: Callable[[str], object] = lambda text: None, **order: Any) -> dict[str, Any]:
        """The result of an order. `say` takes the progress in words."""
        ...
