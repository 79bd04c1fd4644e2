"""Parses env files (`.env` and those listed in `env_file`) the way Docker Compose does, and notes what they supply.

Errors are raised as `ValueError`. They name the line but never show a value, which may be a password.
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping
from posixpath import basename, relpath

from attrs import define, field

from swarm.commands.compose.source.text import TOO_LARGE_MESSAGE, TOTAL_CHARACTERS_MAX
from swarm.commands.compose.source.variables import UnsetVariableCallback, interpolate
from swarm.model.stacks import EnvFile

_REFERENCE_PATTERN = re.compile(r"\$\{?([A-Za-z_]\w*)", re.ASCII)
_BLANK_PATTERN = "[ \\t\\v\\f\\r\\x85\\xa0]"
_ENTRY_PATTERN = re.compile(
    rf"(?:export{_BLANK_PATTERN}+)?(?P<name>[\w.\-\[\]]+){_BLANK_PATTERN}*(?:(?P<sign>[=:]){_BLANK_PATTERN}*|(?=\n|\Z))"
)
_QUOTED_VALUE_PATTERN = re.compile(r"'(?P<single>(?:[^'\\]|\\.)*)'|\"(?P<double>(?:[^\"\\]|\\.)*)\"", re.DOTALL)
_BLANKS_AND_COMMENTS_PATTERN = re.compile(r"(?:\s+|#[^\n]*)*")
"""Matches the blank lines and comments between entries."""
_ENTRY_AFTER_CR_PATTERN = re.compile(r"\r[ \t]*(?:#|(?:export[ \t]+)?[\w.\-]+[ \t]*[=:\r])")
"""Matches where a carriage return alone ends a line."""
_ESCAPE_PATTERN = re.compile(r"\\(0[0-3][0-7]{2}|.)", re.DOTALL)
_CHARACTERS_BY_ESCAPE = {
    "a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", '"': '"', "\\": "\\", "$": "$$",
}  # fmt: skip
_TOO_LARGE_MESSAGE = (
    f"{TOO_LARGE_MESSAGE} after variable interpolation: at most {TOTAL_CHARACTERS_MAX} characters are allowed"
)


@define
class VariableSources:
    """Records where a stack's variables are set and referenced, while its files are read. Files are keyed by path."""

    supplied: dict[str, set[str]] = field(factory=dict)
    """For each env file that was read for interpolation, the variables whose values came from it."""
    optional_files: dict[str, set[str]] = field(factory=dict)
    """The variables of each optional `env_file` that exists."""
    missing_files: dict[str, set[str]] = field(factory=dict)
    """For each optional `env_file` that does not exist, the services that name it."""
    referenced: set[str] = field(factory=set)
    """The variables that the files may refer to. A reference in a comment counts too."""
    unset: set[str] = field(factory=set)
    """The unset variables that were referenced without a default, and so were replaced with an empty string."""

    def note_references(self, text: str) -> None:
        """Note the variables that a file's text refers to."""
        self.referenced.update(_REFERENCE_PATTERN.findall(text))

    def list_absent(self, environment: Iterable[str]) -> set[str]:
        """Return the referenced variables that neither `environment` nor an env file sets."""
        return self.referenced.difference(environment, *self.supplied.values())

    def list_env_files(self, directory: str) -> tuple[EnvFile, ...]:
        """Return the env files and their used variables, for `Release.env_files`. `directory` is the project directory."""
        used = [(path, names & self.referenced) for path, names in self.supplied.items()]
        files: dict[str, set[str]] = {}
        for path, names in (*used, *self.optional_files.items()):
            files.setdefault(name_env_file(path, directory), set()).update(map(str, names))
        return tuple([EnvFile(name, tuple(sorted(names))) for name, names in sorted(files.items()) if names])


def name_env_file(path: str, directory: str) -> str:
    """Return an env file's path relative to `directory`, or its base name if it is outside, so that checkouts agree."""
    name = relpath(path, directory)
    return basename(name) if name.startswith("../") else name


