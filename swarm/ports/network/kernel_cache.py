"""Caches queries about this process's network namespace until the kernel announces a change.

Several repair loops read the same devices, routes and rules every few seconds, which costs a thread or a subprocess
each time. The kernel queues its netlink notification before the call that made a change returns. Every lookup first
checks that queue, so it sees all completed changes, whichever program made them. Nothing waits on the queue.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum
from typing import Any, TypeVar, cast

import trio

from swarm.ports.network.netlink import NETLINK_NETFILTER
from swarm.ports.network.sockets import close_on_error, open_datagram_socket

T = TypeVar("T")

AGE_MAX_S = 300.0
"""Seconds after which all answers are dropped regardless, in case a kernel has failed to announce a change."""
QUEUE_BYTES = 4096
"""The size of a notification queue. It can be small, because an overflow also signals a change."""
DRAINED_MESSAGES_MAX = 64
"""The maximum number of notifications that one lookup discards. It is enough to empty a full queue."""
_NETLINK_ROUTE = 0


class Topic(Enum):
    """A part of the kernel's state, as the netlink protocol and the groups that announce its changes."""

    ROUTING = (_NETLINK_ROUTE, (1, 5, 7, 8, 9, 11, 19))
    """Devices, and the addresses, routes and routing rules of IPv4 and IPv6."""
    NEIGHBORS = (_NETLINK_ROUTE, (1, 3))
    """Devices, and their neighbor tables and forwarding databases."""
    RULESET = (NETLINK_NETFILTER, (7,))
    """The nftables ruleset, except for the elements that packets add or that expire."""


class _TopicCache:
    def __init__(self, topic: Topic) -> None:
        self._topic = topic
        self._queue: socket.socket | None = None
        self._answers: dict[Hashable, Any] = {}
        self._expires_at = -math.inf

    def get_current_answers(self) -> dict[Hashable, Any]:
        if self._may_have_changed() or trio.current_time() >= self._expires_at:
            # Replace the dictionary, so that a query that began before the change stores its answer in the old one.
            self._answers, self._expires_at = {}, trio.current_time() + AGE_MAX_S
        return self._answers

    def close(self) -> None:
        if self._queue is not None:
            self._queue.close()

    def _may_have_changed(self) -> bool:
        if self._queue is None:
            with suppress(OSError):  # without notifications, every lookup is a miss
                self._queue = _subscribe(self._topic)
            return True
        for count in range(DRAINED_MESSAGES_MAX):
            try:
                self._queue.recv(1)
            except BlockingIOError:
                return count > 0
            except OSError:
                continue  # the queue has overflowed
        return True


_caches: dict[Topic, _TopicCache] = {}


@contextmanager
def cache_kernel_answers() -> Iterator[None]:
    """Enable the cache during the block, in which the process must stay in its network namespace."""
    _caches.update({topic: _TopicCache(topic) for topic in Topic})
    try:
        yield
    finally:
        while _caches:
            _caches.popitem()[1].close()


async def read_cached(
    topic: Topic, key: Hashable, read: Callable[[], Awaitable[T]], may_keep: Callable[[T], bool]
) -> T:
    """Return the cached result for `key` if it is still current, and otherwise call `read`.

    A new result is cached only if `may_keep` accepts it. Callers must not modify the result.
    """
    if topic not in _caches:
        return await read()
    await trio.lowlevel.checkpoint_if_cancelled()
    answers = _caches[topic].get_current_answers()
    if key in answers:
        return cast(T, answers[key])
    answer = await read()
    if may_keep(answer):
        answers[key] = answer
    return answer


def _subscribe(topic: Topic) -> socket.socket:
    protocol, groups = topic.value
    with close_on_error(open_datagram_socket(socket.AF_NETLINK, protocol)) as queue:
        queue.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, QUEUE_BYTES)
        queue.bind((0, sum(1 << group - 1 for group in groups)))
        queue.setblocking(False)
    return queue
