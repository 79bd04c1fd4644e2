"""Formats the stored results of each section as Markdown. Nothing here measures or reads files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any

from benchmarks._compare import Samples, format_ratio

FAILOVER_TITLES = {"kill": "Killed (SIGKILL)", "stop": "Stopped (SIGTERM)", "freeze": "Frozen (SIGSTOP)"}
PHASE_TITLES = {"join": "Agents join", "connect": "Agents connect", "rest": "Idle", "place": "Tasks start"}


def format_number(value: float, unit: str = "") -> str:
    """Format a measurement with two decimals below 10, one below 100, and none from there on."""
    decimals = 2 if round(value, 2) < 10 else 1 if round(value, 1) < 100 else 0
    return f"{value:,.{decimals}f} {unit}".rstrip()


def format_table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Format a Markdown table."""
    lines = ["| " + " | ".join(map(str, row)) + " |" for row in (headings, *rows)]
    return "\n".join([lines[0], "|---" * len(headings) + "|", *lines[1:]])


def _compare(ours: Sequence[float], theirs: Sequence[float], unit: str = "") -> list[str]:
    return [format_number(median(ours), unit), format_number(median(theirs), unit), format_ratio(ours, theirs)]


def _compare_key(rounds: Mapping[str, Sequence[Any]], key: str, unit: str = "") -> list[str]:
    ours, theirs = ([one[key] for one in results] for results in rounds.values())
    return _compare(ours, theirs, unit)


def _format_spread(values_s: Sequence[float]) -> list[str]:
    return [format_number(median(values_s), "s"), format_number(max(values_s), "s")]


def render_runs(runs: Mapping[str, Any]) -> str:
    """Describe the run of each section. A later run gets its own table, with what differs from the run before it."""
    groups: list[tuple[Any, list[str]]] = []
    for run in sorted(runs.values(), key=lambda run: run["started_at"]):
        if all(run != known for known, _ in groups):
            groups.append((run, [name for name in runs if runs[name] == run]))
    parts: list[str] = []
    previous: list[tuple[str, str]] = []
    for run, names in groups:
        if parts:
            parts.append(f"Measured in a separate run: {', '.join(f'`{name}`' for name in names)}.")
        if run["is_short"]:
            parts.append("**This run used tiny sizes to check the setup. Its figures are not measurements.**")
        elif run["is_busy"]:
            parts.append("**The machine was busy during this run, so its times and rates are unreliable.**")
        rows = [
            ("Started", run["started_at"]),
            ("Commit", run["commit"]),
            ("Machine", run["machine"]),
            ("Operating system", run["system"]),
            ("Load before the run", f"CPUs {run['busy_percent']:.0f}% busy, load average {run['load_average']:.2f}"),
            ("Versions", ", ".join(f"{name} {version}" for name, version in run["versions"].items())),
        ]
        header = "Changed property" if previous else "Property"
        parts.append(format_table((header, "Value"), [row for row in rows if row not in previous]))
        previous = rows
    return "\n\n".join(parts)


def render_docker_swarm(results: Mapping[str, Samples]) -> dict[str, str]:
    """Format the comparison with Docker Swarm."""
    rows = []
    for title, samples in results.items():
        engine = format_number(median(samples["Engine alone"]), "s") if "Engine alone" in samples else ""
        rows.append((title, *_compare(samples["swarm"], samples["Docker Swarm"], "s"), engine))
    return {"docker-swarm": format_table(("Operation", "swarm", "Docker Swarm", "Ratio", "Engine alone"), rows)}


def render_nomad(results: Any) -> dict[str, str]:
    """Format the comparison with Nomad, and the list commands."""
    times = [(title, *_compare(one["swarm"], one["Nomad"], "s")) for title, one in results["times_s"].items()]
    memory = [(title, *_compare([one["swarm"]], [one["Nomad"]], "MB")) for title, one in results["memory_mb"].items()]
    lists = [(f"`{command}`", format_number(median(values), "ms")) for command, values in results["list_ms"].items()]
    return {
        "nomad": format_table(("Operation", "swarm", "Nomad", "Ratio"), times),
        "nomad-memory": format_table(("Tasks", "swarm", "Nomad", "Ratio"), memory),
        "commands": format_table(("Command", "Time"), lists),
    }


def render_etcd(results: Any) -> dict[str, str]:
    """Format the comparison with etcd."""
    metrics = (
        ("Writes per second", "rate", ""),
        ("Median latency", "p50_ms", "ms"),
        ("99th percentile", "p99_ms", "ms"),
        ("CPU time per write", "cpu_us", "µs"),
    )
    rows = [
        (title, in_flight, *_compare_key(rounds, key, unit))
        for title, key, unit in metrics
        for in_flight, rounds in results.items()
    ]
    return {"etcd": format_table(("Metric", "Writes in flight", "swarm", "etcd", "Ratio"), rows)}


