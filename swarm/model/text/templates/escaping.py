"""Escapes strings as Go's `strconv.Quote` and the template functions `html`, `js` and `urlquery` do.

Whether a character is printable comes from Python's Unicode tables, whose version may differ from Go's.
"""

from __future__ import annotations

from collections.abc import Callable
from urllib.parse import quote_plus

from swarm.model.text.templates.budget import ExpansionBudget
from swarm.model.text.templates.values import decode_text, encode_text

ESCAPED_BYTES_PER_STEP = 64
"""The number of bytes whose escaping is charged as one step."""

_CONTROL_ESCAPES = {control: f"\\{letter}" for control, letter in zip("\a\b\f\n\r\t\v", "abfnrtv", strict=True)}
_HTML_ESCAPES = {"\0": "\ufffd", '"': "&#34;", "'": "&#39;", "&": "&amp;", "<": "&lt;", ">": "&gt;"}


def _is_invalid_byte(character: str) -> bool:
    return "\udc80" <= character <= "\udcff"


def _replace_characters(data: bytes, replace: Callable[[str], str], budget: ExpansionBudget) -> bytes:
    """Apply `replace` to each character, calling it only once for each distinct one."""
    budget.charge_steps(len(data) // ESCAPED_BYTES_PER_STEP)
    text = decode_text(data)
    distinct = set(text)
    budget.charge_steps(len(distinct) // 4)
    result = encode_text(text.translate({ord(character): replace(character) for character in distinct}))
    budget.charge_characters(len(result))
    return result


def quote_string(data: bytes, quote: str, budget: ExpansionBudget, *, ascii_only: bool) -> bytes:
    """Return a Go literal for the string, enclosed in `quote`."""

    def escape(character: str) -> str:
        code = ord(character)
        if character in (quote, "\\"):
            return f"\\{character}"
        if character.isprintable() and (code < 0x80 or not ascii_only):
            return character
        if character in _CONTROL_ESCAPES:
            return _CONTROL_ESCAPES[character]
        if code < 0x80 or _is_invalid_byte(character):
            return f"\\x{code & 0xFF:02x}"
        return f"\\u{code:04x}" if code <= 0xFFFF else f"\\U{code:08x}"

    return quote.encode() + _replace_characters(data, escape, budget) + quote.encode()


def can_backquote(data: bytes, budget: ExpansionBudget) -> bool:
    """Return True if the string can be written between backquotes on one line."""
    budget.charge_steps(len(data) // ESCAPED_BYTES_PER_STEP)
    return not any(
        (character < " " and character != "\t") or character in "`\x7f\ufeff" or _is_invalid_byte(character)
        for character in set(decode_text(data))
    )


def escape_html(data: bytes, budget: ExpansionBudget) -> bytes:
    """Escape a string for HTML text or a quoted attribute."""
    return _replace_characters(data, lambda character: _HTML_ESCAPES.get(character, character), budget)


def escape_javascript(data: bytes, budget: ExpansionBudget) -> bytes:
    """Escape a string for a JavaScript string literal."""

    def escape(character: str) -> str:
        if character in "\\'\"":
            return f"\\{character}"
        is_kept = character.isprintable() or character == "\x7f" or _is_invalid_byte(character)
        return character if is_kept and character not in "<>&=" else f"\\u{ord(character):04X}"

    return _replace_characters(data, escape, budget)


def escape_url_query(data: bytes, budget: ExpansionBudget) -> bytes:
    """Escape a string for a value in a URL's query."""
    return _replace_characters(data, lambda character: quote_plus(encode_text(character)), budget)
