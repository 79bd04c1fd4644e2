"""Provides typed access to the parsed tree of a Compose file, tracking each value's path and collecting all problems.

Every accessor returns a usable value, whatever the file contains. Problems are recorded in `ComposeDiagnostics`; if there are
any, the result is discarded.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from difflib import get_close_matches
from enum import StrEnum
from typing import TypeVar

from attrs import define, evolve, field

from swarm.classes import frozen
from swarm.commands.compose.keys import SECTIONS, ComposeKeyTable, SupportLevel
from swarm.commands.compose.source.coercion import coerce_like_compose, resolve_number
from swarm.commands.compose.source.dialect import name_invisible_character
from swarm.commands.compose.source.text import SourceText, Value, find_location, shorten_message
from swarm.commands.compose.wording import NAMES_LISTED_MAX, CountedWarning, list_briefly

T = TypeVar("T")
E = TypeVar("E", bound=StrEnum)

LINES_LISTED_MAX = 8
"""The number of further lines that a repeated warning lists. The others are counted."""
_BOOLEANS_BY_TEXT = {
    **dict.fromkeys(("true", "yes", "on", "y"), True),
    **dict.fromkeys(("false", "no", "off", "n"), False),
}


@define
class ComposeDiagnostics:
    """The problems and warnings of a file, in the order in which they were found."""

    problems: list[str] = field(factory=list)
    refused: list[ComposeValue] = field(factory=list, repr=False, eq=False)
    """The values that have a problem."""
    _warned: dict[tuple[str, str, str], list[ComposeValue]] = field(factory=dict)
    """The locations of each warning, by file, key and message."""
    _named: dict[CountedWarning, dict[str, list[ComposeValue]]] = field(factory=dict)
    """The locations of each counted warning, by the name that it is about."""

    def warn(self, element: ComposeValue, text: str) -> None:
        """Record a warning. If several services cause the same warning, it is reported once, with a list of their lines."""
        key = element.path.rpartition(".")[2].partition("[")[0]
        self._warned.setdefault((element.line.rpartition(":")[0], key, text), []).append(element)

    def warn_about_name(self, element: ComposeValue, warning: CountedWarning, name: str) -> None:
        """Record a warning about one name. If it applies to many names, it is reported once, with their number."""
        self._named.setdefault(warning, {}).setdefault(name, []).append(element)

    @property
    def warnings(self) -> list[str]:
        messages = [_format_repeated(elements, text) for (_, _, text), elements in self._warned.items()]
        for warning, places in self._named.items():
            groups = [*places.values()]
            if len(groups) > NAMES_LISTED_MAX:
                groups = [[element for group in groups for element in group]]
            messages += map(_format_repeated, groups, warning.describe([*places]))
        return messages


def _format_repeated(elements: Sequence[ComposeValue], text: str) -> str:
    """Return a warning with its first location, followed by the other lines to which it applies."""
    first = elements[0]
    file = f"{first.line.rpartition(':')[0]}:"
    others = [*dict.fromkeys(element.line.removeprefix(file) for element in elements if element.line != first.line)]
    return first.format_message(text) + (f" (also in line {list_briefly(others, LINES_LISTED_MAX)})" if others else "")


@frozen
class ComposeValue:
    """A value in a Compose file, together with its location. `value` is None if the file does not set it."""

    value: Value
    path: str
    """The key path, such as `services.web.ports[0]`."""
    line: str
    """The file and line, such as `compose.yaml:12`."""
    findings: ComposeDiagnostics

    # --- reporting -------------------------------------------------------------------------------------------------
    def refuse(self, reason: str) -> None:
        """Record an error, which makes the file unusable."""
        self.findings.problems.append(self.format_message(reason))
        self.findings.refused.append(self)

    @property
    def is_refused(self) -> bool:
        """True if an error was recorded for this value or a part of it. The parsed result is then only a placeholder."""
        paths = (it.path for it in self.findings.refused if it.line == self.line)
        return any(path == self.path or path.startswith((f"{self.path}.", f"{self.path}[")) for path in paths)

    def warn(self, text: str) -> None:
        """Record a warning about this value. A warning means that the file is usable but may not behave as the user
        expects.
        """
        self.findings.warn(self, text)

    def format_message(self, text: str) -> str:
        """Prefix `text` with this value's line and key path."""
        return shorten_message(f"{self.line}: {self.path}: {text}" if self.line else f"{self.path}: {text}")

    # --- descending ------------------------------------------------------------------------------------------------
    def make_child(self, key: str, value: Value, line: str = "") -> ComposeValue:
        """Return the child of this value at `key`."""
        path = key if not self.path else f"{self.path}{key}" if key.startswith("[") else f"{self.path}.{key}"
        return ComposeValue(value, path, line or find_location(value) or self.line, self.findings)

    def derive(self, text: str) -> ComposeValue:
        """Return a new value that holds `text` and has the same location as this value. `text` is usually a part or an
        expansion of this value's text.
        """
        return evolve(self, value=SourceText(text, is_plain=False))

    def to_lowercase(self) -> ComposeValue:
        """Return this value with its text in lowercase."""
        return (
            evolve(self, value=self.value.replace_text(self.value.lower()))
            if isinstance(self.value, SourceText)
            else self
        )

    def items(self) -> list[ComposeValue]:
        """Return the items of a list. A single value is treated as a list of one."""
        if isinstance(self.value, list):
            return [self.make_child(f"[{index}]", value) for index, value in enumerate(self.value)]
        return [] if self.value is None else [self]

    def entries(self) -> dict[str, ComposeValue]:
        """Return the entries of a mapping whose keys are names chosen by the user."""
        if isinstance(self.value, dict):
            return {str(key): self.make_child(key, value, key.place) for key, value in self.value.items()}
        if self.value is not None:
            character = name_invisible_character(self.value) if isinstance(self.value, str) else ""
            self.refuse("expected a mapping of NAME: VALUE" + (f"; {_advise_space(character)}" if character else ""))
        return {}

    def get_named_entries(self) -> dict[str, ComposeValue]:
        """Return the entries of a mapping. A list of names is also accepted, and is treated as a mapping with no values."""
        if not isinstance(self.value, list):
            return self.entries()
        return {item.text(): evolve(item, value=None) for item in self.items()}

    def fields(self, section: str) -> ComposeSection:
        """Return the values of a mapping whose keys are listed in `SECTIONS`.

        Unknown and unsupported keys are errors, and ignored keys cause a warning. Extension keys (`x-...`) are skipped.
        """
        schema = SECTIONS[section]
        accepted: dict[str, ComposeValue] = {}
        for key, element in self.entries().items():
            if key.startswith("x-") and key not in schema:
                continue
            if key not in schema:
                element.refuse(_describe_unknown_key(key, schema))
            elif schema[key].fate is SupportLevel.REFUSED:
                if not schema[key].usual or element.value != schema[key].usual:
                    element.refuse(f"not supported: {schema[key].workaround}")
            elif schema[key].fate is SupportLevel.IGNORED:
                if not schema[key].usual or element.value != schema[key].usual:
                    element.warn(f"ignored: {schema[key].text}")
            else:
                accepted[key] = element
        return ComposeSection(self, schema, accepted, ComposeValue(None, self.path, self.line, self.findings))

    # --- reading ---------------------------------------------------------------------------------------------------
    def read(self, parse: Callable[[str], T], default: T) -> T:
        """Return `parse` applied to the text, or `default` if the value is missing or invalid. A `ValueError` is
        recorded as an error.
        """
        if self.value is None:
            return default
        if not isinstance(self.value, SourceText):
            self.refuse("expected a single value")
            return default
        try:
            return parse(self.value)
        except ValueError as error:
            self.refuse(str(error))
            return default

    def text(self, default: str = "") -> str:
        """Return the text as written."""
        return self.read(str, default)

    def read_literal(self) -> str:
        """Return the text as written, with a warning if Docker Compose may read it differently, for example as a number."""
        text = self.text()
        if isinstance(self.value, SourceText) and self.value.is_plain and coerce_like_compose(text) != text:
            # Do not include the value in the warning: it may be a password.
            self.warn(
                "the value is used as written, but Docker Compose would convert it: put it in quotes to get the "
                "same result in both"
            )
        return text

    def number(self, default: int = 0) -> int:
        """Parse the value as an integer."""
        return self.read_quantity(parse_integer, default)

    def read_quantity(self, parse: Callable[[str], T], default: T) -> T:
        """Like `read`, for a key that may hold a YAML number. `parse` receives a whole number in decimal."""
        if isinstance(self.value, str) and re.fullmatch(r"0\d+", self.value):
            number = resolve_number(self.value)
            if number.lstrip("0") != self.value.lstrip("0"):
                self.warn(f"{self.value} has a leading zero, so it is read as octal ({number}), as in Docker")
        return self.read(lambda text: parse(resolve_number(text)), default)

    def read_bool(self, default: bool = False) -> bool:
        return self.read(_parse_bool, default)

    def read_enum(self, choices: type[E], default: E) -> E:
        """Parse the value as a member of the enum `choices`."""
        return choices(self.read_keyword(*choices, default=default))

    def read_keyword(self, *words: str, default: str) -> str:
        """Return the value, which must be one of `words`. Return `default` for an empty string, such as the result of
        an unset variable.
        """

        def parse(text: str) -> str:
            if text and text not in words:
                raise ValueError(f"{text!r} is not supported: use one of {', '.join(words)}")
            return str(text) or default

        return self.read(parse, default)

    def read_texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.items()])

    def read_pairs(self, separator: str = "=") -> dict[str, ComposeValue]:
        """Return the pairs of a `NAME: VALUE` mapping or a `NAME=VALUE` list. A name without a value maps to a None value."""
        if not isinstance(self.value, list):
            return self.entries()
        pairs: dict[str, ComposeValue] = {}
        for item in self.items():
            if item.value == "":
                item.warn("ignored: the entry is empty")
                continue
            name, equals, value = item.text().partition(separator)
            if not name:
                item.refuse(f"expected NAME{separator}VALUE")
            pairs[name] = item.derive(value) if equals else evolve(item, value=None)
        return pairs

    def read_mapping(self) -> dict[str, str]:
        """Return the pairs of a mapping or a `NAME=VALUE` list, with the values as strings."""
        return {name: element.read_literal() for name, element in self.read_pairs().items()}


