"""Detects clients that poll the Docker API at regular intervals, as reverse proxies do. Pure.

Such a client connects directly to task addresses and learns that a task has stopped only on its next poll. Stopping the
task before then would cause requests to fail.

A poll is a series of requests: Traefik lists the services, and then the tasks of each service in turn. It applies the
result only after the last one, and not immediately.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from swarm.classes import frozen

POLL_DETECTION_REQUESTS = 3
"""The number of requests needed to recognize that a client polls at regular intervals. Regularity distinguishes pollers
from interactive commands and from scripts that wait for a condition.
"""
POLLS_KEPT = 8
"""The number of recent polls that are examined. A client stays recognized while any of them were regular, so that a few
late polls on a busy host do not end its protection.
"""
POLL_INTERVAL_MIN_S = 0.5
POLL_INTERVAL_MAX_S = 16.0
"""The longest interval that counts as polling. Traefik polls every 15 s unless `refreshSeconds` is set."""
POLL_JITTER_RATIO_MAX = 1.5
"""The maximum ratio between the longest and the shortest interval of a regular poller."""
POLL_APPLY_S = 3.0
"""Seconds that a client is given to apply a poll, after its last request.

Traefik 3.7 applies at most one configuration every 2 s (`providersThrottleDuration`), and then reloads its routers. On a
busy host, changes took effect up to 2.5 s after a poll with `refreshSeconds=3`, and up to 3.5 s with `refreshSeconds=1`.
The task's stop delay adds another second.
"""


@frozen
class Poll:
    """One poll of a client, in monotonic seconds."""

    began_s: float
    """The time at which the client requested the service list. The poll shows every change made before then."""
    ended_s: float
    """The time of the poll's latest request."""


def predict_next_poll_s(request_times: Sequence[float]) -> float:
    """Predict the time by which a client will have polled again, assuming that it keeps its interval.

    Return 0 if the client does not poll regularly. `request_times` holds the times of the client's last `POLLS_KEPT`
    requests for the service list, in seconds.
    """
    pauses = [later - earlier for earlier, later in pairwise(request_times)]
    width = POLL_DETECTION_REQUESTS - 1
    is_regular = any(_are_regular(pauses[start : start + width]) for start in range(len(pauses) - width + 1))
    if not is_regular:
        return 0.0
    return request_times[-1] + POLL_JITTER_RATIO_MAX * max(pause for pause in pauses if pause <= POLL_INTERVAL_MAX_S)


def _are_regular(pauses: Sequence[float]) -> bool:
    longest_s = min(POLL_INTERVAL_MAX_S, POLL_JITTER_RATIO_MAX * min(pauses))
    return min(pauses) >= POLL_INTERVAL_MIN_S and max(pauses) <= longest_s


def predict_applied_s(polls: Sequence[Poll], changed_s: float) -> float:
    """Predict the time by which a client will have applied a change made at `changed_s`, or is presumed to have exited.

    Return 0 if the client does not poll regularly. The result may move later with each request of the client.
    """
    next_poll_s = predict_next_poll_s([poll.began_s for poll in polls])
    if not next_poll_s:
        return 0.0
    seen = next((poll for poll in polls if poll.began_s >= changed_s), None)
    # Without a poll that shows the change, allow for one that is late by as long as a busy client takes to apply it.
    return (next_poll_s if seen is None else seen.ended_s) + POLL_APPLY_S
