"""Implements the `swarm stack` commands that list, export and remove stacks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarm.commands.common import listing, output
from swarm.commands.common.backup_coverage import fetch_covered_volumes, fetch_volumes_with_policy, report_ended_backups
from swarm.commands.common.confirmation import confirm
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_error, fail
from swarm.commands.common.listing import Listing
from swarm.commands.common.losses import fetch_effects, fetch_preview
from swarm.commands.common.progress import WaitOptions
from swarm.commands.compose.export import build_compose_file, dump_compose_yaml, list_omitted_settings
from swarm.commands.compose.path_export import add_path_aliases, restore_shipped_paths
from swarm.commands.compose.project_paths import PATHS_KEY, PathKind, get_mounts
from swarm.commands.compose.source.files import load_compose_files as read_files
from swarm.commands.compose.source.paths import resolve_paths
from swarm.commands.compose.source.printer import STACK_NAME_PLACEHOLDER, escape_variables, to_yaml
from swarm.commands.compose.source.text import Value
from swarm.commands.services.service_list import SERVICE_LISTING
from swarm.commands.services.tasks import print_tasks
from swarm.commands.services.waiting import wait_for_service
from swarm.commands.stacks import releases
from swarm.commands.stacks.inventory import ClusterInventory, fetch_inventory, summarize_stacks
from swarm.commands.stacks.sources import (
    load_compose_files,
    load_environment,
    load_stack,
    read_file,
    read_process_environment,
)
from swarm.model.objects import Service
from swarm.model.states import FileKind
from swarm.model.volumes.project_paths import PATH_LABEL
from swarm.plan.stacks.steps import group_by_start_order
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListTasks, RemoveService
from swarm.wire.messages.losses import PreviewServiceRemoval
from swarm.wire.messages.networks import ListNetworks, RemoveNetworks
from swarm.wire.messages.secrets import ListFiles, RemoveFiles
from swarm.wire.messages.stacks import ListReleases, RemoveStack
from swarm.wire.messages.volumes import ListVolumes


def print_config(context: Context, files: Sequence[str], env_files: Sequence[str] = ()) -> None:
    """Validate the files and print them as one equivalent file, with variables interpolated and anchors expanded.

    Its paths are absolute, so that it can be used from any directory.
    """
    environment = load_environment(env_files) if env_files else None
    sources = load_compose_files(files, environment)
    stack, variables = load_stack("stack", sources, environment), environment or read_process_environment()
    merged = read_files(STACK_NAME_PLACEHOLDER, sources, variables, read_file, reads_dotenv=not env_files)[0]
    tree = escape_variables(add_path_aliases(resolve_paths(merged, sources[0].directory, variables), stack.paths))
    context.show(
        _to_json_value(tree),
        [spec.name.removeprefix("stack_") for spec in stack.services],
        lambda: output.write(to_yaml(tree)),
    )


def _to_json_value(value: Value) -> Any:
    if isinstance(value, dict):
        return {str(key): _to_json_value(item) for key, item in value.items()}
    return [_to_json_value(item) for item in value] if isinstance(value, list) else value


def list_stacks(context: Context) -> None:
    listing.show_list(
        context,
        summarize_stacks(fetch_inventory(context)),
        Listing(
            ("NAME", "SERVICES"),
            lambda stacks: [(stack.name, str(stack.services)) for stack in stacks],
            lambda stack: stack.name,
            {"name": lambda stack: (stack.name,)},
        ),
    )


def _fetch_stack_objects(context: Context, name: str) -> ClusterInventory:
    """Return the objects of a stack. Exit with an error if it has none."""
    objects = fetch_inventory(context).filter_by_stack(name)
    if not next(objects.labels, None):
        exit_with_error(
            f"there is no stack {name!r}",
            hint="run `swarm stack ls` to list the stacks, or `swarm stack deploy -f FILE NAME` to create one",
        )
    return objects


def list_stack_services(context: Context, name: str) -> None:
    """List a stack's services with their replica counts."""
    listing.show_list(context, _fetch_stack_objects(context, name).services, SERVICE_LISTING)


def list_stack_tasks(context: Context, name: str, all: bool, now: float) -> None:
    requests = [ListTasks(service=view.service.id, all=all) for view in _fetch_stack_objects(context, name).services]
    print_tasks(context, [view for request in requests for view in context.ask(request)], now)


def export(context: Context, name: str) -> None:
    """Print a stack as a Compose file."""
    objects, networks = _fetch_stack_objects(context, name), context.ask(ListNetworks())
    shipped = {(view.kind, view.name): view.labels[PATH_LABEL] for view in objects.files if PATH_LABEL in view.labels}
    services = [restore_shipped_paths(view.service.spec, shipped) for view in objects.services]
    volumes = [view.volume for view in context.ask(ListVolumes())]
    rules = {volume.name: volume.copies.rule for volume in volumes}
    backups = {volume.name: volume.backup for volume in volumes if volume.backup is not None}
    try:
        tree = build_compose_file(name, services, [view.network for view in networks], rules, backups)
    except ValueError as error:
        exit_with_error(str(error))
    if paths := sorted({mount.source for spec in services for mount in get_mounts(spec)} & {*shipped.values()}):
        tree[PATHS_KEY] = dict.fromkeys(paths, PathKind.FILES.value)
        output.note(f"note: the file does not include the contents of {', '.join(paths)}: deploy it next to them")
    for kind in FileKind:
        if names := ", ".join(tree.get(f"{kind}s", ())):
            output.note(
                f"note: the file does not include the contents of {kind}s: create {names} before you deploy the file"
            )
    for spec in services:
        if omitted := ", ".join(list_omitted_settings(name, spec)):
            output.note(f"note: the file describes service {spec.name} without {omitted}")
    context.show(tree, [spec.name for spec in services], lambda: output.write(dump_compose_yaml(tree)))


