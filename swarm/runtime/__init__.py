"""Provides the actor kernel: messages, mailboxes, actors, refs and scopes. It has no knowledge of clusters.

Suggested reading order:

1. `message.py`, `ref.py`, `turn.py`: the API for actor authors (message types, ref methods, handler arguments)
2. `errors.py`: rejections, which propagate to the caller, and crashes, which do not
3. `actor.py`: the base class, with handlers and jobs
4. `mailbox.py`, `cell.py`, `local.py`: message delivery and replies
5. `supervise.py`, `scope.py`: turns, crashes and restarts; ordered startup and shutdown
6. `context.py`, `step.py`, `stream.py`: deadlines and deadlock detection, turns without a task switch, streams
7. `reconciler.py`, `backoff.py`: reconciling host state with the desired state, exponential backoff
8. `trace.py`: tracing hooks

Names are imported lazily, because the CLI needs the messages and errors but not trio, which the other modules import.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.runtime.actor import Actor, handles
    from swarm.runtime.errors import ActorDied, ActorFailed, AskTimeout, ErrorCode, SwarmError, WouldDeadlock
    from swarm.runtime.local import LocalRef
    from swarm.runtime.message import Message, Request, Subscribe
    from swarm.runtime.ref import Caller, Inlet, Ref, Sink
    from swarm.runtime.scope import Scope, open_scope
    from swarm.runtime.supervise import Restart
    from swarm.runtime.trace import Trace
    from swarm.runtime.turn import Later, StreamTurn, Turn

_NAMES_BY_MODULE = {
    "actor": ("Actor", "handles"),
    "errors": ("ActorDied", "ActorFailed", "AskTimeout", "ErrorCode", "SwarmError", "WouldDeadlock"),
    "local": ("LocalRef",),
    "message": ("Message", "Request", "Subscribe"),
    "ref": ("Caller", "Inlet", "Ref", "Sink"),
    "scope": ("Scope", "open_scope"),
    "supervise": ("Restart",),
    "trace": ("Trace",),
    "turn": ("Later", "StreamTurn", "Turn"),
}
_MODULE_BY_NAME = {name: module for module, names in _NAMES_BY_MODULE.items() for name in names}


def __getattr__(name: str) -> Any:
    module_name = _MODULE_BY_NAME.get(name)
    if module_name is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(importlib.import_module(f"{__name__}.{module_name}"), name)
    globals()[name] = value
    return value


__all__ = [
    "Actor",
    "ActorDied",
    "ActorFailed",
    "AskTimeout",
    "Caller",
    "ErrorCode",
    "Inlet",
    "Later",
    "LocalRef",
    "Message",
    "Ref",
    "Request",
    "Restart",
    "Scope",
    "Sink",
    "StreamTurn",
    "Subscribe",
    "SwarmError",
    "Trace",
    "Turn",
    "WouldDeadlock",
    "handles",
    "open_scope",
]
