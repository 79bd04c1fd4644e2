"""Every decoder of what peers, clients and files bring, with some random input. `python -m tests.fuzz` gives more."""

from __future__ import annotations

import pytest

from tests.fuzz.decoders import DECODERS
from tests.fuzz.trial import Decoder, Failure, attempt, input_of

INPUTS = 60


@pytest.mark.parametrize("name", DECODERS)
def test_random_input_gives_a_value_or_the_decoders_own_error(name: str) -> None:
    for number in range(INPUTS):
        attempt(DECODERS[name], "tests", number)


@pytest.mark.parametrize("name", DECODERS)
def test_the_samples_are_valid(name: str) -> None:
    """Changes of samples that are refused at their first byte would try nothing."""
    for sample in DECODERS[name].samples:
        DECODERS[name].read(sample)


def test_signing_request_with_an_unknown_version_is_refused() -> None:
    attempt(DECODERS["certificate-request"], "fae9c82d", 758)


def test_a_failure_names_what_repeats_it() -> None:
    broken = Decoder("broken", lambda data: data[100], (ValueError,), (b"abc",))
    with pytest.raises(Failure, match=r"raised IndexError(.|\n)*--seed s --number 3 broken"):
        attempt(broken, "s", 3)
    assert input_of(broken, "s", 3) == input_of(broken, "s", 3)
