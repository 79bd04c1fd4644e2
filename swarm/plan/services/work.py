"""Splits the reconciliation of a whole service into turns that stay short however many slots it has.

The work is a generator, so its progress needs no separate bookkeeping. It pauses with `yield` when a call has used up
its budget, and with `wait_for_changes` when it is waiting for slots to change. The view is live, so anything read
before a pause may be stale afterward. Slots that change in the meantime are collected in `changed`.
"""

from __future__ import annotations

from collections.abc import Iterator

from attrs import define, field

from swarm.model.ids import Version
from swarm.plan.services.context import PlanDraft, ServiceContext
from swarm.plan.services.keys import SERVICE_ITSELF_SLOT, SlotId
from swarm.plan.slices import Slices


@define(eq=False)
class ServiceWork:
    """The in-progress reconciliation of one version of a service."""

    version: Version | None
    """The service's store version, or None if the service was removed."""
    draft: PlanDraft = field(init=False)
    """The draft of the current planner call. Like `ctx`, it must be reread after each `yield`."""
    ctx: ServiceContext = field(init=False)
    """The service's context in the current planner call. Not set if the service was removed."""
    changed: dict[SlotId, None] = field(factory=dict)
    """An ordered set of the changed slots that have not been handled yet. It also contains `SERVICE_ITSELF_SLOT` if the
    service itself was marked for replanning.
    """
    is_examining: bool = False
    """Whether a full scan is in progress. Every changed slot is then recorded, because the scan may already have passed it.
    """
    is_resting: bool = False
    """Whether the work is idle, waiting for slots to change."""
    turns: int = 0
    """The number of times that this work has been run or resumed.

    A generator cannot be rewound, so planner memory that was saved at an earlier count can no longer be used.
    """
    slices: Slices[None] = field(init=False)

    def pop_changed_slots(self) -> set[SlotId]:
        """Return the changed slots and mark them as handled."""
        changed = set(self.changed)
        self.changed.clear()
        return changed

    def drain_changed_slots(self) -> Iterator[SlotId]:
        """Remove and yield the changed slots one at a time, including any that change in the meantime."""
        while self.changed:
            slot_id, _ = self.changed.popitem()
            if slot_id != SERVICE_ITSELF_SLOT:
                yield slot_id

    def wait_for_changes(self) -> Slices[None]:
        """Pause until a slot changes."""
        self.is_resting = not self.changed
        yield