def render_traefik(results: Any) -> dict[str, str]:
    """Format the comparison with Traefik."""
    rows: list[Sequence[object]] = []
    failed = {"swarm": 0, "Traefik": 0}
    for protocol, loads in results["loads"].items():
        rows.append((f"{protocol}: requests per second", *_compare_key(loads["full load"], "rate")))
        rows.append((f"{protocol}: median latency", *_compare_key(loads["same load"], "median_ms", "ms")))
        rows.append((f"{protocol}: 99th percentile", *_compare_key(loads["same load"], "p99_ms", "ms")))
        for proxy in failed:
            failed[proxy] += sum(one["failed"] for rounds in loads.values() for one in rounds[proxy])
    rows.append(("Failed requests", *failed.values(), ""))
    for kind, memory in results["memory_mb"].items():
        rows.append((f"{kind.capitalize()} memory per node", *_compare([memory["swarm"]], [memory["Traefik"]], "MB")))
    return {"traefik": format_table(("Metric", "swarm", "Traefik", "Ratio"), rows)}


def render_failover(results: Any) -> dict[str, str]:
    """Format the write downtime after the loss of a leader."""
    rows = [(FAILOVER_TITLES[part], len(s), *_format_spread(s)) for part, s in results["downtimes_s"].items()]
    table = format_table(("Leader", "Trials", "Median", "Worst"), rows)
    return {"failover": f"{table}\n\nRequests that failed while a leader was stopped: {len(results['failed_calls'])}."}


def render_lost_machines(results: Any) -> dict[str, str]:
    """Format the time to reschedule, and the false alarms, by heartbeat period."""
    rows = [
        (f"{one['period_s']:g} s", *_format_spread(one["rescheduled_s"]), f"{one['false_alarms']} of {one['blips']}")
        for one in results
    ]
    return {"lost-machines": format_table(("Heartbeat period", "Median", "Worst", "False alarms"), rows)}


def render_scheduler(results: Any) -> dict[str, str]:
    """Format the scheduler's speed and memory."""
    rows = []
    for one in results:
        nodes, tasks, alone = (one["shape"][key] for key in ("nodes", "tasks", "alone"))
        wall_s, peak_mb = (median(result[key] for result in one["rounds"]) for key in ("wall_s", "peak_mb"))
        sizes = (f"{count:,}" for count in (nodes, tasks, tasks if alone else 1))
        rows.append((*sizes, format_number(wall_s * 1000, "ms"), format_number(peak_mb, "MB")))
    return {"scheduler": format_table(("Nodes", "Tasks", "Services", "Time", "Peak memory"), rows)}


def render_idle(results: Any) -> dict[str, str]:
    """Format the memory and CPU usage of idle nodes."""
    rows = [
        (
            title[0].upper() + title[1:],
            format_number(usage["resident_mb"], "MB"),
            format_number(usage["private_mb"], "MB"),
            "" if usage["cpu_percent"] is None else f"{usage['cpu_percent']:.1f}%",
        )
        for title, usage in results.items()
    ]
    return {"idle": format_table(("Process", "Resident memory", "Private memory", "Share of a core"), rows)}


def render_idle_services(results: Any) -> dict[str, str]:
    """Format the usage of an idle node with services, relative to the last version in the results."""
    *_, baseline = results.values()
    rows = [
        (
            title,
            format_number(usage["resident_mb"], "MB"),
            f"{usage['cpu_percent']:.2f}%",
            format_ratio([usage["cpu_percent"]], [baseline["cpu_percent"]]),
        )
        for title, usage in results.items()
    ]
    return {"idle-services": format_table(("Version", "Resident memory", "Share of a core", "CPU ratio"), rows)}


def render_fleet(results: Any) -> dict[str, str]:
    """Format the phases of the run with many agents, and its outcome."""
    rows = []
    for name, phase in results["phases"].items():
        passes = " / ".join(format_number(phase[key]) for key in ("pass_p999_ms", "pass_max_ms"))
        heartbeats = " / ".join(format_number(phase[key]) for key in ("heartbeat_p50_ms", "heartbeat_max_ms"))
        usage = (f"{phase['cpu_percent']:.0f}%", format_number(phase["memory_mb"], "MB"))
        latencies = (f"{passes} ms", f"{heartbeats} ms" if phase["heartbeats"] else "not measured")
        rows.append((PHASE_TITLES[name], format_number(phase["seconds"], "s"), *usage, *latencies))
    headings = ("Phase", "Time", "Share of a core", "Memory", "Pass, p99.9 / worst", "Heartbeat, median / worst")
    outcome = [f"{results[key]:,}" for key in ("agents", "tasks", "running", "sessions_lost")]
    summary = format_table(("Agents", "Tasks", "Reported as running", "Lost sessions"), [outcome])
    return {"fleet": f"{summary}\n\n{format_table(headings, rows)}"}


def render_database(results: Any) -> dict[str, str]:
    """Format the downtime of a database that moves. Raise `ValueError` if a move left its tables inconsistent."""
    drains = results["drains"]
    if not all(drain["is_consistent"] for drain in drains):
        raise ValueError("a drain left the database inconsistent")
    # Each drain checks all commits so far, so the last one has the totals.
    lost = f"{drains[-1]['missing_commits']:,} of {drains[-1]['commits']:,}"
    row = (f"{results['megabytes']:,} MB", len(drains), *_format_spread([one["downtime_s"] for one in drains]), lost)
    headings = ("Table size", "Drains", "Median downtime", "Worst downtime", "Acknowledged commits lost")
    return {"database": format_table(headings, [row])}
