"""Records the objects that the leader's planners have quarantined, so that operators can see why they make no progress.

See `plan/quarantine.py`.
"""

from __future__ import annotations

import logging

from attrs import define, field

log = logging.getLogger(__name__)

ERROR_LENGTH_MAX = 200
"""The maximum number of characters to show of an exception's message, which may contain arbitrary user input."""
_QUARANTINE_REASON = (
    "quarantined: the managers hit an internal error while planning this object, and will skip the object until "
    "it is updated with `swarm svc update` or the leader runs a different version of swarm"
)


@define
class QuarantineRegistry:
    """The objects that the leader's planners have quarantined. The registry is empty on followers."""

    _why: dict[str, dict[str, str]] = field(factory=dict)
    """Maps an object's ID to the planners that failed on it, each with its error."""

    def record(self, planner: str, id: str, bug: BaseException | None) -> None:
        """Record that `planner` skips the object because of `bug`. If `bug` is None, record that the planner has
        resumed planning it.
        """
        if bug is not None:
            log.error(
                "%s: internal error while planning %s; it is quarantined until it changes", planner, id, exc_info=bug
            )
            self._why.setdefault(id, {})[planner] = summarize_exception(bug)
            return
        planners = self._why.get(id, {})
        planners.pop(planner, None)
        if not planners:
            self._why.pop(id, None)

    def __len__(self) -> int:
        """Return the number of quarantined objects."""
        return len(self._why)

    def clear(self) -> None:
        """Remove all entries. Called when this manager loses leadership."""
        self._why.clear()

    @property
    def ids(self) -> frozenset[str]:
        """The IDs of the quarantined objects."""
        return frozenset(self._why)

    def describe_reason(self, id: str) -> str:
        """Return a sentence that explains why the object is quarantined, or an empty string if it is not."""
        failed = "; ".join(f"{planner}: {error}" for planner, error in sorted(self._why.get(id, {}).items()))
        return f"{_QUARANTINE_REASON} ({failed})" if failed else ""


def summarize_exception(error: BaseException) -> str:
    """Return the exception's type and its message, truncated and on one line."""
    text = " ".join(str(error).split())
    truncated = text if len(text) <= ERROR_LENGTH_MAX else f"{text[:ERROR_LENGTH_MAX]}..."
    return f"{type(error).__name__}: {truncated}" if truncated else type(error).__name__
