"""Implements the `swarm volume` commands, except `promote` and `prune`, which are in `directories.py`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from swarm.classes import frozen
from swarm.commands.backups.settings import format_schedule
from swarm.commands.common import listing, output
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import (
    Context,
    exit_with_error,
    exit_with_usage_error,
    parse_choice_flag,
    parse_duration_flag,
)
from swarm.commands.common.listing import Listing
from swarm.commands.common.losses import fetch_effects, fetch_preview
from swarm.commands.common.progress import Ask, Done, Goal, Pending, Status, WaitOptions, poll, try_wait_for, wait_for
from swarm.commands.volumes import csi
from swarm.commands.volumes.directories import fetch_directories, format_directories
from swarm.model.backups.verification import VerificationHistory, VerificationOutcome
from swarm.model.ids import NodeId
from swarm.model.reports.recovery_sources import describe_recovery_source
from swarm.model.reports.views import BackupStatus
from swarm.model.rules.backup_policies import format_retention
from swarm.model.specs import Replicated
from swarm.model.text.quantities import format_size
from swarm.model.volumes.local import Volume, VolumeMoveFailure
from swarm.model.volumes.replicas import FailoverPolicy
from swarm.wire.messages.control import ListServices
from swarm.wire.messages.losses import PreviewVolumeRetention
from swarm.wire.messages.volumes import (
    DirectoryView,
    InspectVolume,
    ListVolumes,
    MoveVolume,
    RemoveVolumes,
    SetVolumeReplication,
    UpdateVolume,
    VolumeView,
)
from swarm.wire.messages.what_if import PreviewNodeLoss

RESTART_TIMEOUT_S = 15.0
"""Seconds that `volume move` waits for services to run again after their data has arrived."""
COPY_ERROR_GRACE_S = 30.0
"""Seconds that a replication round must keep failing before the volume list shows the error. The first attempt may fail
only because the other node has not been notified yet.
"""


def list_volumes(context: Context, stale: bool, now: float) -> None:
    views = context.ask(ListVolumes(stale=stale))
    has_backup_column = context.is_template or any(view.backups for view in views)

    def build_row(view: VolumeView) -> tuple[str, ...]:
        created = f"{output.format_age(now, view.volume.created_at)} ago"
        where = ", ".join(filter(None, (*view.homes, view.move and f"moving {view.move}")))
        return (
            view.volume.name,
            f"{where} (blocked)".lstrip() if view.problem else where,
            ", ".join(view.services),
            _format_replicas(view, now),
            created,
            *([format_backup_column(view, now)] if has_backup_column else []),
        )

    columns = "NAME", "ON", "SERVICES", "COPIES", "CREATED", *(["BACKUP"] if has_backup_column else [])
    listing.show_list(context, views, Listing(columns, partial(map, build_row), _get_volume_name, FILTER_KEYS))
    if blocked := [view.volume.name for view in views if view.problem and not context.quiet and not context.json]:
        output.note(
            f"note: tasks that mount a blocked volume cannot start; see `swarm volume inspect {' '.join(blocked)}`"
        )
    if not context.quiet and not context.json:
        for text in dict.fromkeys(status.problems[0] for view in views for status in view.backups if status.problems):
            output.note(f"note: {text}")


def _format_replicas(view: VolumeView, now: float) -> str:
    """Format the nodes and ages of a volume's replicas, as in `w2, 3 min old`."""
    parts = [f"{copy.hostname}, {output.format_age(now, copy.at)} old" for copy in view.volume.copies.kept]
    round = view.volume.copies.round
    if parts and round is not None and round.error and now > round.began_at + COPY_ERROR_GRACE_S:
        parts.append(f"the next copy is failing: see `swarm volume inspect {view.volume.name}`")
    if not parts and view.volume.copies.rule.count:
        parts = [view.trouble or "the first copy is in progress"]
    return "; ".join(parts)


