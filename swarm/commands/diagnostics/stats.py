"""Implements `swarm stats`, which shows the CPU and memory usage of services and nodes, now or over a time range."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.common import output
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    exit_with_usage_error,
    fail,
    report_usage_errors,
)
from swarm.commands.diagnostics.events import parse_time_range
from swarm.model.ids import Instant, NodeId
from swarm.model.text.quantities import format_cpu, format_size
from swarm.model.usage import (
    HISTORY_DURATION_S,
    HISTORY_STEP_S,
    ClusterUsage,
    MissingNode,
    MissingReason,
    NodeUsage,
    ServiceUsage,
    UsageHistory,
    UsageSeries,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetNode, GetService
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory

MISSING_TEXTS = {
    MissingReason.DOWN: "is down, so its usage is missing",
    MissingReason.OLDER: "runs an older version or is held at one, so its usage is missing",
    MissingReason.NO_REPLY: "does not respond, so its usage is missing",
    MissingReason.PARTIAL: "could not measure all of its services",
}
HISTORY_COLUMNS = ("CPU AVG", "CPU PEAK", "AT", "MEMORY AVG", "MEMORY PEAK", "AT")


@frozen
class MetricSummary:
    """The average and the peak of the steps that have a value. `peak_at` is the start of the first step with the peak."""

    average: float
    peak: float
    peak_at: Instant


@frozen
class SeriesReport:
    """The past usage of a service or a node."""

    name: str
    cpus_summary: MetricSummary
    memory_bytes_summary: MetricSummary
    cpus: tuple[float | None, ...]
    memory_bytes: tuple[int | None, ...]


@frozen
class HistoryReport:
    """The output for a time range. It is a `UsageHistory` with summaries, sorted by peak memory."""

    start: Instant
    step_s: int
    services: tuple[SeriesReport, ...]
    nodes: tuple[SeriesReport, ...]
    missing_nodes: tuple[MissingNode, ...]


def show_stats(
    context: Context, services: Sequence[str], node: str, since: str | None, until: str | None, now: float
) -> None:
    """Print the latest usage, or that of a time range if `since` or `until` is given."""
    with report_usage_errors():
        start, end = parse_time_range("--since", since, until, now)
    if start is not None and start > (now if end is None else end):
        exit_with_usage_error("--since is in the future" if end is None else "--since is later than --until")
    node_id = context.ask(GetNode(node)).node.id if node else NodeId("")
    names = _resolve_services(context, services)
    if start is None and end is None:
        usage = context.ask(GetClusterUsage(node_id))
        if names:
            usage = evolve(usage, services=tuple([it for it in usage.services if it.name in names]), nodes=())
        _check_replies(names, [it.name for it in usage.services], usage.missing_nodes)
        context.show(usage, [it.name for it in usage.services], lambda: _print_latest(usage))
        return
    if (start or end or now) < now - HISTORY_DURATION_S - HISTORY_STEP_S:
        output.note("note: nodes keep only the last 24 hours")
    report = build_report(context.ask(GetUsageHistory(start or Instant(0.0), end, tuple(names), node_id)))
    _check_replies(names, [it.name for it in report.services], report.missing_nodes)
    context.show(report, [it.name for it in report.services], lambda: _print_history(report))


def _resolve_services(context: Context, services: Iterable[str]) -> dict[str, SwarmError | None]:
    """Map each service's name to None, or to the NOT_FOUND error if the service does not exist.

    The error is not raised here, because a removed service may still have a usage history.
    """
    names: dict[str, SwarmError | None] = {}
    for who in services:
        try:
            names[context.ask_or_raise(GetService(who), DAEMON_REQUEST_TIMEOUT_S).service.spec.name] = None
        except SwarmError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                fail(error)
            names[who] = error
    return names


def _check_replies(
    wanted: dict[str, SwarmError | None], measured: Collection[str], missing_nodes: Iterable[MissingNode]
) -> None:
    """Warn about missing nodes and services. Exit if a requested service neither exists nor was measured."""
    output.warn(f"node {output.sanitize(node.name)} {MISSING_TEXTS[node.reason]}" for node in missing_nodes)
    for name, error in wanted.items():
        if name not in measured:
            if error is not None:
                fail(error)
            output.note(f"note: no running task of {name} was measured")


def build_report(history: UsageHistory) -> HistoryReport:
    """Add a summary to each series, and sort the series by their peak memory."""

    def summarize(values: Sequence[float | None]) -> MetricSummary:
        present = [value for value in values if value is not None]
        if not present:
            return MetricSummary(0.0, 0.0, Instant(0.0))
        peak = max(present)
        peak_at = Instant(history.start + values.index(peak) * history.step_s)
        return MetricSummary(round(sum(present) / len(present), 4), float(peak), peak_at)

    def report(series: Iterable[UsageSeries]) -> tuple[SeriesReport, ...]:
        reports = [
            SeriesReport(it.name, summarize(it.cpus), summarize(it.memory_bytes), it.cpus, it.memory_bytes)
            for it in series
        ]
        return tuple(sorted(reports, key=lambda it: (-it.memory_bytes_summary.peak, it.name)))

    return HistoryReport(
        history.start, history.step_s, report(history.services), report(history.nodes), history.missing_nodes
    )


def _print_latest(usage: ClusterUsage) -> None:
    header = ("SERVICE", "TASKS", "CPU / LIMIT", "MEMORY / LIMIT")
    output.print_table(header, map(_build_service_row, usage.services))
    if usage.nodes:
        output.write("\n")
        output.print_table(("NODE", "CPU / TOTAL", "MEMORY / TOTAL", "DISK / TOTAL"), map(_build_node_row, usage.nodes))


def _build_service_row(usage: ServiceUsage) -> tuple[str, ...]:
    cpu = format_cpu(usage.cpus) + (f" / {format_cpu(usage.cpu_limit)}" if usage.cpu_limit else "")
    return usage.name, str(usage.tasks), cpu, _format_share(usage.memory_bytes, usage.memory_limit_bytes)


def _build_node_row(usage: NodeUsage) -> tuple[str, ...]:
    machine = usage.machine
    return (
        usage.name,
        f"{format_cpu(machine.cpus)} / {format_cpu(machine.cpu_capacity)}",
        _format_share(machine.memory_bytes, machine.memory_capacity_bytes),
        next((_format_share(disk.size_bytes - disk.free_bytes, disk.size_bytes) for disk in machine.disks), ""),
    )


def _format_share(used_bytes: int, total_bytes: int) -> str:
    """Format an amount as `300 MiB / 1 GiB (29 %)`, or as `300 MiB` if the total is 0."""
    used = format_size(used_bytes)
    return f"{used} / {format_size(total_bytes)} ({used_bytes * 100 // total_bytes} %)" if total_bytes else used


def _print_history(report: HistoryReport) -> None:
    if report.step_s > HISTORY_STEP_S:
        output.note(f"note: one step is {report.step_s // 60} minutes; select a service or a shorter range for detail")
    output.print_table(("SERVICE", *HISTORY_COLUMNS), map(_build_history_row, report.services))
    if report.nodes:
        output.write("\n")
        output.print_table(("NODE", *HISTORY_COLUMNS), map(_build_history_row, report.nodes))


def _build_history_row(series: SeriesReport) -> tuple[str, ...]:
    return (
        series.name,
        *_format_summary(series.cpus_summary, format_cpu),
        *_format_summary(series.memory_bytes_summary, lambda size: format_size(int(size))),
    )


def _format_summary(summary: MetricSummary, format_value: Callable[[float], str]) -> tuple[str, str, str]:
    peak_at = datetime.fromtimestamp(summary.peak_at, UTC).strftime("%H:%M UTC")
    return format_value(summary.average), format_value(summary.peak), peak_at
