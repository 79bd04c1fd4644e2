"""Helpers for assertions about the outcome of a transfer request."""

from __future__ import annotations

from typing import TypeVar

from swarm.transfer.messages import Failure

R = TypeVar("R")


def is_failure(outcome: object) -> bool:
    return isinstance(outcome, Failure)


def expect_failure(outcome: object) -> Failure:
    assert isinstance(outcome, Failure), outcome
    return outcome


def expect_success(outcome: R | Failure) -> R:
    assert not isinstance(outcome, Failure), outcome
    return outcome
