"""Implements `swarm volume ...`: where the data of services is. `directories.py` has `promote` and `prune`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

from attrs import frozen

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, stop, typed_choice, typed_duration_s, usage
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import Wait
from swarm.commands.volumes import csi
from swarm.commands.volumes.directories import POLL_S, fetch_directories, format_directories
from swarm.model.ids import NodeId
from swarm.model.specs import Replicated
from swarm.model.volumes.local import MoveFailure, Volume
from swarm.model.volumes.replicas import OnLoss
from swarm.ports.clock import monotonic_seconds, pause
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.volumes import (
    DirectoryView,
    InspectVolume,
    ListVolumes,
    MoveVolume,
    RemoveVolumes,
    SetCopies,
    UpdateVolume,
    VolumeView,
)

RESTART_S = 15.0
"""How long `volume move` waits for services to run again after their data has arrived."""
STUCK_S = 30.0
"""A copy that fails after so long is shown in the list. Its first try may come before the other node has heard of it."""


def list_volumes(context: Context, stale: bool, now: float) -> None:
    views = context.ask(ListVolumes(stale=stale))

    def row(view: VolumeView) -> tuple[str, ...]:
        created = f"{output.age(now, view.volume.created_at)} ago"
        where = ", ".join(filter(None, (*view.homes, view.move and f"moving {view.move}")))
        return (
            view.volume.name,
            f"{where} (blocked)".lstrip() if view.problem else where,
            ", ".join(view.services),
            _copies(view, now),
            created,
        )

    columns = "NAME", "ON", "SERVICES", "COPIES", "CREATED"
    listing.show(context, views, Listing(columns, partial(map, row), _name, KEYS))
    if blocked := [view.volume.name for view in views if view.problem and not context.quiet and not context.json]:
        output.note(f"note: no task can start with a blocked volume; see `swarm volume inspect {' '.join(blocked)}`")


def _copies(view: VolumeView, now: float) -> str:
    """Where copies are, and how old: `w2, 3 min old`."""
    kept = [f"{copy.hostname}, {output.age(now, copy.at)} old" for copy in view.volume.copies.kept]
    round = view.volume.copies.round
    if kept and round is not None and round.error and now > round.began_at + STUCK_S:
        kept.append(f"the next one fails: see `swarm volume inspect {view.volume.name}`")
    if not kept and view.volume.copies.rule.count:
        kept = [view.trouble or "the first one is being made"]
    return "; ".join(kept)


def with_copies(context: Context, node: str, now: float) -> list[str]:
    """The volumes whose only data are on a node, with their copies: `volume pgdata (newest copy: w2, 3 minutes old)`."""
    return [
        f"volume {view.volume.name} ({f'newest copy: {_copies(view, now)}' if view.volume.copies.kept else 'no copy'})"
        for view in context.ask(ListVolumes())
        if [home.node_id for home in view.volume.homes] == [node]
    ]


def _name(view: VolumeView) -> str:
    return view.volume.name


KEYS: dict[str, Callable[[VolumeView], Iterable[str]]] = {
    "name": lambda view: [view.volume.name],
    "node": lambda view: [home.hostname for home in view.volume.homes],
    "service": lambda view: view.services,
}


def inspect(context: Context, names: Sequence[str], now: float) -> None:
    views = [context.ask(InspectVolume(name)) for name in names]
    found = [(view, None if context.quiet else fetch_directories(context, view)) for view in views]
    documents = [output.to_json(view) | {"directories": output.to_json(directories)} for view, directories in found]
    context.show(documents, map(_name, views), lambda: _print_volumes(found, now))


def _print_volumes(found: Iterable[tuple[VolumeView, Sequence[DirectoryView] | None]], now: float) -> None:
    for number, (view, directories) in enumerate(found):
        if number:
            output.print_lines([""])
        output.print_fields(_fields(view, now))
        if directories:
            output.print_lines(["Directories:", *(f"  {line}" for line in format_directories(directories))])


def _fields(view: VolumeView, now: float) -> Iterable[tuple[str, str]]:
    yield "Name", view.volume.name
    for home in view.homes:
        yield "On", home
    yield "Problem", view.problem
    yield "Remedy", view.remedy
    yield "Moving", view.move
    if failure := view.volume.move_failure:
        repeated = f" ({failure.count} attempts in a row)" if failure.count > 1 else ""
        yield "Aborted move", f"{output.age(now, failure.at)} ago{repeated}: {failure.error}"
    if view.made is not None:
        yield from csi.fields(view.made)
    for service in view.services:
        yield "Service", service
    rule = view.volume.copies.rule
    if rule.count:
        then = "the service waits" if rule.on_loss is OnLoss.WAIT else "the service starts from the newest copy"
        yield "Copies", f"{rule.count}, every {_span(rule.every_s)}; when its node is lost, {then}"
        default = " (default)" if rule.max_age_s is None else ""
        yield "Max age", f"{_span(rule.effective_max_age_s)}{default}; --on-loss copy uses no older copy"
    for copy in view.volume.copies.kept:
        pause = f", for which the service was paused for {_span(copy.paused_s)}" if copy.paused_s else ""
        yield "Copy", f"on {copy.hostname}, {output.age(now, copy.at)} old{pause}"
    yield "No copy", view.trouble
    if failed := view.volume.copies.failure:
        yield "Failed copy", f"{output.age(now, failed.at)} ago: {failed.error}"
    if recovery := view.volume.copies.recovery:
        yield "Lost", f"a copy takes its place{f': {recovery.error}' if recovery.error else ''}"
    for lost in view.volume.copies.lost:
        text = f"volume {lost.name}" if lost.is_set_aside else lost.error or f"volume {lost.name}, once it comes back"
        yield "Earlier data", f"on {lost.hostname or lost.node_id}: {text}"
    yield "Created", output.time(view.volume.created_at)


@frozen
class Wishes:
    """The options of `volume create` and `volume update`."""

    homes: Sequence[str] = ()
    copies: int | None = None
    copy_every: str | None = None
    on_loss: str | None = None
    copy_max_age: str | None = None


def update(context: Context, name: str, wishes: Wishes, *, may_create: bool = False) -> None:
    """Say where a volume's data are, and how it is copied."""
    every_s = None if wishes.copy_every is None else typed_duration_s("--copy-every", wishes.copy_every)
    copies = (
        wishes.copies,
        every_s,
        None if wishes.on_loss is None else typed_choice("--on-loss", OnLoss, wishes.on_loss),
    )
    max_age_s = None if wishes.copy_max_age is None else typed_duration_s("--copy-max-age", wishes.copy_max_age)
    changes_rule = copies != (None, None, None) or max_age_s is not None
    if not wishes.homes and not changes_rule and not may_create:
        usage("nothing to change: --home, --copies, --copy-every, --copy-max-age and --on-loss change something")
    if wishes.homes:
        view = context.ask(UpdateVolume(name, tuple(wishes.homes)))
    if not wishes.homes or changes_rule:
        view = context.ask(SetCopies(name, *copies, may_create=may_create, max_age_s=max_age_s))
    if max_age_s and view.volume.copies.rule.max_age_s is None:
        stop("the leader runs an earlier release and has ignored --copy-max-age", hint="upgrade every manager first")
    where = f"is on {', '.join(view.homes)}" if view.homes else "will be where its first task runs"
    rule = view.volume.copies.rule
    copied = f", and copied to {rule.count} other node{'s' * (rule.count > 1)} every {_span(rule.every_s)}"
    context.show(view, [name], lambda: output.print_lines([f"{name} {where}{copied if rule.count else ''}"]))


