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
    is_bound: bool = False
    """True if the manager listens only on the missing address."""
    is_detected: bool = False
    """True if the manager has detected the address, and so detects the new one when it starts."""

    def describe(self) -> str:
        """Return a sentence that states the problem."""
        instead = f"; its address is now {self.suggested}" if self.suggested and self.is_lost else ""
        verb = "no longer has" if self.is_lost else "does not have"
        return f"this manager advertises {self.advertised}, but its host {verb} that address{instead}"

    def format_remedy(self, quoted_address: str) -> str:
        """Return the command that moves the manager to an address, which must be quoted for the shell."""
        command = "swarm stop && swarm up --detach"
        if self.is_bound:
            return f"{command} --listen {quoted_address}"
        return command if self.is_detected else f"{command} --advertise {quoted_address}"

    def describe_with_remedy(self) -> str:
        """Return the note that `swarm status` shows for a lost address."""
        address = shlex.quote(self.suggested or "HOST:PORT")
        return (
            f"{self.describe()}. Run `{self.format_remedy(address)}`. If it is the only manager, then restart the "
            f"other nodes with `swarm up --manager {address}`"
        )


def find_ipv6_listen_address(listen: str, advertised_host: str) -> str:
    """Return the `host:port` on which a manager listens in addition to `listen`, or "" if there is none.

    A manager that listens on all IPv4 addresses, as it does by default, also listens on IPv6 if and only if the other
    nodes are told to connect over IPv6.
    """
    host, _, port = listen.rpartition(":")
    return f"[::]:{port}" if host == "0.0.0.0" and ":" in advertised_host else ""
