"""Describes the failed probes of a health check. Pure.

`plan/services/start_period.py` decides how long a task may take to pass its first probe, and
`plan/nodes/health_limits.py` decides when the task's node extends that time.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum

from swarm.classes import frozen
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ServiceSpec
from swarm.model.text.durations import format_exact_duration
from swarm.model.visibility import Redacted, Shown

DEFAULT_START_INTERVAL_S = 1.0
"""Seconds between the probes of a task that is not healthy, unless its check has a start interval of its own."""
DEFAULT_START_PERIOD_S = 300.0
"""Seconds that a stack's new service has to pass its health check, unless the check has a start period of its own."""
START_PERIOD_MAX_S = 8 * DEFAULT_START_PERIOD_S
"""The length at which the default start period stops growing, so that a hung task is still replaced."""
PROBE_OUTPUT_LENGTH_MAX = 200
"""The maximum number of characters of a probe's output that are stored with a task."""
PROBE_REPORT_INTERVAL_S = 10.0
"""The minimum time between two reports that differ only in their output. Each report is a write to the Raft log."""
_OUTPUT_HEAD_LENGTH = 60
_ELLIPSIS = " ... "


class ProbeStage(IntEnum):
    """How far a task's health check has come toward stopping the task."""

    EARLY = 0
    """The task is starting, and the check's own settings allow for the failure."""
    OVERDUE = 1
    """The task's start period is over, or its retries are used up, but it keeps running for now."""
    FAILED = 2
    """The task was stopped."""
    TIMED_OUT = 3
    """The task was stopped after it had failed throughout the default start period."""


@frozen(weakref_slot=False)
class FailedProbe:
    """The latest failure of a task's health check."""

    result: Redacted[str]
    """The exit code and the output, from `format_probe_output`. Every user may read it, as they may read the logs."""
    stage: Shown[ProbeStage] = ProbeStage.EARLY
    default_period_s: Shown[float] = 0.0
    """The default start period of a starting task, or the recovery period of a running one. 0 if none applies."""

    def describe_wait(self) -> str:
        """Describe what a starting task is waiting for."""
        period = self.default_period_s
        limit = f" (without a longer `start_period`, it gets {format_exact_duration(period)})" if period else ""
        return f"the health check has not passed yet{limit}: {self.result}"

    def describe_recovery(self) -> str:
        """Describe the state of an unhealthy task that keeps running."""
        period = format_exact_duration(self.default_period_s)
        return f"is unhealthy, and has {period} to recover without traffic; {describe_failure(self)}"


def is_from_stack(spec: ServiceSpec) -> bool:
    return STACK_LABEL in spec.labels


def format_probe_output(output: str) -> str:
    """Return a probe's output as one line of printable characters. Of a long one, keep the beginning and the end."""
    line = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in " ".join(output.split()))
    if len(line) <= PROBE_OUTPUT_LENGTH_MAX:
        return line
    tail_length = PROBE_OUTPUT_LENGTH_MAX - _OUTPUT_HEAD_LENGTH - len(_ELLIPSIS)
    return line[:_OUTPUT_HEAD_LENGTH] + _ELLIPSIS + line[-tail_length:]


def describe_failure(probe: FailedProbe) -> str:
    """Return the error of a task that was stopped because of its health check."""
    return f"the health check failed: {probe.result}"


def omit_probe_output(text: str, probes: Iterable[FailedProbe]) -> str:
    """Return a text without the output of these probes, which may contain secrets. This is for readers without a login."""
    for probe in sorted(probes, key=lambda probe: -len(probe.result)):  # one output may begin with another
        text = text.replace(describe_failure(probe), describe_failure(FailedProbe("see `swarm svc why`")))
    return text


def describe_failed_start(probe: FailedProbe, spec: ServiceSpec) -> str:
    """Return the error of a task that was stopped before it had ever passed its health check."""
    setting = "`healthcheck.start_period`" if is_from_stack(spec) else "--health-start-period"
    period = f" in {format_exact_duration(probe.default_period_s)}" if probe.default_period_s else ""
    return (
        f"{describe_failure(probe)}; the task was never healthy{period}: "
        f"if it needs more time to start, set a longer {setting}"
    )
