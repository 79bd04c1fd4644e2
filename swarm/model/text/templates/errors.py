"""Defines the errors of template expansion, and attaches the location of a placeholder to them."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.text.quote import QUOTED_LENGTH_MAX, truncate_input

ESCAPE_HINT = 'to insert two literal braces, write {{"{{"}}'


class TemplateError(ValueError):
    """Raised when a template cannot be expanded. The message may quote the template."""

    def redact(self) -> str:
        """Return a message that quotes no part of the template, for templates that are secrets."""
        return "the template is invalid"


class TemplateLimitError(TemplateError):
    """Raised when an expansion has exhausted its budget. The message contains no part of the template."""

    def redact(self) -> str:
        return str(self)


class Problem(Exception):
    """Raised inside this package by code that does not know which placeholder it is working on.

    `reason` contains no text from the template. `detail` replaces it in messages that may quote the template.
    """

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(reason)
        self.reason, self.detail = reason, detail or reason


class DataProblem(Problem):
    """A problem that other values of the same types might not have, such as a missing key or an index out of range."""


@frozen
class Location:
    """The position of a placeholder, including its braces, in the text of a template."""

    text: str = field(repr=False)
    start: int
    end: int

    def has_literal(self, value: str) -> bool:
        """Return True if the placeholder spells out `value` as a string literal."""
        return any(self.text.find(f"{quote}{value}{quote}", self.start, self.end) >= 0 for quote in '"`')


class PlaceholderError(TemplateError):
    """A `Problem` together with the placeholder that has it."""

    def __init__(self, location: Location, problem: Problem) -> None:
        text, start = location.text, location.start
        line = text.count("\n", 0, start) + 1
        source = truncate_input(text[start : min(location.end, start + QUOTED_LENGTH_MAX + 1)])
        # Escape line breaks, control characters and invalid UTF-8, since the message is stored and shown in tables.
        source = source if source.isprintable() else repr(source)[1:-1]
        prefix = f"line {line}: " if "\n" in text else ""
        super().__init__(f"{prefix}{source}: {problem.detail}")
        self._redacted = f"line {line}: {problem.reason}"

    def redact(self) -> str:
        return self._redacted
