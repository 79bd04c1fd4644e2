"""Generates random input for decoders: valid samples with a few mutations, and noise. The same seed gives the same bytes."""

from __future__ import annotations

import random
import re
from collections.abc import Callable, Sequence
from typing import Final

import msgpack

from tests.odd_values import mutate_one_value

BYTES_MAX: Final = 64 * 1024
NOISE_SHARE: Final = 0.1
_NUMBERS: Final = (b"\0", b"\x7f", b"\x80", b"\xff", b"\xff\xff", b"\0\0\0\0", b"\x7f\xff\xff\xff", b"\xff" * 8)
"""Boundary values for lengths and counts, which break decoders that trust them."""
_VALUE: Final = re.compile(rb'"[^"\n]*"|-?\d+(?:\.\d+)?|true|false|null')
_ODD: Final = (
    b"null", b"true", b"[]", b"{}", b"[[]]", b'{"a":1}', b'""', b'"x"', b'"\\ud800"', b"-1", b"0", b"1.5", b"1e999",
    b"NaN", b"9" * 30, b"9" * 5000, b"[" * 20_000, b'{"a":' * 20_000, b"*a", b"&a [*a, *a]", b"${", b"${A:-${A}}", b"'",
)  # fmt: skip
"""Unusual values that replace a value in JSON, YAML or a line of text."""


def make_input(chance: random.Random, samples: Sequence[bytes]) -> bytes:
    """Return one random input of at most `BYTES_MAX` bytes."""
    if not samples or chance.random() < NOISE_SHARE:
        return chance.randbytes(chance.choice((0, 1, 2, 8, 60, 1000)))
    data = chance.choice(samples)
    for _ in range(chance.choice((1, 1, 1, 2, 3, 8))):
        data = chance.choice(_CHANGES)(data, chance, samples)[:BYTES_MAX]
    return data


def _flip(data: bytes, chance: random.Random, _samples: Sequence[bytes]) -> bytes:
    at = chance.randrange(len(data) + 1)
    return data[:at] + bytes([byte ^ (1 << chance.randrange(8)) for byte in data[at : at + 1]]) + data[at + 1 :]


def _overwrite_with_number(data: bytes, chance: random.Random, _samples: Sequence[bytes]) -> bytes:
    at, number = chance.randrange(len(data) + 1), chance.choice(_NUMBERS)
    return data[:at] + number + data[at + len(number) :]


def _cut(data: bytes, chance: random.Random, _samples: Sequence[bytes]) -> bytes:
    start, end = sorted(chance.choices(range(len(data) + 1), k=2))
    return data[:start] if chance.random() < 0.3 else data[:start] + data[end:]


def _repeat_slice(data: bytes, chance: random.Random, _samples: Sequence[bytes]) -> bytes:
    start, end = sorted(chance.choices(range(len(data) + 1), k=2))
    return data[:end] + data[start:end] * chance.choice((1, 1, 2, 50)) + data[end:]


def _splice(data: bytes, chance: random.Random, samples: Sequence[bytes]) -> bytes:
    other = chance.choice(samples)
    return data[: chance.randrange(len(data) + 1)] + other[chance.randrange(len(other) + 1) :]


def _replace_text_value(data: bytes, chance: random.Random, samples: Sequence[bytes]) -> bytes:
    values = list(_VALUE.finditer(data))
    if not values:
        return _overwrite_with_number(data, chance, samples)
    found = chance.choice(values)
    return data[: found.start()] + chance.choice(_ODD) + data[found.end() :]


def _replace_msgpack_value(data: bytes, chance: random.Random, samples: Sequence[bytes]) -> bytes:
    try:
        return mutate_one_value(data, chance)
    except (ValueError, TypeError, msgpack.UnpackException):
        return _replace_text_value(data, chance, samples)


_CHANGES: Final[tuple[Callable[[bytes, random.Random, Sequence[bytes]], bytes], ...]] = (
    _flip, _overwrite_with_number, _cut, _repeat_slice, _splice, _replace_text_value,
    _replace_msgpack_value, _replace_msgpack_value,
)  # fmt: skip
