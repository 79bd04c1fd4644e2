"""Parses the SSH destination of a server: `[USER@]HOST[:PORT]`, where HOST may be an alias of the SSH configuration.

OpenSSH substitutes the user and the host into `ProxyCommand` and `Match exec`, which a shell runs. Neither may therefore
contain a character that means something to a shell, or begin like an option.
"""

from __future__ import annotations

import ipaddress
import re

from swarm.classes import frozen
from swarm.model.text.quote import quote_input

SSH_SCHEME = "ssh://"
LOGIN_ACCOUNT = "swarm-login"
"""The account without a shell on each manager, whose keys reach only that manager's port."""
DESTINATION_LENGTH_MAX = 320
"""Enough for the longest DNS name, a user name and a port."""
_DESTINATION_PATTERN = re.compile(
    r"(?:(?P<user>\w[\w.@+-]*)@)?(?:(?:(?P<name>\w[\w.+-]*)|\[(?P<bracketed>[\w:.]+)\])(?::(?P<port>\d{1,5}))?|(?P<bare>[\w:.]+))",
    re.ASCII,
)


@frozen
class Destination:
    """How to reach a server with `ssh`. An empty user and the port 0 leave the choice to the SSH configuration."""

    host: str
    user: str = ""
    port: int = 0

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return (f"{self.user}@" if self.user else "") + host + (f":{self.port}" if self.port else "")

    def format_login(self) -> str:
        """Return the `ssh` command that logs in to the server, for use in messages."""
        port = f"-p {self.port} " if self.port else ""
        return f"ssh {port}{self.user}@{self.host}" if self.user else f"ssh {port}{self.host}"


def parse_destination(text: str) -> Destination:
    """Parse a destination, with or without `ssh://`. Raises `ValueError` if it is invalid."""
    match = len(text) <= DESTINATION_LENGTH_MAX and _DESTINATION_PATTERN.fullmatch(text.removeprefix(SSH_SCHEME))
    if not match or not (match["name"] or _is_ipv6_address(match["bracketed"] or match["bare"])):
        # The text before the last @ is left out if it looks like USER:PASSWORD.
        shown = "USER:PASSWORD@HOST" if ":" in text.removeprefix(SSH_SCHEME).rpartition("@")[0] else quote_input(text)
        raise ValueError(f"{shown} is not a server: use [USER@]HOST[:PORT], or an alias of your SSH configuration")
    if match["port"] and not 0 < int(match["port"]) < 65536:
        raise ValueError(f"{quote_input(text)} is not a server: the port must be between 1 and 65535")
    return Destination(
        match["name"] or match["bracketed"] or match["bare"], match["user"] or "", int(match["port"] or 0)
    )


def _is_ipv6_address(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True
