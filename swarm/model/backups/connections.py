"""Validates the address and credentials of a backup target. Pure.

The command and the leader apply the same rules. No error quotes a value or a malformed URL: either may hold a credential.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from enum import StrEnum

from swarm.model.backups.targets import BUCKET_LOOKUP_VARIABLE, TargetConnection

URL_LENGTH_MAX = 512
VARIABLE_LENGTH_MAX = 8 * 1024
"""The maximum length of an environment variable's value. An AWS session token has a few thousand characters."""
FILE_LENGTH_MAX = 32 * 1024
"""The maximum length of a key, a `known_hosts` file or a CA certificate. Each is sent to a node with every job."""
PASSWORD_LENGTH_MIN, PASSWORD_LENGTH_MAX = 12, 512
S3_KEY_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
_TUNING_VARIABLES = ("RESTIC_COMPRESSION", "RESTIC_PACK_SIZE")
ALLOWED_VARIABLES = (
    *S3_KEY_VARIABLES, "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY",
    BUCKET_LOOKUP_VARIABLE, *_TUNING_VARIABLES,
)  # fmt: skip
"""The variables that a target may set. restic runs as root, and other variables, such as `RESTIC_PASSWORD_COMMAND` or
`LD_PRELOAD`, would let it run any program.
"""
_VARIABLE_ALIASES = {
    "AWS_REGION": "AWS_DEFAULT_REGION",
    "http_proxy": "HTTP_PROXY",
    "https_proxy": "HTTPS_PROXY",
    "no_proxy": "NO_PROXY",
}

_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}")
_QUOTABLE_VARIABLE_PATTERN = re.compile(r"[A-Z][A-Z0-9]{0,15}(_[A-Z0-9]{1,15}){1,5}")
"""Matches conventional variable names. Any other text before an equals sign may be part of a key, so it is not quoted."""
_ENTRY_PATTERN = re.compile(r"(?:export\s+)?(?P<name>[^=]*?)\s*=(?P<rest>.*)")
_QUOTED_VALUE_PATTERN = re.compile(r"""\s*(['"])(?P<value>.*?)\1(?:\s+#.*|#.*(?<!\1))?""")
_COMMENT_PATTERN = re.compile(r"\s#.*")
# A host or user never begins with a dash, which ssh would read as an option.
_HOST = r"(?:[a-zA-Z0-9][a-zA-Z0-9._-]*|\[[0-9a-fA-F:.]+\])"
_USER = r"(?:[a-zA-Z0-9_][a-zA-Z0-9._-]*@)?"
_PATH = r"[a-zA-Z0-9._+=,~/-]+"
_S3_PATTERN = re.compile(rf"s3:(?:https?://)?(?P<host>{_HOST})(?::(?P<port>\d{{1,5}}))?/(?P<path>(?!/){_PATH})")
_VIRTUAL_HOST_PATTERN = re.compile(
    r"(?P<scheme>s3:(?:https?://)?)(?P<bucket>[a-z0-9][a-z0-9.-]*?)\.(?P<server>"
    r"s3(?:[.-][a-z0-9-]+){0,2}(?<!\.vpce)\.(?:amazonaws\.com(?:\.cn)?|backblazeb2\.com|wasabisys\.com|scw\.cloud)"
    r"|[a-z0-9-]+\.(?:digitaloceanspaces|linodeobjects|your-objectstorage)\.com"
    r"|[0-9a-f]{32}(?:\.[a-z]+)?\.r2\.cloudflarestorage\.com|storage\.googleapis\.com"
    rf")(?::443)?(?P<prefix>/{_PATH})?",
    re.IGNORECASE,
)
"""Matches the URLs of well-known providers that have the bucket in the host name. Other host names are ambiguous."""
_SFTP_PATTERNS = (
    re.compile(rf"sftp://{_USER}(?P<host>{_HOST})(?::(?P<port>\d{{1,5}}))?/(?P<path>{_PATH})"),
    re.compile(rf"sftp:{_USER}(?P<host>{_HOST}):(?P<port>)(?P<path>{_PATH})"),
)
_SFTP_PASSWORD_PATTERN = re.compile(r"sftp:(//)?[^@]*:.*@")
_DEFAULT_PORTS = ("22", "80", "443")
_UNENCRYPTED_KEY_PREFIX = b"openssh-key-v1\0\0\0\0\x04none"


class TargetKind(StrEnum):
    """The kinds of storage that a target can use."""

    S3 = "s3"
    SFTP = "sftp"
    DIRECTORY = "directory"


