"""`swarm stack ...`: deploy and remove services with everything that they need, as described in a Compose file."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Any, NoReturn

from attrs import evolve, frozen

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, ExitCode, stop
from swarm.commands.common.listing import Listing
from swarm.commands.common.progress import Wait, wait_for_service, wait_for_services
from swarm.commands.compose.export import compose_file, to_text
from swarm.commands.compose.source.files import ComposeFile, read_files
from swarm.commands.compose.source.paths import rooted
from swarm.commands.compose.source.printer import PROJECT, as_file, to_yaml
from swarm.commands.compose.source.text import ComposeError, Value
from swarm.commands.compose.stack import Stack, read_stack
from swarm.commands.secrets import warn_of_new_line
from swarm.commands.services.image_digests import container_of, resolved, with_credentials, with_image
from swarm.commands.services.service_list import SERVICES
from swarm.commands.services.services import change
from swarm.commands.services.tasks import print_tasks
from swarm.commands.stacks.plan import (
    ChangeService,
    DeployStep,
    Present,
    StepRequest,
    file_updates,
    fitted,
    left_over,
    list_own_volumes,
    obstacles,
    old_labels,
    stacks,
    start_groups,
    steps,
    warn_of_empty_volumes,
)
from swarm.commands.stacks.sources import read, sources
from swarm.model.hidden import HIDDEN_LOGIN, SAME_LOGIN, get_login, replace_login
from swarm.model.image import image_name, with_tag
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListServices, ListTasks, RemoveService, ServiceWritten, UpdateService
from swarm.wire.messages.networks import ListNetworks, NetworkCreated, RemoveNetworks
from swarm.wire.messages.secrets import CreateFile, FileWritten, ListFiles, RemoveFiles, UpdateFile
from swarm.wire.messages.volumes import ListVolumes

COMPOSE_PLUGIN = ("docker", "compose")
COMPOSE_PROGRAM = ("docker-compose",)
LOGIN_CHECK_S = 20.0
"""Seconds to wait for a manager to compare a registry login. Long enough for an election."""


class Resolve(StrEnum):
    """When to ask the registry which image a tag refers to now."""

    ALWAYS = "always"
    CHANGED = "changed"
    """Only when the service had another image name before."""
    NEVER = "never"


@frozen
class DeployOptions:
    prune: bool = False
    plan: bool = False
    resolve: Resolve = Resolve.ALWAYS
    with_auth: bool = False
    build: bool = False


# --- reading files -------------------------------------------------------------------------------------------------
def _refuse(error: ComposeError) -> NoReturn:
    """End the command with all errors in the files. Nothing was sent to the cluster."""
    output.warn(error.warnings)
    for problem in error.problems:
        output.note(f"error: {problem}")
    raise SystemExit(int(ExitCode.USAGE))


def _stack(name: str, files: Sequence[ComposeFile]) -> Stack:
    try:
        stack = read_stack(name, files, os.environ, read)
    except ComposeError as error:
        _refuse(error)
    output.warn(stack.warnings)
    return stack


def config(context: Context, files: Sequence[str]) -> None:
    """Check the files, and print them as one file with the same meaning, with variables replaced and anchors written
    out. Its paths are absolute, since it may be read from anywhere."""
    found = sources(files)
    stack = _stack("stack", found)
    tree = as_file(rooted(read_files(PROJECT, found, os.environ, read)[0], found[0].directory, os.environ))
    context.show(
        _as_json(tree),
        [spec.name.removeprefix("stack_") for spec in stack.services],
        lambda: output.write(to_yaml(tree)),
    )


def _as_json(value: Value) -> Any:
    if isinstance(value, dict):
        return {str(key): _as_json(item) for key, item in value.items()}
    return [_as_json(item) for item in value] if isinstance(value, list) else value


# --- deploying -----------------------------------------------------------------------------------------------------
def _present(context: Context) -> Present:
    files = [view for kind in FileKind for view in context.ask(ListFiles(kind))]
    return Present(context.ask(ListServices()), context.ask(ListNetworks()), tuple(files))


def deploy(context: Context, name: str, files: Sequence[str], options: DeployOptions, wait: Wait) -> None:
    """Make the stack match the files: show the changes, make them, and wait for all services."""
    found = sources(files)
    stack = _stack(name, found)
    if options.build and not options.plan:
        build(name, [file.name for file in found])
    present = _present(context)
    if stack.copies or stack.volumes or list_own_volumes(stack):
        present = evolve(present, volumes=context.ask(ListVolumes()))
    in_the_way = obstacles(stack, present)
    if in_the_way:
        for text in in_the_way[:-1]:
            output.note(f"error: {text}")
        stop(in_the_way[-1])
    stack = evolve(stack, services=tuple(_with_images(context, stack, present, options)))
    if options.with_auth:
        stack = evolve(stack, services=tuple(_omit_unchanged_logins(context, stack, present)))
    previews = [
        (update, context.ask(evolve(update, plan_only=True, leave=()))) for update in file_updates(stack, present)
    ]
    todo = list(steps(stack, present, previews, options.prune))
    _show(context, todo)
    for step in todo:
        if isinstance(step.request, CreateFile | UpdateFile) and step.request.data is not None:
            warn_of_new_line(step.request.kind, step.name, step.request.data)
    output.warn(warn_of_empty_volumes(stack, present))
    for network in old_labels(stack, present):
        output.note(f"note: network {network} keeps the labels that it was made with")
    if not options.prune:
        for service in left_over(stack, present):
            output.note(f"note: service {service.spec.name} is no longer in the file; --prune removes it")
    if options.plan:
        return
    written, removed = _do(context, todo)
    if wait.detach:
        return
    wait = wait.begun()
    changed = {service.id for service in written}
    wanted = {spec.name for spec in stack.services}
    unfinished = [
        view.service
        for view in present.of(name).services
        if view.service.id not in changed and view.running < view.desired and view.service.spec.name in wanted
    ]
    wait_for_services(context, [*written, *unfinished], wait)
    for service in removed:
        wait_for_service(context, service, wait, removal=True)


def _show(context: Context, todo: Sequence[DeployStep]) -> None:
    """Show the steps before they are carried out."""

    def as_text() -> None:
        if todo:
            output.print_table(
                ("ACTION", "KIND", "NAME", "CHANGE"), [(it.verb, it.kind, it.name, it.text) for it in todo]
            )
        else:
            output.print_lines(["nothing to change"])

    shown = [{"verb": it.verb, "kind": it.kind, "name": it.name, "text": it.text} for it in todo]
    context.show(shown, [it.name for it in todo], as_text)
    output.deliver()


def _do(context: Context, todo: Sequence[DeployStep]) -> tuple[list[Service], list[Service]]:
    """Carry out all steps. Returns the services to wait for, and those that are being removed."""
    written: dict[str, Service] = {}
    removed: list[Service] = []
    for step in todo:
        match _done(context, step.request):
            case ServiceWritten() as found:
                output.warn(found.warnings)
                written[found.service.id] = found.service
            case FileWritten(services=services):
                written.update({service.id: service for service in services if service.id not in written})
            case NetworkCreated(warnings=warnings):
                output.warn(warnings)
            case Service() as service:
                removed.append(service)
    return list(written.values()), removed


def _done(context: Context, request: StepRequest) -> object:
    """The answer to a step's request."""
    if isinstance(request, ChangeService):
        return change(context, request.id, lambda stored: fitted(stored, request.wanted, request.stale), False)
    return context.ask(request)


