"""Relates the address that a manager advertises to its listeners and to the addresses of its host. Pure."""

from __future__ import annotations

import shlex

from swarm.classes import frozen


@frozen
class MissingAddress:
    """An advertised IP address that is on none of the host's devices."""

    advertised: str
    """The `host:port` that the manager advertises."""
    suggested: str
    """The `host:port` at which the host is most likely reachable, or empty if it has no network."""
    is_lost: bool
    """True if the host used to have the address. Otherwise, it may belong to a NAT router."""

    def describe(self) -> str:
        """Return a sentence that states the problem."""
        instead = f"; its address is now {self.suggested}" if self.suggested and self.is_lost else ""
        verb = "no longer has" if self.is_lost else "does not have"
        return f"this manager advertises {self.advertised}, but its host {verb} that address{instead}"

    def describe_with_remedy(self) -> str:
        """Return the note that `swarm status` shows for a lost address."""
        address = self.suggested or "HOST:PORT"
        quoted = shlex.quote(address)
        return (
            f"{self.describe()}. Run `{format_advertise_command(quoted)}`. If it is the only manager, then restart the "
            f"other nodes with `swarm up --manager {quoted}`"
        )


def format_advertise_command(address: str) -> str:
    """Return the command that makes a running manager advertise `address`, which must be quoted for the shell."""
    return f"swarm stop && swarm up --detach --advertise {address}"


def find_ipv6_listen_address(listen: str, advertised_host: str) -> str:
    """Return the `host:port` on which a manager listens in addition to `listen`, or "" if there is none.

    A manager that listens on all IPv4 addresses, as it does by default, also listens on IPv6 if and only if the other
    nodes are told to connect over IPv6.
    """
    host, _, port = listen.rpartition(":")
    return f"[::]:{port}" if host == "0.0.0.0" and ":" in advertised_host else ""
