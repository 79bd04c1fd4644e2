"""Implements the `swarm registry` commands, which manage registry credentials stored as cluster secrets."""

from __future__ import annotations

import os
import re
import sys
from functools import partial
from getpass import getpass

from swarm.commands.common import listing, output
from swarm.commands.common.context import Context, exit_with_error, exit_with_usage_error, fail, read_secret_from_stdin
from swarm.commands.common.listing import Listing
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.image import find_image_problem
from swarm.model.image import get_registry_host as get_image_registry_host
from swarm.model.states import FileKind
from swarm.plan.images.registry_credentials import (
    DOCKER_HUB,
    REGISTRY_HOST_LABEL,
    REGISTRY_USER_LABEL,
    RegistryLogin,
    encode_registry_login,
    get_registry_host,
    make_registry_secret_name,
)
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.images import CreateRegistryLogin, RenewRegistryLogin
from swarm.wire.messages.secrets import CreateFile, FileView, ListFiles, RemoveFiles, UpdateFile

REQUEST_TIMEOUT_S = 30.0
COMMAND_TIMEOUT_S = 90.0
"""Seconds to wait for the leader to run a refresh command and to store its result."""
USER_LABEL = REGISTRY_USER_LABEL
DOCKER_HUB_AUTH_URL = "https://index.docker.io/v1/"
"""The registry address that the engine uses for Docker Hub logins."""
_URL_SCHEME_PATTERN = re.compile(r"\Ahttps?://")
_API_ROOT_PATHS = ("", "v1", "v2")
"""The paths of a registry's URL that name no repository."""


def login(context: Context, registry: str, username: str | None, *, password_stdin: bool, command: str) -> None:
    """Verify credentials with the registry, and store them in the cluster."""
    host = _parse_registry_host(registry)
    if command and password_stdin:
        exit_with_usage_error(
            "--password-stdin and --refresh-command are mutually exclusive: the command prints the password"
        )
    if not username and not sys.stdin.isatty():
        exit_with_usage_error("--username is missing")
    if sys.stdin.isatty():
        context.require_daemon()
    user = username or input("Username: ")
    if command:
        _store_renewable_login(context, host, RegistryLogin(user, "", command))
    else:
        password = _read_password(host, stdin=password_stdin)
        _verify_credentials(host, user, password)
        _store_login(context, host, RegistryLogin(user, password))
    output.note(f"all nodes now pull from {host} as user {user}")


def _store_renewable_login(context: Context, host: str, login: RegistryLogin) -> None:
    """Have the leader run the login's command, and store the login if the command prints a password."""
    try:
        context.ask_or_raise(CreateRegistryLogin(host, login.username, login.command), COMMAND_TIMEOUT_S)
    except SwarmError as error:
        if not has_cause(error, ErrorCause.UNKNOWN_MESSAGE):
            fail(error)
        # An older leader can only run the command of a login that is already stored.
        _store_login(context, host, login)
        context.ask(RenewRegistryLogin(host), timeout_s=COMMAND_TIMEOUT_S)


def _store_login(context: Context, host: str, login: RegistryLogin) -> None:
    name, data = make_registry_secret_name(host), encode_registry_login(login)
    labels = {REGISTRY_HOST_LABEL: host, USER_LABEL: login.username}
    try:
        context.ask_or_raise(CreateFile(FileKind.SECRET, name, data, labels), REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.EXISTS:
            fail(error)
        context.ask(UpdateFile(FileKind.SECRET, name, data, labels))


def _parse_registry_host(registry: str) -> str:
    """Return the canonical host name of a registry that is given as HOST[:PORT] or as a URL. Exit with a usage error if
    it is neither.
    """
    address, _, path = _URL_SCHEME_PATTERN.sub("", registry).partition("/")
    image = f"{address}/image"
    # A single word such as `ghcr` is a valid start of an image name, but it names a user on Docker Hub.
    if find_image_problem(image) or not get_image_registry_host(image):
        exit_with_usage_error(
            f"{registry!r} is not a registry: use its HOST[:PORT], as in ghcr.io, or docker.io for Docker Hub"
        )
    host = get_registry_host(image)
    if path.strip("/") not in _API_ROOT_PATHS:
        output.note(f"note: the path /{path} is ignored; a login applies to all of {host}")
    return host


def _read_password(host: str, *, stdin: bool) -> str:
    if stdin:
        # A password can span lines: that of Google's registries is a JSON key file.
        password = read_secret_from_stdin("--password-stdin", is_multiline=True)
    elif sys.stdin.isatty():
        password = getpass("Password: ")
    else:
        exit_with_usage_error("without a terminal, provide the password with --password-stdin or --refresh-command")
    if not password:
        exit_with_usage_error(f"the password for {host} is empty")
    return password


def _verify_credentials(host: str, username: str, password: str) -> None:
    """Test the credentials with the local engine. Exit with an error if the registry rejects them."""
    from swarm.executors.base import ExecutorError, TemporaryError
    from swarm.executors.docker.connection.engine import Engine, apply_docker_context

    registry = DOCKER_HUB_AUTH_URL if host == DOCKER_HUB else host
    try:
        engine = Engine(apply_docker_context(os.environ))
        engine.ask(
            lambda api: api.login(username, password, registry=registry, reauth=True),
            failing_is_final=True,
        )
    except TemporaryError as error:
        output.note(f"note: the login was not verified: {error}")
    except ExecutorError as error:
        exit_with_error(f"{host} rejected the credentials: {error}")


def logout(context: Context, registry: str) -> None:
    host = _parse_registry_host(registry)
    try:
        context.ask_or_raise(RemoveFiles(FileKind.SECRET, (make_registry_secret_name(host),)), REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            fail(error)
        exit_with_error(
            f"the cluster has no login for {host}", hint="run `swarm registry ls` to list the stored logins"
        )
    output.note(f"nodes no longer have a login for {host}")


def list_logins(context: Context, now: float) -> None:
    views = [view for view in context.ask(ListFiles(FileKind.SECRET)) if REGISTRY_HOST_LABEL in view.labels]

    def build_row(view: FileView) -> tuple[str, ...]:
        return (
            view.labels[REGISTRY_HOST_LABEL],
            view.labels.get(USER_LABEL, ""),
            f"{output.format_age(now, view.updated_at)} ago",
        )

    login_listing = Listing[FileView](
        ("REGISTRY", "USER", "RENEWED"),
        partial(map, build_row),
        lambda view: view.labels[REGISTRY_HOST_LABEL],
        {"name": lambda view: [view.labels[REGISTRY_HOST_LABEL]]},
    )
    listing.show_list(context, views, login_listing)
