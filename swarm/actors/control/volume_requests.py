"""Decides what requests about volumes and their copies change and show. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from attrs import evolve

from swarm.actors.control.driver_volumes import driver_volume_view, removal
from swarm.actors.control.in_use import possible_users
from swarm.actors.control.lookup import find_node
from swarm.model.changes import Create, Delete, Group, Kind, Update
from swarm.model.copies import COPIES_MAX, EVERY_S_MIN, CopyRule, OnLoss
from swarm.model.ids import Instant
from swarm.model.mounts import volume_names
from swarm.model.objects import Home, Node, Revision, Volume
from swarm.model.quote import quoted
from swarm.model.rules.containers import volume_name_problem
from swarm.model.states import Availability, NodeState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.volumes.failover import started_from_copy
from swarm.plan.volumes.groups import services_with
from swarm.plan.volumes.migration import begun, is_lost, together
from swarm.plan.volumes.placement import node_of, users_of
from swarm.plan.volumes.replication import trouble
from swarm.plan.volumes.targets import can_move
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.volumes import SetCopies, VolumeView


def volume_views(view: StoreView) -> tuple[VolumeView, ...]:
    of_drivers = [driver_volume_view(view, volume) for volume in view.volumes.of_drivers.all()]
    return (*[volume_view(view, volume) for volume in view.volumes.all()], *of_drivers)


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
    return VolumeView(volume, tuple(homes), tuple(services), move, trouble(view, volume))


def find_volume(view: StoreView, name: str) -> Volume:
    """The volume of this name, or NOT_FOUND."""
    found = view.volumes.named(name)
    if found is None:
        hint = "swarm volume ls lists them; one is known once a task has run with it"
        raise SwarmError(ErrorCode.NOT_FOUND, f"there is no volume {quoted(name)}", {"hint": hint})
    return found


def update_volume(view: StoreView, name: str, nodes: Sequence[str], now: Instant) -> Group:
    """Say where a volume's data are."""
    problem = volume_name_problem(name)
    if problem or not nodes:
        raise SwarmError(ErrorCode.INVALID, problem or f"volume {name} needs a node: --home NODE")
    homes = tuple([Home(id, node_name(view, id)) for id in dict.fromkeys(find_node(view, who).id for who in nodes)])
    elsewhere = {task.node_id: task for task in users_of(view, name)}
    for home in homes:
        elsewhere.pop(home.node_id, None)
    for id, task in elsewhere.items():
        service = view.service(task.service_id)
        who = service.spec.name if service else task.service_id
        hint = f"stop it first, swarm svc scale {who}=0"
        raise SwarmError(
            ErrorCode.PRECONDITION, f"service {who} uses volume {name} on {node_name(view, id)}", {"hint": hint}
        )
    stored = view.volumes.named(name)
    return (Create(Volume(name, homes, now)) if stored is None else Update(evolve(stored, homes=homes, move=None)),)


def move_volume(view: StoreView, name: str, who: str, ticket: str, now: Instant) -> Group:
    """Begin to move a volume, and all that the same tasks use. Moving it to its home ends a move that is under way."""
    volume, target = find_volume(view, name), find_node(view, who)
    moving = together(view, volume)
    if [home.node_id for home in volume.homes] == [target.id]:
        return tuple([Update(evolve(one, move=None)) for one in moving if one.move is not None])
    if volume.move is not None and volume.move.target == target.id:
        return ()
    if group := started_from_copy(view, volume, target, now):
        return group
    for one in moving:
        problem = _why_not(view, one, target)
        if problem:
            raise SwarmError(ErrorCode.PRECONDITION, problem)
    moving = [one for one in moving if one.homes[0].node_id != target.id]
    return tuple([Update(begun(one, target.id, f"{ticket}-{one.name}", now)) for one in moving])


def _why_not(view: StoreView, volume: Volume, target: Node) -> str:
    """What keeps a volume from moving; empty if nothing."""
    if not volume.homes:
        return f"volume {volume.name} has no data yet"
    if len(volume.homes) != 1:
        return f"volume {volume.name} has data of its own on {len(volume.homes)} nodes, which its tasks use already"
    source, name = view.node(volume.homes[0].node_id), volume.homes[0].hostname
    if source is None or is_lost(source):
        return f"volume {volume.name} is on {name}, which {'left the cluster' if source is None else 'is down'}"
    for node in (source, target):
        if is_lost(node) or not can_move(node):
            return f"node {node_name(view, node.id)} cannot move volumes: it is down, older, or has no Docker Engine"
    return ""


def remove_volumes(view: StoreView, names: Iterable[str], force: bool = False) -> tuple[tuple[VolumeView, ...], Group]:
    """Forget volumes that no service uses, and have drivers delete theirs."""
    found = [named_view(view, name) for name in dict.fromkeys(names)]
    used = [one for one in found if one.services]
    if used:
        text = "; ".join(f"volume {one.volume.name} is used by {', '.join(one.services)}" for one in used)
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "remove the services first, or their mounts"})
    made = [view.volumes.of_drivers.named(one.volume.name) for one in found]
    return tuple(found), tuple(
        [
            Delete(Kind.VOLUME, one.volume.id, one.volume.version) if volume is None else removal(volume, force)
            for one, volume in zip(found, made, strict=True)
        ]
    )


def _home(view: StoreView, home: Home) -> str:
    node = node_of(view, home)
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