def describe_node_volumes(context: Context, node: str, now: float, *, trusts_members: bool = True) -> list[str]:
    """Describe each volume whose data only `node` has, as in `volume pgdata (copy on w2, 3 minutes old)`."""
    sources = {it.source.volume: it.source for it in fetch_preview(context, PreviewNodeLoss(node)) or ()}

    def describe(view: VolumeView) -> str:
        source = sources.get(view.volume.name)
        if source is None or view.is_redundant:  # the leader is older, or the other members are not trusted
            return f"({f'newest copy: {_format_replicas(view, now)}' if view.volume.copies.kept else 'no copy'})"
        restore = f"; `swarm volume restore {source.volume}` restores it" if source.is_restorable else ""
        return f"({describe_recovery_source(source, now)}{restore})"

    return [
        f"volume {view.volume.name} {describe(view)}"
        for view in context.ask(ListVolumes())
        if [primary.node_id for primary in view.volume.homes] == [node] and not (trusts_members and view.is_redundant)
    ]


def _get_volume_name(view: VolumeView) -> str:
    return view.volume.name


FILTER_KEYS: dict[str, Callable[[VolumeView], Iterable[str]]] = {
    "name": lambda view: [view.volume.name],
    "node": lambda view: [primary.hostname for primary in view.volume.homes],
    "service": lambda view: view.services,
}


def inspect(context: Context, names: Sequence[str], now: float) -> None:
    views = [context.ask(InspectVolume(name)) for name in names]
    volumes = [(view, None if context.quiet else fetch_directories(context, view)) for view in views]
    documents = [output.to_json(view) | {"directories": output.to_json(directories)} for view, directories in volumes]
    context.show(documents, map(_get_volume_name, views), lambda: _print_volumes(volumes, now))


def _print_volumes(volumes: Iterable[tuple[VolumeView, Sequence[DirectoryView] | None]], now: float) -> None:
    for number, (view, directories) in enumerate(volumes):
        if number:
            output.print_lines([""])
        output.print_fields(_build_fields(view, now))
        if directories:
            output.print_lines(["Directories:", *(f"  {line}" for line in format_directories(directories))])


def _build_fields(view: VolumeView, now: float) -> Iterable[tuple[str, str]]:
    yield "Name", view.volume.name
    for primary in view.homes:
        yield "On", primary
    yield "Problem", view.problem
    yield "Fallback", view.fallback
    yield "Remedy", view.remedy
    yield "Moving", view.move
    if failure := view.volume.move_failure:
        repeated = f" ({failure.count} attempts in a row)" if failure.count > 1 else ""
        yield "Aborted move", f"{output.format_age(now, failure.at)} ago{repeated}: {failure.error}"
    if view.made is not None:
        yield from csi.build_fields(view.made)
    for service in view.services:
        yield "Service", service
    rule = view.volume.copies.rule
    if rule.count:
        failover_action = (
            "the service waits" if rule.on_loss is FailoverPolicy.WAIT else "the service starts from the newest copy"
        )
        yield (
            "Copies",
            f"{rule.count}, every {_format_duration(rule.every_s)}; if the primary node is lost, {failover_action}",
        )
        default = " (default)" if rule.max_age_s is None else ""
        yield (
            "Max age",
            f"{_format_duration(rule.effective_max_age_s)}{default}; --on-loss copy never uses a copy older than this",
        )
    for copy in view.volume.copies.kept:
        pause = (
            f"; the service was paused for {_format_duration(copy.paused_s)} to take this copy" if copy.paused_s else ""
        )
        yield "Copy", f"on {copy.hostname}, {output.format_age(now, copy.at)} old{pause}"
    yield "No copy", view.trouble
    if failed := view.volume.copies.failure:
        yield "Failed copy", f"{output.format_age(now, failed.at)} ago: {failed.error}"
    if recovery := view.volume.copies.recovery:
        yield (
            "Lost",
            f"a copy is being promoted to replace the lost primary{f': {recovery.error}' if recovery.error else ''}",
        )
    for lost in view.volume.copies.lost:
        text = (
            f"volume {lost.name}"
            if lost.is_set_aside
            else lost.error or f"volume {lost.name}, once the node comes back"
        )
        yield "Earlier data", f"on {lost.hostname or lost.node_id}: {text}"
    yield from build_backup_fields(view, now)
    yield "Created", output.format_time(view.volume.created_at)


