"""Rebuilds the requests that non-admin users send to an engine. Pure.

The engine parses a request more liberally than any check here could. Go matches JSON keys case-insensitively, with
Unicode folding, and takes the last duplicate. It also merges a form body into the query and normalizes paths. So no
part of the client's request is forwarded as is. The known fields are parsed into values, the values are authorized, and
a new path, query, header list and body are built from them. Unknown fields are dropped, as an older engine would drop
them.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias
from urllib.parse import quote, urlencode

from attrs import evolve

from swarm.actors.engine_api.versions import format_api_version
from swarm.docker_api.filters import parse_filters_with_any_keys
from swarm.executors.exec import ExecSpec
from swarm.http.values import JSON_CONTENT_TYPE, BufferedBody, Headers, HttpRequest
from swarm.model.registry_auth import decode_registry_auth
from swarm.model.text.quote import quote_input
from swarm.runtime.errors import ErrorCode, SwarmError

FieldParser: TypeAlias = Callable[[Any], Any]
"""A function that validates a request field and returns the value to send to the engine. If the field is invalid, the
function raises `ValueError` with a description of the expected value.
"""

BODY_BYTES_MAX: Final = 1024 * 1024
"""The maximum size of a JSON body, which holds at most a command line and its environment."""
ALLOWED_PS_ARGUMENTS: Final = ("", "-e", "-ef", "-A", "ax", "aux", "-aux", "auxww")
"""The allowed `ps` arguments. The engine runs `ps` on the host, so other arguments could expose the host's own processes."""
_FALSE_VALUES: Final = frozenset({"", "0", "no", "false", "none"})


# --- query parameters --------------------------------------------------------------------------------------------------
def _parse_bool_parameter(text: str) -> str:
    return "0" if text.strip().lower() in _FALSE_VALUES else "1"


def _make_pattern_parser(pattern: str, expected: str) -> FieldParser:
    def parse(text: str) -> str:
        if not re.fullmatch(pattern, text, re.ASCII):
            raise ValueError(expected)
        return text

    return parse


def _parse_ps_arguments(text: str) -> str:
    if text not in ALLOWED_PS_ARGUMENTS:
        allowed = ", ".join(filter(None, ALLOWED_PS_ARGUMENTS))
        raise SwarmError(
            ErrorCode.DENIED,
            f"the ps options {quote_input(text)} require the admin role; other users may use {allowed}",
        )
    return text


def _parse_filters(text: str) -> str:
    values = parse_filters_with_any_keys(text).values
    return json.dumps({key: dict.fromkeys(terms, True) for key, terms in values.items()})


_parse_timestamp = _make_pattern_parser(r"(-?[0-9]{1,19}(\.[0-9]{1,19})?)?", "a Unix timestamp")
_parse_length = _make_pattern_parser(r"[0-9]{1,5}", "a number")
_QUERY_PARSERS: Final[Mapping[str, Mapping[str, FieldParser]]] = {
    "/containers/{id}/json": {"size": _parse_bool_parameter},
    "/containers/{id}/logs": {
        **dict.fromkeys(("stdout", "stderr", "follow", "timestamps", "details"), _parse_bool_parameter),
        "since": _parse_timestamp,
        "until": _parse_timestamp,
        "tail": _make_pattern_parser(r"(all|-?[0-9]{1,18})?", "a number or all"),
    },
    "/containers/{id}/top": {"ps_args": _parse_ps_arguments},
    "/containers/{id}/stats": {"stream": _parse_bool_parameter, "one-shot": _parse_bool_parameter},
    "/containers/{id}/archive": {
        "path": _make_pattern_parser(r"[^\x00]{0,4096}", "a path"),
        "noOverwriteDirNonDir": _parse_bool_parameter,
        "copyUIDGID": _parse_bool_parameter,
    },
    "/exec/{id}/resize": {"h": _parse_length, "w": _parse_length},
    "/images/json": {
        **dict.fromkeys(("all", "digests", "shared-size", "manifests"), _parse_bool_parameter),
        "filters": _parse_filters,
    },
}
"""The parsers for the known query parameters of each route. A route that is not listed has no known parameters."""


