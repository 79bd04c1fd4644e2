"""Decides what requests about volumes and their copies change and show. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable

from attrs import evolve

from swarm.model.changes import Change, Group, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Home, Revision, Volume
from swarm.model.rules.containers import volume_name_problem
from swarm.model.specs import ReplicatedJob
from swarm.model.states import Availability, NodeState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.model.volumes.mounts import local_volumes, owned_volumes, volume_names
from swarm.model.volumes.replicas import COPIES_MAX, EVERY_S_MIN, CopyRule, OnLoss
from swarm.plan.requests.csi_volumes import driver_volume_view, removal
from swarm.plan.requests.in_use import possible_users
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.parameters import SetCopies
from swarm.plan.requests.views import VolumeView
from swarm.plan.volumes.colocation import group_of, services_using
from swarm.plan.volumes.directories import node_of, store_volume
from swarm.plan.volumes.explain import find_departure_problem
from swarm.plan.volumes.failover import fail_over_to
from swarm.plan.volumes.migration import cancel_move, check_source, find_colocated, start_move
from swarm.plan.volumes.readiness import Problem, find_problem
from swarm.plan.volumes.replication import rule_of, trouble
from swarm.plan.volumes.targets import MoveTargets

UNKNOWN_ID = "-"
"""`Volume.removed_id` of a volume that had no generation when it was removed."""


def volume_views(view: StoreView) -> tuple[VolumeView, ...]:
    of_drivers = [driver_volume_view(view, volume) for volume in view.volumes.of_drivers.all()]
    return (*[volume_view(view, volume) for volume in view.volumes.all() if not volume.is_unlisted], *of_drivers)


def named_view(view: StoreView, name: str) -> VolumeView:
    """The volume of this name, or NOT_FOUND. That of a driver comes first."""
    made = view.volumes.of_drivers.named(name)
    return local_view(view, name) if made is None else driver_volume_view(view, made)


def local_view(view: StoreView, name: str) -> VolumeView:
    """The same among the volumes that no driver has made."""
    return volume_view(view, find_volume(view, name))


def volume_view(view: StoreView, volume: Volume) -> VolumeView:
    """One volume with its nodes and services."""
    homes = [_home(view, home) for home in volume.homes]
    services, move = possible_users(view, _users(view, volume.name)), ""
    if volume.move is not None:
        step = volume.move.step.value if not volume.move.error else f"{volume.move.step.value}, {volume.move.error}"
        move = f"to {node_name(view, volume.move.target)}: {step}"
    problem = find_problem(view, volume) or find_departure_problem(view, volume) or Problem("")
    return VolumeView(
        volume, tuple(homes), tuple(services), move, trouble(view, volume), None, problem.text, problem.remedy
    )


def find_volume(view: StoreView, name: str) -> Volume:
    """The volume of this name, or NOT_FOUND."""
    found = view.volumes.named(name)
    if found is None or found.is_unlisted:
        hint = "swarm volume ls lists them; one is known once a task has run with it"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no volume {quoted(name)}", {"hint": hint})
    return found


def move_volume(view: StoreView, name: str, who: str, now: Instant, ids: Ids) -> Group:
    """Return the transaction that starts to move a volume, with all that are used together with it.

    Moving it to its own node cancels a move. If its node has left the cluster, it fails over to the replica on the target.
    """
    volume, target = find_volume(view, name), find_node(view, who)
    colocated = find_colocated(view, volume)
    if volume.nodes == [target.id]:
        return tuple([Update(cancel_move(one)) for one in colocated if one.move is not None])
    if volume.move is not None and volume.move.target == target.id:
        return ()
    if group := fail_over_to(view, volume, target, now, ids):
        return group
    problem = next(filter(None, (check_source(view, one) for one in colocated)), "")
    if problem := problem or MoveTargets(view).check(colocated, target.id):
        raise SwarmError(ErrorCode.PRECONDITION, problem)
    return tuple([Update(start_move(view, cancel_move(one), target.id, now, ids)) for one in colocated])


def remove_volumes(view: StoreView, names: Iterable[str], force: bool = False) -> tuple[tuple[VolumeView, ...], Group]:
    """Forget volumes that no service uses, and have drivers delete theirs."""
    found = [named_view(view, name) for name in dict.fromkeys(names)]
    used = [one for one in found if one.services]
    if used:
        text = "; ".join(f"volume {one.volume.name} is used by {', '.join(one.services)}" for one in used)
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove the services first, or their mounts"})
    changes: list[Change] = []
    for one in found:
        made = view.volumes.of_drivers.named(one.volume.name)
        changes += store_volume(one.volume, _unlist(one.volume)) if made is None else [removal(made, force)]
    return tuple(found), tuple(changes)


def _unlist(volume: Volume) -> Volume:
    """Forget all but the reported directories. They keep a later service of this name from starting on a leftover."""
    ids = [home.generation.volume_id for home in volume.homes if home.generation is not None]
    return Volume(
        volume.name,
        created_at=volume.created_at,
        version=volume.version,
        directories=volume.directories,
        is_unlisted=True,
        removed_id=ids[0] if ids else UNKNOWN_ID,
    )


def _home(view: StoreView, home: Home) -> str:
    node = node_of(view, home)
    if not home.node_id:
        return "(no node has reported its newest data)"
    if node is None:
        return f"{home.hostname or home.node_id} (left the cluster)"
    state = "" if node.status.state is NodeState.READY else f" ({node.status.state.name.lower()})"
    if not state and node.spec.availability is not Availability.ACTIVE:
        state = " (drained)" if node.spec.availability is Availability.DRAIN else " (paused)"
    return node_name(view, node.id) + state


def _users(view: StoreView, name: str) -> list[Revision]:
    """The revisions that mount the volume, also under a name with placeholders."""
    found = list(view.volumes.users(name))
    for source in view.volumes.templates():
        found += [it for it in view.volumes.users(source) if _has(view, it, name)]
    return found


def _has(view: StoreView, revision: Revision, name: str) -> bool:
    slots = view.slots_of_service(revision.service_id)
    return any(name in volume_names(revision.spec, revision.service_id, slot) for slot in slots)


# --- copies ----------------------------------------------------------------------------------------------------------
def set_copies(view: StoreView, wanted: SetCopies, now: Instant) -> Group:
    """Say how a volume is copied to other nodes."""
    problem = volume_name_problem(wanted.name)
    if problem:
        raise SwarmError(ErrorCode.INVALID, problem)
    stored = view.volumes.named(wanted.name) if wanted.may_create else find_volume(view, wanted.name)
    volume = evolve(stored or Volume(wanted.name, created_at=now), is_unlisted=False)
    rule = _rule(volume.copies.rule, wanted)
    if rule.on_loss is OnLoss.COPY:
        _need_leases(view, wanted.name)
    volume = evolve(volume, copies=evolve(volume.copies, rule=rule))
    others = [one for one in group_of(view, volume) if one.name != volume.name]
    if rule_of([volume, *others]).count:
        return store_volume(stored, volume)
    # Replicas that are no longer refreshed must not be used for a failover. `volume promote` can still choose them.
    released = [(stored, volume), *((one, one) for one in others)]
    return tuple([change for before, one in released for change in store_volume(before, _release_replicas(one))])


def _release_replicas(volume: Volume) -> Volume:
    copies = volume.copies
    return volume if copies.recovery else evolve(volume, copies=evolve(copies, kept=(), round=None, failure=None))


def _rule(before: CopyRule, wanted: SetCopies) -> CopyRule:
    count = before.count if wanted.count is None else wanted.count
    every_s = before.every_s if wanted.every_s is None else wanted.every_s
    on_loss = before.on_loss if wanted.on_loss is None else wanted.on_loss
    if not 0 <= count <= COPIES_MAX:
        raise SwarmError(ErrorCode.INVALID, f"a volume has 0 to {COPIES_MAX} copies, not {count}")
    if not every_s >= EVERY_S_MIN:
        text = f"a copy every {every_s:g} s is too often, since each pauses the service; {EVERY_S_MIN:g} s is the least"
        raise SwarmError(ErrorCode.INVALID, text)
    max_age_s = before.max_age_s if wanted.max_age_s is None else wanted.max_age_s or None
    if count and max_age_s is not None and not every_s <= max_age_s < math.inf:
        text = f"a maximum age of {max_age_s:g} s would rule out copies that are made every {every_s:g} s"
        raise SwarmError(ErrorCode.INVALID, text, {"hint": "raise --copy-max-age, or set it to 0 for the default"})
    if count == 0 and (wanted.every_s is not None or wanted.max_age_s or wanted.on_loss is OnLoss.COPY):
        text = f"volume {wanted.name} has no copies that this could be for"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "add --copies 1"})
    return CopyRule(count, every_s, on_loss, max_age_s) if count else CopyRule()


def _need_leases(view: StoreView, name: str) -> None:
    """A task may only start elsewhere by itself if the one on the silent node has surely ended."""
    for service in services_using(view, name):
        is_external = name in local_volumes(service.spec) - owned_volumes(service.spec)
        if not (service.spec.at_most_one or is_external or isinstance(service.spec.mode, ReplicatedJob)):
            who = service.spec.name
            text = f"service {who} would run on while its node is cut off, and twice once it starts from the copy"
            hint = f"swarm svc update {who} --at-most-one, which has a cut-off node stop it"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
