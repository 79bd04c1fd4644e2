"""The registry of wire messages. For each message tag, it records the receiving actor, the node on which that actor
runs, and the roles that may send the message.

A message class that is not declared here cannot be encoded for a peer. A declaration without roles fails at import
time.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Any, TypeVar

from attrs import fields_dict, has

from swarm.ca.identity import PeerRole
from swarm.classes import frozen
from swarm.model.features import VERSION
from swarm.model.specs import FIRST_PROTOCOL_VERSION
from swarm.model.versions import compute_message_version
from swarm.runtime.message import Message, Request, Subscribe
from swarm.wire.mux.frames import ASK, OFFER, STREAM, TELL

C = TypeVar("C", bound=type)

TAG_VERSION_SEPARATOR = "@"
"""The separator between a tag and the minimum version that the receiver must have."""


class At(StrEnum):
    """The node on which a message's receiving actor runs: any node, any manager, or the leader."""

    NODE = "node"
    """The actor runs on the node that receives the message."""
    MANAGER = "manager"
    """The actor runs on every manager. Whichever manager receives the message replies to it."""
    LEADER = "leader"
    """The actor runs on the leader. Another manager forwards the message to the leader, over at most one hop, unless
    the message allows a `stale` reply.
    """


class Lane(StrEnum):
    """The connection within a link that carries a message. Separate lanes keep small urgent frames from queuing behind
    bulk data.
    """

    CONTROL = "control"
    CALLS = "calls"
    BULK = "bulk"


@frozen
class WireMessage:
    """The declaration of a wire message. `reply` is the type of its reply or stream item, or None for a one-way message."""

    tag: str
    cls: type
    to: str
    at: At
    roles: frozenset[PeerRole]
    lane: Lane
    reply: Any
    kinds: frozenset[int]
    """The kinds of call that may carry the message: `frames.OFFER`, `TELL`, `ASK` or `STREAM`."""
    may_be_stale: bool = False
    """Whether the message has a `stale` field. If that field is true, the receiving manager replies from its own state."""
    prompt: bool = False
    """Whether `offer` sends this message immediately, within the sender's turn. Set this for messages whose senders do
    their own batching.
    """

    from_nodes: bool = False
    """Whether the message may come from less trusted peers, meaning any peer other than a manager or its operators. If
    so, a lower size limit applies to the message.
    """
    by_nodes: bool = False
    """Whether workers reply to the message, in which case the reply's size limit is lower."""

    @property
    def is_request(self) -> bool:
        """Whether the message is an operator's request to the leader."""
        return self.at is At.LEADER and not self.from_nodes

    @property
    def has_request_limits(self) -> bool:
        """Whether the request size limits apply. They cover requests to the leader and everything that a client may send."""
        return self.is_request or not self.roles <= NODES


_DECLARATIONS_BY_TAG: dict[str, WireMessage] = {}
_DECLARATIONS_BY_CLASS: dict[type, WireMessage] = {}


def wire_message(
    tag: str, *, to: str, at: At, roles: frozenset[PeerRole], lane: Lane = Lane.CALLS, prompt: bool = False
) -> Callable[[C], C]:
    """Declare the decorated message class: peers with one of `roles` may send it to the actor `to`."""
    if not roles:
        raise TypeError(f"wire message {tag!r} must name at least one role that may send it")

    def register_message_class(cls: C) -> C:
        if tag in _DECLARATIONS_BY_TAG:
            raise TypeError(
                f"wire tag {tag!r} is declared twice: {_DECLARATIONS_BY_TAG[tag].cls.__name__}, {cls.__name__}"
            )
        declared = WireMessage(
            tag,
            cls,
            to,
            at,
            roles,
            lane,
            _get_reply_type(cls),
            _get_call_kinds(cls),
            has(cls) and "stale" in fields_dict(cls),
            prompt,
            from_nodes=not roles <= OPERATORS,
            by_nodes=at is At.NODE,
        )
        _DECLARATIONS_BY_TAG[tag] = declared
        _DECLARATIONS_BY_CLASS[cls] = declared
        return cls

    return register_message_class


def _get_reply_type(cls: type) -> Any:
    for base in getattr(cls, "__orig_bases__", ()):
        if getattr(base, "__origin__", None) in (Request, Subscribe):
            return base.__args__[0]
    if issubclass(cls, Message):
        return None
    raise TypeError(f"wire message {cls.__name__} must be a subclass of Message, Request[R] or Subscribe[T]")


def _get_call_kinds(cls: type) -> frozenset[int]:
    if issubclass(cls, Message):
        return frozenset({OFFER, TELL})
    return frozenset({ASK} if issubclass(cls, Request) else {STREAM})


def find_declaration_by_tag(tag: str) -> WireMessage | None:
    """Return the declaration for a tag received from a peer.

    Return None if this version does not know the tag, or would understand only part of the message.
    """
    declaration = _DECLARATIONS_BY_TAG.get(tag)
    if declaration is None:
        name, _, version = tag.partition(TAG_VERSION_SEPARATOR)
        if version.isdecimal() and int(version) <= VERSION:
            return _DECLARATIONS_BY_TAG.get(name)
    return declaration


def get_wire_tag(declaration: WireMessage, message: object) -> str:
    """Return the tag to send a message with.

    A message that older versions would only partly understand gets a versioned tag, which they reject.
    """
    version = compute_message_version(message)
    return (
        declaration.tag if version == FIRST_PROTOCOL_VERSION else f"{declaration.tag}{TAG_VERSION_SEPARATOR}{version}"
    )


def find_declaration_by_class(cls: type) -> WireMessage | None:
    """Return the declaration of a message class, or None for a message that must not leave its node."""
    return _DECLARATIONS_BY_CLASS.get(cls)


def list_declarations() -> list[WireMessage]:
    """Return all declarations, sorted by tag."""
    return [_DECLARATIONS_BY_TAG[tag] for tag in sorted(_DECLARATIONS_BY_TAG)]


ANYONE = frozenset(PeerRole)
NODES = frozenset({PeerRole.WORKER, PeerRole.MANAGER})
USERS = frozenset({PeerRole.PERSON})
"""The role of remote users, who connect from outside the cluster. They may also send operator messages, subject to the
permissions that each message declares with `@allow`.
"""
MANAGERS = frozenset({PeerRole.MANAGER})
OPERATORS = frozenset({PeerRole.MANAGER, PeerRole.LOCAL})
"""The roles under which an operator's calls arrive: LOCAL for a client of the local socket, and MANAGER when a manager
forwards such a call to the leader.
"""
LOCAL_ONLY = frozenset({PeerRole.LOCAL})
