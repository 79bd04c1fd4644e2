"""Converts the logins of a route's `auth` secret to the digests that the proxies compare. Pure."""

from __future__ import annotations

import codecs
import hashlib
import re
from base64 import b64encode

from swarm.model.cluster_files import ClusterFile
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ingress.login_files import list_logins

LOGINS_MAX = 1_000
"""The maximum number of logins in a secret. Every proxy keeps an entry for each login of each host that uses it."""
_UTF16_MARKS = (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_PASSWORD_HASH_PATTERN = re.compile(rb"[^:]+:(\$(apr1|1|2[abxy]|5|6)\$|\{SHA\})\S{20,}")
"""Matches a `user:password` line whose password is a hash in one of the formats that release 0.3 already rejected.

A secret that the service already uses is checked with this pattern instead of the broader `_ANY_HASH_PATTERN`, so that
a secret that 0.3 accepted does not block an update or a rollback.
"""
_ANY_HASH_PATTERN = re.compile(
    rb"""[^:]+:[\s"']*"""
    rb"((\\?\$){1,2}(apr1|[1567y]|2[abxy]?|gy|sha1|scrypt|argon2\w+|pbkdf2[\w-]*)\\?\$|\{S?(SHA\d*|MD5)\})\S{20,}"
)
"""The beginning of a hash in the crypt or LDAP format, even if it is quoted, or escaped for Compose or a shell."""


def hash_login(login: bytes) -> str:
    """Return the SHA-256 digest, in uppercase hex, of the HTTP Basic credentials for a `user:password` line."""
    return hashlib.sha256(b64encode(login)).hexdigest().upper()


def hash_logins(secret: bytes) -> tuple[str, ...]:
    """Return the sorted digests of a secret's `user:password` lines. Comments and all other lines are skipped."""
    return tuple(sorted(set(map(hash_login, list_logins(secret)))))


def check_login_secret(secret: ClusterFile, service_name: str, *, is_in_use: bool = False) -> None:
    """Raise INVALID unless the secret is a usable list of logins for a route's `auth`. The error never quotes the content.

    `is_in_use` means that a revision of the service already has this content as its `auth`. The checks that release 0.3
    lacked are then skipped, so that they block no update or rollback.
    """
    logins = list_logins(secret.data)
    if is_in_use and secret.data.startswith(_UTF16_MARKS):
        return  # Release 0.3 did not decode UTF-16, so the content may fail any of the checks below.
    if secret.driver:
        problem = f"driver {secret.driver} provides its content only to tasks"
    elif secret.template:
        problem = "it is a template, which is expanded only for tasks"
    elif not logins:
        problem = "it has no line of the form user:password"
    elif len(logins) > LOGINS_MAX:
        problem = f"it has {len(logins)} logins, and the limit is {LOGINS_MAX}"
    elif b"\0" in b"".join(logins) and not is_in_use:
        problem = "it is not UTF-8 text"
    elif any(map(_PASSWORD_HASH_PATTERN.fullmatch if is_in_use else _ANY_HASH_PATTERN.match, logins)):
        problem = "it contains password hashes, as in an htpasswd file, instead of passwords"
    else:
        return
    raise SwarmError(
        ErrorCode.INVALID,
        f"secret {secret.name} cannot protect a route of service {service_name}: {problem}",
        {"hint": "`auth` needs an ordinary secret, with one user:password line for each login"},
    )
