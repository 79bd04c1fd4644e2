"""Implements the `swarm stack` commands, which deploy and remove the services of a Compose file and everything they need."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any, NoReturn

from attrs import evolve, frozen

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, exit_with_error
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import WaitOptions, wait_for_service, wait_for_services
from swarm.commands.compose.export import build_compose_file, dump_compose_yaml
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.files import load_compose_files as read_files
from swarm.commands.compose.source.paths import resolve_paths
from swarm.commands.compose.source.printer import STACK_NAME_PLACEHOLDER, escape_variables, to_yaml
from swarm.commands.compose.source.text import ComposeError, Value
from swarm.commands.compose.stack import Stack, read_stack
from swarm.commands.secrets import warn_about_trailing_newline
from swarm.commands.services.service_list import SERVICE_LISTING
from swarm.commands.services.services import update_service_spec
from swarm.commands.services.tasks import print_tasks
from swarm.commands.stacks.images import ResolveImagePolicy as ResolveImagePolicy
from swarm.commands.stacks.images import build_images, pin_images, should_build
from swarm.commands.stacks.plan import (
    ChangeService,
    ClusterInventory,
    DeployStep,
    StepRequest,
    build_file_updates,
    find_deploy_errors,
    find_empty_volume_warnings,
    find_networks_with_outdated_labels,
    find_obsolete_services,
    group_by_start_order,
    list_stack_volumes,
    merge_with_stored_spec,
    plan_deploy_steps,
    summarize_stacks,
)
from swarm.commands.stacks.sources import load_compose_files, read_file
from swarm.model.objects import Service
from swarm.model.states import FileKind
from swarm.wire.messages.control import ListServices, ListTasks, RemoveService, ServiceWriteResult
from swarm.wire.messages.networks import CreateNetworkResult, ListNetworks, RemoveNetworks
from swarm.wire.messages.secrets import CreateFile, ListFiles, RemoveFiles, UpdateFile, UpdateFileResult
from swarm.wire.messages.volumes import ListVolumes


@frozen
class DeployOptions:
    prune: bool = False
    plan: bool = False
    resolve: ResolveImagePolicy = ResolveImagePolicy.ALWAYS
    with_auth: bool = False
    build: bool = False


# --- reading files -------------------------------------------------------------------------------------------------
def _exit_with_compose_errors(error: ComposeError) -> NoReturn:
    """Print all errors in the files and exit. Nothing has been sent to the cluster at this point."""
    output.warn(error.warnings)
    for problem in error.problems:
        output.note(f"error: {problem}")
    raise SystemExit(int(ExitCode.USAGE))


def _load_stack(name: str, files: Sequence[ComposeFile]) -> Stack:
    try:
        stack = read_stack(name, files, os.environ, read_file)
    except ComposeError as error:
        _exit_with_compose_errors(error)
    output.warn(stack.warnings)
    return stack


def print_config(context: Context, files: Sequence[str]) -> None:
    """Validate the files and print them as one equivalent file, with variables interpolated and anchors expanded.

    Its paths are absolute, so that it can be used from any directory.
    """
    sources = load_compose_files(files)
    stack = _load_stack("stack", sources)
    tree = escape_variables(
        resolve_paths(
            read_files(STACK_NAME_PLACEHOLDER, sources, os.environ, read_file)[0], sources[0].directory, os.environ
        )
    )
    context.show(
        _to_json_value(tree),
        [spec.name.removeprefix("stack_") for spec in stack.services],
        lambda: output.write(to_yaml(tree)),
    )


def _to_json_value(value: Value) -> Any:
    if isinstance(value, dict):
        return {str(key): _to_json_value(item) for key, item in value.items()}
    return [_to_json_value(item) for item in value] if isinstance(value, list) else value


# --- deploying -----------------------------------------------------------------------------------------------------
def _fetch_inventory(context: Context) -> ClusterInventory:
    files = [view for kind in FileKind for view in context.ask(ListFiles(kind))]
    return ClusterInventory(context.ask(ListServices()), context.ask(ListNetworks()), tuple(files))


def deploy(context: Context, name: str, files: Sequence[str], options: DeployOptions, wait: WaitOptions) -> None:
    """Deploy a stack from Compose files: show the planned changes, apply them, and wait for all services to converge."""
    sources = load_compose_files(files)
    stack = _load_stack(name, sources)
    if options.build and should_build(context, plan=options.plan):
        build_images(name, [file.name for file in sources])
    inventory = _fetch_inventory(context)
    if stack.copies or stack.volumes or list_stack_volumes(stack):
        inventory = evolve(inventory, volumes=context.ask(ListVolumes()))
    errors = find_deploy_errors(stack, inventory)
    if errors:
        for text in errors[:-1]:
            output.note(f"error: {text}")
        exit_with_error(errors[-1])
    stack = pin_images(
        context,
        stack,
        [view.service for view in inventory.services],
        resolve=options.resolve,
        with_auth=options.with_auth,
        build=options.build,
        plan=options.plan,
    )
    previews = [
        (update, context.ask(evolve(update, plan_only=True, leave=())))
        for update in build_file_updates(stack, inventory)
    ]
    todo = list(plan_deploy_steps(stack, inventory, previews, options.prune))
    _show_steps(context, todo)
    for step in todo:
        if isinstance(step.request, CreateFile | UpdateFile) and step.request.data is not None:
            warn_about_trailing_newline(step.request.kind, step.name, step.request.data)
    output.warn(find_empty_volume_warnings(stack, inventory))
    for network in find_networks_with_outdated_labels(stack, inventory):
        output.note(f"note: network {network} keeps its original labels, because network labels cannot be changed")
    if not options.prune:
        for service in find_obsolete_services(stack, inventory):
            output.note(f"note: service {service.spec.name} is no longer in the file; --prune removes it")
    if options.plan:
        return
    written, removed = _apply_steps(context, todo)
    if wait.detach:
        return
    wait = wait.start_timer()
    changed = {service.id for service in written}
    service_names = {spec.name for spec in stack.services}
    # Also wait for unchanged services that have not converged yet, such as after an interrupted deploy.
    unfinished = [
        view.service
        for view in inventory.filter_by_stack(name).services
        if view.service.id not in changed and view.running < view.desired and view.service.spec.name in service_names
    ]
    wait_for_services(context, [*written, *unfinished], wait)
    for service in removed:
        wait_for_service(context, service, wait, is_removal=True)


def _show_steps(context: Context, steps: Sequence[DeployStep]) -> None:
    """Print the steps before they are applied."""

    def print_steps_as_text() -> None:
        if steps:
            output.print_table(
                ("ACTION", "KIND", "NAME", "CHANGE"), [(step.verb, step.kind, step.name, step.text) for step in steps]
            )
        else:
            output.print_lines(["nothing to change"])

    documents = [{"verb": step.verb, "kind": step.kind, "name": step.name, "text": step.text} for step in steps]
    context.show(documents, [step.name for step in steps], print_steps_as_text)
    output.flush_stdout()


def _apply_steps(context: Context, steps: Sequence[DeployStep]) -> tuple[list[Service], list[Service]]:
    """Apply all deploy steps. Return two lists: the services to wait for, and the services that are being removed."""
    written: dict[str, Service] = {}
    removed: list[Service] = []
    for step in steps:
        match _send_step_request(context, step.request):
            case ServiceWriteResult() as found:
                output.warn(found.warnings)
                written[found.service.id] = found.service
            case UpdateFileResult(services=services):
                written.update({service.id: service for service in services if service.id not in written})
            case CreateNetworkResult(warnings=warnings):
                output.warn(warnings)
            case Service() as service:
                removed.append(service)
    return list(written.values()), removed


def _send_step_request(context: Context, request: StepRequest) -> object:
    """Send a step's request and return the reply."""
    if isinstance(request, ChangeService):
        return update_service_spec(
            context, request.id, lambda stored: merge_with_stored_spec(stored, request.wanted, request.stale), False
        )
    return context.ask(request)


