"""The `filters` parameter of lists. Pure.

It is JSON in one of two forms: `{"label":{"a=b":true}}` (Go) or `{"label":["a=b"]}` (Python, browsers). An object has
to match every key, with at least one of the key's values. Labels have to match all values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import TypeVar

from attrs import frozen

from swarm.model.ids import Instant
from swarm.model.text.durations import duration_s
from swarm.model.text.quote import brief
from swarm.runtime.errors import ErrorCode, SwarmError

State = TypeVar("State")
EXPRESSION_LENGTH_MAX = 256
BRANCHES_MAX = 3
"""With names of 63 characters, the worst expression takes some milliseconds for each."""
_BRANCH = re.compile(r"[*+{(]|(?<![*+?}(])\?")
"""Whatever gives a text several ways through an expression. `.*?` and `(?:` are one each."""
_UNBOUNDED = re.compile(r"\)[*+{]|\(\?[a-zA-Z]*x")
"""A repeated group, or verbose mode, in which a space could hide one. Docker has no verbose mode."""
VALUES_MAX = 2_000
"""The maximum number of filter values in a request. Each is compared with every listed object."""
EXPRESSIONS_MAX = 100
"""The maximum number of regular expressions for one filter key."""
_REPETITION_PATHS = 16
"""The number of alternatives that cost as much as one repetition, in a name of 63 characters."""
PATHS_MAX = _REPETITION_PATHS**BRANCHES_MAX + EXPRESSIONS_MAX
"""The maximum number of backtracking paths through all expressions of one filter key."""
_NOTHING = re.compile(r"(?!)")


@frozen
class Filters:
    """The values of each key."""

    values: Mapping[str, tuple[str, ...]]

    def some(self, key: str, test: Callable[[str], bool]) -> bool:
        """Whether there are no values for the key, or one passes."""
        wanted = self.values.get(key)
        return not wanted or any(map(test, wanted))

    def begins(self, key: str, *texts: str) -> bool:
        """Whether there are no values for the key, or one of the texts begins with one."""
        return self.some(key, lambda value: any(text.startswith(value) for text in texts))

    def match(self, key: str, text: str) -> bool:
        """Whether there are no values for the key, or the text matches one as a regular expression. Docker has these for
        names and ids of networks."""
        wanted = self.values.get(key)
        return not wanted or text in wanted or any(pattern.search(text) for pattern in _compile_all(wanted))

    def labels(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Whether the labels match all requested `NAME` and `NAME=VALUE`."""
        return all(_has(labels, wanted) for wanted in self.values.get(key, ()))

    def __contains__(self, key: str) -> bool:
        return bool(self.values.get(key))


def _has(labels: Mapping[str, str], wanted: str) -> bool:
    name, equals, value = wanted.partition("=")
    return name in labels and (not equals or labels[name] == value)


@lru_cache(maxsize=16)
def _compile_all(texts: tuple[str, ...]) -> list[re.Pattern[str]]:
    """Compile the expressions of one key. Raises INVALID if matching them all could take too long."""
    if len(texts) > EXPRESSIONS_MAX:
        why = f"{EXPRESSIONS_MAX} are allowed"
        raise SwarmError(ErrorCode.INVALID, f"filters: {len(texts)} regular expressions are too complex; {why}")
    patterns, paths = [], 0.0
    for text in texts:
        patterns.append(_expression(text))
        paths += _estimate_paths(text)
        if paths > PATHS_MAX:
            why = "use fewer alternatives, repetitions or values"
            raise SwarmError(ErrorCode.INVALID, f"filters: {brief(text)} is too complex; {why}")
    return patterns


def _estimate_paths(text: str) -> float:
    """Return an upper bound of the backtracking paths through an expression, without parsing it.

    The alternatives of consecutive groups multiply, and the product is largest if they are spread evenly. Without groups
    they only add up, which the length limit covers.
    """
    groups = text.count("(")
    repetitions = len(_BRANCH.findall(text)) - groups
    alternatives = (text.count("|") / groups + 1) ** groups if groups else 1
    return float(alternatives * _REPETITION_PATHS**repetitions)


def _expression(text: str) -> re.Pattern[str]:
    """The compiled expression. Raises INVALID for one that could take for ever: Python's follow every way through."""
    is_long = len(text) > EXPRESSION_LENGTH_MAX or len(_BRANCH.findall(text)) > BRANCHES_MAX
    if is_long or _UNBOUNDED.search(text):
        why = f"`.*`, `?` and groups may occur {BRANCHES_MAX} times together, and no group repeatedly"
        raise SwarmError(ErrorCode.INVALID, f"filters: {brief(text)} is too complex; {why}")
    try:
        return re.compile(text)
    except (re.error, OverflowError):
        return _NOTHING  # as in Docker


def read_filters(text: str, *known: str) -> Filters:
    """The filters of a request. Raises INVALID for a key that is not among `known`."""
    found = read_any_filters(text)
    for key in found.values:
        if key not in known:
            raise SwarmError(
                ErrorCode.INVALID, f"invalid filter '{brief(key)}'; known here: {', '.join(sorted(known))}"
            )
    return found


def read_any_filters(text: str) -> Filters:
    """The filters of a request, with any keys."""
    try:
        values = json.loads(text) if text else {}
    except (ValueError, RecursionError):
        raise SwarmError(ErrorCode.INVALID, f"filters: {brief(text)} is not JSON") from None
    if not isinstance(values, dict):
        raise SwarmError(ErrorCode.INVALID, "filters: this is not an object")
    found = {}
    for key, wanted in values.items():
        if isinstance(wanted, dict):
            wanted = [value for value, is_on in wanted.items() if is_on]
        if not isinstance(wanted, list):
            raise SwarmError(ErrorCode.INVALID, f"filters: the values of {key} are not a list")
        found[key] = tuple(map(str, wanted))
    if (count := sum(map(len, found.values()))) > VALUES_MAX:
        raise SwarmError(ErrorCode.INVALID, f"filters: there are {count} values; {VALUES_MAX} are allowed")
    return Filters(found)


def state_filter(filters: Filters, key: str, states: Mapping[str, State]) -> frozenset[State]:
    """The states that a key names; all of them when it is missing. Raises INVALID for an unknown word."""
    wanted = filters.values.get(key) or tuple(states)
    for word in wanted:
        if word not in states:
            raise SwarmError(
                ErrorCode.INVALID, f"invalid {key} filter '{brief(word)}'; known here: {', '.join(states)}"
            )
    return frozenset([states[word] for word in wanted])


def read_until(filters: Filters, now: Instant) -> Instant:
    """The time `until`, by which an object must have been created: seconds since 1970, a date, or an age such as `24h`.
    `now` when it is missing. Raises INVALID."""
    texts = [*filters.values.get("until", ())]
    if not texts:
        return now
    if len(texts) > 1:
        raise SwarmError(ErrorCode.INVALID, "until: give one time, not several")
    for read in (
        _since_1970,
        lambda text: now - duration_s(text),
        lambda text: datetime.fromisoformat(text).timestamp(),
    ):
        with suppress(ValueError, OverflowError):
            return Instant(read(texts[0]))
    text = f"until: {brief(texts[0])} is no time; write 24h, or a date like 2026-12-24T10:00:00"
    raise SwarmError(ErrorCode.INVALID, text)


def _since_1970(text: str) -> float:
    if re.fullmatch(r"[0-9]{1,18}(?:\.[0-9]*)?", text) is None:
        raise ValueError
    return float(text)
