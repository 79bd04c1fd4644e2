"""Removes file share credentials from the engine's error messages, which viewers can read in tasks and events.

When a mount fails, the engine quotes the volume's options (moby: `mountError` in `moby/sys/mount`):

    mount //nas/films:/var/lib/docker/volumes/v/_data, flags: 0x1, data: addr=nas,user=me,pass=secret: connection
    refused

Engine 20.10 hides nothing, and later versions hide only `password=` up to its first comma. A password may contain
commas, spaces, and colons, and an existing volume may hold one that this node no longer knows. All options are
therefore removed by position. The values that the task is known to use are removed as well, for engines that word the
error differently.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from swarm.executors.base import Workload
from swarm.model.specs import Mount
from swarm.model.volumes.network_shares import find_share_secret
from swarm.ports.storage import disk

REDACTED = "***"
_MOUNT_DATA_PATTERN = re.compile(r", data: ")
_PASSWORD_KEY_PATTERN = re.compile(r"\bpass(?:word|wd)?2?=(?!\.\.\.(?:[, :]|$))", re.IGNORECASE)
"""Matches the key of a password option. It does not match the literal text `password=...`, which this executor's own
messages contain.
"""
_ERRNO_TEXT_PATTERN = re.compile(r": [a-z][a-z /-]*\Z")
"""Matches the errno text at the end of the engine's message."""
_CREDENTIAL_OPTION_PATTERN = re.compile(r"(?:^|,)\s*(?:pass(?:word|wd)?2?|user(?:name)?)=((?:[^,]|,,)*)", re.IGNORECASE)
"""Matches a username or password option and captures its value. The kernel treats a doubled comma as part of the value."""


def hide_mount_options(text: str) -> str:
    """Return an engine message with the options of a failed mount redacted. The cause at the end is kept."""
    return _redact_after_marker(_MOUNT_DATA_PATTERN, text)


def redact_share_credentials(text: str, workload: Workload, mounts: Iterable[Mount]) -> str:
    """Return a message about a task with the credentials of its mounts redacted."""
    if not text:
        return text
    text = hide_mount_options(text)
    with_options = [mount for mount in mounts if mount.driver_options]
    values = {value for mount in with_options for value in _list_credential_values(mount, workload)}
    forms = {form for value in values for form in _list_escaped_forms(value) if form}
    # Longest first, since one value may contain another. Only whole words, or a user `a` would garble the message.
    for form in sorted(forms, key=lambda form: (-len(form), form)):
        if form in text:
            text = re.sub(rf"(?<![^\W_]){re.escape(form)}(?![^\W_])", REDACTED, text)
    return _redact_after_marker(_PASSWORD_KEY_PATTERN, text) if with_options else text


def _redact_after_marker(marker: re.Pattern[str], text: str) -> str:
    match = marker.search(text)
    if match is None:
        return text
    cause = _ERRNO_TEXT_PATTERN.search(text, match.end())
    return text[: match.end()] + REDACTED + (cause.group() if cause else "")


def _list_credential_values(mount: Mount, workload: Workload) -> Iterator[str]:
    """Yield the user names and passwords in a mount's options, and every value in its secret."""
    for value in _CREDENTIAL_OPTION_PATTERN.findall(mount.driver_options.get("o", "")):
        yield value.replace(",,", ",")
    if (login := find_share_secret(mount, workload.spec.task.files)) is not None:
        with suppress(OSError):  # the agent deletes the secret when the task has ended
            for line in disk.read_bytes(workload.path_of(login)).decode(errors="replace").splitlines():
                yield line.partition("=")[2]


def _list_escaped_forms(value: str) -> Iterator[str]:
    """Yield a value as it may appear in a message: plain, escaped for the kernel, and quoted."""
    for form in (value.strip(), value.strip().replace(",", ",,")):
        yield form
        yield json.dumps(form, ensure_ascii=False)[1:-1]
