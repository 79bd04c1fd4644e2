"""Decides what an operator's wishes for copies of volumes change. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.actors.control.volume_requests import find_volume
from swarm.model.changes import Create, Group, Update
from swarm.model.copies import COPIES_MAX, EVERY_S_MIN, CopyRule, OnLoss
from swarm.model.ids import Instant
from swarm.model.objects import Volume
from swarm.model.rules.containers import volume_name_problem
from swarm.model.store.view import StoreView
from swarm.plan.volumes.groups import services_with
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volumes import SetCopies


def set_copies(view: StoreView, wanted: SetCopies, now: Instant) -> Group:
    """Say how a volume is copied to other nodes."""
    problem = volume_name_problem(wanted.name)
    if problem:
        raise SwarmError(ErrorCode.INVALID, problem)
    volume = view.volumes.named(wanted.name)
    if volume is None and not wanted.may_create:
        find_volume(view, wanted.name)  # says what helps
    rule = _rule(CopyRule() if volume is None else volume.copies.rule, wanted)
    if rule.on_loss is OnLoss.COPY:
        _need_leases(view, wanted.name)
    if volume is None:
        made = Volume(wanted.name, created_at=now)
        return (Create(evolve(made, copies=evolve(made.copies, rule=rule))),)
    return () if rule == volume.copies.rule else (Update(evolve(volume, copies=evolve(volume.copies, rule=rule))),)


def _rule(before: CopyRule, wanted: SetCopies) -> CopyRule:
    count = before.count if wanted.count is None else wanted.count
    every_s = before.every_s if wanted.every_s is None else wanted.every_s
    on_loss = before.on_loss if wanted.on_loss is None else wanted.on_loss
    if not 0 <= count <= COPIES_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a volume has 0 to {COPIES_MAX} copies, not {count}")
    if not every_s >= EVERY_S_MIN:
        text = f"a copy every {every_s:g} s is too often, since each pauses the service; {EVERY_S_MIN:g} s is the least"
        raise SwarmError(ErrorCode.INVALID, text)
    if count == 0 and (wanted.every_s is not None or wanted.on_loss is OnLoss.COPY):
        text = f"volume {wanted.name} has no copies that this could be for"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "add --copies 1"})
    return CopyRule(count, every_s, on_loss) if count else CopyRule()


def _need_leases(view: StoreView, name: str) -> None:
    """A task may only start elsewhere by itself if the one on the silent node has surely ended."""
    for service in services_with(view, name):
        if not service.spec.at_most_one:
            who = service.spec.name
            text = f"service {who} would run on while its node is cut off, and twice once it starts from the copy"
            hint = f"swarm svc update {who} --at-most-one, which has a cut-off node stop it"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
