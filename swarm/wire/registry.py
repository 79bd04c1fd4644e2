"""The messages that may leave a node: each tag with its actor, where that actor runs, and the roles that may send it.

A message class that is not declared here cannot be encoded for a peer. A declaration without roles fails the import.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Any, TypeVar

from attrs import fields_dict, frozen, has

from swarm.ca.identity import PeerRole
from swarm.model.specs import FIRST_VERSION
from swarm.model.versions import VERSION, message_version
from swarm.runtime.message import Message, Request, Subscribe
from swarm.wire.mux.frames import ASK, OFFER, STREAM, TELL

C = TypeVar("C", bound=type)

NEEDS = "@"
"""Separates a tag from the version that its reader must have."""


class At(StrEnum):
    """Where the receiving actor runs."""

    NODE = "node"
    """On the node that receives the message."""
    MANAGER = "manager"
    """On any manager. The one that receives the message answers."""
    LEADER = "leader"
    """On the leader. Other managers forward the message, one hop at most, unless it asks for a `stale` answer."""


class Lane(StrEnum):
    """The connection of a link that carries the message. Small urgent frames never wait behind bulk ones."""

    CONTROL = "control"
    CALLS = "calls"
    BULK = "bulk"


@frozen
class WireMessage:
    """One declared message. `reply` is the type of its answer or stream item, None for a one-way message."""

    tag: str
    cls: type
    to: str
    at: At
    roles: frozenset[PeerRole]
    lane: Lane
    reply: Any
    kinds: frozenset[int]
    """How it may be sent: `frames.OFFER`, `TELL`, `ASK` or `STREAM`."""
    may_be_stale: bool = False
    """The message has a field `stale`. When it is true, the receiving manager answers from its own state."""
    prompt: bool = False
    """The sender batches its messages itself, so an offer is sent in the turn in which it was made."""

    from_nodes: bool = False
    """Peers other than managers and their operators may send it, so its size is limited."""
    by_nodes: bool = False
    """Workers answer it, so the size of the answer is limited."""

    @property
    def is_request(self) -> bool:
        """Whether it is an operator's request to the leader."""
        return self.at is At.LEADER and not self.from_nodes

    @property
    def has_request_limits(self) -> bool:
        """Whether the size limits of a request apply: to requests to the leader, and to all that a client may send."""
        return self.is_request or not self.roles <= NODES


_BY_TAG: dict[str, WireMessage] = {}
_BY_CLASS: dict[type, WireMessage] = {}


def wire_message(
    tag: str, *, to: str, at: At, roles: frozenset[PeerRole], lane: Lane = Lane.CALLS, prompt: bool = False
) -> Callable[[C], C]:
    """Declare the decorated message class: peers with one of `roles` may send it to the actor `to`."""
    if not roles:
        raise TypeError(f"wire message {tag!r} names no role that may send it")

    def declare(cls: C) -> C:
        if tag in _BY_TAG:
            raise TypeError(f"wire tag {tag!r} is declared twice: {_BY_TAG[tag].cls.__name__}, {cls.__name__}")
        declared = WireMessage(
            tag,
            cls,
            to,
            at,
            roles,
            lane,
            _reply_type(cls),
            _kinds(cls),
            has(cls) and "stale" in fields_dict(cls),
            prompt,
            from_nodes=not roles <= OPERATORS,
            by_nodes=at is At.NODE,
        )
        _BY_TAG[tag] = declared
        _BY_CLASS[cls] = declared
        return cls

    return declare


def _reply_type(cls: type) -> Any:
    for base in getattr(cls, "__orig_bases__", ()):
        if getattr(base, "__origin__", None) in (Request, Subscribe):
            return base.__args__[0]
    if issubclass(cls, Message):
        return None
    raise TypeError(f"{cls.__name__} is a wire message but neither Message, Request[R] nor Subscribe[T]")


def _kinds(cls: type) -> frozenset[int]:
    if issubclass(cls, Message):
        return frozenset({OFFER, TELL})
    return frozenset({ASK} if issubclass(cls, Request) else {STREAM})


def by_tag(tag: str) -> WireMessage | None:
    """The declaration of a tag from a peer.

    None when this version does not know the tag, or only part of the message.
    """
    found = _BY_TAG.get(tag)
    if found is None:
        name, _, version = tag.partition(NEEDS)
        if version.isdecimal() and int(version) <= VERSION:
            return _BY_TAG.get(name)
    return found


def tag_of(declared: WireMessage, message: object) -> str:
    """The tag to send a message under.

    One that older versions would understand only in part gets a tag that they refuse.
    """
    version = message_version(message)
    return declared.tag if version == FIRST_VERSION else f"{declared.tag}{NEEDS}{version}"


def by_class(cls: type) -> WireMessage | None:
    """The declaration of a message class. None for a message that must not leave its node."""
    return _BY_CLASS.get(cls)


def declared() -> list[WireMessage]:
    """All declarations, sorted by tag."""
    return [_BY_TAG[tag] for tag in sorted(_BY_TAG)]


ANYONE = frozenset(PeerRole)
NODES = frozenset({PeerRole.WORKER, PeerRole.MANAGER})
PEOPLE = frozenset({PeerRole.PERSON})
"""Those outside the cluster. They may also send what operators send, as far as `actors/control/user_permissions.py` lets them."""
MANAGERS = frozenset({PeerRole.MANAGER})
OPERATORS = frozenset({PeerRole.MANAGER, PeerRole.LOCAL})
"""Users of the local socket, also when their manager forwards their calls to the leader."""
LOCAL_ONLY = frozenset({PeerRole.LOCAL})