@frozen
class VolumeOptions:
    """The options of `volume create` and `volume update`."""

    homes: Sequence[str] = ()
    copies: int | None = None
    copy_every: str | None = None
    on_loss: str | None = None
    copy_max_age: str | None = None
    backup: str | None = None
    backup_schedule: str | None = None
    keep: str | None = None
    no_backup: bool = False
    verify_schedule: str | None = None


def update(
    context: Context, name: str, options: VolumeOptions, *, may_create: bool = False, is_confirmed: bool = False
) -> None:
    """Set a volume's primary nodes, its replication rule and its backup policy."""
    from swarm.commands.backups import volumes as backups  # `volume ls` does not need it

    backup_options = backups.BackupOptions(
        options.backup, options.backup_schedule, options.keep, options.no_backup, options.verify_schedule
    )
    policy_request = backups.build_policy_request(name, backup_options, may_create=may_create or bool(options.homes))
    every_s = None if options.copy_every is None else parse_duration_flag("--copy-every", options.copy_every)
    copies = (
        options.copies,
        every_s,
        None if options.on_loss is None else parse_choice_flag("--on-loss", FailoverPolicy, options.on_loss),
    )
    max_age_s = None if options.copy_max_age is None else parse_duration_flag("--copy-max-age", options.copy_max_age)
    changes_rule = copies != (None, None, None) or max_age_s is not None
    if not options.homes and not changes_rule and not may_create and policy_request is None:
        exit_with_usage_error(
            "nothing to change: specify --home, --copies, --copy-every, --copy-max-age, --on-loss or --backup"
        )
    if policy_request is not None and policy_request.keep is not None:
        preview = PreviewVolumeRetention(name, policy_request.target, policy_request.keep)
        confirm(fetch_effects(context, preview), "Delete these backups?", is_confirmed=is_confirmed)
    # Set the policy first, so that the likeliest error, an unknown target, occurs before anything has changed.
    if policy_request is not None:
        view = context.ask(policy_request)
    if options.homes:
        view = context.ask(UpdateVolume(name, tuple(options.homes)))
        # A marked directory is already in use, even if its first writes have not been reported yet.
        mounted = [it for it in view.volume.directories if it.is_mounted_path]
        holders = {it.node_id for it in mounted if not it.is_empty or it.marker.generation is not None}
        # Choosing the node of a new volume, or `volume create`, asks for an empty one.
        is_replaced = any(it.generation is not None and it.generation.number > 1 for it in view.volume.homes)
        if not may_create and (holders or is_replaced):
            output.warn(
                f"no data of volume {name} was found on {primary.hostname}, so tasks there may start with an empty volume"
                for primary in view.volume.homes
                if primary.generation is not None and primary.node_id not in holders
            )
    if changes_rule or (not options.homes and policy_request is None):
        view = context.ask(SetVolumeReplication(name, *copies, may_create=may_create, max_age_s=max_age_s))
    if max_age_s and view.volume.copies.rule.max_age_s is None:
        exit_with_error(
            "the leader runs an earlier release and has ignored --copy-max-age", hint="upgrade every manager first"
        )
    where = f"is on {', '.join(view.homes)}" if view.homes else "will be created where its first task runs"
    rule = view.volume.copies.rule
    copied = f", and copied to {rule.count} other node{'s' * (rule.count > 1)} every {_format_duration(rule.every_s)}"
    lines = [f"{name} {where}{copied if rule.count else ''}"]
    if policy_request is not None:
        lines.append(backups.describe_policy(name, view.volume.backup))
    context.show(view, [name], lambda: output.print_lines(lines))


