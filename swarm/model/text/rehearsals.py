"""Holds the sentences with which commands and `swarm doctor` describe a rehearsal."""

from __future__ import annotations

HELD_BACK_TEXT = (
    "containers cannot reach other machines or be reached from them, schedules are paused, and no backups, alerts or "
    "certificate orders are sent"
)
DISCARD_COMMAND = "swarm leave --force"
END_REHEARSAL_HINT = (
    f"a rehearsal never becomes a real cluster: discard it with `{DISCARD_COMMAND}`, and recover again without "
    "--rehearse"
)
