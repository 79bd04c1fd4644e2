"""Runs every decoder of peer, client and file data on random inputs."""

from __future__ import annotations

import pytest

from tests.fuzz.decoders import DECODERS
from tests.fuzz.trial import Decoder, FuzzFailure, generate_input, run_fuzz_case

INPUTS = 60
"""The number of inputs for each seed."""


@pytest.mark.parametrize("name", DECODERS)
def test_random_input_returns_value_or_raises_declared_error(name: str) -> None:
    for number in range(INPUTS):
        run_fuzz_case(DECODERS[name], "tests", number)


@pytest.mark.stories
@pytest.mark.parametrize("name", DECODERS)
def test_decoder_survives_fuzzing(name: str, seeds) -> None:
    for seed in seeds(budget_s=40 / len(DECODERS)):
        for number in range(INPUTS):
            run_fuzz_case(DECODERS[name], str(seed), number)


@pytest.mark.parametrize("name", DECODERS)
def test_samples_are_valid(name: str) -> None:
    """Mutating a sample that is rejected at its first byte would exercise nothing."""
    for sample in DECODERS[name].samples:
        DECODERS[name].read(sample)


def test_signing_request_with_an_unknown_version_is_refused() -> None:
    run_fuzz_case(DECODERS["certificate-request"], "fae9c82d", 758)


def test_failure_message_identifies_the_input() -> None:
    broken = Decoder("broken", lambda data: data[100], (ValueError,), (b"abc",))
    with pytest.raises(FuzzFailure, match=r"broken raised IndexError(.|\n)*input 3 of seed s"):
        run_fuzz_case(broken, "s", 3)
    assert generate_input(broken, "s", 3) == generate_input(broken, "s", 3)
