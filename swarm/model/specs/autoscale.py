"""Defines the autoscaling settings, which adjust a service's replica count between a minimum and a maximum based on
metrics.
"""

from __future__ import annotations

from enum import StrEnum
from urllib.parse import urlsplit

from swarm.classes import frozen
from swarm.model.visibility import Shown

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
"""The host names that refer to the task itself when they are used in a metric URL."""


class MetricKind(StrEnum):
    """The kind of metric that drives autoscaling."""

    CPU = "cpu"
    MEMORY = "memory"
    COMMAND = "command"
    """A command that runs in each task and prints that task's value."""
    TOTAL = "total"
    """A command that prints a value for the whole service, such as the length of its queue."""
    URL = "url"
    """A URL that responds with a number."""


UTILIZATION_METRICS = (MetricKind.CPU, MetricKind.MEMORY)
"""The metrics that are measured as a percentage of the resources that a task may use."""


@frozen(weakref_slot=False)
class ScaleMetric:
    """An autoscaling metric and its target value per task."""

    measure: Shown[MetricKind]
    target: Shown[float]
    """The target: a percentage for `UTILIZATION_METRICS`, otherwise a value per task."""
    source: Shown[str] = ""
    """The command or URL."""

    @property
    def is_service_wide(self) -> bool:
        """Whether each task reports the value for the whole service rather than for itself."""
        if self.measure is MetricKind.URL:
            return urlsplit(self.source).hostname not in LOOPBACK_HOSTS
        return self.measure is MetricKind.TOTAL


@frozen(weakref_slot=False)
class Autoscale:
    """A service's autoscaling bounds and metrics. With several metrics, the one that calls for the most replicas wins."""

    replicas_min: Shown[int]
    replicas_max: Shown[int]
    metrics: Shown[tuple[ScaleMetric, ...]] = ()