def _format_duration(seconds: float) -> str:
    """Format a duration, as in `5 min` or `0.3 s`."""
    return f"{seconds / 60:g} min" if seconds >= 60 and seconds % 60 == 0 else f"{seconds:g} s"


def move(context: Context, name: str, node: str, wait: WaitOptions) -> None:
    """Move a volume and its data to `node`, and wait until the volume's services are running there. Fail if the volume
    ends up on any other node.
    """
    running = {} if wait.detach else _count_running_tasks(context.ask)
    view = context.ask(MoveVolume(name, node))
    target = _find_move_target(view.volume)
    if target is not None and not wait.detach:
        wait, running = wait.start_timer(), {it: running[it] for it in view.services if it in running}
        view = _wait_for_move(context, view, node, target, wait)
        if running:
            _wait_for_restart(context, running, wait)
    context.show(view, [name], lambda: output.print_lines([f"{name} is on {', '.join(view.homes)}"]))


def _find_move_target(volume: Volume) -> NodeId | None:
    """Return the node that the volume is moving to, or None if it is not moving. Recovery from a replica also counts as
    a move; it is used when the primary node has left the cluster.
    """
    if volume.move is not None:
        return volume.move.target
    if volume.copies.recovery is not None:
        return volume.copies.recovery.node_id
    return next((primary.node_id for primary in volume.homes if primary.promotion is not None), None)


def _wait_for_move(context: Context, view: VolumeView, node: str, target: NodeId, wait: WaitOptions) -> VolumeView:
    name, earlier_failure = view.volume.name, view.volume.move_failure

    def describe(view: VolumeView) -> Status:
        # A drain may start the next attempt between two polls, so a new failure stops the wait even if a move is in progress.
        if _find_move_target(view.volume) != target or view.volume.move_failure not in (None, earlier_failure):
            return Done()
        step = view.move or f"to {node}: {_describe_primary_switch(view.volume)}"
        return Pending(f"{name} is moving {step}")

    goal = Goal(f"the move of {name}", f"run `swarm volume inspect {name}` to see the progress")
    view = wait_for(poll(context, lambda ask: ask(InspectVolume(name))), describe, wait, goal)
    if target not in view.volume.nodes:
        reason = _explain_failed_move(view, earlier_failure)
        exit_with_error(f"the move of {name} to {node} {reason}", hint=f"{name} is on {', '.join(view.homes)}")
    return view


def _count_running_tasks(ask: Ask) -> dict[str, int]:
    """Return the number of running tasks of each replicated service."""
    views = ask(ListServices())
    return {view.service.spec.name: view.running for view in views if isinstance(view.service.spec.mode, Replicated)}


def _wait_for_restart(context: Context, previous_counts: Mapping[str, int], wait: WaitOptions) -> None:
    """Wait briefly for the services that were running before a volume move to restart. The move counts as successful
    even if they are slow to start.
    """

    def list_starting(ask: Ask) -> list[str]:
        return [name for name, count in _count_running_tasks(ask).items() if count < previous_counts.get(name, 0)]

    remaining_s = wait.get_remaining_s()
    limit_s = RESTART_TIMEOUT_S if remaining_s is None else min(remaining_s, RESTART_TIMEOUT_S)
    goal = Goal(f"the restart of {', '.join(previous_counts)}", "run `swarm svc ls` to see the progress")
    brief = WaitOptions(timeout_s=limit_s, quiet=wait.quiet)
    result = try_wait_for(poll(context, list_starting), lambda names: Pending() if names else Done(), brief, goal)
    if starting := result.state:
        output.note(f"{', '.join(starting)} is still starting; run `swarm svc why {starting[0]}` to see the progress")


def _explain_failed_move(view: VolumeView, earlier_failure: VolumeMoveFailure | None) -> str:
    failure = view.volume.move_failure
    if failure is not None and failure != earlier_failure:
        return f"was aborted: {failure.error}"
    if view.move:
        return f"was superseded by another move {view.move}"
    return "ended before the data arrived: it was canceled, or one of the two nodes was lost"


