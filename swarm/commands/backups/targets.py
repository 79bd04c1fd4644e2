"""Implements the `swarm backup-target` commands."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

from attrs import astuple, evolve

from swarm.classes import frozen
from swarm.commands.backups import passwords
from swarm.commands.backups.connection import (
    PASSWORD_HINT,
    ConnectionOptions,
    read_connection,
    read_environment,
    read_password,
    read_password_flag,
    read_text_file,
)
from swarm.commands.backups.settings import format_schedule, parse_keep_flag, parse_schedule_flag
from swarm.commands.backups.waiting import wait_for_operations
from swarm.commands.common import listing, output
from swarm.commands.common.confirmation import confirm, is_interactive
from swarm.commands.common.context import (
    DAEMON_REQUEST_TIMEOUT_S,
    Context,
    exit_with_usage_error,
    report_usage_errors,
)
from swarm.commands.common.listing import Listing
from swarm.commands.common.losses import fetch_effects, fetch_preview
from swarm.commands.common.progress import WaitOptions
from swarm.model.backups.connections import TargetKind, get_target_kind, normalize_url
from swarm.model.backups.operations import BackupOperation, OperationKind
from swarm.model.backups.policy import Retention
from swarm.model.backups.repositories import BackupRepository, OperationFailure
from swarm.model.rules.backup_policies import format_retention
from swarm.model.text.quantities import format_size, pluralize
from swarm.wire.messages.backups import (
    TARGET_TEST_TIMEOUT_S,
    AddBackupTarget,
    BackupTargetView,
    ListBackupTargets,
    RemoveBackupTarget,
    RepositoryView,
    StartTargetOperations,
    UpdateBackupTarget,
)
from swarm.wire.messages.losses import (
    PreviewClusterRetention,
)
from swarm.wire.messages.volumes import ListVolumes

_REPLY_TIMEOUT_S = TARGET_TEST_TIMEOUT_S + DAEMON_REQUEST_TIMEOUT_S
_OPERATION_NOUNS = {
    OperationKind.BACK_UP_CLUSTER: "backup",
    OperationKind.CHECK: "check",
    OperationKind.PRUNE: "prune",
    OperationKind.SYNC: "scan",
}


@frozen
class TargetOptions:
    """The schedule and retention options of `backup-target add` and `update`."""

    cluster_schedule: str | None = None
    cluster_keep: str | None = None
    check_schedule: str | None = None

    def parse(self) -> tuple[str | None, Retention | None, str | None]:
        """Return the parsed values in the order of the fields. Exit with a usage error if one is invalid."""
        return (
            parse_schedule_flag("--cluster-schedule", self.cluster_schedule),
            parse_keep_flag("--cluster-keep", self.cluster_keep),
            parse_schedule_flag("--check-schedule", self.check_schedule),
        )


@frozen
class PasswordOptions:
    """The values of `--password`, `--new-password` and `--generate-password` for `backup-target update`."""

    password: str | None = None
    new_password: str | None = None
    should_generate: bool = False


NO_PASSWORDS = PasswordOptions()


def add_target(
    context: Context,
    name: str,
    url: str,
    files: ConnectionOptions,
    password_flag: str | None,
    options: TargetOptions,
    *,
    is_read_only: bool,
) -> None:
    """Test and add a target. Unless a password is given, generate one and print it."""
    _refuse_shared_input(*astuple(files), password_flag)
    connection, password = read_connection(url, files), read_password(password_flag)
    if password is None and is_read_only:
        exit_with_usage_error(f"--read-only needs the password of the existing backups: {PASSWORD_HINT}")
    request = AddBackupTarget(name, connection, password or "", *options.parse(), is_read_only)
    _note(context, f"testing {connection.url} from the leader")
    if password is None:
        # The password is shown before the repository is created, so no interruption can leave a repository that nobody
        # can open. The dry run comes first, so that a mistake in the request does not produce a useless password.
        context.ask(evolve(request, plan_only=True), _REPLY_TIMEOUT_S)
        request = evolve(request, password=passwords.generate_password())
        passwords.show_password(context, name, connection.url, request.password, "the target was not added")
    view = _send_change(context, request)
    if password is not None:
        context.show({"name": name, "url": view.url, "password": None}, [name], lambda: None)
    _note(context, f"added backup target {name}{' as read-only' * is_read_only}")
    if get_target_kind(connection.url) is TargetKind.DIRECTORY:
        _note(
            context, f"note: in a cluster with several nodes, {view.url} must be the same shared mount on all of them"
        )


def update_target(
    context: Context,
    name: str,
    url: str | None,
    files: ConnectionOptions,
    options: TargetOptions,
    *,
    is_read_only: bool | None,
    force: bool,
    is_confirmed: bool = False,
    secrets: PasswordOptions = NO_PASSWORDS,
) -> None:
    """Change a target's address, credentials, password or settings."""
    _refuse_shared_input(*astuple(files), secrets.password, secrets.new_password)
    if secrets.should_generate and secrets.new_password is not None:
        exit_with_usage_error("use either --new-password or --generate-password")
    changes_connection = url is not None or files != ConnectionOptions() or secrets != NO_PASSWORDS
    if not changes_connection and options == TargetOptions() and is_read_only is None:
        exit_with_usage_error("nothing to change: see `swarm backup-target update --help`")
    if force and url is None and is_read_only is not False:
        exit_with_usage_error("--force applies only to --read-write and --url")
    with report_usage_errors("--url"):
        url = None if url is None else normalize_url(url)
    request = UpdateBackupTarget(
        name,
        url,
        read_environment(files.env_file),
        read_text_file("--ssh-key", files.ssh_key),
        read_text_file("--known-hosts", files.known_hosts),
        read_text_file("--cacert", files.cacert),
        *options.parse(),
        is_read_only,
        force,
        password=read_password_flag("--password", secrets.password),
        new_password=read_password_flag("--new-password", secrets.new_password),
    )
    if request.cluster_keep is not None:
        preview = PreviewClusterRetention(name, request.cluster_keep)
        confirm(fetch_effects(context, preview), "Delete these backups?", is_confirmed=is_confirmed)
    if is_read_only is False and not force and is_interactive():
        effects = [
            f"{name} has been read-only since a recovery; if the original cluster still runs, both will write to it"
            for target in fetch_preview(context, ListBackupTargets((name,))) or ()
            if target.is_rehearsal
        ]
        confirm(effects, "Is the original cluster gone for good?", is_confirmed=is_confirmed)
    if changes_connection or is_read_only is False:
        _note(context, "testing the target from the leader")
    if secrets.should_generate or request.new_password is not None:
        _change_password(context, request)
    else:
        context.show(_send_change(context, request), [name])


