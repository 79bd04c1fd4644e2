"""Compares what the programs of a project observed under Docker Compose and on the cluster.

Docker Compose's run is the only source of expected values. A project may list a difference, but then the difference must
occur, and `swarm stack deploy --plan` must name it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import TypeAlias

from attrs import frozen

Facts: TypeAlias = Mapping[str, str]
"""Observations by name, such as `{"web: cat /app.conf": "one"}`."""
FAILED = "fails"
"""The answer to a question whose command failed."""
ABSENT = "nothing"
"""The value of a fact that only the other side has."""


class Step(StrEnum):
    DEPLOY = "deploy"
    EDIT = "edit"
    """The project's `edits` are made, if it has any, and the unchanged Compose file is deployed again."""
    UPDATE = "update"
    """A variable of every service changes."""
    CRASH = "crash"
    """Every running program exits with an error."""
    DRAIN = "drain"
    """Both nodes are drained in turn. Docker Compose, which has one server, recreates the running containers."""


@frozen
class Difference:
    """An intended difference from Docker Compose."""

    pattern: str
    """A shell pattern for `FACT = VALUE`, with the value on the cluster."""
    named_by: str
    """A regular expression for the line of the plan that tells the user."""
    steps: tuple[Step, ...] = tuple(Step)
    """The steps after each of which it occurs."""


def list_problems(
    step: Step, expected: Facts, actual: Facts, differences: Sequence[Difference], plans: str
) -> Iterator[str]:
    """Describe each reason to fail the step. `plans` is the output of the project's plans so far."""
    listed = [difference for difference in differences if step in difference.steps]
    yield from compare_facts(expected, actual, listed)
    for difference in listed:
        if not re.search(difference.named_by, plans):
            yield f"the plan does not name `{difference.pattern}`: no line matches `{difference.named_by}`"


def compare_facts(expected: Facts, actual: Facts, listed: Sequence[Difference]) -> Iterator[str]:
    """Describe the differences that are not listed, and the listed ones that did not occur."""
    unseen = list(listed)
    for name in {**expected, **actual}:
        theirs, ours = expected.get(name, ABSENT), actual.get(name, ABSENT)
        if FAILED in theirs:  # a mistyped question would otherwise agree on both sides
            yield f"{name} fails under Docker Compose"
        elif ours != theirs:
            matches = [it for it in listed if fnmatchcase(f"{name} = {ours}", it.pattern)]
            unseen = [it for it in unseen if it not in matches]
            if not matches:
                yield f"{name} = {ours}, but under Docker Compose {theirs}"
    for difference in unseen:
        yield f"the listed difference `{difference.pattern}` did not occur"
