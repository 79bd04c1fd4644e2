"""Parses and formats routes. Flags, Compose files and the `swarm.routes` label share this syntax.

A route is a list of fields separated by commas. The first field may be the short form `HOST[/PATH][:PORT]`, and the
others are `KEY=VALUE`. These two routes are equal:

    shop.example.com/api:9000,auth=logins
    host=shop.example.com,path=/api,port=9000,auth=logins

No valid value contains a comma, an equals sign or whitespace, so the syntax needs no quoting.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from swarm.model.ingress.names import normalize_address_range, normalize_host, normalize_route_path
from swarm.model.ingress.validation import SHARE_MAX, SHARE_MIN, TIMEOUT_RANGE_TEXT, find_route_problem
from swarm.model.specs import Route, RouteProtocol
from swarm.model.text.durations import format_exact_duration, parse_duration_s
from swarm.model.text.quote import quote_input

ROUTE_KEYS = (
    *("host", "path", "port", "protocol", "share", "auth", "allow", "redirect", "tls"),
    *("auth_scope", "allow_scope", "strip_prefix", "timeout", "compress"),
)
"""The keys of a route."""
LIST_KEYS = ("allow", "auth_scope", "allow_scope")
"""The keys that may be repeated."""
ACCESS_KEYS = ("auth", "allow")
"""The keys that restrict access to a route's host."""
_SWITCH_VALUES = {"on": True, "true": True, "yes": True, "off": False, "false": False, "no": False}
_NUMBER_PATTERN = re.compile(r"[0-9]{1,9}")


def parse_route(text: str) -> Route:
    """Parse and validate a route. If it is invalid, raise `ValueError` with a message that quotes the text."""
    try:
        return build_route(split_route(text))
    except ValueError as error:
        raise ValueError(f"route {quote_input(text)}: {error}") from None


def split_route(text: str) -> list[tuple[str, str]]:
    """Split the text of a route into (key, value) pairs, without checking the values. Raises `ValueError` on bad syntax."""
    pairs: list[tuple[str, str]] = []
    for position, field in enumerate(text.split(",")):
        key, equals, value = field.strip().partition("=")
        if equals and "/" not in key:
            pairs.append((key.strip().lower(), value.strip()))
        elif position == 0:
            pairs += _split_short_form(field.strip())
        else:
            raise ValueError(
                f"{quote_input(field)} is not of the form KEY=VALUE; give each route separately, and repeat allow= "
                "for each range"
            )
    return pairs


def _split_short_form(text: str) -> list[tuple[str, str]]:
    if "://" in text:
        raise ValueError("write HOST[/PATH]:PORT without a scheme; add tls=off for plain HTTP")
    if text.startswith("[") or text.count(":") > 1:
        raise ValueError("write HOST[/PATH]:PORT with one port, on which the tasks listen; a host cannot be IPv6")
    address, colon, port = text.partition(":")
    if "/" in port:
        raise ValueError("the port comes last: write HOST/PATH:PORT")
    host, slash, path = address.partition("/")
    return [("host", host), *([("path", slash + path)] if slash else []), *([("port", port)] if colon else [])]


def get_route_address(values: Mapping[str, str]) -> str:
    """Return the `Route.address` of the route with these keys and values, which need not be complete or valid."""
    return normalize_host(values.get("host", "")) + normalize_route_path(values.get("path", ""))