def _change_password(context: Context, request: UpdateBackupTarget) -> None:
    """Send an update with a new password, which is generated if there is none, and wait for all repositories."""
    is_generated = request.new_password is None
    if is_generated:
        # As in `add_target`, the password is shown before anything depends on it, but after a dry run.
        password = passwords.generate_password()
        request = evolve(request, new_password=password)
        url = context.ask(evolve(request, plan_only=True), _REPLY_TIMEOUT_S).url
        passwords.show_password(context, request.name, url, password, "it was not changed")
    _note(context, "Keep the old password too, until this command has succeeded.")
    _send_change(context, request)
    view = passwords.finish_password_change(context, request.name)
    for line in passwords.describe_finished_change(view):
        _note(context, line)
    if not is_generated:
        context.show(view, [request.name])


def _send_change(context: Context, request: AddBackupTarget | UpdateBackupTarget) -> BackupTargetView:
    view: BackupTargetView = context.ask(request, _REPLY_TIMEOUT_S)
    for warning in view.warnings:
        output.note(f"warning: {warning}")
    return view


def _refuse_shared_input(*sources: str | None) -> None:
    if sources.count("-") > 1:
        exit_with_usage_error("only one option can read from standard input")


def _note(context: Context, text: str) -> None:
    if not context.quiet:
        output.note(text)


def remove_target(context: Context, name: str, *, is_confirmed: bool = False) -> None:
    """Remove a target from the cluster. The backups in its storage are not deleted."""
    effects = [
        f"removing {name} deletes its stored password; without your own copy, nobody can read the "
        f"{pluralize(count, 'backup')} in {target.url}"
        for target in fetch_preview(context, ListBackupTargets((name,))) or ()
        if not target.volumes and (count := sum(it.backup_count for it in target.repositories))
    ]
    confirm(effects, f"Remove {name}?", is_confirmed=is_confirmed)
    view = context.ask(RemoveBackupTarget(name))
    _note(context, f"the backups stay in {view.url}; reading them, or adding the target again, needs its password")
    context.show(view, [name])


def run_operations(context: Context, name: str, kind: OperationKind, volumes: Sequence[str], wait: WaitOptions) -> None:
    """Back up the cluster's state to a target, or check, prune or scan its repositories, and wait for the result."""
    operations = context.ask(StartTargetOperations(name, kind, tuple(volumes)))
    noun, hint = _OPERATION_NOUNS[kind], f"run `swarm backup-target inspect {name}` to see the result"
    if wait.detach:
        context.show(operations, [it.id for it in operations], lambda: output.note(f"the {noun} is queued; {hint}"))
        return
    finished = wait_for_operations(context, operations, lambda it: f"{noun} of {it.repository}", wait, hint)
    context.show(finished, [it.id for it in finished], lambda: _print_results(context, name, finished))