def is_target_name(name: str) -> bool:
    """Return True if the text is a valid name for a target."""
    return _NAME_PATTERN.fullmatch(name) is not None


def get_target_kind(url: str) -> TargetKind:
    """Return the kind of storage that a valid URL refers to."""
    return TargetKind.DIRECTORY if url.startswith("/") else TargetKind(url.partition(":")[0])


def normalize_url(url: str) -> str:
    """Return a target's URL without trailing slashes. Raises `ValueError` if it is invalid or contains a credential."""
    if len(url) > URL_LENGTH_MAX:
        raise ValueError(f"the URL has more than {URL_LENGTH_MAX} characters")
    if not url.isprintable():
        raise ValueError("the URL contains a control character")
    if url.startswith("s3:"):
        _check_s3_url(url.rstrip("/"))
    elif url.startswith("sftp:"):
        _check_sftp_url(url.rstrip("/"))
    elif not url.startswith("/"):
        raise ValueError("the URL must be s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH or an absolute directory")
    elif not url.strip("/"):
        raise ValueError("the root directory cannot be a target: use a directory such as /mnt/backups")
    if {".", ".."} & set(re.split("[/:]", url)):
        raise ValueError("the URL's path may not contain . or ..")
    return url.rstrip("/")


def _check_s3_url(url: str) -> None:
    if "@" in url or "?" in url:
        raise ValueError("the URL may not contain credentials or a query: pass the keys with --env-file")
    if url.startswith("s3://"):
        raise ValueError("an S3 URL names the server first, as in s3:https://s3.amazonaws.com/BUCKET")
    if not _S3_PATTERN.fullmatch(url):
        refuse_bucket_in_host(url)
        raise ValueError("an S3 URL has the form s3:https://HOST[:PORT]/BUCKET[/PREFIX]")


def refuse_bucket_in_host(url: str) -> None:
    """Raise `ValueError` for a virtual-hosted S3 URL, whose prefix restic would take for the bucket.

    This is not part of `check_connection`, which must accept every stored target.
    """
    if match := _VIRTUAL_HOST_PATTERN.fullmatch(url):
        corrected = f"{match['scheme']}{match['server']}/{match['bucket']}{match['prefix'] or ''}"
        raise ValueError(f"the bucket belongs in the URL's path, not in its host name: use {corrected}")


def _check_sftp_url(url: str) -> None:
    if _SFTP_PASSWORD_PATTERN.match(url):
        raise ValueError("the URL may not contain a password: SFTP targets log in with --ssh-key")
    if not any(pattern.fullmatch(url) for pattern in _SFTP_PATTERNS):
        raise ValueError("an SFTP URL has the form sftp:USER@HOST:/PATH, or sftp://USER@HOST:PORT//PATH")


def is_overlapping(url: str, other_url: str) -> bool:
    """Return True if two valid URLs name the same location, or if one is inside the other.

    Differences in spelling, such as a default port, are ignored. Two names for one server cannot be detected.
    """
    first, second = _split_location(url), _split_location(other_url)
    return first[: len(second)] == second or second[: len(first)] == first


def _split_location(url: str) -> tuple[str, ...]:
    for pattern in (_S3_PATTERN, *_SFTP_PATTERNS):
        if match := pattern.fullmatch(url):
            port = "" if match["port"] in _DEFAULT_PORTS else match["port"] or ""
            # A relative SFTP path is inside the user's home directory.
            is_relative = pattern is not _S3_PATTERN and not match["path"].startswith("/")
            user = url.removeprefix("sftp:").lstrip("/").rpartition("@")[0] if is_relative else ""
            return (get_target_kind(url), match["host"].lower(), port, user, *filter(None, match["path"].split("/")))
    return (TargetKind.DIRECTORY, *filter(None, url.split("/")))


def parse_environment(text: str) -> dict[str, str]:
    """Parse the `NAME=VALUE` lines of an environment file. Comments, `export` and quotes around a value are accepted.

    A comment after a value begins with a space and `#`. Unlike in Compose's files, `$` and backslashes are literal, because
    keys may contain them. Raises `ValueError` for a malformed line, or a variable that is not allowed.
    """
    environment: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.splitlines()), 1):
        if not line or line.startswith("#"):
            continue
        if (entry := _ENTRY_PATTERN.fullmatch(line)) is None:
            raise ValueError(f"line {number} is not NAME=VALUE")
        name = _VARIABLE_ALIASES.get(entry["name"], entry["name"])
        if name not in ALLOWED_VARIABLES:
            raise ValueError(f"line {number}: {_describe_refused_variable(name)}")
        quoted = _QUOTED_VALUE_PATTERN.fullmatch(entry["rest"])
        environment[name] = quoted["value"] if quoted else _COMMENT_PATTERN.sub("", entry["rest"]).strip()
    return environment


