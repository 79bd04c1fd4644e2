"""Predicts how Docker Compose converts an unquoted value that YAML reads as a number, a boolean or a date.

swarm keeps such values as written, and warns if Docker Compose would change them. For example, Docker Compose turns
`RELEASE: 1.10` into 1.1 and `UMASK: 022` into 18.
"""

from __future__ import annotations

import re
from decimal import Decimal

from swarm.commands.compose.source.text import SourceText

_INTEGER_PATTERN = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0b[01]+|0o[0-7]+|0[0-7]*|[1-9]\d*)\Z")
_FLOAT_PATTERN = re.compile(r"[-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?\Z")
_DATE_PATTERN = re.compile(r"\d{4}-\d{1,2}-\d{1,2}(?:(?:[Tt]|[ \t]+)\d{1,2}:\d\d:\d\d\S*)?\Z")
_NUMBER_LENGTH_MAX = 400
"""The maximum length of a string that is parsed as a number. No program needs longer numbers, and Python refuses to
parse numbers with thousands of digits.
"""
_NON_SCIENTIFIC_EXPONENTS = range(-4, 6)
"""The decimal exponents for which Go formats a float without scientific notation."""


def coerce_like_compose(text: str) -> str:
    """Return the string that Docker Compose converts `text` to, which is nearly always `text` itself."""
    if text in ("True", "TRUE", "False", "FALSE"):
        return text.lower()
    if not text or text[0] not in "+-.0123456789" or len(text) > _NUMBER_LENGTH_MAX:
        return text
    if _DATE_PATTERN.match(text):
        return "a date with its time"
    digits = text.replace("_", "")
    if _INTEGER_PATTERN.match(digits):
        integer = _parse_integer(digits)
        return text if text == "-0" else str(integer) if abs(integer) < 1 << 64 else _format_float(float(integer))
    return _format_float(float(digits)) if _FLOAT_PATTERN.match(digits) and abs(float(digits)) != float("inf") else text


def resolve_number(text: str) -> str:
    """Return an unquoted whole number, such as `65_536`, `0x50`, `010` or `2.0`, in decimal. Return other text unchanged."""
    is_plain = isinstance(text, SourceText) and text.is_plain
    if not is_plain or not text or text[0] not in "+-.0123456789" or len(text) > _NUMBER_LENGTH_MAX:
        return text
    digits = text.replace("_", "")
    if _INTEGER_PATTERN.match(digits):
        return str(_parse_integer(digits))
    return str(int(float(digits))) if _FLOAT_PATTERN.match(digits) and float(digits).is_integer() else text


def _parse_integer(text: str) -> int:
    is_octal = re.match(r"[-+]?0[0-7]", text)
    return int(text, 8) if is_octal else int(text, 0)


def _format_float(number: float) -> str:
    """Format a float the way Go does."""
    sign, digits, exponent = Decimal(repr(number)).normalize().as_tuple()
    assert isinstance(exponent, int), "the number must be finite"
    magnitude = len(digits) + exponent - 1
    if not number or magnitude in _NON_SCIENTIFIC_EXPONENTS:
        return format(Decimal(repr(number)).normalize(), "f")
    mantissa = "".join(map(str, digits))
    point = "." if len(mantissa) > 1 else ""
    return f"{'-' * sign}{mantissa[0]}{point}{mantissa[1:]}e{'-' if magnitude < 0 else '+'}{abs(magnitude):02}"