def _span(seconds: float) -> str:
    """`5 min`, or `0.3 s`."""
    return f"{seconds / 60:g} min" if seconds >= 60 and seconds % 60 == 0 else f"{seconds:g} s"


def move(context: Context, name: str, node: str, wait: Wait) -> None:
    """Move a volume with its data, and wait until its services run there. Fail if the move ends anywhere else."""
    view = context.ask(MoveVolume(name, node))
    target = _find_target(view.volume)
    if target is not None and not wait.detach:
        wait, running = wait.begun(), _count_running(context, view.services)
        view = _wait_for_move(context, view, node, target, wait)
        _wait_for_restart(context, running, wait)
    context.show(view, [name], lambda: output.print_lines([f"{name} is on {', '.join(view.homes)}"]))


def _find_target(volume: Volume) -> NodeId | None:
    """Return the node that the volume is on its way to. If its node has left the cluster, a move starts from a replica."""
    if volume.move is not None:
        return volume.move.target
    if volume.copies.recovery is not None:
        return volume.copies.recovery.node_id
    return next((home.node_id for home in volume.homes if home.promotion is not None), None)


def _wait_for_move(context: Context, view: VolumeView, node: str, target: NodeId, wait: Wait) -> VolumeView:
    name, earlier_failure, shown = view.volume.name, view.volume.move_failure, ""
    hint = f"swarm volume inspect {name} shows it"
    # A drain may begin the next attempt between two polls, so a new failure ends the wait even if a move is under way.
    while _find_target(view.volume) == target and view.volume.move_failure in (None, earlier_failure):
        step = view.move or f"to {node}: {_describe_switch(view.volume)}"
        if step != shown and not context.quiet:
            output.note(f"{name} moves {step}")
            shown = step
        if wait.left_s() == 0:
            stop(f"{name} still moves {step}", ExitCode.NOT_CONVERGED, hint)
        pause(POLL_S)
        view = context.ask(InspectVolume(name))
    if target not in view.volume.nodes:
        reason = _explain_failed_move(view, earlier_failure)
        stop(f"the move of {name} to {node} {reason}", hint=f"{name} is on {', '.join(view.homes)}")
    return view


