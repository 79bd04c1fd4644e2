"""Feeds random input to a decoder and checks that it either returns a value or raises one of its declared errors.

Input `N` of a seed is the same in every run, so a failure can be reproduced from its number.
"""

from __future__ import annotations

import random
import resource
import time
from collections.abc import Callable
from typing import Any, Final

from attrs import field, frozen

from tests.fuzz.inputs import make_input

CPU_S_MAX: Final = 5.0
"""The CPU time limit in seconds for one input of up to 64 KiB. Other load on the host does not count toward it."""
MEMORY_BYTES_MAX: Final = 512 << 20
"""The maximum number of bytes by which one input may raise the peak memory usage of the process."""


@frozen
class Decoder:
    """A fuzz target: a function that parses bytes from a peer, a client or a file."""

    name: str
    read: Callable[[bytes], Any]
    errors: tuple[type[Exception], ...] = ()
    """The exception types that the decoder may raise. Empty if it returns a value for every input."""
    samples: tuple[bytes, ...] = field(default=(), repr=False)
    """Valid inputs that the fuzzer mutates."""


class FuzzFailure(AssertionError):
    """Raised when a decoder raises an undeclared error or exceeds its time or memory limit."""


def generate_input(decoder: Decoder, seed: str, number: int) -> bytes:
    """Return input `number` of a seed."""
    return make_input(random.Random(f"{decoder.name}/{seed}/{number}"), decoder.samples)


def run_fuzz_case(decoder: Decoder, seed: str, number: int) -> None:
    """Feed one input to the decoder. If it misbehaves, raise `FuzzFailure` with the input."""
    data = generate_input(decoder, seed, number)
    before, began = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss, time.process_time()
    problem, cause = "", None
    try:
        decoder.read(data)
    except decoder.errors:
        pass
    except Exception as error:
        problem, cause = f"raised {type(error).__name__}: {str(error)[:200]}", error
    spent = time.process_time() - began
    grown = (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) << 10
    if not problem and spent > CPU_S_MAX:
        problem = f"took {spent:.1f} s of processor time"
    if not problem and grown > MEMORY_BYTES_MAX:
        problem = f"took {grown >> 20} MiB of memory"
    if problem:
        shown = repr(data) if len(data) <= 300 else f"{data[:200]!r}... ({len(data)} bytes)"
        raise FuzzFailure(f"{decoder.name} {problem}\n  input {number} of seed {seed}: {shown}") from cause
