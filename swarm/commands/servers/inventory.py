"""Records in a context how to reach each node with SSH, and creates the login of `swarm setup`."""

from __future__ import annotations

import getpass
import itertools
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

from swarm.actors.identity.user_login import log_in
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context
from swarm.commands.servers.session import Server
from swarm.commands.servers.survey import ask_swarm
from swarm.commands.users.login import find_context_name_problem, note_override, store_new_login
from swarm.model.ids import NodeId
from swarm.model.ssh import Destination
from swarm.model.ssh_routes import SshRoute, add_nodes, prefer_route
from swarm.model.users import find_user_name_problem
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import ssh_records, user_logins
from swarm.ports.storage.default_paths import CONTEXT_SCHEME, LOCAL_CONTEXT, get_current_context
from swarm.ports.storage.user_logins import UserLogin
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.addresses import get_local_address
from swarm.wire.messages.users import WhoAmI

LOGIN_ATTEMPTS_MAX = 3
"""Attempts to log in. A user has one invitation at a time, so another laptop's can replace ours."""
NAME_LENGTH_MAX = 56
"""The maximum length of a generated user or context name. It leaves room for a suffix such as `-2`."""
INVITATION_LIFETIME = "10m"
_STEP_TITLE = "creating your login"


def find_context(cluster_id: str = "") -> str:
    """Return a saved context of the cluster, preferably the current one, or "" if there is none.

    Without a cluster ID, return the current context if it is a saved one and SWARM_SOCKET does not override it.
    """
    logins = _load_logins()
    if not cluster_id:
        return get_current_context() if get_current_context() in logins and not os.environ.get("SWARM_SOCKET") else ""
    return next((name for name, login in logins.items() if login.cluster_id == cluster_id), "")


def choose_inventory(cluster_id: str = "") -> str:
    """Return the context that records the servers of this cluster or, without an ID, of the current one.

    The servers of a cluster to which this machine has no login are recorded in the context `local`, which keeps only the
    most recent such cluster. Return "" if an environment variable selects a cluster that has no context.
    """
    is_local = get_current_context() == LOCAL_CONTEXT and not os.environ.get("SWARM_SOCKET")
    return find_context(cluster_id) or (LOCAL_CONTEXT if cluster_id or is_local else "")


def load_destinations(context: str, cluster_id: str = "") -> dict[NodeId, Destination]:
    """Return the SSH destinations that a context has recorded, which may include those of removed nodes."""
    if not context:
        return {}
    record = ssh_records.load_record(context, _get_cluster_id(context, cluster_id))
    return {NodeId(node): destination for node, destination in record.nodes.items()}


def record_destinations(context: str, destinations: Mapping[NodeId, Destination], cluster_id: str = "") -> None:
    """Add SSH destinations to a context's record. A login through SSH can then also use these servers."""
    if context:
        nodes = {str(node): destination for node, destination in destinations.items()}
        ssh_records.update_record(
            context, _get_cluster_id(context, cluster_id), lambda record: add_nodes(record, nodes)
        )


def _get_cluster_id(context: str, local_cluster_id: str) -> str:
    return local_cluster_id if context == LOCAL_CONTEXT else user_logins.load_login(context).cluster_id


def check_context_name(name: str | None, cluster_id: str) -> None:
    """Raise INVALID if the value of `--name` cannot be used. `cluster_id` is empty if the cluster does not exist yet."""
    if name is None:
        return
    if problem := find_context_name_problem(name):
        raise SwarmError(ErrorCode.INVALID, problem)
    login = _load_logins().get(name)
    if login is not None and login.cluster_id != cluster_id:
        hint = f"choose another name with --name, or remove the context with `swarm context rm {name}`"
        raise SwarmError(ErrorCode.INVALID, f"context {name} already exists for another cluster", {"hint": hint})


async def log_in_as_admin(manager: Server, destinations: Mapping[NodeId, Destination], name: str | None) -> UserLogin:
    """Ensure that this machine has an admin's login that goes through SSH, and select its context. Raises `SwarmError`.

    A login that works is kept. A new one is named after the local user, and that user's other logins stay valid.
    """
    status = await ask_swarm(manager, _STEP_TITLE, "status")
    cluster_id = status["cluster_id"]
    check_context_name(name, cluster_id)
    ssh_address = SshRoute(manager.destination, get_local_address(status["listen_address"]))
    is_admin = await _list_users(manager)
    logins = _load_logins()
    # A login with fewer permissions is replaced only if `--name` says so.
    own = [login.name for login in logins.values() if login.cluster_id == cluster_id and is_admin.get(login.user, True)]
    context = name or next(iter(own), "") or _choose_context_name(manager.destination)
    previous_user = logins[context].user if context in logins and is_admin.get(logins[context].user) else ""
    if not previous_user or not _try_login(logins[context], ssh_address):
        store_new_login(await _create_login(manager, ssh_address, context, previous_user))
    record_destinations(context, destinations)
    user_logins.select_context(context)
    note_override(context)
    return user_logins.load_login(context)


def _try_login(login: UserLogin, ssh_address: SshRoute) -> bool:
    """Make a login use the SSH address first, and return whether the cluster accepts the login."""
    ssh_records.update_record(login.name, login.cluster_id, lambda record: prefer_route(record, ssh_address))
    try:
        Context(CONTEXT_SCHEME + login.name).ask_or_raise(WhoAmI(), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError:
        return False
    return True


async def _create_login(manager: Server, ssh_address: SshRoute, context: str, user: str) -> UserLogin:
    """Invite an admin, and log in with the invitation. If `user` is empty, choose a name."""

    async def attempt() -> UserLogin:
        is_admin = await _list_users(manager)
        name = user or next(name for name in _iter_names(_get_local_user()) if is_admin.get(name, True))
        command = ("invite", name) if name in is_admin else ("add", name, "--role", "admin")
        invitation = await ask_swarm(manager, _STEP_TITLE, "user", *command, "--expires", INVITATION_LIFETIME)
        return await log_in(
            context, str(ssh_address), invitation["token"], clock=SystemClock(), entropy=SystemEntropy()
        )

    for _ in range(LOGIN_ATTEMPTS_MAX - 1):
        try:
            return await attempt()
        except SwarmError as error:
            if error.code is ErrorCode.UNAVAILABLE:
                raise
    return await attempt()


async def _list_users(manager: Server) -> dict[str, bool]:
    """Return the names of the cluster's users, each mapped to whether the user is an admin."""
    return {user["name"]: user["access"] == "admin" for user in await ask_swarm(manager, _STEP_TITLE, "user", "ls")}


def _load_logins() -> dict[str, UserLogin]:
    """Return the readable logins by context, with the current one first."""
    logins = {}
    for name in sorted(user_logins.list_contexts(), key=lambda name: name != get_current_context()):
        with suppress(SwarmError):
            logins[name] = user_logins.load_login(name)
    return logins


def _choose_context_name(destination: Destination) -> str:
    taken = user_logins.list_contexts()
    base = _simplify_name(destination.host) or "cluster"
    return next(name for name in _iter_names(base) if name not in taken and not find_context_name_problem(name))


def _get_local_user() -> str:
    try:
        name = _simplify_name(getpass.getuser())
    except (KeyError, OSError):  # A container's user may have no name.
        name = ""
    return "admin" if find_user_name_problem(name) else name


def _simplify_name(text: str) -> str:
    return re.sub(r"[^a-z0-9._-]+", "-", text.lower()).lstrip("._-")[:NAME_LENGTH_MAX]


def _iter_names(base: str) -> Iterator[str]:
    yield base
    yield from (f"{base}-{number}" for number in itertools.count(2))
