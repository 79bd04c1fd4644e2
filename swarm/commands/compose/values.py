"""Reads the tree of a Compose file: each value with its path, and a list of all problems in the file.

Reading always returns a usable value, whatever the file contains. Problems go to `Findings`; if there are any, the
result is not used.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from difflib import get_close_matches
from enum import StrEnum
from typing import TypeVar

from attrs import define, evolve, field, frozen

from swarm.commands.compose.keys import SECTIONS, Fate, Section
from swarm.commands.compose.source.coercion import elsewhere
from swarm.commands.compose.source.text import Text, Value, place_of, shortened

T = TypeVar("T")
E = TypeVar("E", bound=StrEnum)

_SWITCHES = {
    **dict.fromkeys(("true", "yes", "on", "y"), True),
    **dict.fromkeys(("false", "no", "off", "n"), False),
}


@define
class Findings:
    """The problems and warnings of a file, in the order in which they were found."""

    problems: list[str] = field(factory=list)
    _warned: dict[tuple[str, str, str], list[Place]] = field(factory=dict)
    """The places of each warning, by file, key and text."""

    def warn(self, place: Place, text: str) -> None:
        """Add a warning. What is told of many services is one warning with their lines."""
        key = place.path.rpartition(".")[2].partition("[")[0]
        self._warned.setdefault((place.line.rpartition(":")[0], key, text), []).append(place)

    @property
    def warnings(self) -> list[str]:
        found = []
        for (_, _, text), places in self._warned.items():
            others = dict.fromkeys(place.line.rpartition(":")[2] for place in places if place.line != places[0].line)
            found.append(places[0].located(text) + (f" (also in line {', '.join(others)})" if others else ""))
        return found


@frozen
class Place:
    """A value of the file; None where there is none."""

    value: Value
    path: str
    """`services.web.ports[0]`."""
    line: str
    """`compose.yaml:12`."""
    findings: Findings

    # --- reporting -------------------------------------------------------------------------------------------------
    def refuse(self, why: str) -> None:
        """Record a problem: the file cannot be used."""
        self.findings.problems.append(self.located(why))

    @property
    def is_refused(self) -> bool:
        """Whether a problem was recorded for this value, or for a part of it. What was read in its place is a stopgap."""
        beginnings = tuple([f"{self.line}: {self.path}{mark}" for mark in ":.["])
        return any(problem.startswith(beginnings) for problem in self.findings.problems)

    def warn(self, text: str) -> None:
        """Record a warning: the file can be used, but does not do what one might expect."""
        self.findings.warn(self, text)

    def located(self, text: str) -> str:
        """The text behind the place that it is about."""
        return shortened(f"{self.line}: {self.path}: {text}" if self.line else f"{self.path}: {text}")

    # --- descending ------------------------------------------------------------------------------------------------
    def below(self, key: str, value: Value, line: str = "") -> Place:
        """The place of a value inside this one."""
        path = key if not self.path else f"{self.path}{key}" if key.startswith("[") else f"{self.path}.{key}"
        return Place(value, path, line or place_of(value) or self.line, self.findings)

    def part(self, text: str) -> Place:
        """A part of this text, or what it stands for, as a value of its own."""
        return evolve(self, value=Text(text, is_plain=False))

    def lowered(self) -> Place:
        """The same place with its text in lower case."""
        return evolve(self, value=self.value.replaced(self.value.lower())) if isinstance(self.value, Text) else self

    def items(self) -> list[Place]:
        """The items of a list; a single value counts as a list of one."""
        if isinstance(self.value, list):
            return [self.below(f"[{at}]", value) for at, value in enumerate(self.value)]
        return [] if self.value is None else [self]

    def entries(self) -> dict[str, Place]:
        """The entries of a mapping whose keys are names chosen by the user."""
        if isinstance(self.value, dict):
            return {str(key): self.below(key, value, key.place) for key, value in self.value.items()}
        if self.value is not None:
            self.refuse("this must be a mapping, NAME: VALUE")
        return {}

    def named(self) -> dict[str, Place]:
        """The same for a mapping that may be written as a list of names, which then have no values."""
        if not isinstance(self.value, list):
            return self.entries()
        return {item.text(): evolve(item, value=None) for item in self.items()}

    def fields(self, section: str) -> Fields:
        """The values of a mapping whose keys `SECTIONS` lists.

        Unknown and unsupported keys are problems, ignored ones get a warning; the user's own `x-...` keys are skipped.
        """
        known = SECTIONS[section]
        found: dict[str, Place] = {}
        for key, place in self.entries().items():
            if key.startswith("x-") and key not in known:
                continue
            if key not in known:
                near = get_close_matches(key, known, 1)
                place.refuse("there is no such key" + (f"; did you mean {near[0]}?" if near else ""))
            elif known[key].fate is Fate.REFUSED:
                if not known[key].usual or place.value != known[key].usual:
                    place.refuse(f"not supported: {known[key].way_out}")
            elif known[key].fate is Fate.IGNORED:
                place.warn(f"ignored: {known[key].text}")
            else:
                found[key] = place
        return Fields(self, known, found, Place(None, self.path, self.line, self.findings))

    # --- reading ---------------------------------------------------------------------------------------------------
    def read(self, parse: Callable[[str], T], default: T) -> T:
        """What `parse` makes of the text; its `ValueError` becomes a problem."""
        if self.value is None:
            return default
        if not isinstance(self.value, Text):
            self.refuse("this must be a single value")
            return default
        try:
            return parse(self.value)
        except ValueError as error:
            self.refuse(str(error))
            return default

    def text(self, default: str = "") -> str:
        """The text as typed."""
        return self.read(str, default)

    def typed(self) -> str:
        """The text as typed, with a warning when Docker Compose may read it as something else, such as a number."""
        text = self.text()
        if isinstance(self.value, Text) and self.value.is_plain and elsewhere(text) != text:
            # The value may be a password.
            self.warn("it is used as written, and Docker Compose changes it: put it in quotes to mean the same to both")
        return text

    def number(self, default: int = 0) -> int:
        """A whole number."""
        return self.read(number, default)

    def switch(self, default: bool = False) -> bool:
        return self.read(_switch, default)

    def choice(self, choices: type[E], default: E) -> E:
        """A member of an enum."""
        return choices(self.word(*choices, default=default))

    def word(self, *words: str, default: str) -> str:
        """One of `words`, or `default` for an empty text, as a variable that is not set leaves it."""

        def parse(text: str) -> str:
            if text and text not in words:
                raise ValueError(f"{text!r} is not supported: {', '.join(words)}")
            return str(text) or default

        return self.read(parse, default)

    def texts(self) -> tuple[str, ...]:
        return tuple([item.text() for item in self.items()])

    def pairs(self, separator: str = "=") -> dict[str, Place]:
        """The pairs of a `NAME: VALUE` mapping or a list of `NAME=VALUE`; a name alone has the value None."""
        if not isinstance(self.value, list):
            return self.entries()
        found: dict[str, Place] = {}
        for item in self.items():
            name, equals, value = item.text().partition(separator)
            if not name:
                item.refuse(f"this must be NAME{separator}VALUE")
            found[name] = item.part(value) if equals else evolve(item, value=None)
        return found

    def mapping(self) -> dict[str, str]:
        """The same pairs with their values as texts."""
        return {name: place.typed() for name, place in self.pairs().items()}


@frozen
class Fields:
    """The values of one section, by key."""

    place: Place
    _known: Section
    _found: Mapping[str, Place]
    _nothing: Place
    """The place returned for a key that the file does not have."""

    def __getitem__(self, key: str) -> Place:
        """The value at a supported key."""
        assert self._known[key].fate in (Fate.WORKS, Fate.DIFFERS), f"the matrix says that {key} is not read"
        return self._found.get(key, self._nothing)

    def __contains__(self, key: str) -> bool:
        """Whether there is a value at the key."""
        return self[key].value is not None

    def besides(self, *keys: str) -> list[Place]:
        """The values at all other keys."""
        return [place for key, place in self._found.items() if key not in keys]

    def either(self, key: str, other: Place, parse: Callable[[str], object]) -> Place:
        """The value at `key` or, if there is none, at `other`, another key for it. Two different values are a problem."""
        here = self[key]
        values = [evolve(place, findings=Findings()).read(parse, None) for place in (here, other)]
        if None not in values and values[0] != values[1]:
            here.refuse(f"{other.path} has a different value")
        return other if here.value is None else here


def number(text: str) -> int:
    """The whole number in a text."""
    try:
        return int(text.replace("_", "x"))
    except ValueError:
        raise ValueError(f"{text!r} is not a whole number") from None


def _switch(text: str) -> bool:
    if text.lower() not in _SWITCHES:
        raise ValueError(f"{text!r} is neither true nor false")
    return _SWITCHES[text.lower()]