# --- JSON bodies -------------------------------------------------------------------------------------------------------
def _parse_bool(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("true or false")
    return value


def _parse_string(value: object) -> str:
    # JSON can encode a lone surrogate, which the engine would replace and the audit log could not store.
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


EXEC_CREATE_FIELDS: Final[Mapping[str, FieldParser]] = {
    **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr", "Tty", "Privileged"), _parse_bool),
    **dict.fromkeys(("User", "WorkingDir", "DetachKeys"), _parse_string),
    "Cmd": _parse_strings,
    "Env": _parse_strings,
    "ConsoleSize": _parse_console_size,
}
EXEC_START_FIELDS: Final[Mapping[str, FieldParser]] = {
    "Detach": _parse_bool,
    "Tty": _parse_bool,
    "ConsoleSize": _parse_console_size,
}
REGISTRY_AUTH_FIELDS: Final[Mapping[str, FieldParser]] = dict.fromkeys(
    ("username", "password", "auth", "serveraddress", "identitytoken", "registrytoken"), _parse_string
)


def parse_fields(body: bytes, parsers: Mapping[str, FieldParser]) -> dict[str, Any]:
    """Parse a JSON object, and return only the fields listed in `parsers`, under their canonical names. Raise INVALID
    if the body is malformed.

    Keys are matched case-insensitively, as in the engine. A request is therefore either interpreted as the engine would
    interpret it, or rejected.
    """
    try:
        sent = json.loads(body or b"{}")
    except (ValueError, RecursionError):
        sent = None
    if not isinstance(sent, dict):
        raise SwarmError(ErrorCode.INVALID, "the request body is not a JSON object")
    names = {name.casefold(): name for name in parsers}
    values = {names[key.casefold()]: value for key, value in sent.items() if key.casefold() in names}
    return {name: _parse_field(name, parsers[name], value) for name, value in values.items() if value is not None}


def build_exec_spec(fields: Mapping[str, Any]) -> ExecSpec:
    """Build the spec of the exec process that `swarm exec` would request, from the parsed `EXEC_CREATE_FIELDS` of a
    Docker exec request. Raise INVALID if the fields are not valid.
    """
    if not fields.get("Cmd"):
        raise SwarmError(ErrorCode.INVALID, "the request body has no command: Cmd must be a list of strings")
    return ExecSpec(
        tuple(fields["Cmd"]),
        has_terminal=fields.get("Tty", False),
        has_input=fields.get("AttachStdin", False),
        user=fields.get("User", ""),
        dir=fields.get("WorkingDir", ""),
        env=tuple(fields.get("Env", ())),
        privileged=fields.get("Privileged", False),
    )


def _parse_field(name: str, parser: FieldParser, value: object) -> Any:
    try:
        return parser(value)
    except ValueError as expected:
        raise SwarmError(ErrorCode.INVALID, f"{name} must be {expected}") from None


# --- whole requests ----------------------------------------------------------------------------------------------------
def rebuild_request(
    request: HttpRequest, pattern: str, name: str = "", fields: Mapping[str, Any] | None = None
) -> HttpRequest:
    """Build a new engine request from the route `pattern` and the object's `name`, with `fields` as its JSON body.

    Raise INVALID if a parameter is malformed, or DENIED if a parameter is restricted to admins.
    """
    path = pattern.replace("{id}", quote(name, safe="")).replace("{name...}", quote(name, safe="/:@"))
    parsers = _QUERY_PARSERS.get(pattern, {})
    query = {
        key: _parse_field(key, parser, request.get_query_value(key))
        for key, parser in parsers.items()
        if key in request.query
    }
    prefix = "" if request.version is None else f"/v{format_api_version(request.version)}"
    headers: Headers = (("Host", "docker"),)
    if fields is not None:
        headers += (("Content-Type", JSON_CONTENT_TYPE),)
    if pattern == "/exec/{id}/start" and request.header("Upgrade"):
        headers += (("Upgrade", "tcp"),)
    if pattern == "/distribution/{name...}/json" and (
        login := _rebuild_registry_auth(request.header("X-Registry-Auth"))
    ):
        headers += (("X-Registry-Auth", login),)
    return evolve(
        request,
        target=prefix + path + (f"?{urlencode(query)}" if query else ""),
        path=path,
        query={key: (value,) for key, value in query.items()},
        headers=headers,
        body=BufferedBody(b"" if fields is None else json.dumps(fields).encode()),
        parameters={},
    )


def _rebuild_registry_auth(header: str) -> str:
    """Rebuild an `X-Registry-Auth` header from its known fields. Like the engine, ignore a malformed header."""
    try:
        fields = parse_fields(decode_registry_auth(header), REGISTRY_AUTH_FIELDS)
    except (ValueError, SwarmError):
        return ""
    return base64.urlsafe_b64encode(json.dumps(fields).encode()).decode() if fields else ""
