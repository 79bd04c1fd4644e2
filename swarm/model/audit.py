"""Defines the records of the audit log, and the pages in which the store keeps them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from attrs import define, evolve

from swarm.classes import frozen
from swarm.model.ids import Instant, Version
from swarm.model.text.quote import truncate_text
from swarm.model.union_tags import union_tag
from swarm.model.users import USER_PREFIX

ANONYMOUS_USER: Final = "anonymous"
"""The user name recorded for a client without a certificate."""
LOGIN_ACTION: Final = "user.login"
"""The action that exchanges a login token for a certificate."""
NAME_LENGTH_MAX: Final = 160
"""The maximum length of a record's user, source, action or object. Valid names are shorter."""
DETAIL_LENGTH_MAX: Final = 300
COMMAND_CHARS_MAX = 200
"""The maximum number of characters of a command that are kept in its event."""
_SHELLS = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})
RECORD_OBJECTS_MAX: Final = 100
"""The maximum number of objects in one record."""
REJECTED_OBJECTS_MAX: Final = 5
"""The maximum number of objects in the record of a rejected request, whose names may be arbitrary text."""
_RECORD_OVERHEAD_BYTES: Final = 48
"""An upper bound, in bytes, for the encoded size of an audit record's numbers, enums and framing."""
_CREDENTIAL_SCAN_LENGTH_MAX: Final = 4 * DETAIL_LENGTH_MAX
"""The maximum length of text that is searched for credentials, which bounds the cost of masking."""
_CREDENTIAL_KEY_PATTERN: Final = r"(?i:pass(?:word|wd)?2?|secret|token)="
_CREDENTIAL_PATTERN: Final = re.compile(
    rf"""
    (SWARM-1-|SWMKEY-1-|{_CREDENTIAL_KEY_PATTERN})
    (?!\*\*\*'?(?:\s|$))                     # not masked already, in a quoted argument
    (?:(?:"[^"]*"|'[^']*')\S*|\S+)           # a quoted value may contain spaces
    | (://)(?:[^/\s:]*:\S*|[^/\s]+)          # a URL's login; only its password may contain a slash
      (?=@(?!sha256:))                       # in host:5000/app@sha256:..., the @ ends no login
    """,
    re.VERBOSE,
)
_CREDENTIAL_ARGUMENT_PATTERN: Final = re.compile(rf"\S*?{_CREDENTIAL_KEY_PATTERN}(?=.)", re.DOTALL)


class AuditResult(StrEnum):
    """The outcome of an audited request."""

    OK = "ok"
    """The change was committed, in the same transaction as its record."""
    ALLOWED = "allowed"
    """The request was authorized, and recorded before it ran."""
    UNCHANGED = "unchanged"
    """The request succeeded, but the cluster was already as requested."""
    DENIED = "denied"
    FAILED = "failed"
    DROPPED = "dropped"
    """The record is a summary that counts the requests whose own records were dropped by the rate limit."""


class Retention(StrEnum):
    """The partitions of the audit log. Each has its own limits, so a record never evicts a record in another partition."""

    CHANGES = "changes"
    ACCESS = "access"
    """The partition for exec, file copies, reads of credentials, and requests to an engine."""
    REJECTIONS = "rejections"
    """The partition for requests that had no effect, and for login renewals."""
    USER_CHANGES = "user-changes"
    """The partition for changes made by users without the admin role. The leader assigns their records to this partition."""
    USER_ACCESS = "user-access"
    """The partition for exec and file copies by users without the admin role."""


@frozen(weakref_slot=False)
class AuditRecord:
    """One entry of the audit log: the user, source, action and result of a request."""

    at: Instant
    author: str
    """The author, in the same form as in revisions: `@anna` for a user, `NODE_ID` or `anna@NODE_ID` for a node's operator.

    Empty for an anonymous request.
    """
    source: str
    """The client's host:port, or the socket that it used."""
    action: str
    objects: tuple[str, ...] = ()
    """The affected objects as `kind/name`, such as `service/shop_web`."""
    result: AuditResult = AuditResult.OK
    detail: str = ""
    retention: Retention = Retention.CHANGES
    count: int = 1
    """The number of identical requests that were coalesced into this record. `at` is the time of the first."""
    user: str = ""
    """The author's display name, with the node ID replaced by the node's name at that time. Set by the leader."""
    index: Version = Version(0)
    """The index of the Raft entry that committed the record. Set by the store."""
    credential: str = ""
    """The login or access token with which a user sent the request, as `login/ID` or `token/ID`."""

    @property
    def principal(self) -> str:
        """The identity in the client's certificate: `@anna`, a node ID, or empty. Limits apply per principal."""
        login, _, node_id = self.author.rpartition(USER_PREFIX)
        return node_id if login else self.author

    @property
    def size_bytes(self) -> int:
        """An upper bound for the record's encoded size."""
        texts = (self.author, self.source, self.action, self.detail, self.user, *self.objects)
        # A record without a credential must have the same size as on an older manager, since sizes decide evictions.
        return _RECORD_OVERHEAD_BYTES + sum(len(text.encode()) + 3 for text in texts) + len(self.credential.encode())


