"""Labels with a meaning. Those of services and containers reach the cluster by every way in: flags, files, Docker's API."""

from __future__ import annotations

from collections.abc import Mapping

from swarm.model.text.durations import duration_s

STACK_LABEL = "com.docker.stack.namespace"
"""The stack that a service, network, secret or config belongs to."""
SHARED_DATA_LABEL = "swarm.shared-data"
"""Set on a service's containers, with any value but `false`: others may write to its volumes and directories, too."""
STOP_DELAY_LABEL = "swarm.stop-delay"
"""Set on a service: the time between the moment when nothing leads to a task any more and its stop signal."""
STOP_DELAY_S_MAX = 600.0


def stop_delay_s(labels: Mapping[str, str]) -> float | None:
    """What a service's labels say about that time; None for nothing. Raises `ValueError`."""
    text = labels.get(STOP_DELAY_LABEL)
    if text is None:
        return None
    seconds = duration_s(text)
    if seconds > STOP_DELAY_S_MAX:
        raise ValueError(f"{text!r} is longer than ten minutes")
    return seconds


def with_stop_delay(labels: dict[str, str], text: str | None) -> dict[str, str]:
    """The labels with another time: as before for None, and none for `default`."""
    if text is None:
        return labels
    others = {name: value for name, value in labels.items() if name != STOP_DELAY_LABEL}
    return others if text == "default" else {**others, STOP_DELAY_LABEL: text}