def _describe_refused_variable(name: str) -> str:
    subject = name if _QUOTABLE_VARIABLE_PATTERN.fullmatch(name) else "this variable"
    return f"a target cannot set {subject}; the allowed variables are {', '.join(ALLOWED_VARIABLES)}"


def check_connection(connection: TargetConnection) -> None:
    """Raise `ValueError` unless the connection is valid, and has exactly the credentials that its kind of target uses."""
    if normalize_url(connection.url) != connection.url:
        raise ValueError("the URL may not end with a slash")
    kind = get_target_kind(connection.url)
    _check_environment(connection.environment, kind)
    files = (
        ("--ssh-key", connection.ssh_key, TargetKind.SFTP),
        ("--known-hosts", connection.known_hosts, TargetKind.SFTP),
        ("--cacert", connection.ca_certificate, TargetKind.S3),
    )
    for flag, content, required_kind in files:
        if content and kind is not required_kind:
            raise ValueError(f"{flag} applies only to {required_kind.name} targets")
        if len(content) > FILE_LENGTH_MAX:
            raise ValueError(f"{flag} has more than {FILE_LENGTH_MAX} characters")
    if kind is TargetKind.SFTP:
        _check_ssh_files(connection)
    if connection.ca_certificate and "-----BEGIN CERTIFICATE-----" not in connection.ca_certificate:
        raise ValueError("--cacert is not a certificate in PEM format")
    # These two fields are not treated as secrets, so they must not store a key that was passed by mistake.
    if "PRIVATE KEY" in connection.ca_certificate + connection.known_hosts:
        raise ValueError("--cacert and --known-hosts may not contain a private key")


def _check_environment(environment: Mapping[str, str], kind: TargetKind) -> None:
    for name, value in environment.items():
        if name not in ALLOWED_VARIABLES:
            raise ValueError(_describe_refused_variable(name))
        if kind is not TargetKind.S3 and name not in _TUNING_VARIABLES:
            raise ValueError(f"{name} applies only to S3 targets")
        if not 0 < len(value) <= VARIABLE_LENGTH_MAX or not value.isprintable():
            raise ValueError(f"the value of {name} must have 1 to {VARIABLE_LENGTH_MAX} printable characters")
    if environment.get(BUCKET_LOOKUP_VARIABLE, "auto") not in ("auto", "dns", "path"):
        raise ValueError(f"{BUCKET_LOOKUP_VARIABLE} must be auto, dns or path")
    # Without keys, restic would fall back on whichever credentials each node happens to have.
    if kind is TargetKind.S3 and not all(name in environment for name in S3_KEY_VARIABLES):
        raise ValueError(f"an S3 target needs --env-file with {' and '.join(S3_KEY_VARIABLES)}")


def _check_ssh_files(connection: TargetConnection) -> None:
    if not connection.ssh_key:
        raise ValueError("an SFTP target needs --ssh-key with a private key that the server accepts")
    if "PRIVATE KEY-----" not in connection.ssh_key:
        raise ValueError("--ssh-key is not a private key: pass the file without .pub")
    if _has_passphrase(connection.ssh_key):
        raise ValueError("--ssh-key has a passphrase, which nodes cannot enter: create a key with `ssh-keygen -N ''`")
    if not connection.known_hosts.strip():
        raise ValueError("an SFTP target needs --known-hosts with the server's key, as printed by `ssh-keyscan HOST`")


def _has_passphrase(key: str) -> bool:
    _, is_openssh, body = key.partition("-----BEGIN OPENSSH PRIVATE KEY-----")
    if not is_openssh:
        return "ENCRYPTED" in key
    # The key begins with the name of its cipher; see PROTOCOL.key in OpenSSH.
    header = re.match(r"\s*([A-Za-z0-9+/]{32})", body)
    return header is not None and not base64.b64decode(header[1]).startswith(_UNENCRYPTED_KEY_PREFIX)


def check_password(password: str) -> None:
    """Raise `ValueError` unless the text can be a target's password."""
    if not PASSWORD_LENGTH_MIN <= len(password) <= PASSWORD_LENGTH_MAX:
        raise ValueError(f"the password must have {PASSWORD_LENGTH_MIN} to {PASSWORD_LENGTH_MAX} characters")
    # restic strips whitespace from a password file, so such a password would not work there.
    if not password.isprintable() or password != password.strip():
        raise ValueError("the password must be one line without leading or trailing spaces")