def parse_env_file(
    text: str,
    file: str,
    values: Mapping[str, str],
    on_unset: UnsetVariableCallback,
    earlier_variables: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Return the variables set by the `NAME=VALUE` lines of a file.

    Variables in values are looked up in `values`, then in the preceding lines, then in `earlier_variables`.
    Single-quoted values are not interpolated. A name without a value is looked up in the same places and omitted if it
    is not found.
    """
    text = _convert_line_endings(text)
    variables: dict[str, str] = {}
    scope = ChainMap(dict(values), variables, dict(earlier_variables or {}))
    # Limit the total size: lines that refer to earlier lines can grow exponentially.
    remaining = TOTAL_CHARACTERS_MAX
    for name, value, is_literal, position in _iter_entries(text, file):
        if value is None:
            if name in scope:
                variables[name] = scope[name]
            continue
        if not is_literal:
            try:
                value = interpolate(value, scope, on_unset)
            except ValueError as error:
                raise ValueError(f"{_format_location(text, file, position)}: {error}") from None
        remaining -= len(value)
        if remaining < 0:
            raise ValueError(f"{_format_location(text, file, position)}: {_TOO_LARGE_MESSAGE}")
        variables[name] = value
    return variables


def parse_raw_env_file(text: str, file: str, values: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of an env file whose values are taken literally, including quotes, dollar signs and spaces."""
    variables: dict[str, str] = {}
    for number, line in enumerate(_convert_line_endings(text).removeprefix("\ufeff").split("\n"), 1):
        entry = line.removesuffix("\r").lstrip()
        if not entry or entry.startswith("#"):
            continue
        name, equals, value = entry.partition("=")
        if name.split() != [name]:
            raise ValueError(f"{file}:{number}: expected NAME=VALUE")
        if equals or name in values:
            variables[name] = value if equals else values[name]
    return variables


def _convert_line_endings(text: str) -> str:
    """Replace lone carriage returns with line feeds if the file uses them to end lines. Otherwise they belong to values."""
    return re.sub(r"\r(?!\n)", "\n", text) if _ENTRY_AFTER_CR_PATTERN.search(text) else text


def _iter_entries(text: str, file: str) -> Iterator[tuple[str, str | None, bool, int]]:
    """Yield each entry's name, value, whether the value is literal, and position. An entry may directly follow a
    closing quote.
    """
    position = 1 if text.startswith("\ufeff") else 0
    while (position := _skip_blanks(text, position)) < len(text):
        entry = _ENTRY_PATTERN.match(text, position)
        if entry is None:
            raise ValueError(f"{_format_location(text, file, position)}: expected NAME=VALUE")
        name, cursor = entry["name"], entry.end()
        quoted = _QUOTED_VALUE_PATTERN.match(text, cursor) if entry["sign"] else None
        if quoted is not None:
            is_literal = quoted["double"] is None
            value = _ESCAPE_PATTERN.sub(
                _unescape_single_quoted if is_literal else _unescape_double_quoted,
                quoted["single"] if is_literal else quoted["double"],
            )
            yield name, value, is_literal, position
            cursor = quoted.end()
        elif text[cursor : cursor + 1] in ("'", '"'):
            raise ValueError(f"{_format_location(text, file, position)}: the closing quote is missing")
        elif entry["sign"]:
            end = _find_line_end(text, cursor)
            yield name, text[cursor:end].partition(" #")[0].rstrip(), False, position
            cursor = end
        else:
            yield name, None, False, position
        position = cursor


def _unescape_single_quoted(escape: re.Match[str]) -> str:
    return "'" if escape[1] == "'" else escape[0]


def _unescape_double_quoted(escape: re.Match[str]) -> str:
    """Return the character for an escape sequence. An unknown sequence is kept as written, including its backslash."""
    if len(escape[1]) == 4:
        return chr(int(escape[1], 8))
    return _CHARACTERS_BY_ESCAPE.get(escape[1], escape[0])


def _skip_blanks(text: str, position: int) -> int:
    match = _BLANKS_AND_COMMENTS_PATTERN.match(text, position)
    return match.end() if match else position


def _format_location(text: str, file: str, position: int) -> str:
    return f"{file}:{text.count(chr(10), 0, position) + 1}"


def _find_line_end(text: str, position: int) -> int:
    index = text.find("\n", position)
    return len(text) if index < 0 else index
