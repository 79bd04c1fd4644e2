"""Defines the labels that the cluster interprets.

Service and container labels can be set through every interface: flags, Compose files and the Docker API.
"""

from __future__ import annotations

from collections.abc import Mapping

from swarm.model.text.durations import parse_duration_s

STACK_LABEL = "com.docker.stack.namespace"
"""The label that names the stack to which a service, network, secret or config belongs."""
STACK_IMAGE_LABEL = "com.docker.stack.image"
"""The service label in which the Docker CLI records the image as the Compose file spells it."""
DOCO_CD_LAST_RUN_LABEL = "cd.doco.job.last_run"
"""The service label that doco-cd's scheduler sets to the current time in order to run a job."""
SHARED_DATA_LABEL = "swarm.shared-data"
"""The container label that allows other containers to write to a service's volumes and directories. Any value except
`false` enables it.
"""
SHIPPED_LABEL = "swarm.shipped"
"""The label of a secret or config that a deploy made from a local file or directory."""
ROUTES_LABEL = "swarm.routes"
"""The service label through which Docker's clients read and write routes. It is never stored."""
STOP_DELAY_LABEL = "swarm.stop-delay"
"""The service label that sets the delay between removing a task from routing and sending its stop signal."""
STOP_DELAY_MAX_S = 600.0


def parse_stop_delay_s(labels: Mapping[str, str]) -> float | None:
    """Return the stop delay set by a service's labels, or None if it is not set. Raises `ValueError` if it is invalid."""
    text = labels.get(STOP_DELAY_LABEL)
    if text is None:
        return None
    seconds = parse_duration_s(text)
    if seconds > STOP_DELAY_MAX_S:
        raise ValueError(f"stop delay {text!r} is longer than ten minutes")
    return seconds


def replace_stop_delay(labels: dict[str, str], text: str | None) -> dict[str, str]:
    """Return the labels with the stop delay set to `text`. None leaves it unchanged, and `default` removes the label."""
    if text is None:
        return labels
    others = {name: value for name, value in labels.items() if name != STOP_DELAY_LABEL}
    return others if text == "default" else {**others, STOP_DELAY_LABEL: text}