def _with_images(context: Context, stack: Stack, present: Present, options: DeployOptions) -> Iterator[ServiceSpec]:
    """The services with credentials for their images and with present digests. The registry is asked once per image."""
    stored = {view.service.spec.name: view.service.spec.task.runtime for view in present.services}
    known: dict[str, str] = {}
    silent: set[str] = set()
    for described in stack.services:
        spec = with_credentials(described) if options.with_auth else described
        image, before = container_of(spec).image, stored.get(spec.name)
        is_new = not isinstance(before, ContainerSpec) or image_name(before.image) != with_tag(image)
        if options.resolve is Resolve.ALWAYS or (options.resolve is Resolve.CHANGED and is_new):
            if image not in known:
                known[image] = container_of(resolved(context, spec, silent, plan=options.plan)).image
                if not options.plan and described.name in stack.built and "@" not in known[image]:
                    hint = f"run `docker compose -p {stack.name} build`, or add --build"
                    stop(f"image {known[image]} is not on this machine, and no registry has it", hint=hint)
            spec = with_image(spec, known[image])
        yield spec


def _omit_unchanged_logins(context: Context, stack: Stack, present: Present) -> Iterator[ServiceSpec]:
    """Yield the services, without the registry logins that the cluster already has but hides from this user.

    The command cannot compare a hidden login with its own, so it asks a manager. A service without a login keeps the
    stored one.
    """
    stored = {view.service.spec.name: view.service for view in present.services}
    for spec in stack.services:
        service, login = stored.get(spec.name), get_login(spec)
        is_hidden = service is not None and get_login(service.spec) == HIDDEN_LOGIN
        yield (
            replace_login(spec, "") if service and login and is_hidden and _has_login(context, service, login) else spec
        )


