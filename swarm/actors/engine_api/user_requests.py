"""Rebuilds the requests that users without the admin role send to an engine. Pure.

The engine reads a request more liberally than any check here could. Go matches JSON keys without regard to case, with
Unicode folding, and takes the last duplicate. It merges a form body into the query, and cleans up paths. So nothing of
the client's request is forwarded. The known fields are parsed into values, the values are authorized, and a new path,
query, header list and body are made from them. Unknown fields are dropped, as an older engine would drop them.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias
from urllib.parse import quote, urlencode

from attrs import evolve

from swarm.actors.engine_api.versions import version_text
from swarm.docker_api.filters import read_any_filters
from swarm.executors.exec import Program
from swarm.http.values import JSON_TYPE, Headers, HttpRequest, ReadBody
from swarm.model.text.quote import quoted
from swarm.runtime.errors import ErrorCode, SwarmError

Parser: TypeAlias = Callable[[Any], Any]
"""Returns the value to send. Raises `ValueError`, whose text says what the field must be."""

BODY_BYTES_MAX: Final = 1024 * 1024
"""The longest JSON body. It holds a command line and its environment at most."""
PS_ARGUMENTS: Final = ("", "-e", "-ef", "-A", "ax", "aux", "-aux", "auxww")
"""The engine runs `ps` on the host with the client's arguments. Others could show the host's own processes."""
_FALSE: Final = frozenset({"", "0", "no", "false", "none"})


# --- query parameters --------------------------------------------------------------------------------------------------
def _parse_switch(text: str) -> str:
    return "0" if text.strip().lower() in _FALSE else "1"


def _build_matcher(pattern: str, expected: str) -> Parser:
    def parse(text: str) -> str:
        if not re.fullmatch(pattern, text, re.ASCII):
            raise ValueError(expected)
        return text

    return parse


def _parse_ps_arguments(text: str) -> str:
    if text not in PS_ARGUMENTS:
        allowed = ", ".join(filter(None, PS_ARGUMENTS))
        raise SwarmError(ErrorCode.DENIED, f"the ps options {quoted(text)} need an admin; others may use {allowed}")
    return text


def _parse_filters(text: str) -> str:
    values = read_any_filters(text).values
    return json.dumps({key: dict.fromkeys(wanted, True) for key, wanted in values.items()})


_parse_timestamp = _build_matcher(r"(-?[0-9]{1,19}(\.[0-9]{1,19})?)?", "a Unix timestamp")
_parse_length = _build_matcher(r"[0-9]{1,5}", "a number")
_QUERIES: Final[Mapping[str, Mapping[str, Parser]]] = {
    "/containers/{id}/json": {"size": _parse_switch},
    "/containers/{id}/logs": {
        **dict.fromkeys(("stdout", "stderr", "follow", "timestamps", "details"), _parse_switch),
        "since": _parse_timestamp,
        "until": _parse_timestamp,
        "tail": _build_matcher(r"(all|-?[0-9]{1,18})?", "a number or all"),
    },
    "/containers/{id}/top": {"ps_args": _parse_ps_arguments},
    "/containers/{id}/stats": {"stream": _parse_switch, "one-shot": _parse_switch},
    "/containers/{id}/archive": {
        "path": _build_matcher(r"[^\x00]{0,4096}", "a path"),
        "noOverwriteDirNonDir": _parse_switch,
        "copyUIDGID": _parse_switch,
    },
    "/exec/{id}/resize": {"h": _parse_length, "w": _parse_length},
    "/images/json": {
        **dict.fromkeys(("all", "digests", "shared-size", "manifests"), _parse_switch),
        "filters": _parse_filters,
    },
}
"""The known parameters of each route. Routes that are not listed have none."""


# --- JSON bodies -------------------------------------------------------------------------------------------------------
def _parse_bool(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")
    return value


def _parse_string(value: object) -> str:
    # JSON can spell half a surrogate pair, which the engine would replace and the audit log could not store.
    if not isinstance(value, str) or value.encode(errors="replace").decode() != value:
        raise ValueError("a string")
    return value


def _parse_strings(value: object) -> list[str]:
    if not isinstance(value, list):
        raise ValueError("a list of strings")
    return [_parse_string(item) for item in value]


def _parse_console_size(value: object) -> list[int]:
    if not isinstance(value, list) or len(value) != 2 or not all(type(n) is int and 0 <= n < 2**16 for n in value):
        raise ValueError("a height and a width")
    return value


EXEC_CREATE: Final[Mapping[str, Parser]] = {
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty", "Privileged"), _parse_bool),
    **dict.fromkeys(("User", "WorkingDir", "DetachKeys"), _parse_string),
    "Cmd": _parse_strings,
    "Env": _parse_strings,
    "ConsoleSize": _parse_console_size,
}
EXEC_START: Final[Mapping[str, Parser]] = {
    "Detach": _parse_bool,
    "Tty": _parse_bool,
    "ConsoleSize": _parse_console_size,
}
REGISTRY_LOGIN: Final[Mapping[str, Parser]] = dict.fromkeys(
    ("username", "password", "auth", "serveraddress", "identitytoken", "registrytoken"), _parse_string
)


def parse_fields(body: bytes, known: Mapping[str, Parser]) -> dict[str, Any]:
    """Return the known fields of a JSON object under their canonical names. Raises INVALID.

    Keys match as they do in the engine, so that a client gets what it would get there, or a refusal.
    """
    try:
        sent = json.loads(body or b"{}")
    except (ValueError, RecursionError):
        sent = None
    if not isinstance(sent, dict):
        raise SwarmError(ErrorCode.INVALID, "the request's body is not a JSON object")
    names = {name.casefold(): name for name in known}
    values = {names[key.casefold()]: value for key, value in sent.items() if key.casefold() in names}
    return {name: _parse(name, known[name], value) for name, value in values.items() if value is not None}


def build_program(fields: Mapping[str, Any]) -> Program:
    """Return the process that these `EXEC_CREATE` fields start, as `swarm exec` would request it. Raises INVALID."""
    if not fields.get("Cmd"):
        raise SwarmError(ErrorCode.INVALID, "the request's body has no command: Cmd is a list of strings")
    return Program(
        tuple(fields["Cmd"]),
        has_terminal=fields.get("Tty", False),
        has_input=fields.get("AttachStdin", False),
        user=fields.get("User", ""),
        dir=fields.get("WorkingDir", ""),
        env=tuple(fields.get("Env", ())),
        privileged=fields.get("Privileged", False),
    )


def _parse(name: str, parser: Parser, value: object) -> Any:
    try:
        return parser(value)
    except ValueError as expected:
        raise SwarmError(ErrorCode.INVALID, f"{name} must be {expected}") from None


# --- whole requests ----------------------------------------------------------------------------------------------------
def rebuild_request(
    request: HttpRequest, pattern: str, name: str = "", fields: Mapping[str, Any] | None = None
) -> HttpRequest:
    """Return a new request for the route `pattern`, about the object `name`, with `fields` as its JSON body.

    Raises INVALID for a malformed parameter, and DENIED for one that needs an admin.
    """
    path = pattern.replace("{id}", quote(name, safe="")).replace("{name...}", quote(name, safe="/:@"))
    known = _QUERIES.get(pattern, {})
    query = {key: _parse(key, parser, request.value(key)) for key, parser in known.items() if key in request.query}
    prefix = "" if request.version is None else f"/v{version_text(request.version)}"
    headers: Headers = (("Host", "docker"),)
    if fields is not None:
        headers += (("Content-Type", JSON_TYPE),)
    if pattern == "/exec/{id}/start" and request.header("Upgrade"):
        headers += (("Upgrade", "tcp"),)
    if pattern == "/distribution/{name...}/json" and (login := _rebuild_login(request.header("X-Registry-Auth"))):
        headers += (("X-Registry-Auth", login),)
    return evolve(
        request,
        target=prefix + path + (f"?{urlencode(query)}" if query else ""),
        path=path,
        query={key: (value,) for key, value in query.items()},
        headers=headers,
        body=ReadBody(b"" if fields is None else json.dumps(fields).encode()),
        parameters={},
    )


def _rebuild_login(header: str) -> str:
    """Return the header with the known fields of a registry login. Like the engine, ignore one that is malformed."""
    try:
        fields = parse_fields(base64.urlsafe_b64decode(header + "=="), REGISTRY_LOGIN)
    except (ValueError, SwarmError):
        return ""
    return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode() if fields else ""
