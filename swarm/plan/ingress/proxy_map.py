"""Renders the desired state of a proxy as the entries of HAProxy's map, and orders the changes to that map. Pure.

All routes, access rules and settings are in a single map, so that they can be replaced atomically. HAProxy looks keys
up by prefix, and the longest matching key wins. The map has these kinds of entries:

    HOST/PATH/              FLAGS|COUNTER|PORT or HOST|CANARY PORT|SHARE|ALLOW SET|LOGIN SET|SCOPE SET|TIMEOUT|PATH|PAGE
    ALLOW SET:LENGTH:HEX    an allowed range, as the leading hex digits of addresses with LENGTH digits
    LOGIN SET:DIGEST        an accepted login
    SCOPE SET:/PATH/        the flags of the access rules that do not cover this path; also with `.` for the last `/`
    PAGE:NUMBER             a part of a maintenance page, in base64
    +trusted:LENGTH:HEX     a range of trusted proxies
    +thumbprint:  +log:     settings
    +proxy-protocol:        present if trusted proxies begin their connections with a PROXY protocol header
    +retired:               only in a process that has been replaced: the time after which it refuses requests
    +relayed:               only in such a process: present if its successor has taken over the relay

In a route's entry, FLAGS are `RouteFlag` letters and COUNTER is the key of the route's request counters. ALLOW SET and
LOGIN SET are the names of the host's set of allowed address ranges and its set of logins. Because the entry refers to
these sets, a route never exists without its access rules. A set's name is the digest of its content, so changing a
host's rules switches each route from one complete set to another. The same holds for SCOPE SET and PAGE. The last four
fields are present only if one of them is used, and TIMEOUT is in milliseconds.

The leader has validated all text, but it is checked again here, because it becomes lines of a file and arguments of
runtime commands. Invalid text is left out in a way that never widens access and never affects another host.
"""

from __future__ import annotations

import hashlib
import re
from base64 import b64encode
from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from ipaddress import ip_network
from typing import NamedTuple

from attrs import field

from swarm.classes import frozen
from swarm.model.ingress.maintenance import PAGE_BYTES_MAX
from swarm.model.specs import RouteProtocol
from swarm.plan.ingress.proxy_state import ProxySettings, ProxyState, RouteTarget, Site

