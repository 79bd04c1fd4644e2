"""Resolves the relative paths in a Compose file against the file's directory."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from posixpath import expanduser, join, normpath

from swarm.commands.compose.source.text import PathBase, SourceText, Value, get_base, mark_base

FileReader = Callable[[str], bytes]
"""A function that returns the content of the file at an absolute path, or raises `OSError`."""
PathResolver = Callable[[SourceText], SourceText]

_BIND_TYPE = SourceText("bind")


def make_absolute(text: str, directory: str, environment: Mapping[str, str]) -> str:
    """Resolve a path from a Compose file against `directory`, expanding `~` to the user's home directory."""
    if text == "~" or text.startswith("~/"):
        text = environment.get("HOME", expanduser("~")) + text[1:]
    return normpath(join(directory, text))


def find_base(text: str) -> PathBase:
    """Return the local directory on which a path depends, if any."""
    if text == "~" or text.startswith("~/"):
        return PathBase.HOME
    return get_base(text) if text.startswith("/") or not text else PathBase.PROJECT


def resolve_paths(tree: Value, directory: str, environment: Mapping[str, str]) -> Value:
    """Return `tree` with all of its paths made absolute."""

    def resolve_path(text: SourceText) -> SourceText:
        return (
            mark_base(text.replace_text(make_absolute(text, directory, environment)), find_base(text)) if text else text
        )

    if not isinstance(tree, dict):
        return tree
    resolved = _transform_value_at_key(
        tree,
        "services",
        lambda services: _map_values(services, lambda service: _resolve_service_paths(service, resolve_path)),
    )
    for kind in ("secrets", "configs"):
        resolved = _transform_value_at_key(
            resolved,
            kind,
            lambda files: _map_values(
                files, lambda file: _transform_value_at_key(file, "file", _make_scalar_path_resolver(resolve_path))
            ),
        )
    return _transform_value_at_key(
        resolved,
        "volumes",
        lambda volumes: _map_values(
            volumes, lambda volume: _transform_value_at_key(volume, "driver_opts", _make_device_resolver(resolve_path))
        ),
    )


def _resolve_service_paths(service: Value, resolve_path: PathResolver) -> Value:
    service = _transform_value_at_key(
        service,
        "env_file",
        lambda files: _map_items(
            files,
            lambda file: _transform_value_at_key(
                _make_scalar_path_resolver(resolve_path)(file), "path", _make_scalar_path_resolver(resolve_path)
            ),
        ),
    )
    service = _transform_value_at_key(
        service, "label_file", lambda files: _map_items(files, _make_scalar_path_resolver(resolve_path))
    )
    service = _transform_value_at_key(
        service,
        "extends",
        lambda extends: _transform_value_at_key(extends, "file", _make_scalar_path_resolver(resolve_path)),
    )
    service = _transform_value_at_key(
        service,
        "volumes",
        lambda volumes: _map_items(volumes, lambda volume: _resolve_volume_path(volume, resolve_path)),
    )
    return _transform_value_at_key(
        service,
        "security_opt",
        lambda options: _map_items(options, lambda option: _resolve_seccomp_path(option, resolve_path)),
    )


def _resolve_volume_path(volume: Value, resolve_path: PathResolver) -> Value:
    if isinstance(volume, dict):
        return (
            _transform_value_at_key(volume, "source", _make_scalar_path_resolver(resolve_path))
            if volume.get(SourceText("type")) == _BIND_TYPE
            else volume
        )
    if isinstance(volume, SourceText) and volume.startswith((".", "~")):
        source, colon, rest = volume.partition(":")
        path = resolve_path(volume.replace_text(source))
        return path.replace_text(f"{path}{colon}{rest}")
    return volume


def _resolve_seccomp_path(option: Value, resolve_path: PathResolver) -> Value:
    """Make the path of a seccomp profile absolute. `builtin`, `unconfined` and inline JSON are left unchanged."""
    if not isinstance(option, SourceText):
        return option
    name, _, file = option.partition("=" if "=" in option else ":")
    if name != "seccomp" or file in ("", "unconfined", "builtin") or file.startswith("{"):
        return option
    return option.replace_text(f"seccomp={resolve_path(option.replace_text(file))}")


def _make_device_resolver(resolve_path: PathResolver) -> Callable[[Value], Value]:
    """Return a function that makes the `device` path of a bind-mounted volume absolute."""

    def resolve_device_option(options: Value) -> Value:
        is_bind = isinstance(options, dict) and "bind" in str(options.get(SourceText("o"), "")).split(",")
        return (
            _transform_value_at_key(options, "device", _make_scalar_path_resolver(resolve_path)) if is_bind else options
        )

    return resolve_device_option


# --- walking a tree ------------------------------------------------------------------------------------------------
def _make_scalar_path_resolver(resolve_path: PathResolver) -> Callable[[Value], Value]:
    return lambda value: resolve_path(value) if isinstance(value, SourceText) else value


def _transform_value_at_key(value: Value, key: str, transform: Callable[[Value], Value]) -> Value:
    """Return the mapping with `transform` applied to the value at `key`."""
    if not isinstance(value, dict) or value.get(SourceText(key)) is None:
        return value
    return {name: transform(item) if name == key else item for name, item in value.items()}


def _map_values(value: Value, transform: Callable[[Value], Value]) -> Value:
    return {name: transform(item) for name, item in value.items()} if isinstance(value, dict) else value


def _map_items(value: Value, transform: Callable[[Value], Value]) -> Value:
    return [transform(item) for item in value] if isinstance(value, list) else transform(value)
