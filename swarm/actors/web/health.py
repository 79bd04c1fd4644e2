"""Serves `/health` and `/ready`, the node's liveness and readiness checks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from swarm.ca.identity import PeerRole
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRequest, text_response
from swarm.wire.messages.node import NodeStatusView

READY_STATE = "ready"
NO_LEADER_MESSAGE = "no leader is known: too few managers can reach each other, or an election is in progress"


class HealthHandlers:
    """The handlers for `/health` and `/ready`. `read_status` returns the node's current state, as `swarm status` shows it."""

    def __init__(self, read_status: Callable[[], Awaitable[NodeStatusView]]) -> None:
        self._read_status = read_status

    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/health", self.check_liveness)
        yield Route("GET", "/ready", self.check_readiness)

    async def check_liveness(self, request: HttpRequest) -> HandlerResult:
        """Always respond with status 200. If the liveness check gets no response at all, the daemon needs a restart."""
        return text_response("ok\n")

    async def check_readiness(self, request: HttpRequest) -> HandlerResult:
        """Respond with 200 if the node is ready, and otherwise with 503 and the reason."""
        missing = explain_not_ready(await self._read_status())
        return text_response(f"{missing or READY_STATE}\n", 503 if missing else 200)


def explain_not_ready(status: NodeStatusView) -> str:
    """Return the reason why the node is not ready, or "" if it is.

    A manager must know of a leader, and every node needs a session with the leader.
    """
    if status.role == PeerRole.MANAGER.value and not status.leader and not status.is_locked:
        return NO_LEADER_MESSAGE  # the root cause of any other state
    return "" if status.state == READY_STATE else status.state