# --- reading and removing ------------------------------------------------------------------------------------------
def list_stacks(context: Context) -> None:
    listing.show_list(
        context,
        summarize_stacks(_fetch_inventory(context)),
        Listing(
            ("NAME", "SERVICES"),
            lambda stacks: [(stack.name, str(stack.services)) for stack in stacks],
            lambda stack: stack.name,
            {"name": lambda stack: (stack.name,)},
        ),
    )


def _fetch_stack_objects(context: Context, name: str) -> ClusterInventory:
    """Return the objects of a stack. Exit with an error if it has none."""
    inventory = _fetch_inventory(context).filter_by_stack(name)
    if not next(inventory.labels, None):
        exit_with_error(
            f"there is no stack {name!r}",
            hint="run `swarm stack ls` to list the stacks, or `swarm stack deploy -f FILE NAME` to create one",
        )
    return inventory


def list_stack_services(context: Context, name: str) -> None:
    """List a stack's services with their replica counts."""
    listing.show_list(context, _fetch_stack_objects(context, name).services, SERVICE_LISTING)


def list_stack_tasks(context: Context, name: str, all: bool, now: float) -> None:
    requests = [ListTasks(service=view.service.id, all=all) for view in _fetch_stack_objects(context, name).services]
    print_tasks(context, [view for request in requests for view in context.ask(request)], now)