def build_route(pairs: Iterable[tuple[str, str]]) -> Route:
    """Build a normalized route from (key, value) pairs. Raises `ValueError` if they do not describe a valid route."""
    values: dict[str, str] = {}
    lists: dict[str, list[str]] = {key: [] for key in LIST_KEYS}
    for key, value in pairs:
        if key not in ROUTE_KEYS:
            raise ValueError(f"unknown key {quote_input(key)}: use {', '.join(ROUTE_KEYS)}")
        if key in values:
            raise ValueError(f"{key} is given twice")
        # An unset variable in `auth=$LOGINS` must not leave the host unprotected.
        if not value and key != "path":
            raise ValueError(f"{key} is empty")
        if key in lists:
            lists[key].append(value)
        else:
            values[key] = value
    route = Route(
        host=normalize_host(values.get("host", "")),
        port=_parse_number("port", values.get("port", "0")),
        path=normalize_route_path(values.get("path", "")),
        protocol=_parse_protocol(values.get("protocol", RouteProtocol.HTTP)),
        share=_parse_share(values["share"]) if "share" in values else 0,
        auth=values.get("auth", ""),
        allow=tuple(dict.fromkeys(map(normalize_address_range, lists["allow"]))),
        redirect=normalize_host(values.get("redirect", "")),
        has_tls=_parse_switch("tls", values.get("tls", "on")),
        auth_scope=_parse_scope(lists["auth_scope"]),
        allow_scope=_parse_scope(lists["allow_scope"]),
        strips_prefix=_parse_switch("strip_prefix", values.get("strip_prefix", "off")),
        timeout_s=_parse_timeout_s(values["timeout"]) if "timeout" in values else 0.0,
        compresses=_parse_switch("compress", values.get("compress", "off")),
    )
    if problem := find_route_problem(route):
        raise ValueError(problem)
    return route


def _parse_number(key: str, text: str) -> int:
    if not _NUMBER_PATTERN.fullmatch(text):
        raise ValueError(f"{key} {quote_input(text)} is not a number")
    return int(text)


def _parse_share(text: str) -> int:
    share = _parse_number("share", text.removesuffix("%"))
    # A stored share of 0 means that the route is not a canary, which would give it all requests instead of none.
    if not share:
        raise ValueError(f"share is 0; it must be between {SHARE_MIN} and {SHARE_MAX} percent, or remove the route")
    return share


def _parse_protocol(text: str) -> RouteProtocol:
    try:
        return RouteProtocol(text.lower())
    except ValueError:
        raise ValueError(f"protocol {quote_input(text)} is not valid: use http, or h2c for gRPC") from None


def _parse_switch(key: str, text: str) -> bool:
    if text.lower() not in _SWITCH_VALUES:
        raise ValueError(f"{key} {quote_input(text)} is not valid: use on or off")
    return _SWITCH_VALUES[text.lower()]


def _parse_scope(texts: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted({text.lower().removesuffix("/") for text in texts}))


def _parse_timeout_s(text: str) -> float:
    try:
        timeout_s = round(parse_duration_s(text), 3)
    except ValueError:
        raise ValueError(f"timeout {quote_input(text)} is not a duration such as 30s, 10m or 2h") from None
    # A stored timeout of 0 means the default, whereas the user probably means no limit.
    if not timeout_s:
        raise ValueError(f"timeout must be {TIMEOUT_RANGE_TEXT}")
    return timeout_s


def format_route(route: Route) -> str:
    """Format a route in the syntax that `parse_route` reads. The fields that the leader assigns are omitted."""
    short_form = f"{route.address}:{route.port}" if route.port else route.address
    return ",".join([short_form, *(f"{key}={value}" for key, value in list_route_options(route))])


def list_route_options(route: Route) -> list[tuple[str, str]]:
    """Return the route's non-default settings as (key, value) pairs, except for the host, path and port."""
    options = [
        ("redirect", route.redirect),
        ("protocol", "" if route.protocol is RouteProtocol.HTTP else route.protocol.value),
        ("share", str(route.share or "")),
        ("auth", route.auth),
        *(("auth_scope", path) for path in route.auth_scope),
        *(("allow", address_range) for address_range in route.allow),
        *(("allow_scope", path) for path in route.allow_scope),
        ("tls", "" if route.has_tls else "off"),
        ("strip_prefix", "on" if route.strips_prefix else ""),
        ("timeout", format_exact_duration(route.timeout_s) if route.timeout_s else ""),
        ("compress", "on" if route.compresses else ""),
    ]
    return [(key, value) for key, value in options if value]
