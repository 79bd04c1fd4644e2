"""The lock of the managers' disks: its key, and the call that opens a manager."""

from __future__ import annotations

from attrs import field, frozen

from swarm.plan.requests.views import UnlockKeyView as UnlockKeyView
from swarm.runtime.message import Request
from swarm.wire.registry import LOCAL_ONLY, OPERATORS, At, wire_message


@wire_message("control.unlock_key", to="control", at=At.LEADER, roles=OPERATORS)
@frozen
class GetUnlockKey(Request[UnlockKeyView]):
    """The key that a locked manager asks for after its next restart.

    `rotate` replaces it. PRECONDITION: managers are not locked.
    """

    rotate: bool = False
    stale: bool = False
    """Show the key that this manager knows. Without it, the last manager that runs could not open the others."""


@wire_message("node.unlock", to="node", at=At.NODE, roles=LOCAL_ONLY)
@frozen
class UnlockNode(Request[None]):
    """Open this manager, which waits for the key. DENIED: it is another key. PRECONDITION: it is not locked."""

    key: str = field(repr=False)
