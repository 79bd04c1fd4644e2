"""What a service comes after, as flags say it: `--after db`, `--after db=healthy:2`, `--after import=completed`. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.commands.services.flag_values import Flags, listed
from swarm.model.specs import Dependency, StartCondition
from swarm.model.text.quote import brief, quoted

DIGITS_MAX = 18
"""The maximum number of digits in a task count, so that it fits into 64 bits."""


def with_after(flags: Flags, stored: Sequence[Dependency]) -> tuple[Dependency, ...]:
    """The dependencies after the flags have added, replaced and removed some."""
    return listed(flags, "after", stored, dependency, lambda one: one.service.casefold(), _name_in)


def _name_in(text: str) -> str:
    return text.partition("=")[0].casefold()


def dependency(text: str) -> Dependency:
    """The dependency in `NAME[=started|healthy|healthy:N|completed]`."""
    name, equals, rest = text.partition("=")
    word, colon, number = rest.partition(":")
    known = {str(condition): condition for condition in StartCondition}
    condition = known.get(word.strip().lower() if equals else str(StartCondition.STARTED))
    if not name or condition is None or (colon and condition is not StartCondition.HEALTHY):
        raise ValueError(f"--after {brief(text)}: write NAME, or NAME= with started, healthy, healthy:2 or completed")
    if "," in name:
        raise ValueError(f"--after {brief(text)}: repeat the flag for each service")
    if colon and not (number.isdecimal() and len(number) <= DIGITS_MAX and int(number)):
        raise ValueError(f"--after {brief(text)}: {quoted(number)} is not a number of healthy tasks")
    return Dependency(name, condition, int(number) if colon else 0)


def after_text(after: Sequence[Dependency]) -> str:
    """The dependencies as the flags have them."""
    return ", ".join(map(_text, after))


def _text(one: Dependency) -> str:
    condition = "" if one.condition is StartCondition.STARTED else f"={one.condition}"
    number = f":{one.healthy}" if one.healthy else ""
    notes = ["if it exists"] * (not one.is_required) + ["follows its updates"] * one.is_followed
    return f"{one.service}{condition}{number}" + (f" ({', '.join(notes)})" if notes else "")