def _print_results(context: Context, name: str, operations: Iterable[BackupOperation]) -> None:
    (target,) = context.ask(ListBackupTargets((name,)))
    counts = {it.repository.id: it.backup_count for it in target.repositories}
    for operation in operations:
        count = pluralize(counts.get(operation.repository, 0), "backup")
        if operation.kind is OperationKind.BACK_UP_CLUSTER:
            line = f"backup {operation.snapshot} of the cluster is in {name}"
        elif operation.kind is OperationKind.CHECK:
            line = f"{operation.repository}: {count}, no errors found"
        elif operation.kind is OperationKind.PRUNE:
            line = f"{operation.repository}: {count}, unused data deleted"
        else:
            line = f"{operation.repository}: {count}"
        output.print_lines([line])


def list_targets(context: Context, now: float) -> None:
    """Print all targets."""

    views = context.ask(ListBackupTargets())
    # Only admins see a target's details, but every user sees the state of the volumes' backups.
    volumes = context.ask(ListVolumes()) if views else ()

    def list_volumes(view: BackupTargetView) -> Sequence[str]:
        policies = ((it.volume.name, it.volume.backup) for it in volumes)
        return view.volumes or [name for name, policy in policies if policy is not None and policy.target == view.name]

    def build_row(view: BackupTargetView) -> tuple[str, ...]:
        statuses = [status for it in volumes for status in it.backups if status.target == view.name]
        latest = [*(it.latest for it in view.repositories), *(it.latest for it in statuses)]
        failures = [failure for it in view.repositories for _, failure in _list_failures(it.repository)]
        problems = filter(None, [view.other_writer, *(text for status in statuses for text in status.problems)])
        return (
            view.name,
            view.url or "(admins only)",
            "read-only" if view.is_read_only else "read-write",
            str(len(list_volumes(view))),
            _format_ago(now, max([it.at for it in latest if it is not None], default=0.0)),
            max(failures, key=lambda failure: failure.at).error if failures else next(problems, ""),
        )

    columns = "NAME", "URL", "MODE", "VOLUMES", "LAST BACKUP", "ERROR"
    keys = {"name": lambda view: [view.name], "volume": list_volumes}
    listing.show_list(context, views, Listing(columns, partial(map, build_row), lambda view: view.name, keys))


def inspect_targets(context: Context, names: Sequence[str], now: float) -> None:
    """Print the settings and repositories of targets."""
    views = context.ask(ListBackupTargets(tuple(names)))
    sections = (_build_fields(view, now) for view in views)
    context.show(views, [view.name for view in views], lambda: output.print_sections(sections))


def _build_fields(view: BackupTargetView, now: float) -> Iterator[tuple[str, str]]:
    yield "Name", view.name
    yield "URL", view.url
    yield "Mode", "read-only" if view.is_read_only else "read-write"
    if not view.url:
        return  # only admins see the other fields
    yield "Other writer", view.other_writer
    yield "Variables", ", ".join(view.variables)
    if not view.is_read_only:
        yield (
            "Cluster backups",
            f"{format_schedule(view.cluster_schedule)}, keeping {format_retention(view.cluster_keep)}",
        )
        yield "Checks", format_schedule(view.check_schedule)
    if view.old_password_paths:
        yield "Password", f"being changed; an old one may still open {', '.join(view.old_password_paths)}"
    yield "Volumes", ", ".join(view.volumes)
    for entry in view.repositories:
        yield "Repository", _describe_repository(entry, now)
        for label, count, flag in (
            ("Damaged", entry.damaged_count, "damaged"),
            ("Other data", entry.other_data_count, "other-data"),
        ):
            if count:
                yield (
                    f"  {label}",
                    f"{pluralize(count, 'backup')}, kept until `swarm backup-target forget {view.name} --{flag}`",
                )
        for label, failure in _list_failures(entry.repository):
            repeated = f" ({failure.count} times in a row)" if failure.count > 1 else ""
            yield f"  Failed {label}", f"{_format_ago(now, failure.at)}{repeated}: {failure.error}"
    yield "Created", output.format_time(view.created_at)


def _describe_repository(view: RepositoryView, now: float) -> str:
    repository = view.repository
    volumes = f" ({', '.join(repository.volumes)})" if repository.volumes else ""
    if view.latest is None:
        return f"{repository.path}{volumes}: no backups"
    checked = f"checked {_format_ago(now, repository.checked_at)}" if repository.checked_at else "not checked yet"
    return (
        f"{repository.path}{volumes}: {pluralize(view.backup_count, 'backup')}, the latest "
        f"{_format_ago(now, view.latest.at)} ({format_size(view.latest.size_bytes)}); {checked}"
    )


def _list_failures(repository: BackupRepository) -> list[tuple[str, OperationFailure]]:
    cleanup = repository.maintenance_failure
    is_password_change = cleanup is not None and cleanup.kind is OperationKind.CHANGE_PASSWORD
    failures = {
        "backup": repository.backup_failure,
        "check": repository.check_failure,
        "password change" if is_password_change else "cleanup": cleanup,
    }
    return [(label, failure) for label, failure in failures.items() if failure is not None]


def _format_ago(now: float, at: float) -> str:
    return f"{output.format_age(now, at)} ago" if at else ""
