"""Reads the value of `--ssh-key`, and finds the SSH addresses at which a user with a key reaches the managers."""

from __future__ import annotations

import os
from collections.abc import Sequence

import trio

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, exit_with_usage_error
from swarm.commands.common.input import describe_read_error, read_at_most
from swarm.commands.compose.source.text import decode_compose_file
from swarm.model.ssh import LOGIN_ACCOUNT, SSH_SCHEME, Destination
from swarm.model.ssh_keys import parse_ssh_keys
from swarm.model.ssh_routes import SshRecord, list_manager_servers, parse_route
from swarm.ports.ssh_hosts import resolve_alias
from swarm.ports.storage import ssh_records, user_logins
from swarm.ports.storage.default_paths import CONTEXT_SCHEME, ENVIRONMENT_CONTEXT, LOCAL_CONTEXT
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import GetNodeStatus
from swarm.wire.messages.users import CheckSshAccounts

KEY_FILE_BYTES_MAX = 64 * 1024


def read_ssh_keys(values: Sequence[str]) -> tuple[str, ...]:
    """Return the keys that the values of `--ssh-key` hold or name. Exit with a usage error if one is wrong."""
    lines = []
    for value in filter(None, values):
        path = os.path.expanduser(value.removeprefix("@"))
        # An error message includes the value only if it is a file name. Any other value could be a private key.
        is_file = len(value.split()) == 1 or os.path.exists(path)
        try:
            text = decode_compose_file(read_at_most(path, KEY_FILE_BYTES_MAX)) if is_file else value
            lines += [f"{key.text} {key.comment}" for key in parse_ssh_keys(text.removeprefix("\ufeff"))]
        except (OSError, ValueError) as error:
            exit_with_usage_error(f"--ssh-key{f' {value}' if is_file else ''}: {describe_read_error(error)}")
    return tuple(lines)


def wait_for_keys(context: Context) -> None:
    """Wait until the managers have installed the users' keys, and warn of each manager that has a problem."""
    try:
        accounts = context.ask_or_raise(CheckSshAccounts(), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:  # The user has been written, and the invitation must still be printed.
        output.warn([f"could not check that the managers have the SSH keys ({error.text}); `swarm doctor` checks it"])
        return
    for account in accounts:
        if account.problem is not None:
            remedy = f"; run this there as root: {account.problem.remedy}" if account.problem.remedy else ""
            output.warn(
                [f"SSH access to {account.node} does not match the users' keys: {account.problem.text}{remedy}"]
            )
        elif not account.has_answered:
            output.note(f"note: {account.node} did not answer, and updates its SSH keys when it returns")


def find_account_addresses(context: Context) -> str:
    """Return the SSH addresses of the managers' account without a shell, separated by commas, or "" if none is known."""
    try:
        status = context.ask_or_raise(GetNodeStatus(), DAEMON_REQUEST_TIMEOUT_S)
        record = _load_record(context, status.cluster_id)
    except SwarmError:
        return ""
    servers = list_manager_servers(record, {str(member.node_id): member.address for member in status.members})
    if record.routes and not {*servers} & {*record.nodes.values(), *(it.destination for it in record.routes)}:
        output.note("note: these are the addresses that the managers advertise; replace any that the user cannot reach")
    resolved = dict(trio.run(resolve_alias, server) for server in servers)
    if proxied := [server.host for server, has_proxy in resolved.items() if has_proxy]:
        output.note(f"note: you reach {', '.join(proxied)} through a jump host or proxy, which this user may need too")
    return ",".join(dict.fromkeys(f"{SSH_SCHEME}{Destination(it.host, LOGIN_ACCOUNT, it.port)}" for it in resolved))


def _load_record(context: Context, cluster_id: str) -> SshRecord:
    if not context.socket.startswith(CONTEXT_SCHEME):
        return ssh_records.load_record(LOCAL_CONTEXT, cluster_id)
    login = user_logins.load_login(context.socket.removeprefix(CONTEXT_SCHEME))
    if login.name == ENVIRONMENT_CONTEXT:
        return SshRecord(tuple(map(parse_route, login.ssh_routes)))
    return ssh_records.load_record(login.name, cluster_id)