MAP_FILE = "routes.map"
MAP_LOOKUP = f"map_beg({MAP_FILE})"
"""The converter with which the proxy's rules look a key up in the map."""
PAGE_PART_BYTES = 3000
"""The size of a part of a maintenance page. Its entry must fit into a runtime command that is almost full."""
PAGE_PART_COUNT = -(-PAGE_BYTES_MAX // PAGE_PART_BYTES)

_HOST_PATTERN = re.compile(r"(?=.{1,253}\Z)(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_PATH_PATTERN = re.compile(r"(?=.{0,1024}\Z)(/[A-Za-z0-9._~@+%-]+)*")
_SCOPE_PATTERN = re.compile(r"(?=.{1,1024}\Z)(/[a-z0-9._~@+-]+)+")
_LOGIN_PATTERN = re.compile(r"[0-9A-F]{64}")
_THUMBPRINT_PATTERN = re.compile(r"[A-Za-z0-9_-]{1,128}")
_PRESENT = "1"
"""The placeholder value of the map entries that are only tested for existence, such as the members of a set."""


class RouteFlag(StrEnum):
    """The letters in the first field of a route's entry, which the configuration's rules test."""

    TLS = "t"
    CHALLENGES = "c"
    ALLOW = "a"
    LOGIN = "l"
    PATH = "p"
    NO_ROUTE = "n"
    REDIRECT = "r"
    SHARE = "s"
    H2C = "2"
    SCOPES = "o"
    MAINTENANCE = "m"
    STRIP_PREFIX = "x"
    TIMEOUT = "w"
    COMPRESS = "z"
    HOLD = "h"
    VERSIONS = "v"


class EditKind(StrEnum):
    """The runtime commands that change one entry of a map."""

    ADD = "add"
    SET = "set"
    DELETE = "del"


@frozen(weakref_slot=False)
class MapEdit:
    """An atomic change to one entry."""

    kind: EditKind
    key: str
    value: str = ""


class _PortStates(NamedTuple):
    """One host's hidden ports that are in `ProxyState.empty_ports`, `held_ports` and `mixed_ports`."""

    empty: frozenset[int]
    held: frozenset[int]
    mixed: frozenset[int]


@frozen(weakref_slot=False)
class _RenderedSite:
    """The HAProxy map entries of one host, cached together with the data from which they were rendered."""

    site: Site
    ports: _PortStates
    entries: Mapping[str, str]
    is_complete: bool


@frozen
class ProxyMap:
    """The entries of HAProxy's map. They are also cached by host, so that `render_map` renders only the hosts that
    changed.
    """

    entries: Mapping[str, str] = field(factory=dict, repr=False)
    sites: Mapping[str, _RenderedSite] = field(factory=dict, repr=False)

    def list_incomplete_hosts(self) -> list[str]:
        """Return the hosts that have a route that cannot be served because its host name, path or redirect is invalid."""
        return [host for host, rendered in self.sites.items() if not rendered.is_complete]


def is_valid_host(host: str) -> bool:
    """Return True if the host name or wildcard is safe to use in HAProxy's files and commands."""
    return _HOST_PATTERN.fullmatch(host) is not None


def render_map(state: ProxyState, previous: ProxyMap) -> ProxyMap:
    """Return HAProxy's map for `state`. The entries of unchanged hosts are reused from `previous`."""
    entries = _render_settings(state.settings)
    sites: dict[str, _RenderedSite] = {}
    all_ports = state.empty_ports, state.held_ports, state.mixed_ports
    for host, site in state.sites.items():
        ports = _PortStates(*[numbers and numbers.intersection(_iter_ports(site)) for numbers in all_ports])
        rendered = previous.sites.get(host)
        if rendered is None or (rendered.site, rendered.ports) != (site, ports):
            rendered = _RenderedSite(site, ports, _render_site(site, ports), _has_valid_routes(site))
        sites[host] = rendered
        entries.update(rendered.entries)
    return ProxyMap(entries, sites)


def format_map(entries: Mapping[str, str]) -> str:
    """Return the text of the map's file."""
    return "".join([f"{key} {value}\n" for key, value in entries.items()])


def parse_map(text: str) -> dict[str, str]:
    """Return the entries in the text of a map's file."""
    return {key: value for key, _, value in (line.partition(" ") for line in text.splitlines())}


def list_counted_routes(entries: Mapping[str, str]) -> dict[str, tuple[str, str]]:
    """Return the (host, path) of each route in the map, keyed by the route's key in HAProxy's table of request counters."""
    routes = {}
    for key, value in entries.items():
        flags, _, rest = value.partition("|")
        if _is_route(key) and RouteFlag.NO_ROUTE not in flags:
            host, slash, path = key.removesuffix("/").partition("/")
            routes[rest.partition("|")[0]] = (host, slash + path)
    return routes


def plan_map_edits(old: Mapping[str, str], new: Mapping[str, str]) -> list[MapEdit]:
    """Return the edits that turn `old` into `new`, ordered so that each request is handled according to either the old
    or the new map.

    Access rules are added before the routes that name them, and deleted after them. A request falls back from a longer
    path to a shorter one and then to a wildcard, so routes are added from the most specific one and deleted from the
    least specific one. Otherwise a request could briefly match a route that neither map would choose for it.
    """
    changed = sorted((key for key, value in new.items() if old.get(key) != value), key=_rank_key, reverse=True)
    deleted = sorted(old.keys() - new.keys(), key=_rank_key)
    return [
        *(MapEdit(EditKind.SET if key in old else EditKind.ADD, key, new[key]) for key in changed),
        *(MapEdit(EditKind.DELETE, key) for key in deleted),
    ]


def plan_retirement(deadline_s: float) -> MapEdit:
    """Return the map edit that drains an HAProxy process that has been replaced by a new one.

    After the edit, the process closes each connection after its response. After the Unix time `deadline_s`, it refuses
    requests with status 421.
    """
    return MapEdit(EditKind.ADD, "+retired:", f"{deadline_s * 1000:.0f}")


def plan_relay_handover() -> MapEdit:
    """Return the map edit that tells a replaced HAProxy process to keep using the relay. It must precede the retirement."""
    return MapEdit(EditKind.ADD, "+relayed:", _PRESENT)


def _is_route(key: str) -> bool:
    return not key.startswith("+")


def _rank_key(key: str) -> tuple[bool, bool, int, str]:
    """Return a sort key that orders wildcard routes before other routes, each by length, and all other entries last."""
    return not _is_route(key), not key.startswith("*"), len(key), key


def _iter_ports(site: Site) -> Iterator[int]:
    for target in site.targets:
        yield target.port
        yield target.canary_port


def _render_settings(settings: ProxySettings) -> dict[str, str]:
    entries = {f"+trusted:{prefix}": _PRESENT for prefix in _list_address_prefixes(settings.trusted_proxies)}
    if _THUMBPRINT_PATTERN.fullmatch(settings.thumbprint):
        entries["+thumbprint:"] = settings.thumbprint
    if settings.has_access_log:
        entries["+log:"] = _PRESENT
    if settings.has_proxy_protocol:
        entries["+proxy-protocol:"] = _PRESENT
    return entries


def _has_valid_routes(site: Site) -> bool:
    return is_valid_host(site.host) and all(
        _PATH_PATTERN.fullmatch(target.path) and (not target.redirect or is_valid_host(target.redirect))
        for target in site.targets
    )


def _render_site(site: Site, ports: _PortStates) -> dict[str, str]:
    if not is_valid_host(site.host):
        return {}
    prefixes = _list_address_prefixes(site.allow)
    logins = sorted(filter(_LOGIN_PATTERN.fullmatch, site.logins or ()))
    allow_set = f"+allow-{_compute_digest(prefixes)}" if site.allow else "-"
    login_set = f"+login-{_compute_digest(logins)}" if site.logins is not None else "-"
    entries = {f"{allow_set}:{prefix}": _PRESENT for prefix in prefixes}
    entries.update({f"{login_set}:{login}": _PRESENT for login in logins})
    scope_set, scope_entries = _name_set("scope", _list_exemptions(site))
    page, page_entries = _name_set("page", _split_page(site.maintenance_page))
    entries |= scope_entries | page_entries
    site_flags = _join_flags(
        {
            RouteFlag.TLS: site.has_tls,
            RouteFlag.CHALLENGES: site.answers_challenges,
            RouteFlag.ALLOW: bool(site.allow),
            RouteFlag.LOGIN: site.logins is not None,
            RouteFlag.SCOPES: bool(scope_entries),
            RouteFlag.MAINTENANCE: bool(page_entries),
        }
    )
    # The root always has an entry, so that the host's other paths do not fall back to a wildcard.
    destinations = {"": (str(RouteFlag.NO_ROUTE), "0|0|0")}
    for target in site.targets:
        if _PATH_PATTERN.fullmatch(target.path):
            destinations[target.path] = _render_destination(target, ports)
    timeouts_ms = {target.path: round(target.timeout_s * 1000) for target in site.targets}
    for path, (flags, destination) in destinations.items():
        key = f"{site.host}{path}/"
        entries[key] = f"{site_flags}{flags}-|{_compute_digest([key])[:16]}|{destination}|{allow_set}|{login_set}"
        if scope_entries or page_entries or RouteFlag.STRIP_PREFIX in flags or RouteFlag.TIMEOUT in flags:
            entries[key] += f"|{scope_set}|{timeouts_ms.get(path, 0):d}|{path or '-'}|{page}"
    return entries


def _name_set(kind: str, members: Mapping[str, str]) -> tuple[str, dict[str, str]]:
    """Return the name of a set with these keys and values, and its map entries. An empty set has the name `-`."""
    name = f"+{kind}-{_compute_digest(f'{key} {value}' for key, value in members.items())}" if members else "-"
    return name, {f"{name}:{key}": value for key, value in members.items()}


def _list_exemptions(site: Site) -> dict[str, str]:
    """Return, for each path prefix, the flags of the access rules that do not cover it, or {} if no rule has a scope.

    The map lists exemptions instead of covered paths, so that a missing entry protects a path. A prefix also ends at a
    dot, because Rails and other frameworks serve `/admin.json` as `/admin`.
    """
    scopes = {
        flag: scope if all(map(_SCOPE_PATTERN.fullmatch, scope)) else ()
        for flag, scope in ((RouteFlag.ALLOW, site.allow_scope), (RouteFlag.LOGIN, site.login_scope))
    }
    prefixes = {flag: [path + end for path in scope for end in "/."] for flag, scope in scopes.items() if scope}
    return {
        key: "".join(flag for flag, covered in prefixes.items() if not key.startswith(tuple(covered))) + "-"
        for key in sorted({key for covered in prefixes.values() for key in ("/", *covered)})
    }


def _split_page(page: str) -> dict[str, str]:
    data = page.encode()[:PAGE_BYTES_MAX]
    parts = [data[start : start + PAGE_PART_BYTES] for start in range(0, len(data), PAGE_PART_BYTES)]
    return {str(number): b64encode(part).decode() for number, part in enumerate(parts)}


def _render_destination(target: RouteTarget, ports: _PortStates) -> tuple[str, str]:
    """Return the flags of a route's map entry, and its `PORT or HOST|CANARY PORT|SHARE` fields.

    A port that is invalid or empty is rendered as 0. The proxy answers requests for port 0 with status 503.
    """
    if is_valid_host(target.redirect):
        return RouteFlag.REDIRECT, f"{target.redirect}|0|0"
    port, canary_port = (
        number if 0 < number < 65536 and number not in ports.empty else 0
        for number in (target.port, target.canary_port)
    )
    share = target.canary_share if canary_port and canary_port not in ports.held else 0
    flags = {
        RouteFlag.PATH: bool(target.path),
        RouteFlag.SHARE: share > 0,
        RouteFlag.H2C: target.protocol is RouteProtocol.H2C,
        RouteFlag.STRIP_PREFIX: target.strips_prefix and bool(target.path),
        RouteFlag.TIMEOUT: target.timeout_s > 0,
        RouteFlag.COMPRESS: target.compresses and target.protocol is RouteProtocol.HTTP,
        RouteFlag.HOLD: port in ports.held,
        RouteFlag.VERSIONS: not ports.mixed.isdisjoint((port, canary_port)),
    }
    return _join_flags(flags), f"{port:d}|{canary_port:d}|{share:d}"


def _join_flags(flags: Mapping[RouteFlag, bool]) -> str:
    return "".join(flag for flag, is_set in flags.items() if is_set)


def _compute_digest(lines: Iterable[str]) -> str:
    """Return the first 128 bits of the lines' SHA-256 digest, in hex.

    The digest names a set of logins or address ranges. It is long enough that no user can craft a set whose name
    collides with that of another host's set.
    """
    return hashlib.sha256("\n".join(lines).encode()).hexdigest()[:32]


def _list_address_prefixes(ranges: Iterable[str]) -> list[str]:
    """Convert CIDR ranges to sorted `LENGTH:HEX` prefixes that match exactly the same addresses. Invalid ranges are
    skipped.

    LENGTH is the number of hex digits in a full address (8 or 32), and HEX is the leading digits. A range whose prefix
    length is not a multiple of four bits needs up to eight prefixes.
    """
    prefixes: set[str] = set()
    for text in ranges:
        try:
            network = ip_network(text, strict=False)
        except ValueError:
            continue
        length = network.max_prefixlen // 4
        digits = -(-network.prefixlen // 4)
        for subnet in network.subnets(new_prefix=4 * digits):
            prefixes.add(f"{length}:{subnet.network_address.packed.hex().upper()[:digits]}")
    return sorted(prefixes)
