"""Defines the converters for single values: strings, numbers, durations, enums and a few special formats. Pure.

Durations are integer nanoseconds in JSON, and seconds in specs.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Any

from swarm.classes import frozen
from swarm.docker_api.fields.table import Json, NameTranslator, ValueConverter
from swarm.docker_api.json_field import INT64_MAX, JsonField
from swarm.model.canonical_form import parse_ulimits
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob, ServiceMode
from swarm.model.states import FileKind
from swarm.model.text.quote import truncate_input

NANOSECONDS_PER_SECOND = 1_000_000_000
DURATION_MAX_NS = (1 << 63) - 1
"""The longest duration that the API can express, in nanoseconds: about 292 years."""


def to_nanoseconds(seconds: float) -> int:
    """Convert seconds to nanoseconds, clamped to `DURATION_MAX_NS` because clients reject longer durations."""
    return round(max(-DURATION_MAX_NS, min(DURATION_MAX_NS, seconds * NANOSECONDS_PER_SECOND)))


def parse_duration(json_field: JsonField) -> float:
    """Parse a JSON duration in nanoseconds, and return it in seconds."""
    return json_field.number() / NANOSECONDS_PER_SECOND


STRING_CONVERTER = ValueConverter(str, JsonField.text)
INT_CONVERTER = ValueConverter(int, JsonField.number)
FLOAT_CONVERTER = ValueConverter(float, JsonField.real_number)
BOOL_CONVERTER = ValueConverter(bool, JsonField.boolean)
OPTIONAL_BOOL_CONVERTER = ValueConverter(
    lambda value: value, lambda json_field: None if json_field.value is None else json_field.boolean()
)
"""The converter for a boolean that may be unset."""
STRING_LIST_CONVERTER = ValueConverter(list, JsonField.texts)
STRING_MAP_CONVERTER = ValueConverter(dict, JsonField.mapping)
DURATION_CONVERTER = ValueConverter(to_nanoseconds, parse_duration)
OPTIONAL_DURATION_CONVERTER = ValueConverter(
    lambda value: None if value is None else to_nanoseconds(value),
    lambda json_field: None if json_field.value is None else parse_duration(json_field),
)
NUMERIC_STRING_CONVERTER = ValueConverter(
    lambda value: str(value or 0), lambda json_field: _parse_numeric_string(json_field)
)
"""The converter for a UID or GID, which is a string in JSON."""


def make_unsigned_converter(maximum: int = INT64_MAX) -> ValueConverter:
    """Return a converter for an unsigned integer. Rendered values are clamped to `maximum`, because clients reject a
    response that contains an out-of-range value.
    """

    def read(json_field: JsonField) -> int:
        if not 0 <= json_field.number() <= maximum:
            json_field.refuse(f"{json_field.number()} is not between 0 and {maximum}")
        return json_field.number()

    return ValueConverter(lambda value: max(0, min(maximum, value)), read)


def make_duration_converter(default_s: float) -> ValueConverter:
    """Return a converter for a duration that defaults to `default_s` seconds if it is missing or null."""
    return ValueConverter(
        to_nanoseconds, lambda json_field: default_s if json_field.value is None else parse_duration(json_field)
    )


def make_enum_converter(default: StrEnum) -> ValueConverter:
    """Return a converter for a string enum. A missing or empty value means `default`."""

    def read(json_field: JsonField) -> StrEnum:
        word = json_field.text()
        if not word:
            return default
        try:
            return type(default)(word)
        except ValueError:
            json_field.refuse(f"{truncate_input(word)} is not one of: {', '.join(type(default))}")

    return ValueConverter(str, read)


def make_constant_converter(
    value: Json, *accepted: str, reason: str = "this setting is not supported here"
) -> ValueConverter:
    """Return a converter for a field with only one supported value. Other values are rejected with `reason`."""

    def read(json_field: JsonField) -> None:
        if not json_field.is_empty and json_field.value != value and json_field.value not in accepted:
            json_field.refuse(
                f"{json_field.value!r} is not supported: {reason}" if isinstance(json_field.value, str) else reason
            )

    return ValueConverter(lambda _: value, read)


def _parse_numeric_string(json_field: JsonField) -> int:
    text = json_field.text() or "0"
    if not re.fullmatch(r"-?[0-9]{1,19}", text):
        json_field.refuse(f"{truncate_input(text)} is not a number")
    return int(text)


@frozen
class OptionSubsetConverter:
    """A converter that maps a subset of an options tuple to one JSON field. Only the options listed in `known` are
    mapped; the other options are left unchanged.
    """

    known: frozenset[str]
    to_json: Any
    from_json: Any

    def show(self, value: Iterable[str], names: NameTranslator) -> Json:
        return self.to_json([word for word in value if word in self.known])

    def read(self, json_field: JsonField, current: tuple[str, ...], names: NameTranslator) -> tuple[str, ...]:
        sent: list[str] = self.from_json(json_field)
        if json_field.value is not None and (unknown := [word for word in sent if word not in self.known]):
            json_field.refuse(f"{unknown[0]} is not one of: {', '.join(sorted(self.known))}")
        if sent == [word for word in current if word in self.known]:
            return current
        return (*[word for word in current if word not in self.known], *sent)


# --- modes ---------------------------------------------------------------------------------------------------------
_MODES_BY_JSON_KEY: dict[str, type[ServiceMode]] = {
    "Replicated": Replicated,
    "Global": Global,
    "ReplicatedJob": ReplicatedJob,
    "GlobalJob": GlobalJob,
}


SERVICE_MODES_BY_NAME: dict[str, type[ServiceMode]] = {
    "replicated": Replicated,
    "global": Global,
    "replicated-job": ReplicatedJob,
    "global-job": GlobalJob,
}
"""A mapping from mode name to service mode. These names are used outside of specs, for example in filters."""


@frozen
class ModeConverter:
    """The converter for a service's mode, which is a JSON object with a single key."""

    def show(self, value: ServiceMode, names: NameTranslator) -> Json:
        match value:
            case Replicated(replicas=replicas):
                return {"Replicated": {"Replicas": replicas}}
            case ReplicatedJob(max_concurrent=most, total_completions=total):
                return {"ReplicatedJob": {"MaxConcurrent": most, "TotalCompletions": total}}
            case GlobalJob():
                return {"GlobalJob": {}}
            case _:
                return {"Global": {}}

    def read(self, json_field: JsonField, current: ServiceMode, names: NameTranslator) -> ServiceMode:
        fields = json_field.fields()
        fields.refuse_unknown(_MODES_BY_JSON_KEY)
        modes = [key for key in _MODES_BY_JSON_KEY if fields[key].value is not None]
        if len(modes) > 1:
            json_field.refuse("must specify only one service mode")
        if not modes or modes[0] == "Replicated":
            count = fields["Replicated"].fields()["Replicas"]
            return Replicated(1 if count.value is None else count.number())
        if modes[0] == "ReplicatedJob":
            job = fields["ReplicatedJob"].fields()
            most = 1 if job["MaxConcurrent"].value is None else job["MaxConcurrent"].number()
            return ReplicatedJob(
                most, most if job["TotalCompletions"].value is None else job["TotalCompletions"].number()
            )
        return _MODES_BY_JSON_KEY[modes[0]]()


