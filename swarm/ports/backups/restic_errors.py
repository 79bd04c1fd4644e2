"""Interprets restic's error output. Pure.

restic 0.14 exits with code 1 for almost every failure, so the cause is taken from the text. With `--json`, some errors
are JSON objects and others are plain lines, depending on the version.
"""

from __future__ import annotations

import json
import os
import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import quote, unquote, urlsplit

from attrs import define

from swarm.model.backups.targets import BUCKET_LOOKUP_VARIABLE, RepositoryAccess
from swarm.ports.backups.restic import ResticError, ResticErrorKind, build_lost_config_error

ERROR_LENGTH_MAX = 400
LINES_KEPT_MAX = 50
"""The number of lines that are kept from the beginning of the output, and from its end."""
OPEN_ATTEMPTS_MAX = 3
"""The number of failed attempts to open a repository after which the target is considered down. Together, these
attempts take a few seconds.
"""
REQUEST_ATTEMPTS_MIN = 4
REQUEST_RETRY_TIME_MAX_S = 60.0
"""Once the repository is open, restic is stopped if a request has failed `REQUEST_ATTEMPTS_MIN` times and has been
failing for this many seconds. restic 0.18 would retry for 15 minutes.
"""

UNLOCK_ATTEMPTS_MAX = 3
"""The number of failed attempts after which a lock counts as impossible to delete."""
LOST_DATA_ATTEMPTS_MAX = 3
"""The number of attempts after which a file that is missing or too short counts as lost. restic 0.14 would retry each
request for 45 seconds.
"""

_PUBLIC_VARIABLES = ("AWS_DEFAULT_REGION", "NO_PROXY", "RESTIC_COMPRESSION", "RESTIC_PACK_SIZE", BUCKET_LOOKUP_VARIABLE)
_TERMINAL_CODE = re.compile(r"\x1b\[[0-9;]*[A-Za-z]")
_RETRY = re.compile(r"(?P<request>\w+\(.*?\)) returned error, retrying after \S+: (?P<cause>.*)")
_RECOVERY = re.compile(r"(?P<request>\w+\(.*?\)) operation successful after")
_REFUSAL = re.compile(
    r"Access Denied|signature we calculated|access key id|bucket does not exist|x509:"
    r"|(read-only file system|permission denied)$",
    re.IGNORECASE,
)
"""Matches the errors that are not retryable."""
_NOISE = re.compile(r"Is there a repository|signal \w+ received|(s3|sftp):|/|github\.com/|main\.|runtime\.|Killed$")
"""Matches hints, the repository's location, the lines of a Go stack trace, and the shell's report of a signal."""
_PREFIXES = re.compile(
    r"^(Fatal: |subprocess ssh: |unable to (open config file|save snapshot|create lock in backend): "
    r"|(create key in|create|unable to open) repository at \S+( failed)?: "
    r"|(client\.)?(Stat|PutObject|RemoveObject|BucketExists): )+"
)
_MISSING_REPOSITORY = re.compile(
    r"(repository does not exist: .*|unable to open config file: .*"
    r"((key|bucket|file) does not exist\.?|no such file or directory))$"
)
_LOST_DATA = re.compile(
    r"(no such file or directory|(key|file) does not exist\.?|file is too short|\bEOF|range is not satisfiable\.?)$"
)
"""Matches the reason why a pack that is missing or truncated cannot be loaded."""
_FAILED_REQUEST = re.compile(r"(?P<request>\w+\(<.*?\)) failed: (?P<cause>.*)")
"""Matches a request that restic 0.17 or newer does not retry."""
_DAMAGE = re.compile(
    r"^(pack \w+(: does not exist|: unexpected file size| contains \d+ errors)|Pack ID does not match|Unknown blob )"
    r"|(ciphertext verification failed|invalid data returned|not found in (the index|index|repository)"
    r"|blob <\S+> not found|packs from index missing in repo\w*)$"
)
"""Matches proof of damage. A file's name is never at the beginning or the end of a line."""
_DAMAGED_PACK = re.compile(
    r"pack ([0-9a-f]{64})(?:: unexpected file size| contains \d+ errors)|Pack ID does not match, want ([0-9a-f]{64})"
)
DAMAGED_SNAPSHOT = re.compile(r"<snapshot/(?P<id>\w+)>\)?: invalid data returned")
_LOCK_REMOVAL = "Remove(<lock/"
_UNLOCK_FAILURE = re.compile(r"error while unlocking: (?P<cause>.*)")
_LOST_CONFIG = re.compile(r"repository already contains (keys|snapshots)$|^config or key \w+ is damaged")
_SILENT_FAILURE = re.compile(r"could not load snapshots: |unable to remove ")
"""Matches the failures after which restic exits with code 0."""