@frozen
class ComposeSection:
    """The values of one section, by key."""

    place: ComposeValue
    _known: ComposeKeyTable
    _found: Mapping[str, ComposeValue]
    _nothing: ComposeValue
    """The empty value returned for a key that the file does not set."""

    def __getitem__(self, key: str) -> ComposeValue:
        """Return the value of a supported key."""
        assert self._known[key].fate in (SupportLevel.WORKS, SupportLevel.DIFFERS), (
            f"key {key} must be listed as supported in SECTIONS"
        )
        return self._found.get(key, self._nothing)

    def __contains__(self, key: str) -> bool:
        """Return True if the file sets `key`."""
        return self[key].value is not None

    def list_other_values(self, *keys: str) -> list[ComposeValue]:
        """Return the values of all keys except `keys`."""
        return [element for key, element in self._found.items() if key not in keys]

    def get_with_alias(self, key: str, alias_value: ComposeValue, parse: Callable[[str], object]) -> ComposeValue:
        """Return the value of `key`, falling back to `alias_value` if `key` is not set. `alias_value` is the value of
        an equivalent key. Setting both keys to conflicting values is an error.
        """
        primary = self[key]
        values = [
            evolve(element, findings=ComposeDiagnostics()).read_quantity(parse, None)
            for element in (primary, alias_value)
        ]
        if None not in values and values[0] != values[1]:
            primary.refuse(f"{alias_value.path} has a different value")
        return alias_value if primary.value is None else primary


def _describe_unknown_key(key: str, schema: ComposeKeyTable) -> str:
    if character := name_invisible_character(key):
        return f"unknown key; {_advise_space(character)}"
    suggestions = get_close_matches(key, schema, 1)
    return "unknown key" + (f"; did you mean {suggestions[0]}?" if suggestions else "")


def _advise_space(character: str) -> str:
    return f"it contains {character}: replace it with a regular space"


def parse_integer(text: str) -> int:
    """Parse an integer. Unlike `int`, reject underscores."""
    try:
        return int(text.replace("_", "x"))
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _parse_bool(text: str) -> bool:
    if text.lower() not in _BOOLEANS_BY_TEXT:
        raise ValueError(f"{text!r} is neither true nor false")
    return _BOOLEANS_BY_TEXT[text.lower()]
