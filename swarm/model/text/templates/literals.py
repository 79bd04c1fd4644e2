"""Converts Go's string, character and number literals to values."""

from __future__ import annotations

import math
import re

from swarm.model.text.templates.errors import Problem
from swarm.model.text.templates.values import decode_text, encode_text

_ESCAPE_PATTERN = re.compile(rb"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-3][0-7]{2}|.)", re.DOTALL)
_SINGLE_LETTER_ESCAPES = dict(zip(b"abfnrtv\\", b"\a\b\f\n\r\t\v\\", strict=True))
_INVALID_BYTE_PATTERN = re.compile("[\udc80-\udcff]")
_LEGACY_OCTAL_PATTERN = re.compile(r"([+-]?)0([0-9_]+)")
_HEX_FLOAT_PATTERN = re.compile(
    r"[+-]?0x(?:(?:_?[0-9a-f])+(?:\.(?:[0-9a-f](?:_?[0-9a-f])*)?)?|\.[0-9a-f](?:_?[0-9a-f])*)p[+-]?[0-9](?:_?[0-9])*"
)
_NUMBER_LENGTH_MAX = 400
"""Enough to write out the largest floating-point number. The cost of converting digits grows quadratically."""
_INT64_RANGE = range(-(1 << 63), 1 << 63)


def parse_string(literal: str) -> bytes:
    """Return the value of a string in double quotes or backquotes. Raises `Problem` if Go rejects it."""
    if literal[0] == "`":
        return encode_text(literal[1:-1].replace("\r", ""))
    if "\n" in literal:
        raise Problem(r"a string in double quotes cannot span lines; write \n, or use backquotes")
    content = encode_text(_INVALID_BYTE_PATTERN.sub("\ufffd", literal[1:-1]))
    return _ESCAPE_PATTERN.sub(lambda match: _parse_escape(match[1], b'"'), content)


def parse_character(literal: str) -> int:
    """Return the code point of a character in single quotes."""
    content = _INVALID_BYTE_PATTERN.sub("\ufffd", literal[1:-1])
    if len(content) == 1 and content != "\n":
        return ord(content)
    if escape := _ESCAPE_PATTERN.fullmatch(encode_text(content)):
        data = _parse_escape(escape[1], b"'")
        return data[0] if len(data) == 1 else ord(decode_text(data))
    raise Problem("single quotes enclose exactly one character; use double quotes for a string")


def _parse_escape(escape: bytes, quote: bytes) -> bytes:
    """Return the bytes that an escape sequence stands for. `escape` excludes the backslash."""
    if escape == quote:
        return quote
    if len(escape) == 1:
        if escape[0] in _SINGLE_LETTER_ESCAPES:
            return bytes([_SINGLE_LETTER_ESCAPES[escape[0]]])
    elif escape.startswith(b"x"):
        return bytes([int(escape[1:], 16)])
    elif escape.isdigit():
        return bytes([int(escape, 8)])
    elif is_code_point(code := int(escape[1:], 16)):
        return chr(code).encode()
    raise Problem(r"invalid escape sequence; write \\ for a backslash")


def is_code_point(code: int) -> bool:
    """Return True if UTF-8 can encode the number as a character."""
    return 0 <= code <= 0x10FFFF and not 0xD800 <= code <= 0xDFFF


def parse_number(literal: str) -> int | float:
    """Return the value of a number. As in Go, its spelling decides whether it is an integer."""
    text = literal.lower()
    if text.endswith("i"):
        raise Problem("complex numbers are not supported")
    if len(text) > _NUMBER_LENGTH_MAX:
        raise Problem(f"numbers of more than {_NUMBER_LENGTH_MAX} digits are not supported")
    try:
        if _HEX_FLOAT_PATTERN.fullmatch(text):
            return float.fromhex(text.replace("_", ""))
        if "x" not in text and ("." in text or "e" in text):
            if math.isinf(number := float(text)):
                raise OverflowError
            return number
        octal = _LEGACY_OCTAL_PATTERN.fullmatch(text)
        integer = int(f"{octal[1]}0o{octal[2]}" if octal else text, 0)
    except ValueError:
        raise Problem("invalid number") from None
    except OverflowError:
        raise Problem("the number is too large") from None
    if integer not in _INT64_RANGE:
        raise Problem("integers of more than 64 bits are not supported")
    # Go takes the digit E of a signed hexadecimal integer for an exponent, and makes the number a float.
    return float(integer) if "e" in text and text[0] in "+-" else integer
