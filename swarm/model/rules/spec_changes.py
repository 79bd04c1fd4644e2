"""Describes the differences between two specs of a service, for its revision history and for previews."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs

from swarm.model.canonical_form import canonicalize_file_reference, canonicalize_route, canonicalize_spec
from swarm.model.dns_names import CONTAINER_NAME_LABEL
from swarm.model.image import abbreviate_image
from swarm.model.ingress.access import get_scope
from swarm.model.specs import ContainerSpec, Route, ServiceSpec, TaskSpec
from swarm.model.text.durations import format_exact_duration
from swarm.model.text.quote import truncate_text

_ITEMIZED_FIELDS = ("runtime", "files", "networks")
"""The fields of a task spec whose changes are described individually."""
ITEMIZED_ROUTES_MAX = 5
"""The maximum number of changed routes that are described individually. A service may have thousands."""
ITEMIZED_VARIABLES_MAX = 5
"""The maximum number of names in each list of added, removed and changed variables. The others are counted."""
VARIABLE_NAME_LENGTH_MAX = 40


def describe_spec_changes(before: ServiceSpec, after: ServiceSpec) -> list[str]:
    """Describe the differences between two specs, as in `image nginx:1 to nginx:2`, `replicas 2 to 5` or `user`.

    Two values with the same canonical form do not count as different.
    """
    changes: list[str] = []
    old_replicas, new_replicas = getattr(before.mode, "replicas", None), getattr(after.mode, "replicas", None)
    if old_replicas != new_replicas:
        changes.append(f"replicas {old_replicas} to {new_replicas}")
    elif before.mode != after.mode:
        changes.append("mode")
    canonical_before, canonical_after = canonicalize_spec(before), canonicalize_spec(after)
    runtime = _list_changed_fields(canonical_before.task.runtime, canonical_after.task.runtime)
    old, new = before.task.runtime, after.task.runtime
    if isinstance(old, ContainerSpec) and isinstance(new, ContainerSpec) and "image" in runtime:
        changes.append(f"image {abbreviate_image(old.image)} to {abbreviate_image(new.image)}")
    for name in (it for it in runtime if it != "image"):
        changes += describe_env_changes(getattr(old, "env", ()), getattr(new, "env", ())) if name == "env" else [name]
    changes += describe_file_changes(before.task, after.task) + describe_network_changes(before.task, after.task)
    changes += [
        name
        for name in _list_changed_fields(canonical_before.task, canonical_after.task)
        if name not in _ITEMIZED_FIELDS
    ]
    changes += describe_route_changes(before.routes, after.routes)
    old_name, new_name = (spec.labels.get(CONTAINER_NAME_LABEL) for spec in (before, after))
    if old_name != new_name:
        changes.append(f"container name {new_name or 'removed'}")
    return changes + [
        name
        for name in _list_changed_fields(*map(_strip_container_name, (canonical_before, canonical_after)))
        if name not in ("task", "mode", "routes")
    ]


def _strip_container_name(spec: ServiceSpec) -> ServiceSpec:
    return attrs.evolve(spec, labels={key: value for key, value in spec.labels.items() if key != CONTAINER_NAME_LABEL})


def _list_changed_fields(before: attrs.AttrsInstance, after: attrs.AttrsInstance) -> list[str]:
    names = attrs.fields(type(before)) if type(before) is type(after) else ()
    return [
        format_field_name(field.name) for field in names if getattr(before, field.name) != getattr(after, field.name)
    ]


def format_field_name(field: str) -> str:
    """Return a field's display name, based on its flag: "stop grace" for `stop_grace_s`, "forced" for `force_update`."""
    if field in ("update", "rollback"):  # the bare names would suggest that an update or rollback happened
        return f"{field} rules"
    if field == "may_complete":
        return "restart policy"
    if field == "after":
        return "start order"
    return "forced" if field == "force_update" else field.removesuffix("_s").replace("_", " ")


def describe_env_changes(before: Iterable[str], after: Iterable[str]) -> list[str]:
    """Describe the differences in variables, as in `env CURRENCY added` or `env DEBUG, PORT changed`.

    Values are never shown, because plans end up in the logs of CI jobs.
    """
    old, new = ({entry.partition("=")[0]: entry for entry in env} for env in (before, after))
    changed = {name for name in old.keys() & new.keys() if old[name] != new[name]}
    changes: list[str] = []
    for verb, names in (("changed", changed), ("removed", old.keys() - new.keys()), ("added", new.keys() - old.keys())):
        shown = [truncate_text(name, VARIABLE_NAME_LENGTH_MAX) for name in sorted(names)[:ITEMIZED_VARIABLES_MAX]]
        rest = f" and {len(names) - len(shown)} more" if len(names) > len(shown) else ""
        changes += [f"env {', '.join(shown)}{rest} {verb}"] if names else []
    return changes


