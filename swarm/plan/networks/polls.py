"""Detects clients that poll the Docker API at regular intervals, as reverse proxies do. Pure.

Such a client connects directly to task addresses and learns that a task has stopped only on its next poll. Stopping the
task before then would cause requests to fail.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

POLL_DETECTION_REQUESTS = 3
"""The number of requests needed to recognize that a client polls at regular intervals. Regularity distinguishes pollers
from interactive commands and from scripts that wait for a condition.
"""
POLL_INTERVAL_MIN_S = 0.5
POLL_INTERVAL_MAX_S = 16.0
"""The longest interval that counts as polling. Traefik polls every 15 s unless `refreshSeconds` is set."""
POLL_JITTER_RATIO_MAX = 1.5
"""The maximum ratio between the longest and the shortest interval of a regular poller."""


def predict_next_poll_s(request_times: Sequence[float]) -> float:
    """Predict the time by which a client will have polled again, assuming that it keeps its interval.

    Return 0 if the client does not poll regularly. `request_times` holds the times of the client's last
    `POLL_DETECTION_REQUESTS` requests, in seconds.
    """
    if len(request_times) < POLL_DETECTION_REQUESTS:
        return 0.0
    pauses = [later - earlier for earlier, later in pairwise(request_times)]
    is_regular = min(pauses) >= POLL_INTERVAL_MIN_S and max(pauses) <= min(
        POLL_INTERVAL_MAX_S, POLL_JITTER_RATIO_MAX * min(pauses)
    )
    return request_times[-1] + POLL_JITTER_RATIO_MAX * max(pauses) if is_regular else 0.0