def export(context: Context, name: str) -> None:
    """Print a stack as a Compose file."""
    inventory, networks = _fetch_stack_objects(context, name), context.ask(ListNetworks())
    services = [view.service.spec for view in inventory.services]
    rules = {view.volume.name: view.volume.copies.rule for view in context.ask(ListVolumes())}
    try:
        tree = build_compose_file(name, services, [view.network for view in networks], rules)
    except ValueError as error:
        exit_with_error(str(error))
    for kind in FileKind:
        if names := ", ".join(tree.get(f"{kind}s", ())):
            output.note(
                f"note: the file does not include the contents of {kind}s: create {names} before you deploy the file"
            )
    context.show(tree, [spec.name for spec in services], lambda: output.write(dump_compose_yaml(tree)))


def remove(context: Context, names: Sequence[str], wait: WaitOptions) -> None:
    """Remove stacks. The services are removed first. The other objects that they used are removed once the last task
    has exited. Volumes are kept.
    """
    inventories = {name: _fetch_stack_objects(context, name) for name in names}
    for name, inventory in inventories.items():
        if users := inventory.find_outside_consumers():
            text = (
                f"stack {name} has networks, secrets or configs that are used by services outside the stack: "
                f"{', '.join(users)}"
            )
            exit_with_error(
                text, hint="remove those services first, or detach them from these objects with `swarm svc update`"
            )
    remaining = {
        view.service.spec.name: view.service for inventory in inventories.values() for view in inventory.services
    }
    wait = wait.start_timer()
    try:
        for group in reversed(group_by_start_order([service.spec for service in remaining.values()])):
            for service in [context.ask(RemoveService(remaining.pop(name).id)) for name in group]:
                wait_for_service(context, service, wait, is_removal=True)
    except SystemExit:
        for service in remaining.values():  # The wait failed; remove the rest without ordering rather than not at all.
            context.ask(RemoveService(service.id))
        output.note(
            f"hint: run `swarm stack rm {' '.join(names)}` again to remove the remaining networks, secrets and configs"
        )
        raise
    for inventory in inventories.values():
        for kind in FileKind:
            if names_of_kind := tuple([view.name for view in inventory.files if view.kind is kind]):
                context.ask(RemoveFiles(kind, names_of_kind))
        if inventory.networks:
            context.ask(RemoveNetworks(tuple([view.network.name for view in inventory.networks])))
    removed_names = list(inventories)
    context.show(removed_names, removed_names)
