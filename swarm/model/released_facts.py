"""Reads facts, such as whether a run timed out, from objects that any version may have written.

This version stores each fact in a field. Older nodes record it only as a `ReleasedPhrase` in a message.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from swarm.model.cron.runs import JobRun
from swarm.model.objects import Revision
from swarm.model.placement_reasons import TaskReason
from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.specs import NodeDescription


def is_limitation(description: NodeDescription, reason: str) -> bool:
    """Return True if this reason in the node's description results from its setup or version, and not from a fault."""
    return reason in description.limitations or reason in (
        ReleasedPhrase.NOT_ROOT,
        ReleasedPhrase.ENGINE_OWN_NETWORK,
        ReleasedPhrase.ENGINE_REMOTE,
        ReleasedPhrase.ENGINE_PODMAN,
        ReleasedPhrase.TASKS_UNREACHABLE,
        ReleasedPhrase.ROUTE_SKIPPED,
    )


def find_note_runtime(note: str, runtime_notes: Collection[tuple[str, str]]) -> str:
    """Return the kind of runtime that a node's note reports as unresponsive, or an empty string."""
    if runtime_notes:
        return next((kind for kind, text in runtime_notes if text == note), "")
    match = re.match(rf"no (\S+) {ReleasedPhrase.RUNTIME_UNRESPONSIVE}: ", note)
    return match[1] if match else ""


def has_timed_out(run: JobRun) -> bool:
    """Return True if the run reached its job's time limit."""
    return run.is_timed_out or run.note.startswith(ReleasedPhrase.TIME_LIMIT_EXCEEDED)


def is_time_limit_reason(reason: TaskReason) -> bool:
    """Return True if a task was stopped because its run reached the job's time limit."""
    return reason.is_timed_out or reason.text.startswith(ReleasedPhrase.TIME_LIMIT_EXCEEDED)


def get_dependency_failure(revision: Revision) -> str:
    """Return the failure of a dependency that caused this automatic rollback, or an empty string."""
    if revision.rollback is not None:
        return revision.rollback.dependency_failure
    return revision.note.partition(ReleasedPhrase.DEPENDENCY_FAILED)[2]


def was_canceled(run: JobRun) -> bool:
    """Return True if the run was skipped because its schedule was paused or removed."""
    return run.is_canceled or run.note == ReleasedPhrase.SCHEDULE_STOPPED


def is_no_leader_note(note: str) -> bool:
    """Return True if a node's note is the advice for a lost quorum. Nodes send their notes only as text."""
    return NO_LEADER_ADVICE in note
