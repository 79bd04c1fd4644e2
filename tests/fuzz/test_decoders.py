"""Runs every decoder of peer, client and file data on a few random inputs. `python -m tests.fuzz` runs more."""

from __future__ import annotations

import pytest

from tests.fuzz.decoders import DECODERS
from tests.fuzz.trial import Decoder, FuzzFailure, generate_input, run_fuzz_case

INPUTS = 60


@pytest.mark.parametrize("name", DECODERS)
def test_random_input_returns_value_or_raises_declared_error(name: str) -> None:
    for number in range(INPUTS):
        run_fuzz_case(DECODERS[name], "tests", number)


@pytest.mark.parametrize("name", DECODERS)
def test_samples_are_valid(name: str) -> None:
    """Mutating a sample that is rejected at its first byte would exercise nothing."""
    for sample in DECODERS[name].samples:
        DECODERS[name].read(sample)


def test_signing_request_with_an_unknown_version_is_refused() -> None:
    run_fuzz_case(DECODERS["certificate-request"], "fae9c82d", 758)


def test_failure_message_includes_command_to_reproduce_it() -> None:
    broken = Decoder("broken", lambda data: data[100], (ValueError,), (b"abc",))
    with pytest.raises(FuzzFailure, match=r"raised IndexError(.|\n)*--seed s --number 3 broken"):
        run_fuzz_case(broken, "s", 3)
    assert generate_input(broken, "s", 3) == generate_input(broken, "s", 3)