@union_tag("AuditPage")
@frozen(weakref_slot=False)
class AuditPage:
    """Consecutive records of one principal in one partition of the audit log.

    Store dumps contain pages rather than records, so copying the store for a dry run is cheap even when the log is
    full.
    """

    number: int
    records: tuple[AuditRecord, ...]
    """The records, oldest first. Never empty."""
    size_bytes: int
    version: Version = Version(0)

    @property
    def id(self) -> str:
        first = self.records[0]
        return f"{first.retention}/{first.principal}/{self.number}"


@define(eq=False)
class AuditedRequest:
    """An audited request in progress. The router creates it, and the store records the outcome of its transactions."""

    record: AuditRecord
    is_proposed: bool = False
    """Whether a transaction that contains the audit record has been proposed to Raft. The transaction may commit even
    if the request fails.
    """
    is_committed: bool = False


def sanitize_record(record: AuditRecord) -> AuditRecord:
    """Return the audit record with its strings truncated, made safe to encode, and with anything that looks like a
    credential masked.

    Records are built from fields that should hold no credentials. The masking catches credentials that users type in
    the wrong place, such as a token instead of its ID, or a password in a command line.
    """
    most = REJECTED_OBJECTS_MAX if record.retention is Retention.REJECTIONS else RECORD_OBJECTS_MAX
    omitted = len(record.objects) - most
    detail = record.detail if omitted <= 0 else "; ".join(filter(None, (f"{omitted} more objects", record.detail)))
    return evolve(
        record,
        author=_sanitize_text(record.author),
        source=_sanitize_text(record.source),
        action=_sanitize_text(record.action),
        objects=tuple(map(_sanitize_text, record.objects[:most])),
        detail=_sanitize_text(detail, DETAIL_LENGTH_MAX),
        user=_sanitize_text(record.user),
        credential=_sanitize_text(record.credential),
    )


def mask_credentials(text: str) -> str:
    """Mask tokens, the values of `password=` and similar keys, and credentials in URLs. Very long text is truncated."""
    if len(text) <= _CREDENTIAL_SCAN_LENGTH_MAX:
        return _CREDENTIAL_PATTERN.sub(r"\1\2***", text)
    # The cut may fall inside a URL's login, which is only recognized by the `@` that ends it.
    return _CREDENTIAL_PATTERN.sub(r"\1\2***", text[:_CREDENTIAL_SCAN_LENGTH_MAX] + "@").removesuffix("@") + "..."


def mask_argument(argument: str) -> str:
    """Mask one argument of a command. In `--password=...`, the value is the rest of the argument, including spaces."""
    key = _CREDENTIAL_ARGUMENT_PATTERN.match(argument, 0, _CREDENTIAL_SCAN_LENGTH_MAX)
    return mask_credentials(argument if key is None else key[0] + "***")


def format_command(command: Iterable[str]) -> str:
    """Format a command as a single shell-quoted line, with credentials masked.

    Masking is done first, because joining loses the argument boundaries and truncation may remove the `@` after a URL's
    credentials.
    """
    text, is_shell, is_script = "", False, False
    for argument in command:
        # In `sh -c 'PASSWORD=x psql'`, the rest of the argument is a command and must stay visible.
        text += " " + shlex.quote(mask_credentials(argument) if is_script else mask_argument(argument))
        if argument.startswith("-"):  # a shell's -c may be combined with other options, or followed by them
            has_c = "c" in argument and not argument.startswith("--")
            is_script = (is_script or has_c) if is_shell else argument == "-c"
        else:
            is_shell, is_script = is_shell or argument.rpartition("/")[2] in _SHELLS, False
        if len(text) > COMMAND_CHARS_MAX + 1:
            break
    return truncate_text(text[1:], COMMAND_CHARS_MAX)


def _sanitize_text(text: str, length_max: int = NAME_LENGTH_MAX) -> str:
    text = mask_credentials(text).encode(errors="replace").decode()
    return truncate_text(text, length_max)


def format_record(record: AuditRecord) -> str:
    """Return the record as one line for a log. Control characters in users' text are escaped."""
    head = " ".join([record.user or record.author or ANONYMOUS_USER, record.action, *record.objects])
    repeats = f" x{record.count}" if record.count > 1 else ""
    credential = f" with {record.credential}" if record.credential else ""
    line = f"{head} from {record.source}{credential}: {record.result}{repeats}" + (
        f": {record.detail}" if record.detail else ""
    )
    return line if line.isprintable() else line.encode("unicode_escape").decode()
