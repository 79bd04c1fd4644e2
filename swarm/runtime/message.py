"""Defines the three kinds of actor message. Subclasses are frozen attrs classes that hold only data.

class Tick(Message): ...                        one-way
class Heartbeat(Request[HeartbeatReply]): ...   one reply
class Watch(Subscribe[Committed]): ...          a stream of replies
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar

from swarm.classes import frozen

R = TypeVar("R")
T = TypeVar("T")


@frozen
class Message:
    """A one-way message. The sender gets no reply."""


@frozen
class Request(Generic[R]):
    """A message that gets exactly one reply: an `R` or an error."""

    is_urgent: ClassVar[bool] = False
    """Whether the request is handled ahead of the messages already in the mailbox. The handler of an urgent request
    must be fast.
    """


@frozen
class Subscribe(Generic[T]):
    """A request for a stream of `T`, which either side may close."""


class MessageShape(IntEnum):
    """The kind of reply that a message gets: none, a single reply, or a stream."""

    ONE_WAY = 0
    ANSWERED = 1
    STREAMED = 2


def get_message_shape(message_class: type) -> MessageShape:
    """Return the shape of a message class. Raise `TypeError` if it is not a message class."""
    if issubclass(message_class, Message):
        return MessageShape.ONE_WAY
    if issubclass(message_class, Request):
        return MessageShape.ANSWERED
    if issubclass(message_class, Subscribe):
        return MessageShape.STREAMED
    raise TypeError(f"{message_class.__name__} must be a subclass of Message, Request or Subscribe")


class Handler(NamedTuple):
    """An entry in an actor's handler table."""

    function: Callable[..., Any]
    is_async: bool
    shape: MessageShape
