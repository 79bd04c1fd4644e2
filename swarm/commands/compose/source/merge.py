"""Merges the same section of several Compose files. Later files take precedence.

The tags `!override` and `!reset` on a key in the later file remove the earlier value. Callers run `apply_merge_tags` first to do
that, then `merge_values`, and finally `finalize_merge`.
"""

from __future__ import annotations

from collections.abc import Callable
from posixpath import join, normpath
from typing import TypeAlias

from swarm.commands.compose.source.text import MergeTag, SourceText, Value
from swarm.model.ingress.syntax import ACCESS_KEYS, get_route_address, split_route

_LIST_REPLACING_KEYS = frozenset({"command", "entrypoint", "test", "config", "keep"})
"""The keys whose lists are replaced instead of appended to. `config` holds a network's addresses, and `keep` a
retention rule.
"""
MAPPING_OR_LIST_KEYS = frozenset({"environment", "labels", "sysctls", "options", "driver_opts"})
"""The keys whose mappings may also be written as lists of `NAME=VALUE` items. An item without `=` has no value, even if
an earlier file sets a value for that name.
"""
_STRING_OR_LIST_KEYS = frozenset({"env_file", "label_file", "tmpfs", "dns", "dns_search", "dns_opt"})
"""The keys whose lists may be written as a single item."""
_HOSTS_KEY = "extra_hosts"
"""The `extra_hosts` key. Its entries are merged as a list even when written as a mapping, because a hostname may have
several addresses.
"""
_ROUTES_KEY = "x-routes"
_DRIVER_KEY = SourceText("driver")


def merge_values(base: Value, override: Value, key: str = "") -> Value:
    """Return the value of `key` after merging `override` into `base`. An empty value changes nothing."""
    if key in _LIST_REPLACING_KEYS and isinstance(base, list | SourceText):
        return override
    if base is None or override is None:
        return base if override is None else override
    if key == _ROUTES_KEY and (isinstance(base, list) or isinstance(override, list)):
        return _merge_routes(base, override)
    if key in _STRING_OR_LIST_KEYS:
        base, override = _convert_to_list(base), _convert_to_list(override)
    elif key in MAPPING_OR_LIST_KEYS:
        base, override = _convert_to_mapping(base), _convert_to_mapping(override)
    elif key == _HOSTS_KEY:
        base, override = _convert_to_host_list(base), _convert_to_host_list(override)
    elif key in ("networks", "depends_on") and type(base) is not type(override):
        base, override = _convert_to_name_mapping(base), _convert_to_name_mapping(override)
    if isinstance(base, dict) and isinstance(override, dict):
        if key == "logging" and None is not override.get(_DRIVER_KEY) != base.get(_DRIVER_KEY) is not None:
            return override  # The driver changed, so the old driver's options no longer apply.
        merged = dict(base)
        for name, value in override.items():
            if name == _ROUTES_KEY and isinstance(value, SourceText) and key not in MAPPING_OR_LIST_KEYS:
                # A single route is merged like a list of one. A label or variable of this name is not a route.
                merged[name] = merge_values(base.get(name), [value], name)
                continue
            merged[name] = (
                merge_values(base.get(name), value, name)
                if value is not None or key not in MAPPING_OR_LIST_KEYS
                else None
            )
        return merged
    if isinstance(base, list) and isinstance(override, list):
        return _deduplicate([*base, *override], key)
    return override


def apply_merge_tags(base: Value, override: Value) -> Value:
    """Return `base` without the keys that are tagged `!override` or `!reset` in `override`."""
    if not isinstance(base, dict) or not isinstance(override, dict):
        return base
    tags = {name: name.tag for name in override}
    return {
        name: apply_merge_tags(value, override[name]) if name in override else value
        for name, value in base.items()
        if tags.get(name, MergeTag.NONE) is MergeTag.NONE
    }


def finalize_merge(value: Value, key: str = "") -> Value:
    """Finish a merge by removing the keys tagged `!reset`. If several list items have the same target, keep only the
    last item.
    """
    if isinstance(value, dict):
        return {name: finalize_merge(item, name) for name, item in value.items() if name.tag is not MergeTag.RESET}
    if isinstance(value, list):
        return [finalize_merge(item) for item in (_deduplicate(value, key) if key in _MERGE_KEY_GETTERS else value)]
    return value


# --- lists ---------------------------------------------------------------------------------------------------------
def _deduplicate(items: list[Value], key: str) -> list[Value]:
    """Remove duplicate list items. If several items have the same merge key, keep the last item's value at the first
    item's position.
    """
    name_of = _MERGE_KEY_GETTERS.get(key)
    unique: dict[object, Value] = {}
    for index, item in enumerate(items):
        name = name_of(item) if name_of else item if isinstance(item, SourceText) else None
        unique[index if name is None else name] = item
    return list(unique.values())


def _merge_routes(base: Value, override: Value) -> list[Value]:
    """Return the routes of `base` followed by the routes of `override`. A route in `override` replaces the route in
    `base` that has the same host and path.

    Duplicates within one file are kept, so that they are reported as errors later. Silently dropping a duplicate could
    drop its access rules.
    """
    earlier, later = (value if isinstance(value, list) else [value] for value in (base, override))
    replaced = {_get_route_key(item) for item in later} - {None}
    earlier_by_key = {_get_route_key(item): item for item in earlier}
    return [
        *(item for item in earlier if _get_route_key(item) not in replaced),
        *(_inherit_access_rules(earlier_by_key.get(_get_route_key(item)), item) for item in later),
    ]


