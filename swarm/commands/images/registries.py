"""Implements `swarm registry ...`: logins for registries, which the cluster keeps as secrets."""

from __future__ import annotations

import os
import sys
from functools import partial
from getpass import getpass

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, fail, stop, usage
from swarm.commands.common.input import SECRET_BYTES_MAX
from swarm.commands.common.listing import Listing
from swarm.model.image import image_problem
from swarm.model.states import FileKind
from swarm.plan.images.registry_credentials import DOCKER_HUB, LABEL, RegistryLogin, encoded, host_of, secret_name
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import RenewRegistryLogin
from swarm.wire.messages.secrets import CreateFile, FileView, ListFiles, RemoveFiles, UpdateFile

ASK_S = 30.0
USER_LABEL = "swarm.registry.user"
HUB_LOGIN = "https://index.docker.io/v1/"
"""What engines call Docker Hub in a login."""


def login(context: Context, typed: str, username: str | None, *, password_stdin: bool, command: str) -> None:
    """Check a login with the registry, and store it."""
    host = _host(typed)
    if command and password_stdin:
        usage("--password-stdin and --refresh-command exclude each other: the command prints the password")
    if not username and not sys.stdin.isatty():
        usage("--username is missing")
    user = username or input("Username: ")
    password = "" if command else _password(host, stdin=password_stdin)
    if password:
        _check(host, user, password)
    data, labels = encoded(RegistryLogin(user, password, command)), {LABEL: host, USER_LABEL: user}
    name = secret_name(host)
    try:
        context.ask_quietly(CreateFile(FileKind.SECRET, name, data, labels), ASK_S)
    except SwarmError as error:
        if error.code is not ErrorCode.EXISTS:
            fail(error)
        context.ask(UpdateFile(FileKind.SECRET, name, data, labels))
    if command:
        context.ask(RenewRegistryLogin(host), timeout_s=ASK_S * 3)
    output.note(f"all nodes pull from {host} as {user} now")


def _host(typed: str) -> str:
    """The registry as its logins name it. Ends the command for anything else."""
    problem = image_problem(f"{typed}/image")
    host = DOCKER_HUB if typed in (DOCKER_HUB, HUB_LOGIN) else host_of(f"{typed}/image")
    if problem or "/" in typed or (host == DOCKER_HUB and typed != DOCKER_HUB):
        usage(f"{typed!r} is not a registry: write its HOST[:PORT], as in ghcr.io, or docker.io for Docker Hub")
    return host


def _password(host: str, *, stdin: bool) -> str:
    if stdin:
        found = sys.stdin.readline(SECRET_BYTES_MAX).strip()
    elif sys.stdin.isatty():
        found = getpass("Password: ")
    else:
        usage("without a terminal, the password comes with --password-stdin, or from --refresh-command")
    if not found:
        usage(f"the password for {host} is empty")
    return found


def _check(host: str, username: str, password: str) -> None:
    """Have this machine's engine try the login. Ends the command if the registry refuses it."""
    from swarm.executors.base import ExecutorError, TemporaryError
    from swarm.executors.docker.connection.engine import Engine, in_context

    registry = HUB_LOGIN if host == DOCKER_HUB else host
    try:
        engine = Engine(in_context(os.environ))
        engine.ask(
            lambda api: api.login(username, password, registry=registry, reauth=True),
            failing_is_final=True,
        )
    except TemporaryError as error:
        output.note(f"note: the login was not tried: {error}")
    except ExecutorError as error:
        stop(f"{host} refuses this login: {error}")


def logout(context: Context, typed: str) -> None:
    host = _host(typed)
    try:
        context.ask_quietly(RemoveFiles(FileKind.SECRET, (secret_name(host),)), ASK_S)
    except SwarmError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            fail(error)
        stop(f"the cluster has no login for {host}", hint="swarm registry ls shows those that it has")
    output.note(f"nodes no longer have a login for {host}")


def list_logins(context: Context, now: float) -> None:
    views = [view for view in context.ask(ListFiles(FileKind.SECRET)) if LABEL in view.labels]

    def row(view: FileView) -> tuple[str, ...]:
        return view.labels[LABEL], view.labels.get(USER_LABEL, ""), f"{output.age(now, view.updated_at)} ago"

    shown = Listing[FileView](
        ("REGISTRY", "USER", "RENEWED"),
        partial(map, row),
        lambda view: view.labels[LABEL],
        {"name": lambda view: [view.labels[LABEL]]},
    )
    listing.show(context, views, shown)
