"""Tests how a node retries and reports the pull of a successor's image."""

from __future__ import annotations

from typing import Any

from attrs import define

from swarm.actors.agent.tasks.prefetch import FAILED_PULLS_MAX, prefetch_image
from swarm.executors.base import ExecutorError, TemporaryError
from swarm.model.prefetch import PrefetchRequest, PrefetchResult, PrefetchState


@define
class FailingEngine:
    """An executor whose pulls raise these errors in turn, and then succeed."""

    errors: list[ExecutorError]

    async def prefetch_image(self, image: str, registry_auth: str) -> None:
        assert (image, registry_auth) == ("app:2", "login")
        if self.errors:
            raise self.errors.pop(0)


async def collect_reports(executor: object) -> list[tuple[PrefetchState, str]]:
    reports: list[tuple[PrefetchState, str]] = []

    async def report(result: PrefetchResult) -> None:
        reports.append((result.state, result.error))

    await prefetch_image(executor, PrefetchRequest("revision 2", "app:2", "login"), report)
    return reports


async def test_temporary_error_is_no_failure_and_does_not_withdraw_one(autojump_clock: Any) -> None:
    engine = FailingEngine([TemporaryError("busy"), ExecutorError("denied"), TemporaryError("busy")])
    expected = [(PrefetchState.PULLING, "busy"), (PrefetchState.FAILED, "denied"), (PrefetchState.PULLED, "")]
    assert await collect_reports(engine) == expected


async def test_failed_pull_is_retried_a_limited_number_of_times(autojump_clock: Any) -> None:
    engine = FailingEngine([ExecutorError("denied")] * 2 * FAILED_PULLS_MAX)
    assert await collect_reports(engine) == [(PrefetchState.FAILED, "denied")] * FAILED_PULLS_MAX


async def test_executor_without_the_capability_does_not_block_an_update(autojump_clock: Any) -> None:
    assert await collect_reports(object()) == [(PrefetchState.PULLED, "")]
