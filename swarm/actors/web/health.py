"""`/health` and `/ready`: whether the daemon answers, and whether its node does its work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from swarm.ca.identity import PeerRole
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, text_response
from swarm.wire.messages.node import NodeStatusView

READY = "ready"
NO_LEADER = "no leader is known: too few managers reach each other, or an election is under way"


class Health:
    """The handlers. `read_status` returns the node's present state, as `swarm status` shows it."""

    def __init__(self, read_status: Callable[[], Awaitable[NodeStatusView]]) -> None:
        self._read_status = read_status

    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/health", self.health)
        yield Route("GET", "/ready", self.ready)

    async def health(self, request: HttpRequest) -> Answer:
        """200 from every daemon that answers. One that does not needs a restart."""
        return text_response("ok\n")

    async def ready(self, request: HttpRequest) -> Answer:
        """200 when the node does its work, else 503 and the reason."""
        missing = why_not_ready(await self._read_status())
        return text_response(f"{missing or READY}\n", 503 if missing else 200)


def why_not_ready(status: NodeStatusView) -> str:
    """What the node lacks to do its work; empty if nothing. A manager needs to know a leader, and every node a session
    with one."""
    if status.role == PeerRole.MANAGER.value and not status.leader and not status.is_locked:
        return NO_LEADER  # the cause of whatever else its state says
    return "" if status.state == READY else status.state
