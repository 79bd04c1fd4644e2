"""Restores the failover delay that an interrupted `swarm cluster upgrade` has left raised. Pure.

A running upgrade changes a node label before each restart. The delay expires once the labels have stayed the same for
`RAISED_DELAY_LIFETIME_S`. The leader measures that time itself, so no two clocks are compared, and a new leader starts
over. Only labels and an existing setting are written, so this also works before the upgrade is finalized.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.changes import Update
from swarm.model.events import Event
from swarm.model.failover_delay import DELAY_LABEL, RAISED_DELAY_LIFETIME_S, RAISED_DELAY_S, RENEWAL_LABEL
from swarm.model.ids import NEVER, IdGenerator, Instant
from swarm.model.objects import Node
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan

_KEY = "delay"
_LABELS = (DELAY_LABEL, RENEWAL_LABEL)
_DELAY_PATTERN = re.compile(r"default|\d{1,4}(\.\d+)?s")
"""The values that an upgrade gives `DELAY_LABEL`. A label with any other value is the user's own."""


@frozen
class FailoverDelayMemory:
    """The upgrade's labels as this leader last saw them, and the time at which they changed."""

    labels: tuple[tuple[str, ...], ...] = ()
    since: Instant = NEVER


class FailoverDelayPlanner:
    """The `failover-delay` planner. It has a single key."""

    name = "failover-delay"
    slice_keys = 1

    def start(
        self, view: StoreView, quarantined_ids: Collection[str] = ()
    ) -> tuple[FailoverDelayMemory, Iterable[str]]:
        return FailoverDelayMemory(), [_KEY] if any(map(_is_labeled, view.nodes())) else []

    def dirty(self, event: Event, memory: FailoverDelayMemory) -> Iterable[str]:
        return [_KEY] if _is_labeled(event.before) or _is_labeled(event.after) else []

    def plan(
        self, view: StoreView, keys: Collection[str], memory: FailoverDelayMemory, now: Instant, ids: IdGenerator
    ) -> Plan[FailoverDelayMemory]:
        """Restore the delay and remove the labels once the delay has expired.

        This is a single transaction, so it fails as a whole if an upgrade changes a label concurrently.
        """
        nodes = [node for node in view.nodes() if _is_labeled(node)]
        if not nodes:
            return Plan(FailoverDelayMemory())
        labels = tuple(sorted((node.id, *(node.spec.labels.get(key, "") for key in _LABELS)) for node in nodes))
        if labels != memory.labels or memory.since > now:
            memory = FailoverDelayMemory(labels, now)
        expires_at = Instant(memory.since + RAISED_DELAY_LIFETIME_S)
        if now < expires_at:
            return Plan(memory, (), {_KEY: expires_at})
        return Plan(memory, (tuple(_restore_delay(view, nodes)),))


def _is_labeled(node: object) -> bool:
    return isinstance(node, Node) and _DELAY_PATTERN.fullmatch(node.spec.labels.get(DELAY_LABEL, "")) is not None


def _restore_delay(view: StoreView, nodes: Sequence[Node]) -> Iterator[Update]:
    cluster, former = view.cluster, nodes[0].spec.labels[DELAY_LABEL]
    if cluster is not None and cluster.settings.replace_after_s == RAISED_DELAY_S:  # otherwise the user has changed it
        delay_s = None if former == "default" else float(former.removesuffix("s"))
        yield Update(evolve(cluster, settings=evolve(cluster.settings, replace_after_s=delay_s)))
    for node in nodes:
        labels = {key: value for key, value in node.spec.labels.items() if key not in _LABELS}
        yield Update(evolve(node, spec=evolve(node.spec, labels=labels)))
