"""Splits a template into literal text and placeholders, and each placeholder into tokens.

Comments and trim markers are handled here, so the parser never sees them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm.classes import frozen
from swarm.model.text.quote import quote_input
from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.errors import ESCAPE_HINT, Location, PlaceholderError, Problem
from swarm.model.text.templates.syntax import Dialect

CHARACTERS_PER_STEP = 16
"""The number of characters inside a placeholder's braces that are charged as one additional step."""

_UNCLOSED_REASON = f"the placeholder is not closed by }}}}; {ESCAPE_HINT}"
_WHITESPACE = " \t\r\n"
_WHITESPACE_PATTERN = re.compile(r"[ \t\r\n]*")
_LEFT_TRIM_MARKERS = tuple(f"-{space}" for space in _WHITESPACE)
_RIGHT_TRIM_MARKERS = tuple(f"{space}-" for space in _WHITESPACE)
_COMMENT_END_PATTERN = re.compile(r"\*/(?:[ \t\r\n]-)?\}\}")
_LOOSE_COMMENT_START_PATTERN = re.compile(r"\s*/\*")

# These match the rest of a placeholder after `{{`. Their alternatives start with different characters, so a failed
# match takes linear time. A comment has no character constants, so an apostrophe in it needs no partner.
_PLACEHOLDER_REST_PATTERN = re.compile(
    r"""(?:[^"`'}]|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|`[^`]*`|\}(?!\}))*\}\}""", re.DOTALL
)
_LOOSE_COMMENT_REST_PATTERN = re.compile(r"""(?:[^"`}]|"(?:[^"\\]|\\.)*"|`[^`]*`|\}(?!\}))*\}\}""", re.DOTALL)

_TOKEN_PATTERN = re.compile(
    r"""(\s*)(?:
        (?P<field>(?:\.(?![0-9])\w+)+)
      | (?P<string>"(?:[^"\\]|\\.)*"|`[^`]*`)
      | (?P<character>'(?:[^'\\]|\\.)*')
      | (?P<number>(?:[+-]|\.?[0-9])[\w.+-]*)
      | (?P<word>\w+)
      | (?P<variable>\$\w*)
      | (?P<dot>\.)
      | (?P<sign>[()|])
      | (?P<declaration>:=|=|,)
      | (?P<other>\S+)
    )""",
    re.VERBOSE | re.DOTALL,
)
_BASIC_TOKEN_KINDS = ("field", "string", "word", "sign")
_NAME_TOKEN_KINDS = ("field", "word", "variable", "dot")
_NAME_TERMINATORS = f"{_WHITESPACE}.,|:()"
_NON_ASCII_FIELD_PATTERN = re.compile(r"\.[^A-Za-z_]")


@frozen
class Token:
    """A token. `kind` is the name of a group in `_TOKEN_PATTERN`."""

    kind: str
    text: str
    follows_space: bool


@frozen
class Placeholder:
    """The tokens between `{{` and `}}`. There is at least one."""

    location: Location
    tokens: tuple[Token, ...]


def split_template(text: str, dialect: Dialect, budget: ExpansionBudget) -> Iterator[str | Placeholder]:
    """Yield the template's literal text and placeholders in order. Raises `TemplateError`."""
    position = 0
    while (start := text.find("{{", position)) >= 0:
        literal, location = text[position:start], Location(text, start, len(text))
        trims_left = text.startswith(_LEFT_TRIM_MARKERS, start + 2)
        body_start = start + (4 if trims_left else 2)
        try:
            end, is_comment = _find_placeholder_end(location, body_start, dialect, budget)
            location, position = Location(text, start, end), end
            trims_right = text.endswith(_RIGHT_TRIM_MARKERS, body_start, end - 2)
            if trims_left:
                literal = literal.rstrip(_WHITESPACE)
                _note_trim_marker(text[start + 3], literal[-1:], dialect)
            if trims_right:
                space = _WHITESPACE_PATTERN.match(text, end)
                assert space is not None, "the whitespace pattern must always match"
                position = space.end()
                _note_trim_marker(text[end - 4], text[position : position + 1], dialect)
            body = text[body_start : end - (4 if trims_right else 2)]
            tokens = () if is_comment else tuple(_tokenize(body, location, dialect, budget))
            if not tokens and not is_comment:
                raise Problem(f"the placeholder is empty; {ESCAPE_HINT}")
        except Problem as problem:
            raise PlaceholderError(location, problem) from None
        if literal:
            yield literal
        if tokens:
            yield Placeholder(location, tokens)
    if position < len(text):
        yield text[position:]