@define
class _FailingRequest:
    first_failed_at: float
    attempts: int = 0


class ErrorOutput:
    """Collects the error output of one restic process, and decides when its retries are futile."""

    def __init__(self, access: RepositoryAccess) -> None:
        self._access = access
        self._first_lines: list[str] = []
        self._last_lines: deque[str] = deque(maxlen=LINES_KEPT_MAX)
        self._file_error = ""
        self._damage = ""
        self._has_failed_request = False
        self._requests: dict[str, _FailingRequest] = {}
        self.retry_cause = ""
        """The cause of the latest failed request that has not succeeded since."""
        self.read_ssh_log: Callable[[], str] = str
        """A function that returns the errors of ssh, for an SFTP target."""
        self.should_give_up = False
        self.lock_problem = ""
        """The cause of the latest failure to delete a lock, unless a retry has succeeded."""
        self.is_lock_stuck = False
        """Whether further attempts to delete that lock are futile."""
        self.silent_failure = ""
        """A failure that restic reports only as a warning."""

    def add_line(self, line: str, now: float) -> None:
        """Record one line. `now` is a monotonic time in seconds."""
        text, is_file_error = _decode_line(_TERMINAL_CODE.sub("", line).strip())
        self._record_damage(text)
        if is_file_error:
            self._file_error = self._file_error or text
        elif retry := _RETRY.match(text):
            self._record_retry(retry["request"], retry["cause"], now)
        elif failure := _UNLOCK_FAILURE.match(text) or (text.startswith(_LOCK_REMOVAL) and _FAILED_REQUEST.match(text)):
            self.lock_problem = failure["cause"]
        elif recovery := _RECOVERY.match(text):
            if text.startswith(_LOCK_REMOVAL):
                self.lock_problem, self.is_lock_stuck = "", False
            self._requests.pop(recovery["request"], None)
            self.retry_cause = self.retry_cause if self._requests else ""
        elif text and not _NOISE.match(text):
            (self._first_lines if len(self._first_lines) < LINES_KEPT_MAX else self._last_lines).append(text)
            if _SILENT_FAILURE.match(text):
                self.silent_failure = text

    def _record_damage(self, text: str) -> None:
        if _RETRY.match(text) or text.startswith(_LOCK_REMOVAL):
            return  # the next attempt may succeed
        if failed := _FAILED_REQUEST.match(text):
            self._has_failed_request = True
            if _is_lost_data(failed["request"], failed["cause"]):
                self._damage = self._damage or text
        elif _DAMAGE.search(text) and not text.startswith("Ignoring "):
            self._damage = self._damage or text

    def _record_retry(self, name: str, cause: str, now: float) -> None:
        request = self._requests.setdefault(name, _FailingRequest(now))
        request.attempts += 1
        if name.startswith(_LOCK_REMOVAL):
            self.lock_problem = cause
            self.is_lock_stuck = request.attempts >= UNLOCK_ATTEMPTS_MAX or _REFUSAL.search(cause) is not None
            return
        self.retry_cause = cause
        if _is_lost_data(name, cause):
            if is_futile := request.attempts >= LOST_DATA_ATTEMPTS_MAX:
                self._damage = self._damage or f"{name} failed: {cause}"
        elif "<config/" in name:
            is_futile = request.attempts >= OPEN_ATTEMPTS_MAX
        else:
            is_overdue = now - request.first_failed_at >= REQUEST_RETRY_TIME_MAX_S
            is_futile = is_overdue and request.attempts >= REQUEST_ATTEMPTS_MIN
        self.should_give_up |= is_futile or _REFUSAL.search(cause) is not None

    def build_retry_error(self) -> ResticError:
        """Return the error for a process that was stopped because of `should_give_up`."""
        if self._damage:
            return self._build_damage_error(self._damage)
        is_missing = "bucket does not exist" in self.retry_cause
        return self.build_error(
            ResticErrorKind.NO_REPOSITORY if is_missing else ResticErrorKind.OTHER, self.retry_cause
        )

    def build_lock_error(self) -> ResticError:
        """Return the error for a process that has done its work, but has left a lock behind."""
        if self._file_error:
            return self.build_error(ResticErrorKind.INCOMPLETE, f"some files are incomplete: {self._file_error}")
        cause = _PREFIXES.sub("", self.lock_problem).rstrip(".")
        text = f"locks cannot be deleted ({cause}); the storage must allow deleting */locks/*"
        return self.build_error(ResticErrorKind.LOCK_KEPT, text)

    def build_exit_error(self, status: int) -> ResticError:
        """Return the error for a process that has failed without being stopped by the daemon."""
        lines = [*self._first_lines, *self._last_lines]
        fatal = next((line.removeprefix("Fatal: ") for line in lines if line.startswith("Fatal: ")), "")
        # The case that matches first is the most specific one. File names appear only in `_file_error`.
        if _MISSING_REPOSITORY.match(fatal):
            location = f"{self._access.connection.url}/{self._access.path}"
            return self.build_error(ResticErrorKind.NO_REPOSITORY, f"there is no repository at {location}")
        if fatal.startswith("wrong password"):
            hint = "if it was changed, store the new one with `swarm backup-target update NAME --password @FILE`"
            return self.build_error(ResticErrorKind.WRONG_PASSWORD, f"{fatal}; {hint}")
        if locked := next((line for line in lines if "repository is already locked" in line), ""):
            hint = "the lock of a lost machine expires after 30 minutes"
            return self.build_error(ResticErrorKind.LOCKED, f"{locked.partition(' (UID')[0]}; {hint}")
        if _LOST_CONFIG.search(fatal):
            return build_lost_config_error(self._access.path)
        if self._damage:
            return self._build_damage_error(self._damage)
        if self._file_error:
            return self.build_error(ResticErrorKind.INCOMPLETE, f"some files are incomplete: {self._file_error}")
        # restic itself only says that its SFTP session has ended.
        if ssh_lines := self.read_ssh_log().splitlines():
            return self.build_error(ResticErrorKind.OTHER, " ".join(ssh_lines[-2:]))
        if fatal == "repository contains errors" and not lines[0].startswith("Fatal: "):
            # `restic check` says the same if it could not download a file.
            if not self.retry_cause and not self._has_failed_request:
                return self._build_damage_error(lines[0])
            return self.build_error(
                ResticErrorKind.OTHER, f"cannot read the repository: {self.retry_cause or lines[0]}"
            )
        text = fatal or self.silent_failure or next(iter(lines), self.retry_cause)
        return self.build_error(ResticErrorKind.OTHER, text or f"restic exited with code {status}")

    def _build_damage_error(self, evidence: str) -> ResticError:
        text = f"repository contains errors: {_PREFIXES.sub('', evidence)}"
        if snapshot := DAMAGED_SNAPSHOT.search(evidence):  # no restic command removes such a file
            text += f"; delete the file {self._access.path}/snapshots/{snapshot['id']}* from the target"
        return self.build_error(ResticErrorKind.DAMAGED, text)

    def build_error(self, kind: ResticErrorKind, text: str) -> ResticError:
        """Return an error whose text is one short line without credentials."""
        if text.endswith("certificate signed by unknown authority"):
            text += "; for a private CA, pass its certificate with --cacert"
        line = "".join(c if c.isprintable() else " " for c in redact(_PREFIXES.sub("", text), self._access))
        return ResticError(kind, line if len(line) <= ERROR_LENGTH_MAX else f"{line[: ERROR_LENGTH_MAX - 3]}...")


