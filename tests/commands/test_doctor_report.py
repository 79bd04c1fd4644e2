"""Tests the text of the report of `swarm doctor`."""

from __future__ import annotations

from swarm.commands.diagnostics.doctor import _format_findings, _format_summary
from swarm.model.ssh import Destination
from swarm.plan.doctor.facts import Finding
from swarm.wire.messages.doctor import ExaminationProgress

SLOW = [Finding("program", "it is slow", "modprobe x", name, name, is_suggestion=True) for name in ("m2", "m1", "m3")]
CLOCK = Finding("clock", "its clock is off", "timedatectl set-ntp true", "m2", "m2")


def test_summary_counts_what_is_printed() -> None:
    findings = (*SLOW, CLOCK)
    summary = _format_summary(ExaminationProgress(3, 3, findings), covers_all_pairs=True)
    assert summary.endswith(": 1 finding, 1 suggestion") and [*_format_findings(findings)].count("") == 1


def test_remedies_without_steps_run_from_the_workstation_too() -> None:
    """An older leader sends only such findings."""
    assert [*_format_findings([*SLOW, CLOCK], {"m2": Destination("203.0.113.2", "alice"), "m1": None})] == [
        "m2: its clock is off",
        "     ssh -t -l alice 203.0.113.2 'sudo timedatectl set-ntp true'",
        "",
        "suggestion for m1, m2, m3: it is slow",
        "     modprobe x",
        "  Do the same on m2, m3.",
    ]