# --- names and IDs -------------------------------------------------------------------------------------------------
@frozen
class FileIdConverter:
    """The converter between the name of a secret or config and its Docker API ID."""

    kind: FileKind

    def show(self, value: str, names: NameTranslator) -> Json:
        return names.file_id(self.kind, value)

    def read(self, json_field: JsonField, current: str, names: NameTranslator) -> str:
        return (
            current
            if current and json_field.text() == self.show(current, names)
            else names.file_name(self.kind, json_field.text())
        )


@frozen
class OutputOnlyConverter:
    """The converter for an output-only field that duplicates another field. Values that clients send are ignored."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        return value

    def read(self, json_field: JsonField, current: Any, names: NameTranslator) -> Any:
        return current


# --- structured strings --------------------------------------------------------------------------------------------
def _parse_ulimits(json_field: JsonField) -> tuple[str, ...]:
    ulimits = []
    for item in json_field.items():
        fields = item.fields()
        fields.refuse_unknown(("Name", "Soft", "Hard"))
        ulimits.append(f"{fields['Name'].text()}={fields['Soft'].number()}:{fields['Hard'].number()}")
    return tuple(ulimits)


ULIMITS_CONVERTER = ValueConverter(
    lambda values: [{"Name": name, "Soft": soft, "Hard": hard} for name, soft, hard in parse_ulimits(values)],
    _parse_ulimits,
)


def _format_host_entry(text: str) -> str:
    """Return a hosts entry as `IP NAME`, converting it from `NAME:IP` if necessary."""
    name, colon, address = text.partition(":")
    return text if " " in text or not colon else f"{address} {name}"


HOSTS_CONVERTER = ValueConverter(lambda values: [_format_host_entry(text) for text in values], JsonField.texts)


# --- security options ----------------------------------------------------------------------------------------------
_SELINUX_FIELDS = ("User", "Role", "Type", "Level")


def _render_privileges(options: Iterable[str]) -> Json:
    result: dict[str, Any] = {}
    for option in options:
        name, _, value = option.partition("=")
        if name == "no-new-privileges":
            result["NoNewPrivileges"] = value == "true"
        elif name == "apparmor" and value == "unconfined":
            result["AppArmor"] = {"Mode": "disabled"}
        elif name == "seccomp":
            is_profile = value.startswith("{")
            result["Seccomp"] = {"Mode": "custom" if is_profile else value}
            if is_profile:
                result["Seccomp"]["Profile"] = base64.b64encode(value.encode()).decode()
        elif option == "label=disable":
            result.setdefault("SELinuxContext", {})["Disable"] = True
        elif name == "label":
            part, _, text = value.partition(":")
            result.setdefault("SELinuxContext", {})[part.capitalize()] = text
    return result


def _parse_privileges(json_field: JsonField) -> Iterator[str]:
    fields = json_field.fields()
    fields.refuse_unknown(("NoNewPrivileges", "AppArmor", "Seccomp", "SELinuxContext"))
    if fields["NoNewPrivileges"].boolean():
        yield "no-new-privileges=true"
    mode = fields["AppArmor"].fields()["Mode"]
    if mode.text() not in ("", "default", "disabled"):
        mode.refuse(f"{mode.text()!r} is not one of: default, disabled")
    if mode.text() == "disabled":
        yield "apparmor=unconfined"
    yield from _parse_seccomp(fields["Seccomp"])
    selinux = fields["SELinuxContext"].fields()
    selinux.refuse_unknown(("Disable", *_SELINUX_FIELDS))
    if selinux["Disable"].boolean():
        yield "label=disable"
    for part in _SELINUX_FIELDS:
        if text := selinux[part].text():
            yield f"label={part.lower()}:{text}"


def _parse_seccomp(json_field: JsonField) -> Iterator[str]:
    fields = json_field.fields()
    mode, profile = fields["Mode"].text(), fields["Profile"].text()
    if profile and mode != "custom":
        fields["Profile"].refuse("a seccomp profile requires the mode `custom`")
    if mode == "unconfined":
        yield "seccomp=unconfined"
    elif mode == "custom":
        try:
            text = json.dumps(json.loads(base64.b64decode(profile, validate=True)), separators=(",", ":"))
        except (ValueError, binascii.Error, RecursionError):
            fields["Profile"].refuse("not a seccomp profile: expected base64-encoded JSON")
        yield f"seccomp={text}"
    elif mode not in ("", "default"):
        fields["Mode"].refuse(f"{mode!r} is not one of: default, unconfined, custom")


@frozen
class PrivilegesConverter:
    """The converter for the security options that have dedicated fields in the Docker API. Other security options are
    left unchanged.
    """

    def show(self, value: Iterable[str], names: NameTranslator) -> Json:
        return _render_privileges(value)

    def read(self, json_field: JsonField, current: tuple[str, ...], names: NameTranslator) -> tuple[str, ...]:
        sent = tuple(_parse_privileges(json_field))
        if sent == tuple(_parse_privileges(JsonField(_render_privileges(current)))):
            return current
        return (*[option for option in current if not _render_privileges([option])], *sent)
