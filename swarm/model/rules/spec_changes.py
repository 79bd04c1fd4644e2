"""Describes the differences between two specs of a service, for its history and for previews. Pure."""

from __future__ import annotations

import attrs

from swarm.model.canonical_form import canonical, canonical_use
from swarm.model.image import short_image
from swarm.model.specs import ContainerSpec, ServiceSpec, TaskSpec

_IN_WORDS = ("runtime", "files", "networks")
"""Fields of a task's spec whose changes are described one by one."""


def changed_fields(before: ServiceSpec, after: ServiceSpec) -> list[str]:
    """The differences between two specs, in words: `image nginx:1 to nginx:2`, `replicas 2 to 5`, `env`.

    Another spelling of the same value is none.
    """
    found: list[str] = []
    had, has = getattr(before.mode, "replicas", None), getattr(after.mode, "replicas", None)
    if had != has:
        found.append(f"replicas {had} to {has}")
    elif before.mode != after.mode:
        found.append("mode")
    one, other = canonical(before), canonical(after)
    runtime = _differing(one.task.runtime, other.task.runtime)
    old, new = before.task.runtime, after.task.runtime
    if isinstance(old, ContainerSpec) and isinstance(new, ContainerSpec) and "image" in runtime:
        found.append(f"image {short_image(old.image)} to {short_image(new.image)}")
    found += [name for name in runtime if name != "image"]
    found += changed_uses(before.task, after.task) + changed_networks(before.task, after.task)
    found += [name for name in _differing(one.task, other.task) if name not in _IN_WORDS]
    return found + [name for name in _differing(one, other) if name not in ("task", "mode")]


def _differing(before: attrs.AttrsInstance, after: attrs.AttrsInstance) -> list[str]:
    names = attrs.fields(type(before)) if type(before) is type(after) else ()
    return [_in_words(field.name) for field in names if getattr(before, field.name) != getattr(after, field.name)]


def _in_words(field: str) -> str:
    """A field's name as its flag has it: `stop_grace_s` is the stop grace, `force_update` was --force."""
    if field in ("update", "rollback"):  # alone they would read as if an update or rollback had happened
        return f"{field} rules"
    if field == "after":
        return "start order"
    return "forced" if field == "force_update" else field.removesuffix("_s").replace("_", " ")


def changed_uses(before: TaskSpec, after: TaskSpec) -> list[str]:
    """The differences in secrets and configs: `secret db-password 2 to 3`, `config motd added`."""
    found: list[str] = []
    for key in dict.fromkeys((use.kind, use.name) for use in (*before.files, *after.files)):
        old = [use for use in before.files if (use.kind, use.name) == key]
        new = [use for use in after.files if (use.kind, use.name) == key]
        if {canonical_use(use, before.runtime) for use in old} == {canonical_use(use, after.runtime) for use in new}:
            continue
        what = f"{key[0].value} {key[1]}"
        had, has = [", ".join(dict.fromkeys(str(use.number) for use in uses)) for uses in (old, new)]
        if not old or not new:
            found.append(f"{what} {'removed' if old else 'added'}")
        else:
            found.append(what if had == has else f"{what} {had} to {has}")
    return found


def changed_networks(before: TaskSpec, after: TaskSpec) -> list[str]:
    """The differences in networks: `network backend added`, or just `network backend` when only its aliases differ."""
    old, new = ({use.name: use for use in task.networks} for task in (before, after))
    found: list[str] = []
    for name in dict.fromkeys((*old, *new)):
        if name not in old or name not in new:
            found.append(f"network {name} {'removed' if name in old else 'added'}")
        elif set(old[name].aliases) != set(new[name].aliases):
            found.append(f"network {name}")
    return found