def describe_file_changes(before: TaskSpec, after: TaskSpec) -> list[str]:
    """Describe the differences in secrets and configs, as in `secret db-password 2 to 3` or `config motd added`."""
    changes: list[str] = []
    for key in dict.fromkeys((use.kind, use.name) for use in (*before.files, *after.files)):
        old = [use for use in before.files if (use.kind, use.name) == key]
        new = [use for use in after.files if (use.kind, use.name) == key]
        if {canonicalize_file_reference(use, before.runtime) for use in old} == {
            canonicalize_file_reference(use, after.runtime) for use in new
        }:
            continue
        label = f"{key[0].value} {key[1]}"
        had, has = [", ".join(dict.fromkeys(str(use.number) for use in uses)) for uses in (old, new)]
        if not old or not new:
            changes.append(f"{label} {'removed' if old else 'added'}")
        else:
            changes.append(label if had == has else f"{label} {had} to {has}")
    return changes


def describe_network_changes(before: TaskSpec, after: TaskSpec) -> list[str]:
    """Describe the differences in networks, as in `network backend added`, or `network backend` if only its aliases differ."""
    old, new = ({use.name: use for use in task.networks} for task in (before, after))
    changes: list[str] = []
    for name in dict.fromkeys((*old, *new)):
        if name not in old or name not in new:
            changes.append(f"network {name} {'removed' if name in old else 'added'}")
        elif set(old[name].aliases) != set(new[name].aliases):
            changes.append(f"network {name}")
    return changes


def describe_route_changes(before: Sequence[Route], after: Sequence[Route]) -> list[str]:
    """Describe the differences in routes, as in `route shop.example.com added` or `route example.com port 80 to 81`."""
    old, new = ({route.address: canonicalize_route(route) for route in routes} for routes in (before, after))
    changes: list[str] = []
    for address in dict.fromkeys((*old, *new)):
        if address not in old or address not in new:
            changes.append(f"route {address} {'removed' if address in old else 'added'}")
        elif old[address] != new[address]:
            changes.append(f"route {address} {' and '.join(_describe_route_settings(old[address], new[address]))}")
    if len(changes) > ITEMIZED_ROUTES_MAX:
        return [*changes[: ITEMIZED_ROUTES_MAX - 1], f"{len(changes) - ITEMIZED_ROUTES_MAX + 1} more routes"]
    return changes


def _describe_route_settings(old: Route, new: Route) -> list[str]:
    """Describe the settings that differ between two canonical routes. Secrets are not named, since not all users may see them."""
    changes = [
        f"{name} {getattr(old, name) or 'none'} to {getattr(new, name) or 'none'}"
        for name in ("port", "protocol", "share", "redirect")
        if getattr(old, name) != getattr(new, name)
    ]
    for name, had, has in (("auth", old.auth, new.auth), ("allow", old.allow, new.allow)):
        if had != has:
            changes.append(f"{name} {'changed' if had and has else 'removed' if had else 'added'}")
    if old.auth == new.auth and old.auth_number != new.auth_number:
        changes.append(f"auth version {old.auth_number} to {new.auth_number or 'latest'}")
    if old.has_tls != new.has_tls:
        changes.append(f"tls {'on' if new.has_tls else 'off'}")
    for key in ("auth", "allow"):
        if getattr(new, key) and get_scope(key, old) != get_scope(key, new):
            changes.append(f"{key}_scope {', '.join(get_scope(key, new)) or 'removed'}")
    if old.strips_prefix != new.strips_prefix:
        changes.append(f"strip_prefix {'on' if new.strips_prefix else 'off'}")
    if old.timeout_s != new.timeout_s:
        before, after = (format_exact_duration(it.timeout_s) if it.timeout_s else "default" for it in (old, new))
        changes.append(f"timeout {before} to {after}")
    if old.compresses != new.compresses:
        changes.append(f"compress {'on' if new.compresses else 'off'}")
    return changes
