"""Reads the files, variables and standard input that the flags of `svc create` and `svc update` refer to."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from swarm.commands.common import output
from swarm.commands.common.context import exit_with_usage_error, read_secret
from swarm.commands.common.input import PAYLOAD_BYTES_MAX, describe_read_error, read_at_most
from swarm.commands.compose.source.env_files import parse_raw_env_file
from swarm.model.text import decode_text


def load_file_flags(flags: dict[str, Any]) -> dict[str, Any]:
    """Return `flags` with each reference to a file, a variable or standard input replaced by its content."""
    loaded = dict(flags)
    if "registry_auth" in flags:
        loaded["registry_auth"] = read_secret(flags["registry_auth"], "", "--registry-auth")
    for key in flags.keys() & {"env", "env_add"}:
        loaded[key] = _resolve_bare_variables(flags[key])
    if "env_file" in flags:
        read = {name: value for path in loaded.pop("env_file") for name, value in _read_env_file(path).items()}
        typed = loaded.get("env", [])
        names = {entry.partition("=")[0] for entry in typed}
        loaded["env"] = [*(f"{name}={value}" for name, value in read.items() if name not in names), *typed]
    if "payload" in flags:
        loaded["payload"] = _read_payload(flags["payload"])
    return loaded


def _resolve_bare_variables(entries: Sequence[str]) -> list[str]:
    """Give each bare `NAME` its value from this command's environment, like `docker run -e NAME`. Omit it if unset."""
    resolved = []
    for entry in entries:
        if "=" in entry or not entry:
            resolved.append(entry)
        elif entry in os.environ:
            resolved.append(f"{entry}={os.environ[entry]}")
        else:
            output.warn([f"variable {entry} is not set in your environment, so it is not passed to the service"])
    return resolved


def _read_env_file(path: str) -> dict[str, str]:
    """Read variables like `docker run --env-file`: a bare name takes its value from this command's environment, if set."""
    try:
        return parse_raw_env_file(decode_text(read_at_most(path, PAYLOAD_BYTES_MAX)), path, os.environ)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"--env-file {path}: {describe_read_error(error)}")


def _read_payload(text: str) -> bytes:
    if text != "-" and not text.startswith("@"):
        return text.encode()
    try:
        return read_at_most(text.removeprefix("@"), PAYLOAD_BYTES_MAX)
    except (OSError, ValueError) as error:
        exit_with_usage_error(f"--payload {text}: {describe_read_error(error)}")
