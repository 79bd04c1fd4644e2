"""Implements `swarm volume ...`: where the data of services are."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from attrs import frozen

from swarm.commands import driver_volumes, listing, output
from swarm.commands.context import Context, ExitCode, stop, typed_choice, typed_duration_s, usage
from swarm.commands.listing import Listing
from swarm.commands.progress import Wait
from swarm.model.copies import OnLoss
from swarm.ports.clock import pause
from swarm.wire.messages.volumes import (
    InspectVolume,
    ListVolumes,
    MoveVolume,
    RemoveVolumes,
    SetCopies,
    UpdateVolume,
    VolumeView,
)

POLL_S = 0.5
"""Between two questions how far a move is."""
STUCK_S = 30.0
"""A copy that fails after so long is shown in the list. Its first try may come before the other node has heard of it."""


def list_volumes(context: Context, stale: bool, now: float) -> None:
    views = context.ask(ListVolumes(stale=stale))

    def row(view: VolumeView) -> tuple[str, ...]:
        created = f"{output.age(now, view.volume.created_at)} ago"
        return (
            view.volume.name,
            ", ".join(filter(None, (*view.homes, view.move and f"moving {view.move}"))),
            ", ".join(view.services),
            _copies(view, now),
            created,
        )

    columns = "NAME", "ON", "SERVICES", "COPIES", "CREATED"
    listing.show(context, views, Listing(columns, partial(map, row), _name, KEYS))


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
    fields = partial(_fields, now=now)
    context.show(views, map(_name, views), lambda: output.print_sections(map(fields, views)))


def _fields(view: VolumeView, now: float) -> Iterable[tuple[str, str]]:
    yield "Name", view.volume.name
    for home in view.homes:
        yield "On", home
    yield "Moving", view.move
    if view.made is not None:
        yield from driver_volumes.fields(view.made)
    for service in view.services:
        yield "Service", service
    rule = view.volume.copies.rule
    if rule.count:
        then = "the service waits" if rule.on_loss is OnLoss.WAIT else "the service starts from the newest copy"
        yield "Copies", f"{rule.count}, every {_span(rule.every_s)}; when its node is lost, {then}"
    for copy in view.volume.copies.kept:
        pause = f", for which the service was paused for {_span(copy.paused_s)}" if copy.paused_s else ""
        yield "Copy", f"on {copy.hostname}, {output.age(now, copy.at)} old{pause}"
    yield "No copy", view.trouble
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


def update(context: Context, name: str, wishes: Wishes, *, may_create: bool = False) -> None:
    """Say where a volume's data are, and how it is copied."""
    every_s = None if wishes.copy_every is None else typed_duration_s("--copy-every", wishes.copy_every)
    copies = (
        wishes.copies,
        every_s,
        None if wishes.on_loss is None else typed_choice("--on-loss", OnLoss, wishes.on_loss),
    )
    if not wishes.homes and copies == (None, None, None) and not may_create:
        usage("nothing to change: --home, --copies, --copy-every and --on-loss change something")
    if wishes.homes:
        view = context.ask(UpdateVolume(name, tuple(wishes.homes)))
    if not wishes.homes or copies != (None, None, None):
        view = context.ask(SetCopies(name, *copies, may_create=may_create))
    where = f"is on {', '.join(view.homes)}" if view.homes else "will be where its first task runs"
    rule = view.volume.copies.rule
    copied = f", and copied to {rule.count} other node{'s' * (rule.count > 1)} every {_span(rule.every_s)}"
    context.show(view, [name], lambda: output.print_lines([f"{name} {where}{copied if rule.count else ''}"]))


def _span(seconds: float) -> str:
    """`5 min`, or `0.3 s`."""
    return f"{seconds / 60:g} min" if seconds >= 60 and seconds % 60 == 0 else f"{seconds:g} s"


def move(context: Context, name: str, node: str, wait: Wait) -> None:
    """Move a volume with its data, and wait until its tasks can start there."""
    wait, said = wait.begun(), ""
    view = context.ask(MoveVolume(name, node))
    while view.move and not wait.detach:
        if view.move != said and not context.quiet:
            output.note(f"{name} moves {view.move}")
            said = view.move
        if wait.left_s() == 0:
            stop(f"{name} still moves {view.move}", ExitCode.NOT_CONVERGED, f"swarm volume inspect {name} shows it")
        pause(POLL_S)
        view = context.ask(InspectVolume(name))
    context.show(view, [name], lambda: output.print_lines([f"{name} is on {', '.join(view.homes)}"]))


def remove(context: Context, names: Sequence[str], force: bool = False) -> None:
    """Forget volumes: all that are named, or none."""
    views = context.ask(RemoveVolumes(tuple(names), force))
    for view in [one for one in views if one.made is None]:
        for home in view.homes:
            output.note(f"the data stay on {home}: docker volume rm {view.volume.name} deletes them there")
    gone = list(map(_name, views))
    context.show(views, gone)