def _count_running(context: Context, services: Collection[str]) -> dict[str, int]:
    """Return the number of running tasks of each of these services, except jobs."""
    views = context.ask(ListServices()) if services else ()
    specs = [(one.service.spec, one.running) for one in views]
    return {
        spec.name: running for spec, running in specs if spec.name in services and isinstance(spec.mode, Replicated)
    }


def _wait_for_restart(context: Context, before: Mapping[str, int], wait: Wait) -> None:
    """Wait briefly for the services that ran before the move. The move has succeeded even if they are slow to start."""
    until_s = monotonic_seconds() + RESTART_S
    while starting := [name for name, count in _count_running(context, before).items() if count < before[name]]:
        if wait.left_s() == 0 or monotonic_seconds() >= until_s:
            output.note(f"{', '.join(starting)} is still starting; swarm svc why {starting[0]} shows how far it is")
            return
        pause(POLL_S)


def _explain_failed_move(view: VolumeView, earlier_failure: MoveFailure | None) -> str:
    failure = view.volume.move_failure
    if failure is not None and failure != earlier_failure:
        return f"was aborted: {failure.error}"
    if view.move:
        return f"was replaced by a move {view.move}"
    return "ended before the data arrived: it was canceled, or one of the two nodes was lost"


def _describe_switch(volume: Volume) -> str:
    if (recovery := volume.copies.recovery) is not None:
        return ", ".join(filter(None, ("starting from its copy", recovery.error)))
    errors = [home.promotion.error for home in volume.homes if home.promotion is not None]
    return ", ".join(filter(None, ("marking the new primary", *errors)))


def remove(context: Context, names: Sequence[str], force: bool = False) -> None:
    """Forget volumes: all that are named, or none."""
    views = context.ask(RemoveVolumes(tuple(names), force))
    for view in [one for one in views if one.made is None]:
        for home in view.homes:
            output.note(f"the data stays on {home}: docker volume rm {view.volume.name} deletes it there")
    gone = list(map(_name, views))
    context.show(views, gone)
