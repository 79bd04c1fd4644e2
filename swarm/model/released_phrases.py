"""Lists the parts of messages that also serve as codes between nodes, or in stored data.

Released versions send or store these facts only as text, and search for the same words in what this version sends. The
words are therefore part of the protocol and must never change. The rest of each message may.

Do not add a phrase. Give a new fact a field, an exception class or an `ErrorCause`.
"""

from __future__ import annotations

from enum import StrEnum


class ReleasedPhrase(StrEnum):
    """A phrase that one node writes and another node, or a command, recognizes."""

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
    NO_LEASE = "have no lease"
    UNKNOWN_TRANSFER_TOKEN = "no copy of these volumes is made now"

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
    ROLLED_BACK = "rolled back"
    ROUTES_KEPT = "; not everything was restored: "
    ADDRESS_POLLED = "checking every"
    TASKS_RUNNING = "running"