def parse_damaged_pack(line: str) -> str:
    """Return the ID of the pack that a line of `restic check` reports as truncated or corrupted, or ""."""
    match = _DAMAGED_PACK.match(line)
    return match[1] or match[2] if match else ""


def _is_lost_data(request: str, cause: str) -> bool:
    # An error of the HTTP client quotes the URL, and says EOF if the server has closed the connection.
    return request.startswith("Load(<data/") and _LOST_DATA.search(cause) is not None and '"http' not in cause


def _decode_line(line: str) -> tuple[str, bool]:
    """Return the message in a line, and whether it is about a file that could not be read or restored."""
    if line.startswith("ignoring error for "):
        return line.removeprefix("ignoring error for "), True
    try:
        message = json.loads(line)
        if message["message_type"] != "error":
            return str(message["message"]).partition("\n")[0], False
        # restic 0.14 prints the fields of Go's error value in place of its text.
        error = message["error"]
        cause = error.get("message") or (os.strerror(error["Err"]) if isinstance(error.get("Err"), int) else "")
        item = message.get("item", "")
        return cause if item in cause else f"{item}: {cause or 'cannot be read'}", True
    except (ValueError, LookupError, TypeError, AttributeError):
        return line, False


def redact(text: str, access: RepositoryAccess) -> str:
    """Return the text without the repository's password and the target's credentials, which a server may quote."""
    secrets = {access.password, *access.former_passwords, *access.connection.ssh_key.splitlines()}
    for name, value in access.connection.environment.items():
        if name not in _PUBLIC_VARIABLES:
            secrets.add(value)
        if name.endswith("_PROXY"):
            with suppress(ValueError):
                password = urlsplit(value if "//" in value else f"//{value}").password or ""
                secrets |= {password, unquote(password)}
    secrets |= {quote(secret, safe="") for secret in secrets}
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "[redacted]")
    return text