def _has_login(context: Context, service: Service, login: str) -> bool:
    request = UpdateService(service.id, service.version, replace_login(service.spec, login), plan_only=True)
    try:
        return get_login(context.ask_quietly(request, LOGIN_CHECK_S).service.spec) == SAME_LOGIN
    except SwarmError:
        return False  # sending the login again is harmless, and the update reports any lasting error


# --- reading and removing ------------------------------------------------------------------------------------------
def list_stacks(context: Context) -> None:
    listing.show(
        context,
        stacks(_present(context)),
        Listing(
            ("NAME", "SERVICES"),
            lambda found: [(one.name, str(one.services)) for one in found],
            lambda one: one.name,
            {"name": lambda one: (one.name,)},
        ),
    )


def _of(context: Context, name: str) -> Present:
    """The objects of a stack. Ends the command if it has none."""
    found = _present(context).of(name)
    if not next(found.labels, None):
        stop(f"there is no stack {name!r}", hint="swarm stack ls lists them, swarm stack deploy -f FILE NAME makes one")
    return found


def services(context: Context, name: str) -> None:
    """List a stack's services with their counts."""
    listing.show(context, _of(context, name).services, SERVICES)


def tasks(context: Context, name: str, all: bool, now: float) -> None:
    asked = [ListTasks(service=view.service.id, all=all) for view in _of(context, name).services]
    print_tasks(context, [view for request in asked for view in context.ask(request)], now)


def export(context: Context, name: str) -> None:
    """Print a stack as a Compose file."""
    own, networks = _of(context, name), context.ask(ListNetworks())
    services = [view.service.spec for view in own.services]
    rules = {view.volume.name: view.volume.copies.rule for view in context.ask(ListVolumes())}
    try:
        tree = compose_file(name, services, [view.network for view in networks], rules)
    except ValueError as error:
        stop(str(error))
    for kind in FileKind:
        if names := ", ".join(tree.get(f"{kind}s", ())):
            output.note(f"note: the file does not have the contents of {kind}s: create {names} before you deploy it")
    context.show(tree, [spec.name for spec in services], lambda: output.write(to_text(tree)))


def remove(context: Context, names: Sequence[str], wait: Wait) -> None:
    """Remove stacks: first their services, then, when the last task has ended, what these used. Volumes are kept."""
    found = {name: _of(context, name) for name in names}
    for name, own in found.items():
        if users := own.outside_users():
            text = f"stack {name} has networks, secrets or configs that services outside of it use: {', '.join(users)}"
            stop(text, hint="remove those services first, or make them stop using these with swarm svc update")
    left = {view.service.spec.name: view.service for own in found.values() for view in own.services}
    wait = wait.begun()
    try:
        for group in reversed(start_groups([service.spec for service in left.values()])):
            for service in [context.ask(RemoveService(left.pop(name).id)) for name in group]:
                wait_for_service(context, service, wait, removal=True)
    except SystemExit:
        for service in left.values():  # without an order rather than not at all
            context.ask(RemoveService(service.id))
        output.note(
            f"hint: swarm stack rm {' '.join(names)} then removes the networks, secrets and configs, which are left"
        )
        raise
    for own in found.values():
        for kind in FileKind:
            if names_of_kind := tuple([it.name for it in own.files if it.kind is kind]):
                context.ask(RemoveFiles(kind, names_of_kind))
        if own.networks:
            context.ask(RemoveNetworks(tuple([it.network.name for it in own.networks])))
    gone = list(found)
    context.show(gone, gone)


def build(stack: str, files: Sequence[str]) -> None:
    """Build the images of the stack's files under the names that the stack expects. Ends the command if that fails."""
    if "standard input" in files:
        stop("--build needs a file: the one from standard input was read already")
    command = [*_compose(), "-p", stack.lower(), *(word for file in files for word in ("-f", file)), "build"]
    output.note(f"$ {' '.join(command)}")
    done = subprocess.run(command, check=False)
    if done.returncode:
        stop(f"the images were not built (exit code {done.returncode}); nothing was deployed")


def _compose() -> tuple[str, ...]:
    """The command of Docker Compose on this machine."""
    if (
        shutil.which(COMPOSE_PLUGIN[0])
        and not subprocess.run([*COMPOSE_PLUGIN, "version"], capture_output=True, check=False).returncode
    ):
        return COMPOSE_PLUGIN
    if not shutil.which(COMPOSE_PROGRAM[0]):
        hint = (
            "install it, or type `docker build -t STACK-SERVICE DIRECTORY` for each service and deploy without --build"
        )
        stop("--build needs Docker Compose, which is not installed here", hint=hint)
    return COMPOSE_PROGRAM
