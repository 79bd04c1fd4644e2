"""Parses and evaluates the `filters` parameter of list requests. Pure.

The parameter is JSON in one of two forms: `{"label":{"a=b":true}}` (Go) or `{"label":["a=b"]}` (Python, browsers). An
object must match at least one value of every key. For label filters, it must match all values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import lru_cache
from typing import TypeVar

from swarm.classes import frozen
from swarm.model.ids import Instant
from swarm.model.text.durations import parse_duration_s
from swarm.model.text.quote import truncate_input
from swarm.runtime.errors import ErrorCode, SwarmError

State = TypeVar("State")
REGEX_LENGTH_MAX = 256
REGEX_BRANCHES_MAX = 3
"""The maximum number of branching constructs in a regular expression.

At this limit, the worst expression takes a few milliseconds per 63-character name.
"""
_BRANCH_PATTERN = re.compile(r"[*+{(]|(?<![*+?}(])\?")
"""Matches each construct that makes a regular expression backtrack. `.*?` and `(?:` count as one each."""
_UNBOUNDED_REGEX_PATTERN = re.compile(r"\)[*+{]|\(\?[a-zA-Z]*x")
"""Matches regex syntax that filters may not use: a repeated group, or verbose mode. Verbose mode is included because
whitespace could hide a repeated group, and Docker does not support that mode anyway.
"""
FILTER_VALUES_MAX = 2_000
"""The maximum number of filter values in a request. Each is compared with every listed object."""
FILTER_REGEXES_MAX = 100
"""The maximum number of regular expressions for one filter key."""
_BACKTRACKING_PATHS_PER_REPETITION = 16
"""The estimated number of backtracking paths that one regex repetition adds when it is matched against a 63-character
name. A repetition costs as much as this many alternatives.
"""
BACKTRACKING_PATHS_MAX = _BACKTRACKING_PATHS_PER_REPETITION**REGEX_BRANCHES_MAX + FILTER_REGEXES_MAX
"""The maximum total number of backtracking paths across all regular expressions of one filter key."""
_NEVER_MATCHING_PATTERN = re.compile(r"(?!)")


@frozen
class Filters:
    """The parsed filters of a request: a list of values for each key."""

    values: Mapping[str, tuple[str, ...]]

    def matches_any(self, key: str, predicate: Callable[[str], bool]) -> bool:
        """Return True if the key has no values, or if `predicate` accepts at least one of them."""
        accepted = self.values.get(key)
        return not accepted or any(map(predicate, accepted))

    def matches_prefix(self, key: str, *texts: str) -> bool:
        """Return True if any of `texts` starts with any of the filter values for `key`, or if `key` has no filter values."""
        return self.matches_any(key, lambda value: any(text.startswith(value) for text in texts))

    def matches_regex(self, key: str, text: str) -> bool:
        """Return True if `text` matches any of the regular expressions given as filter values for `key`, or if `key`
        has no filter values.

        Docker supports regular expressions for network names and IDs.
        """
        patterns = self.values.get(key)
        return (
            not patterns or text in patterns or any(pattern.search(text) for pattern in _compile_expressions(patterns))
        )

    def matches_labels(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Return True if the labels satisfy every `NAME` and `NAME=VALUE` filter under this key."""
        return all(_has_label(labels, label_filter) for label_filter in self.values.get(key, ()))

    def __contains__(self, key: str) -> bool:
        return bool(self.values.get(key))


def _has_label(labels: Mapping[str, str], label_filter: str) -> bool:
    name, equals, value = label_filter.partition("=")
    return name in labels and (not equals or labels[name] == value)


@lru_cache(maxsize=16)
def _compile_expressions(texts: tuple[str, ...]) -> list[re.Pattern[str]]:
    """Compile the regular expressions of one filter key. Raises INVALID if matching all of them could take too long."""
    if len(texts) > FILTER_REGEXES_MAX:
        raise SwarmError(
            ErrorCode.INVALID,
            f"filters: a filter with {len(texts)} regular expressions is too complex; "
            f"at most {FILTER_REGEXES_MAX} are allowed",
        )
    patterns, paths = [], 0.0
    for text in texts:
        patterns.append(_compile_expression(text))
        paths += _estimate_backtracking_paths(text)
        if paths > BACKTRACKING_PATHS_MAX:
            hint = "use fewer alternatives, repetitions or values"
            raise SwarmError(
                ErrorCode.INVALID, f"filters: regular expression {truncate_input(text)} is too complex; {hint}"
            )
    return patterns


