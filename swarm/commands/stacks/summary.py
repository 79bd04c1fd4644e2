"""Prints the last line of a deploy or rollback: its time, and the requests that were held or failed meanwhile.

The counts are the differences between two samples of each proxy's counters. The line names the nodes whose counts are
missing or incomplete, so that "none failed" is never a guess.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from swarm.commands.common import output
from swarm.commands.common.context import Context
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.reports.routes import OutcomeSample, RouteOutcomes
from swarm.model.text.quantities import pluralize
from swarm.ports.clock import monotonic_seconds
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.routes import CountRequestOutcomes

SAMPLE_TIMEOUT_S = 2.0
"""Seconds to wait for the leader, which waits a second for the nodes."""
NODES_NAMED_MAX = 3


@contextmanager
def print_summary_afterward(context: Context, stack: str, release: int) -> Iterator[None]:
    """Print the summary after the block, even if the block exits with an error. `release` is 0 if there is none.

    Enter the block once the leader has accepted the change, so that the first sample delays nothing.
    """
    before = _sample(context, stack)

    def print_summary(opening: str) -> None:
        after = _sample(context, stack) if isinstance(before, OutcomeSample) else before
        if isinstance(before, OutcomeSample) and isinstance(after, OutcomeSample):
            outcomes = describe_outcomes(before, after)
        else:
            outcomes = f"requests were not counted, because {after}"
        elapsed_s = monotonic_seconds() - context.started_at_s
        output.note(f"{opening} {max(1, round(elapsed_s))} s" + (f"; {outcomes}" if outcomes else ""))

    try:
        yield
    except SystemExit as error:
        # Ctrl-C and a closed pipe also end in `SystemExit`, but then nobody is waiting for the result.
        if error.code and not isinstance(error.__context__, KeyboardInterrupt):
            print_summary("the command failed after")  # the release itself may go on, as after a timeout
        raise
    print_summary(f"release {release} of {stack} took" if release else f"the deploy of {stack} took")


def _sample(context: Context, stack: str) -> OutcomeSample | str:
    """Return the counters of the stack's routes, or the reason why they are not available."""
    try:
        return context.ask_or_raise(CountRequestOutcomes(stack), SAMPLE_TIMEOUT_S)
    except SwarmError as error:
        is_older = has_cause(error, ErrorCause.UNKNOWN_MESSAGE) or has_cause(error, ErrorCause.OLDER_MANAGER)
        return "a node runs an older version of swarm" if is_older else "the leader did not answer"


def describe_outcomes(before: OutcomeSample, after: OutcomeSample) -> str:
    """Return a clause such as `12 requests were held, none failed`, or an empty string if the stack has no routes."""
    if not after.has_routes:
        return ""
    silent = {*before.silent_nodes, *after.silent_nodes}
    earlier = {(it.node, it.host, it.path): it for it in before.routes}
    held = failed = unanswered = 0
    older, restarted = set[str](), set[str]()
    for route in after.routes:
        if route.node in silent:
            continue
        zero = RouteOutcomes(route.node, route.host, route.path, 0, 0, 0)
        first = earlier.get((route.node, route.host, route.path), zero)
        if route.requests < first.requests or route.failed < first.failed:
            restarted.add(route.node)
            first = zero
        if route.held is None:
            older.add(route.node)
        held += max(0, (route.held or 0) - (first.held or 0))
        failed += route.failed - first.failed
        unanswered += max(0, route.unanswered - first.unanswered)
    gaps = [
        f"{_format_nodes(nodes)}: {reason}"
        for nodes, reason in (
            (silent, "no answer, so not counted"),
            (older, "too old to count held requests"),
            (restarted, "counted only since the proxy restarted"),
        )
        if nodes
    ]
    return _format_counts(held, failed, unanswered) + (f" ({'; '.join(gaps)})" if gaps else "")


def _format_counts(held: int, failed: int, unanswered: int) -> str:
    if held:
        text = f"{pluralize(held, 'request')} {'was' if held == 1 else 'were'} held, {failed or 'none'} failed"
        return f"{text}, {unanswered} still had no response" if unanswered else text
    return f"no request was held, {failed} failed" if failed else "no request was held or failed"


def _format_nodes(names: Collection[str]) -> str:
    return ", ".join(sorted(names)) if len(names) <= NODES_NAMED_MAX else pluralize(len(names), "node")