def _describe_primary_switch(volume: Volume) -> str:
    if (recovery := volume.copies.recovery) is not None:
        return ", ".join(filter(None, ("starting from its copy", recovery.error)))
    errors = [primary.promotion.error for primary in volume.homes if primary.promotion is not None]
    return ", ".join(filter(None, ("marking the new primary", *errors)))


def remove(context: Context, names: Sequence[str], force: bool = False, *, is_confirmed: bool = False) -> None:
    """Remove the given volumes from the cluster atomically: either all of them or none."""
    named = [] if force else [view for view in context.ask(ListVolumes()) if view.volume.name in names]
    if not any(view.services for view in named):  # otherwise the leader refuses the removal
        effects = [text for view in named if view.made is not None for text in csi.describe_removal(view.made)]
        confirm(effects, "Delete permanently?", is_confirmed=is_confirmed)
    views = context.ask(RemoveVolumes(tuple(names), force))
    for view in [view for view in views if view.made is None]:
        for primary in view.homes:
            output.note(
                f"the data stays on {primary}: to delete it, run `docker volume rm {view.volume.name}` on that node"
            )
        if view.volume.backup is not None:
            output.note(
                f"its backups stay in {view.volume.backup.target}: see `swarm volume backups {view.volume.name}`"
            )
    removed_names = list(map(_get_volume_name, views))
    context.show(views, removed_names)


def format_backup_column(view: VolumeView, now: float) -> str:
    """Format the targets and ages of a volume's newest backups, as in `offsite, 3 hours old`."""
    parts = []
    for status in view.backups:
        age = "no backup yet" if status.latest is None else f"{output.format_age(now, status.latest.at)} old"
        started = status.verifications.started
        verified = "" if started is None else f", verified {output.format_age(now, started.at)} ago"
        parts.append(f"{status.target}, {age}{verified}{_format_backup_state(status)}")
    return "; ".join(parts)


def _format_backup_state(status: BackupStatus) -> str:
    if status.problem_kinds:
        return f" ({', '.join(status.problem_kinds)})"
    return " (running)" if status.is_running else " (read-only)" if status.is_read_only else ""


def build_backup_fields(view: VolumeView, now: float) -> Iterator[tuple[str, str]]:
    """Yield the labels and values that `volume inspect` shows for each target."""
    for status in view.backups:
        read_only = "; no backups are made, because the target is read-only" if status.is_read_only else ""
        for policy in status.policies:
            schedule, keep = format_schedule(policy.schedule), format_retention(policy.keep)
            yield "Backups", f"to {status.target} {schedule}, keeping {keep}{read_only}"
            yield "Verification", policy.verify and format_schedule(policy.verify)
        yield "Together with", ", ".join(name for name in status.volumes if name != view.volume.name)
        running = "; a backup is running" if status.is_running else ""
        if (backup := status.latest) is None:
            yield "Last backup", f"none{running}"
        else:
            age, size = output.format_age(now, backup.at), format_size(backup.size_bytes)
            yield "Last backup", f"{backup.snapshot}, {age} old, {size}{running}"
        if status.checked_at:
            yield "Last check", f"{output.format_age(now, status.checked_at)} ago"
        yield from _build_verification_fields(status.verifications, now)
        yield from (("Backup problem", text) for text in status.problems)


def _build_verification_fields(history: VerificationHistory, now: float) -> Iterator[tuple[str, str]]:
    if (started := history.started) is not None:
        age = output.format_age(now, started.at)
        yield "Last verified", f"{age} ago: service {started.service} started on backup {started.snapshot}"
    result = history.inconclusive or history.verdict
    if result is None:
        return
    if result.outcome is not VerificationOutcome.STARTED:
        summary = f"{output.format_age(now, result.at)} ago: backup {result.snapshot}, {result.outcome.value}"
        yield "Last verification", "; ".join(filter(None, (summary, result.reason, result.remedy)))
    yield from (("Not proven", text) for text in result.limits)
    yield from (("Last output", line) for line in result.output)
