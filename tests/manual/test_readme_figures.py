"""The README's figures are those of the pages that give their method, and it shows every event in which swarm loses."""

from __future__ import annotations

import re
from collections.abc import Callable

from benchmarks.availability.results import Results
from benchmarks.report.page import RESULTS
from tests.lab.events import EVENTS, Outcome
from tests.manual.tables import ROOT, check_page

HEADLINE_EVENTS = ("deploy", "deploy-crash", "kill-web", "restart-daemon", "power-off-web")
PEERS = {"swarm-1": "compose", "swarm-3": "docker-swarm", "swarm-ha": "docker-swarm"}
"""The system with as many servers, for each variant of swarm."""


def is_worse(ours: Outcome, theirs: Outcome) -> bool:
    return any((getattr(ours, it) or 0) > (getattr(theirs, it) or 0) for it in ("failed", "lost", "unhandled"))


def list_lost_events(results: Results) -> list[str]:
    outcomes = {key: Outcome(**cell["outcome"]) for key, cell in results.cells.items()}
    return [
        event
        for event in EVENTS
        for ours, theirs in ((f"{system}/{event}", f"{peer}/{event}") for system, peer in PEERS.items())
        if ours in outcomes and theirs in outcomes and is_worse(outcomes[ours], outcomes[theirs])
    ]


def test_availability_table_is_an_excerpt_of_the_benchmark(golden: Callable[[str, str], None]) -> None:
    results = Results.load(RESULTS)
    titles = tuple(f"| {EVENTS[event].title} |" for event in (*HEADLINE_EVENTS, *list_lost_events(results)))
    heading, rule, *rows = results.render()["availability"].splitlines()
    lines = [heading, rule, *(row for row in rows if row.startswith(titles))]
    check_page(golden, "README.md", {"availability": "\n".join(lines) + "\n"})


def test_cost_of_a_replicated_database_is_the_measured_one() -> None:
    limits = (ROOT / "README.md").read_text().partition("## Limits")[2].partition("\n## ")[0]
    figures = re.findall(r"\d[\d.]*(?: to \d+)? (?:MB|ms)\b", " ".join(limits.split()))
    measured = (ROOT / "examples/postgres-ha/README.md").read_text().partition("## Measured")[2]
    assert figures and [it for it in figures if f"| {it} " not in measured] == []
