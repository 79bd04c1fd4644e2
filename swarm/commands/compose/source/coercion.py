"""Tells what Docker Compose makes of an unquoted value that YAML reads as a number, a switch or a date. Pure.

Here such a value stays as typed. Comparing the two shows where to warn: `RELEASE: 1.10` is 1.1 there, `UMASK: 022` is
18.
"""

from __future__ import annotations

import re
from decimal import Decimal

_INTEGER = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0b[01]+|0o[0-7]+|0[0-7]*|[1-9]\d*)\Z")
_FLOAT = re.compile(r"[-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?\Z")
_DATE = re.compile(r"\d{4}-\d{1,2}-\d{1,2}(?:(?:[Tt]|[ \t]+)\d{1,2}:\d\d:\d\d\S*)?\Z")
_LENGTH_MAX = 400
"""Longest text that is read as a number, in characters. No program has a use for a longer one, and Python itself
refuses to read thousands of digits."""
_PLAIN_EXPONENTS = range(-4, 6)
"""Decimal exponents of the floats that Go writes without an exponent."""


def elsewhere(text: str) -> str:
    """The text that Docker Compose makes of it, which is nearly always `text` itself."""
    if text in ("True", "TRUE", "False", "FALSE"):
        return text.lower()
    if not text or text[0] not in "+-.0123456789" or len(text) > _LENGTH_MAX:
        return text
    if _DATE.match(text):
        return "a date with its time"
    digits = text.replace("_", "")
    if _INTEGER.match(digits):
        found = _integer(digits)
        return text if text == "-0" else str(found) if abs(found) < 1 << 64 else _float(float(found))
    return _float(float(digits)) if _FLOAT.match(digits) and abs(float(digits)) != float("inf") else text


def _integer(text: str) -> int:
    is_octal = re.match(r"[-+]?0[0-7]", text)
    return int(text, 8) if is_octal else int(text, 0)


def _float(number: float) -> str:
    """Write a float as Go does."""
    sign, digits, exponent = Decimal(repr(number)).normalize().as_tuple()
    assert isinstance(exponent, int), "it is finite"
    magnitude = len(digits) + exponent - 1
    if not number or magnitude in _PLAIN_EXPONENTS:
        return format(Decimal(repr(number)).normalize(), "f")
    mantissa = "".join(map(str, digits))
    point = "." if len(mantissa) > 1 else ""
    return f"{'-' * sign}{mantissa[0]}{point}{mantissa[1:]}e{'-' if magnitude < 0 else '+'}{abs(magnitude):02}"