def _note_trim_marker(marker_space: str, first_kept: str, dialect: Dialect) -> None:
    if marker_space in "\t\r":
        dialect.note_full_syntax()
    if first_kept.isspace():  # older nodes trim all Unicode whitespace
        dialect.is_misread = True


def _find_placeholder_end(
    opening: Location, body_start: int, dialect: Dialect, budget: ExpansionBudget
) -> tuple[int, bool]:
    """Return the position after the placeholder's `}}`, and whether the placeholder is a comment."""
    text, start = opening.text, opening.start
    budget.charge_steps(1)
    if text.find("}}", body_start) < 0:
        raise Problem(_UNCLOSED_REASON)
    looks_like_comment = _LOOSE_COMMENT_START_PATTERN.match(text, body_start) is not None
    strict_end = _find_strict_comment_end(text, body_start) if looks_like_comment else None
    # Scan just far enough to exhaust the budget.
    horizon = min(strict_end or len(text), start + (budget.steps_max - budget.steps + 1) * CHARACTERS_PER_STEP)
    pattern = _LOOSE_COMMENT_REST_PATTERN if looks_like_comment else _PLACEHOLDER_REST_PATTERN
    match = pattern.match(text, body_start, horizon)
    end = strict_end or (horizon if match is None else match.end())
    budget.charge_steps((end - start) // CHARACTERS_PER_STEP + text.count("\\", start, end))
    if strict_end:
        if match is None or match.end() != end:  # older nodes interpret quotes and braces inside comments
            dialect.note_full_syntax()
        return end, True
    if match is None:
        raise Problem(_UNCLOSED_REASON)
    if looks_like_comment:
        reason = "a comment must start and end at the braces, as in {{/* note */}}"
        body = text[body_start : end - 2]
        if not (body[:-1] if body.endswith(_RIGHT_TRIM_MARKERS) else body).rstrip().endswith("*/"):
            raise Problem(reason)
        dialect.note_mistake(Location(text, start, end), reason)
    return end, looks_like_comment


def _find_strict_comment_end(text: str, body_start: int) -> int | None:
    """Return the position after the placeholder if it is a comment by Go's rules."""
    closing = text.find("*/", body_start + 2) if text.startswith("/*", body_start) else -1
    match = _COMMENT_END_PATTERN.match(text, closing) if closing >= 0 else None
    return None if match is None else match.end()


def _tokenize(body: str, location: Location, dialect: Dialect, budget: ExpansionBudget) -> Iterator[Token]:
    position, end = 0, len(body.rstrip())
    while position < end:
        budget.charge_steps(1)
        match = _TOKEN_PATTERN.match(body, position)
        assert match is not None and match.lastgroup is not None, "the token pattern must match any character"
        kind, space, position = match.lastgroup, match[1], match.end()
        text = match[kind]
        if kind == "other" or text in ("+", "-"):
            raise Problem(f"unexpected character; {ESCAPE_HINT}", f"unexpected {quote_input(text)}; {ESCAPE_HINT}")
        if kind not in _BASIC_TOKEN_KINDS or (kind == "field" and _NON_ASCII_FIELD_PATTERN.search(text)):
            dialect.note_full_syntax()
        if kind in _NAME_TOKEN_KINDS:
            if body[position : position + 1] not in _NAME_TERMINATORS:
                dialect.note_mistake(location, "a name must be followed by a space")
            if not text.isascii() and not all(it.isalpha() or it.isdecimal() or it in "._$" for it in text):
                dialect.note_mistake(location, "a name consists of letters, digits and underscores")
        _note_foreign_space(space, location, dialect)
        yield Token(kind, text, bool(space))
    _note_foreign_space(body[end:], location, dialect)


def _note_foreign_space(space: str, location: Location, dialect: Dialect) -> None:
    if space.strip(_WHITESPACE):
        dialect.note_mistake(location, "only spaces, tabs and line breaks can separate the words of a placeholder")