def _inherit_access_rules(earlier: Value, later: Value) -> Value:
    """Return the route `later`, adding the `auth` and `allow` rules of the replaced route `earlier` that `later` lacks.

    An override file that only changes a route's port must not leave the host unprotected.
    """
    old, new = _convert_route_to_mapping(earlier), _convert_route_to_mapping(later)
    if old is None or new is None:
        return later
    keys = {key for rule in ACCESS_KEYS if rule not in new for key in (rule, f"{rule}_scope")}
    inherited = {key: value for key, value in old.items() if key in keys and key not in new}
    return {**new, **inherited} if inherited else later


def _convert_route_to_mapping(route: Value) -> dict[SourceText, Value] | None:
    """Return a route in its mapping form, or None if it is malformed. The error is reported when the route is parsed."""
    if not isinstance(route, SourceText):
        return route if isinstance(route, dict) else None
    try:
        pairs = split_route(route)
    except ValueError:
        return None
    values: dict[str, list[Value]] = {}
    for key, text in pairs:
        values.setdefault(key, []).append(route.replace_text(text))
    return {route.replace_text(key): items if len(items) > 1 else items[0] for key, items in values.items()}


def _convert_to_mapping(value: Value) -> Value:
    if not isinstance(value, list):
        return value
    mapping: dict[SourceText, Value] = {}
    for item in value:
        if not isinstance(item, SourceText):
            return value  # Invalid; reported later, when the value is parsed.
        name, given, text = item.partition("=")
        mapping[item.replace_text(name)] = SourceText(text, item.place, is_plain=False) if given else None
    return mapping


def _convert_to_list(value: Value) -> Value:
    return [value] if isinstance(value, SourceText) else value


def _convert_to_host_list(value: Value) -> Value:
    """Convert `extra_hosts` to a list of `NAME=ADDRESS` strings."""
    if not isinstance(value, dict):
        return value
    return [
        name.replace_text(f"{name}={address}")
        for name, item in value.items()
        for address in (item if isinstance(item, list) else [item])
    ]


def _convert_to_name_mapping(value: Value) -> Value:
    """Convert a service's list of networks or dependencies to a mapping."""
    if not isinstance(value, list):
        return value
    return {item: None for item in value if isinstance(item, SourceText)}


# --- which items replace each other --------------------------------------------------------------------------------
_MergeKey: TypeAlias = "tuple[str, ...] | None"
"""The key that identifies a list item during a merge. A later item replaces an earlier item with the same key. An item
whose key is None replaces nothing.
"""


def _get_volume_key(value: Value) -> _MergeKey:
    """Return the path at which a volume is mounted in the container."""
    if isinstance(value, dict):
        target = value.get(SourceText("target"))
        return (normpath(target),) if isinstance(target, SourceText) else None
    if not isinstance(value, SourceText):
        return None
    source, colon, rest = value.partition(":")
    return (normpath(rest.partition(":")[0] if colon else source),)


def _get_file_key(value: Value, directory: str) -> _MergeKey:
    """Return the path of a secret or config in the container. A relative target is resolved against `directory`."""
    path = (value.get(SourceText("target")) or value.get(SourceText("source"))) if isinstance(value, dict) else value
    return (join(directory, path),) if isinstance(path, SourceText) else None


def _get_device_key(value: Value) -> _MergeKey:
    """Return the path of a device in the container."""
    if isinstance(value, dict):
        target = value.get(SourceText("target")) or value.get(SourceText("source"))
        return (target,) if isinstance(target, SourceText) else None
    paths = [part for part in value.split(":") if part.startswith("/")] if isinstance(value, SourceText) else []
    return (paths[-1],) if paths else None


def _get_route_key(value: Value) -> _MergeKey:
    """Return a route's host and path."""
    route = _convert_route_to_mapping(value)
    if route is None:
        return None
    return (get_route_address({key: text for key, text in route.items() if isinstance(text, SourceText)}),)


def _get_tmpfs_key(value: Value) -> _MergeKey:
    return (value.partition(":")[0],) if isinstance(value, SourceText) else None


def _get_scalar_merge_key(value: Value) -> _MergeKey:
    return (value,) if isinstance(value, SourceText) else None


def _get_env_file_key(value: Value) -> _MergeKey:
    path = value.get(SourceText("path")) if isinstance(value, dict) else value
    return (path,) if isinstance(path, SourceText) else None


def _get_port_key(value: Value) -> _MergeKey:
    """Return a port's address, published port, target port and protocol, ignoring its mode and syntax."""
    if isinstance(value, dict):
        fields = [value.get(SourceText(key)) or "" for key in ("host_ip", "published", "target", "protocol")]
    elif isinstance(value, SourceText):
        numbers, _, protocol = value.partition("/")
        opening, _, target = numbers.rpartition(":")
        address, _, published = opening.rpartition(":")
        fields = [address, published, target, protocol]
    else:
        return None
    address, published, target, protocol = map(str, fields)
    return "" if address == "0.0.0.0" else address, published, target, protocol.lower() or "tcp"


_MERGE_KEY_GETTERS: dict[str, Callable[[Value], _MergeKey]] = {
    "volumes": _get_volume_key,
    "secrets": lambda value: _get_file_key(value, "/run/secrets"),
    "configs": lambda value: _get_file_key(value, "/"),
    "ports": _get_port_key,
    "tmpfs": _get_tmpfs_key,
    "devices": _get_device_key,
    "env_file": _get_env_file_key,
    "cap_add": _get_scalar_merge_key,
    "cap_drop": _get_scalar_merge_key,
}
