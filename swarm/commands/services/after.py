"""Parses and formats start dependencies, such as `--after db`, `--after db=healthy:2` and `--after import=completed`."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.commands.services.flag_values import Flags, apply_list_flags
from swarm.model.specs import Dependency, StartCondition
from swarm.model.text.quote import quote_input, truncate_input

TASK_COUNT_DIGITS_MAX = 18
"""The maximum number of digits in a task count, so that it fits into 64 bits."""


def apply_after_flags(flags: Flags, current_dependencies: Sequence[Dependency]) -> tuple[Dependency, ...]:
    """Return the stored dependencies with the flags' additions, replacements and removals applied."""
    return apply_list_flags(
        flags,
        "after",
        current_dependencies,
        parse_dependency,
        lambda dependency: dependency.service.casefold(),
        _get_service_name,
    )


def _get_service_name(text: str) -> str:
    return text.partition("=")[0].casefold()


def parse_dependency(text: str) -> Dependency:
    """Parse a dependency of the form `NAME[=started|healthy|healthy:N|completed]`."""
    name, equals, rest = text.partition("=")
    word, colon, number = rest.partition(":")
    conditions = {str(condition): condition for condition in StartCondition}
    condition = conditions.get(word.strip().lower() if equals else str(StartCondition.STARTED))
    if not name or condition is None or (colon and condition is not StartCondition.HEALTHY):
        raise ValueError(
            f"--after {truncate_input(text)}: expected NAME or NAME=CONDITION, where CONDITION is started, "
            "healthy, healthy:N or completed"
        )
    if "," in name:
        raise ValueError(f"--after {truncate_input(text)}: repeat the flag for each service")
    if colon and not (number.isdecimal() and len(number) <= TASK_COUNT_DIGITS_MAX and int(number)):
        raise ValueError(f"--after {truncate_input(text)}: {quote_input(number)} is not a number of healthy tasks")
    return Dependency(name, condition, int(number) if colon else 0)


def format_dependencies(dependencies: Sequence[Dependency]) -> str:
    """Format dependencies in the syntax of the `--after` flag."""
    return ", ".join(map(_format_dependency, dependencies))


def _format_dependency(dependency: Dependency) -> str:
    condition = "" if dependency.condition is StartCondition.STARTED else f"={dependency.condition}"
    number = f":{dependency.healthy}" if dependency.healthy else ""
    notes = ["if it exists"] * (not dependency.is_required) + ["follows its updates"] * dependency.is_followed
    return f"{dependency.service}{condition}{number}" + (f" ({', '.join(notes)})" if notes else "")
