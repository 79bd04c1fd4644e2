"""Lists the parts of messages that nodes before protocol version 13 use as codes, and converts them to facts.

Those versions send or store these facts only as text, and search for the same words in what this version sends. The
words must therefore never change. This version also puts each fact in a field. Only the functions here, in
`released_facts.py` and in `error_causes.py` may match a phrase, for data that an older node has written or has stripped
of that field.

Do not add a phrase. Give a new fact a field, an exception class or an `ErrorCause`.
"""

from __future__ import annotations

from enum import StrEnum


class ReleasedPhrase(StrEnum):
    """A phrase that an older node or command recognizes."""

    # Errors, and the reasons for closing a connection.
    NODE_REMOVED = (
        "this node was removed from the cluster; `swarm leave --force` stops its tasks and erases its state, so "
        "that the node can join again with a token"
    )
    NOT_A_MEMBER = (
        "is not a member of this cluster; to add the host again, run `swarm leave --force` on it and rejoin with "
        "a token"
    )
    UNKNOWN_MESSAGE = "unknown message"
    UNKNOWN_STACK_MESSAGE = "message 'stacks."
    OLDER_VERSION = "an older version of swarm"
    OUTCOME_UNKNOWN = "the request may have taken effect"
    NO_SUCH_SERVICE = "there is no service"
    UNKNOWN_TRANSFER_TOKEN = "no copy of these volumes is made now"
    UNKNOWN_MOVE_TOKEN = "volume {name} does not move from here"

    # What a node reports about itself or about a caller.
    NO_QUORUM = "too few managers can reach each other"
    RUNTIME_UNRESPONSIVE = "tasks can be placed here now"
    NOT_ROOT = "the node does not run as root"
    ENGINE_OWN_NETWORK = "the Docker Engine has its own network, like a rootless engine or one in a virtual machine"
    ENGINE_REMOTE = "the Docker Engine may run on another machine"
    ENGINE_PODMAN = "Podman removes a network's bridge when no container is attached, unlike Docker Engine"
    TASKS_UNREACHABLE = (
        "a node without root and nft can reach the tasks only over IPv4 and with no router in between; run it as root, or "
        "exclude it with --ingress-constraint"
    )
    ROUTE_SKIPPED = "its version of swarm does not support the host name, a path or a redirect; upgrade the node"
    LOCAL_SOCKET_USER = "the local socket of "

    # Notes and progress that the leader writes.
    SCHEDULE_STOPPED = "the schedule was paused or removed"
    TIME_LIMIT_EXCEEDED = "exceeded the time limit"
    DEPENDENCY_FAILED = "a dependency cannot be met: "
    ADDRESS_POLLED = "checking every"
    TASKS_RUNNING = "running"


def is_released_polling_problem(problem: str) -> bool:
    """Return True if an older leader's certificate problem says that it keeps checking the host's address."""
    return ReleasedPhrase.ADDRESS_POLLED in problem


def is_released_token_error(text: str) -> bool:
    """Return True if an older node's error says that it does not know a transfer token."""
    before, _, after = ReleasedPhrase.UNKNOWN_MOVE_TOKEN.partition("{name}")
    return text == ReleasedPhrase.UNKNOWN_TRANSFER_TOKEN or (text.startswith(before) and text.endswith(after))


def format_released_address(address: str, login_name: str) -> str:
    """Return a local caller's address in the form from which an older leader reads the login name."""
    return f"{address.removesuffix('the local socket')}{ReleasedPhrase.LOCAL_SOCKET_USER}{login_name}"


def parse_released_address(text: str) -> tuple[str, str]:
    """Return the address and the login name, if any, of a caller that an older manager has forwarded."""
    prefix, phrase, login_name = text.partition(ReleasedPhrase.LOCAL_SOCKET_USER)
    return f"{prefix}the local socket" if phrase else text, login_name