def _estimate_backtracking_paths(text: str) -> float:
    """Return an upper bound on the number of backtracking paths through a regular expression, without parsing the
    expression.

    With consecutive groups, the number of paths is the product of each group's number of alternatives. That product is
    largest when the alternatives are spread evenly across the groups. Without groups, the number of paths grows only
    linearly, so the limit on the expression's length is enough.
    """
    groups = text.count("(")
    repetitions = len(_BRANCH_PATTERN.findall(text)) - groups
    alternatives = (text.count("|") / groups + 1) ** groups if groups else 1
    return float(alternatives * _BACKTRACKING_PATHS_PER_REPETITION**repetitions)


def _compile_expression(text: str) -> re.Pattern[str]:
    """Compile a regular expression. Raises INVALID if it could backtrack excessively in Python's regex engine."""
    is_long = len(text) > REGEX_LENGTH_MAX or len(_BRANCH_PATTERN.findall(text)) > REGEX_BRANCHES_MAX
    if is_long or _UNBOUNDED_REGEX_PATTERN.search(text):
        hint = f"`.*`, `?` and groups may occur at most {REGEX_BRANCHES_MAX} times in total, and groups may not be repeated"
        raise SwarmError(
            ErrorCode.INVALID, f"filters: regular expression {truncate_input(text)} is too complex; {hint}"
        )
    try:
        return re.compile(text)
    except (re.error, OverflowError):
        return _NEVER_MATCHING_PATTERN  # as in Docker, an invalid expression matches nothing


def parse_filters(text: str, *valid_keys: str) -> Filters:
    """Parse a request's filters. Raises INVALID for a key that is not in `valid_keys`."""
    filters = parse_filters_with_any_keys(text)
    for key in filters.values:
        if key not in valid_keys:
            raise SwarmError(
                ErrorCode.INVALID,
                f"invalid filter '{truncate_input(key)}'; must be one of: {', '.join(sorted(valid_keys))}",
            )
    return filters


def parse_filters_with_any_keys(text: str) -> Filters:
    """Parse a request's filters, accepting any keys."""
    try:
        values = json.loads(text) if text else {}
    except (ValueError, RecursionError):
        raise SwarmError(ErrorCode.INVALID, f"filters: {truncate_input(text)} is not JSON") from None
    if not isinstance(values, dict):
        raise SwarmError(ErrorCode.INVALID, "filters: must be a JSON object")
    parsed = {}
    for key, accepted in values.items():
        if isinstance(accepted, dict):
            accepted = [value for value, is_on in accepted.items() if is_on]
        if not isinstance(accepted, list):
            raise SwarmError(ErrorCode.INVALID, f"filters: the values of {key} must be a list")
        parsed[key] = tuple(map(str, accepted))
    if (count := sum(map(len, parsed.values()))) > FILTER_VALUES_MAX:
        raise SwarmError(
            ErrorCode.INVALID, f"filters: there are {count} values; at most {FILTER_VALUES_MAX} are allowed"
        )
    return Filters(parsed)


def parse_enum_filter(filters: Filters, key: str, states: Mapping[str, State]) -> frozenset[State]:
    """Return the states selected by a filter key, or all states if the key is absent. Raises INVALID for an unknown value."""
    words = filters.values.get(key) or tuple(states)
    for word in words:
        if word not in states:
            raise SwarmError(
                ErrorCode.INVALID, f"invalid {key} filter '{truncate_input(word)}'; must be one of: {', '.join(states)}"
            )
    return frozenset([states[word] for word in words])


def parse_until_filter(filters: Filters, now: Instant) -> Instant:
    """Return the cutoff time from the `until` filter, or `now` if the filter is absent. Only objects created by that
    time match.

    The value is a Unix timestamp, a date, or an age such as `24h`. Raises INVALID for any other value.
    """
    texts = [*filters.values.get("until", ())]
    if not texts:
        return now
    if len(texts) > 1:
        raise SwarmError(ErrorCode.INVALID, "until: only one value is allowed")
    for read in (
        _parse_unix_timestamp,
        lambda text: now - parse_duration_s(text),
        lambda text: datetime.fromisoformat(text).timestamp(),
    ):
        with suppress(ValueError, OverflowError):
            return Instant(read(texts[0]))
    text = f"until: {truncate_input(texts[0])} is not a valid time; use a duration like 24h, or a date like 2026-12-24T10:00:00"
    raise SwarmError(ErrorCode.INVALID, text)


def _parse_unix_timestamp(text: str) -> float:
    if re.fullmatch(r"[0-9]{1,18}(?:\.[0-9]*)?", text) is None:
        raise ValueError
    return float(text)
