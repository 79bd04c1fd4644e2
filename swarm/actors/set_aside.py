"""Records what the leader's planners have set aside, so that operators can learn why nothing happens.

See `plan/quarantine.py`.
"""

from __future__ import annotations

import logging

from attrs import define, field

log = logging.getLogger(__name__)

ERROR_LENGTH_MAX = 200
"""Characters shown of a bug's text, which may contain everything that a user typed."""
_NOTHING_IS_DECIDED = (
    "set aside: the managers hit a bug while planning for it, and leave it as it is until `swarm svc update` changes it, or "
    "another version of swarm leads"
)


@define
class SetAside:
    """The objects that the leader's planners have set aside. Empty on managers that do not lead."""

    _why: dict[str, dict[str, str]] = field(factory=dict)
    """Maps an object's ID to the planners that failed on it, each with its error."""

    def note(self, planner: str, id: str, bug: BaseException | None) -> None:
        """Note that `planner` skips the object because of `bug`; None means that it plans for it again."""
        if bug is not None:
            log.error("%s: hit a bug in %s, and sets it aside until it changes", planner, id, exc_info=bug)
            self._why.setdefault(id, {})[planner] = in_words(bug)
            return
        planners = self._why.get(id, {})
        planners.pop(planner, None)
        if not planners:
            self._why.pop(id, None)

    def __len__(self) -> int:
        """Number of objects that are set aside."""
        return len(self._why)

    def clear(self) -> None:
        """Forget everything: this manager no longer leads."""
        self._why.clear()

    @property
    def ids(self) -> frozenset[str]:
        """The objects that are set aside."""
        return frozenset(self._why)

    def why(self, id: str) -> str:
        """One sentence on why the object is set aside; empty when it is not."""
        failed = "; ".join(f"{planner}: {error}" for planner, error in sorted(self._why.get(id, {}).items()))
        return f"{_NOTHING_IS_DECIDED} ({failed})" if failed else ""


def in_words(error: BaseException) -> str:
    """A bug's type and the beginning of its text."""
    text = " ".join(str(error).split())
    shown = text if len(text) <= ERROR_LENGTH_MAX else f"{text[:ERROR_LENGTH_MAX]}..."
    return f"{type(error).__name__}: {shown}" if shown else type(error).__name__