def remove(context: Context, names: Sequence[str], wait: WaitOptions, *, is_confirmed: bool = False) -> None:
    """Remove stacks. The services are removed first. The other objects that they used are removed once the last task
    has exited. Volumes are kept.
    """
    objects_by_stack = {name: _fetch_stack_objects(context, name) for name in names}
    for name, objects in objects_by_stack.items():
        if users := objects.find_outside_consumers():
            text = (
                f"stack {name} has networks, secrets or configs that are used by services outside the stack: "
                f"{', '.join(users)}"
            )
            exit_with_error(
                text, hint="remove those services first, or detach them from these objects with `swarm svc update`"
            )
    effects = [text for name, objects in objects_by_stack.items() for text in _describe_removal(context, name, objects)]
    confirm(effects, f"Remove {', '.join(objects_by_stack)}?", is_confirmed=is_confirmed)
    remove_stacks(context, objects_by_stack, wait)
    context.show(list(objects_by_stack), list(objects_by_stack))


def remove_stacks(context: Context, inventories: Mapping[str, ClusterInventory], wait: WaitOptions) -> None:
    """Remove the stacks that have these objects, without asking. Exit with an error if that fails."""
    names = list(inventories)
    # A running release would go on creating objects, so it is canceled before the objects are listed for removal.
    if [name for name in inventories if _remove_releases(context, name, keeps_history=True)]:
        everything = fetch_inventory(context)
        inventories = {name: everything.filter_by_stack(name) for name in inventories}
    services = [view.service for objects in inventories.values() for view in objects.services]
    backed_up = fetch_volumes_with_policy(context, services)
    covered = fetch_covered_volumes(context, services)
    try:
        _remove_services(context, services, wait, any(it.networks or it.files for it in inventories.values()))
    except SystemExit:
        report_ended_backups(context, covered)
        output.note(
            f"hint: run `swarm stack rm {' '.join(names)}` again to remove the remaining networks, secrets and configs"
        )
        raise
    report_ended_backups(context, covered)
    for objects in inventories.values():
        for kind in FileKind:
            _remove_files(context, kind, {view.name for view in objects.files if view.kind is kind})
        if objects.networks:
            context.ask(RemoveNetworks(tuple([view.network.name for view in objects.networks])))
    for name in inventories:
        _remove_releases(context, name, keeps_history=False)
    if backed_up:
        output.note(
            f"note: volumes are kept, and the backups of {', '.join(backed_up)} continue; "
            "`swarm volume update NAME --no-backup` stops them and keeps the existing ones"
        )


def _remove_files(context: Context, kind: FileKind, names: set[str]) -> None:
    """Remove secrets or configs, unless they are gone. The leader deletes shipped files once no service mounts them."""
    while names:
        try:
            context.ask_or_raise(RemoveFiles(kind, tuple(sorted(names))), DAEMON_REQUEST_TIMEOUT_S)
            return
        except SwarmError as error:
            remaining = names & {view.name for view in context.ask(ListFiles(kind))}
            if remaining == names:
                fail(error)
            names = remaining


def _remove_services(context: Context, services: Sequence[Service], wait: WaitOptions, has_other_objects: bool) -> None:
    """Remove services in reverse start order, so that an application can still reach its database while it stops.

    `--detach` skips only the last wait, and only if no other objects remain to be removed after it.
    """
    remaining, wait = {service.spec.name: service for service in services}, wait.start_timer()
    groups = list(reversed(group_by_start_order([service.spec for service in services])))
    awaited = groups[:-1] if wait.detach and not has_other_objects else groups
    if wait.detach and awaited and not wait.quiet:
        needed = "networks, secrets and configs" if has_other_objects else "dependencies"
        output.note(f"note: waiting despite --detach, because the tasks need their {needed} until they have stopped")
    try:
        for group in groups:
            for service in [context.ask(RemoveService(remaining.pop(name).id)) for name in group]:
                if group in awaited:
                    wait_for_service(context, service, wait, is_removal=True)
    except SystemExit:
        for service in remaining.values():  # The wait failed; remove the rest without ordering rather than not at all.
            context.ask(RemoveService(service.id))
        raise


def _describe_removal(context: Context, name: str, objects: ClusterInventory) -> Iterator[str]:
    """Yield what the removal of a stack leaves behind or deletes, apart from what its Compose file describes."""
    services = tuple([view.service.spec.name for view in objects.services])
    yield from fetch_effects(context, PreviewServiceRemoval(services))
    if secrets := [view.name for view in objects.files if view.kind is FileKind.SECRET and not view.driver]:
        yield f"removing stack {name} deletes its secrets, whose content cannot be read back: {', '.join(secrets)}"
    history = fetch_preview(context, ListReleases(name))
    if (count := len(history or ())) > 1:
        yield f"removing stack {name} deletes its history of {count} releases, so it can no longer be rolled back"


def _remove_releases(context: Context, name: str, *, keeps_history: bool) -> bool:
    """Cancel the stack's running release, or delete its history. Return False if the stack has no releases."""
    try:
        return context.ask_or_raise(RemoveStack(name, keeps_history), DAEMON_REQUEST_TIMEOUT_S).had_releases
    except SwarmError as error:
        if releases.find_fallback(context, error, name):
            return False
        fail(error)
