"""Stores the results of the availability benchmark, and formats them as the first tables of docs/benchmarks.md."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from attrs import Factory, asdict, frozen

from benchmarks.report.tables import format_table, render_runs
from tests.lab.events import EVENTS, POWER_ON, Event, Outcome
from tests.lab.systems import Compose, DockerSwarm, Role, Swarm, SwarmAtMostOne, SwarmHighlyAvailable, System

FILE_NAME = "availability.json"
LEASE_EVENTS = (
    "kill-web",
    "crash-database",
    "restart-daemon",
    "freeze-daemon",
    "cut-10-spare",
    "cut-30-spare",
    "fill-disk",
)
"""The events that are repeated with `x-at-most-one`."""
COMMON_EVENTS = tuple(event for event in EVENTS if event != "rolling-reboot")
"""The events that every system is given. A rolling reboot keeps only the highly available variant up."""


@frozen
class Column:
    title: str
    driver: type[System]
    servers: int
    events: tuple[str, ...] = COMMON_EVENTS

    def can_run(self, event: Event) -> bool:
        """Return whether this system has the server that the event hits."""
        if self.driver is SwarmHighlyAvailable:
            return event.role is not Role.SPARE  # Every server has data.
        return self.servers > 1 or event.role is Role.DATABASE


COLUMNS = {
    "compose": Column("Docker Compose, 1 server", Compose, 1),
    "swarm-1": Column("swarm, 1 server", Swarm, 1),
    "docker-swarm": Column("Docker Swarm, 3 servers", DockerSwarm, 3),
    "swarm-3": Column("swarm, 3 servers", Swarm, 3),
    "swarm-ha": Column("swarm, 3 servers, highly available", SwarmHighlyAvailable, 3, tuple(EVENTS)),
    "at-most-one-1": Column("swarm, 1 server", SwarmAtMostOne, 1, LEASE_EVENTS),
    "at-most-one-3": Column("swarm, 3 servers", SwarmAtMostOne, 3, LEASE_EVENTS),
}
TABLES = {
    "availability": ("compose", "swarm-1", "docker-swarm", "swarm-3", "swarm-ha"),
    "availability-at-most-one": ("at-most-one-1", "at-most-one-3"),
}
"""The columns of each table, by the name of its block in the page."""


@frozen
class Results:
    runs: dict[str, Any] = Factory(dict)
    """The description of each run, by its start."""
    cells: dict[str, Any] = Factory(dict)
    """The start of the run, the duration and the outcome, by `SYSTEM/EVENT`."""

    @classmethod
    def load(cls, directory: Path) -> Results:
        """Return the stored results, which are empty before the first run."""
        path = directory / FILE_NAME
        return cls(**json.loads(path.read_text())) if path.exists() else cls()

    def save(self, directory: Path) -> None:
        """Replace the stored results atomically, without the runs that no cell refers to."""
        runs = {cell["run"]: self.runs[cell["run"]] for cell in self.cells.values()}
        directory.mkdir(parents=True, exist_ok=True)
        partial = (directory / FILE_NAME).with_suffix(".partial")
        partial.write_text(json.dumps({"runs": runs, "cells": dict(sorted(self.cells.items()))}, indent=1) + "\n")
        partial.replace(directory / FILE_NAME)

    def add(self, key: str, outcome: Outcome, seconds: int, run: dict[str, Any]) -> None:
        """Record the outcome of one event on one system."""
        self.runs[run["started_at"]] = run
        self.cells[key] = {"run": run["started_at"], "seconds": seconds, "outcome": asdict(outcome)}

    def render(self) -> dict[str, str]:
        """Return the tables and the description of their runs, by the names of their blocks in the page."""
        runs = render_runs({key: self.runs[cell["run"]] for key, cell in sorted(self.cells.items())})
        return {
            **{block: self._format_table(systems) for block, systems in TABLES.items()},
            "availability-run": runs or "No run is stored.",
        }

    def _format_table(self, systems: tuple[str, ...]) -> str:
        events = [event for event in EVENTS if any(event in COLUMNS[name].events for name in systems)]
        rows = [[EVENTS[event].title, *(self._format_cell(name, event) for name in systems)] for event in events]
        return format_table(["Event", *(COLUMNS[name].title for name in systems)], rows)

    def _format_cell(self, system: str, event: str) -> str:
        if not COLUMNS[system].can_run(EVENTS[event]):
            return "no such server"
        cell = self.cells.get(f"{system}/{event}")
        return format_outcome(Outcome(**cell["outcome"])) if cell else "not measured"


def format_outcome(outcome: Outcome) -> str:
    """Format the failed visits and the longest wait, followed by any other cost."""
    under_way = f" (+{outcome.under_way})" if outcome.under_way else ""
    parts = [f"{outcome.failed}{under_way} / {outcome.longest_wait_s:.0f} s"]
    if outcome.problem:
        parts.append(f"**{outcome.problem.partition(':')[0]}**")
    if outcome.lost is None:
        parts.append("orders not checked")
    orders = {"lost": outcome.lost, "repeated": outcome.repeated, "unhandled": outcome.unhandled}
    parts += [f"**{_format_count(count, 'order')} {fate}**" for fate, count in orders.items() if count]
    if POWER_ON in outcome.interventions:
        parts.append("needs the server back")
    elif outcome.interventions:
        parts.append(_format_count(len(outcome.interventions), "command"))
    return ", ".join(parts)


def _format_count(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
