"""Converts the logins of a route's `auth` secret to the digests that the proxies compare. Pure."""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode

from swarm.model.cluster_files import ClusterFile
from swarm.model.errors import ErrorCode, SwarmError

LOGINS_MAX = 1_000
"""The maximum number of logins in a secret. Every proxy keeps an entry for each login of each host that uses it."""
_PASSWORD_HASH_PATTERN = re.compile(rb"[^:]+:(\$(apr1|1|2[abxy]|5|6)\$|\{SHA\})\S{20,}")


def hash_login(login: bytes) -> str:
    """Return the SHA-256 digest, in uppercase hex, of the HTTP Basic credentials for a `user:password` line."""
    return hashlib.sha256(b64encode(login)).hexdigest().upper()


def hash_logins(secret: bytes) -> tuple[str, ...]:
    """Return the sorted digests of a secret's `user:password` lines. Comments and all other lines are skipped."""
    return tuple(sorted(set(map(hash_login, _list_logins(secret)))))


def check_login_secret(secret: ClusterFile, service_name: str) -> None:
    """Raise INVALID unless the secret is a usable list of logins for a route's `auth`. The error never quotes the content."""
    logins = _list_logins(secret.data)
    if secret.driver:
        problem = f"driver {secret.driver} provides its content only to tasks"
    elif secret.template:
        problem = "it is a template, which is expanded only for tasks"
    elif not logins:
        problem = "it has no line of the form user:password"
    elif len(logins) > LOGINS_MAX:
        problem = f"it has {len(logins)} logins, and the limit is {LOGINS_MAX}"
    elif any(map(_PASSWORD_HASH_PATTERN.fullmatch, logins)):
        problem = "it contains password hashes, as in an htpasswd file, instead of passwords"
    else:
        return
    raise SwarmError(
        ErrorCode.INVALID,
        f"secret {secret.name} cannot protect a route of service {service_name}: {problem}",
        {"hint": "`auth` needs an ordinary secret, with one user:password line for each login"},
    )


def _list_logins(secret: bytes) -> list[bytes]:
    lines = [line for line in secret.splitlines() if not line.lstrip().startswith(b"#")]
    return [line for line in lines if all(line.partition(b":"))]
