"""The converters of single values: texts, numbers, durations, enums, and the few fields with a form of their own. Pure.

Durations are integers of nanoseconds in JSON, and seconds in specs.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Any

from attrs import frozen

from swarm.docker_api.fields.table import Json, NameTranslator, Plain
from swarm.docker_api.json_field import NUMBER_MAX, Came
from swarm.model.canonical_form import ulimits
from swarm.model.specs import Global, GlobalJob, Mode, Replicated, ReplicatedJob
from swarm.model.states import FileKind
from swarm.model.text.quote import brief

NANOSECONDS = 1_000_000_000
DURATION_MAX = (1 << 63) - 1
"""292 years."""


def nanoseconds(seconds: float) -> int:
    """A duration in the API's unit, at most `DURATION_MAX`, since clients refuse longer ones."""
    return round(max(-DURATION_MAX, min(DURATION_MAX, seconds * NANOSECONDS)))


def seconds(came: Came) -> float:
    """A duration in the unit of specs."""
    return came.number() / NANOSECONDS


TEXT = Plain(str, Came.text)
NUMBER = Plain(int, Came.number)
REAL = Plain(float, Came.real)
SWITCH = Plain(bool, Came.switch)
MAYBE = Plain(lambda value: value, lambda came: None if came.value is None else came.switch())
"""True, false or not set."""
TEXTS = Plain(list, Came.texts)
MAP = Plain(dict, Came.mapping)
DURATION = Plain(nanoseconds, seconds)
MAYBE_DURATION = Plain(
    lambda value: None if value is None else nanoseconds(value),
    lambda came: None if came.value is None else seconds(came),
)
COUNT_TEXT = Plain(lambda value: str(value or 0), lambda came: _whole(came))
"""A user's or group's number, which is a text in JSON."""


def unsigned(most: int = NUMBER_MAX) -> Plain:
    """A number without a sign in Docker's client, which gives up a whole answer for one that does not fit its type."""

    def read(came: Came) -> int:
        if not 0 <= came.number() <= most:
            came.refuse(f"{came.number()} is not between 0 and {most}")
        return came.number()

    return Plain(lambda value: max(0, min(most, value)), read)


def duration(missing_s: float) -> Plain:
    """A duration with a default. In JSON, missing and null mean the default."""
    return Plain(nanoseconds, lambda came: missing_s if came.value is None else seconds(came))


def choice(default: StrEnum) -> Plain:
    """One of an enum's words. Missing and empty mean the default."""

    def read(came: Came) -> StrEnum:
        word = came.text()
        if not word:
            return default
        try:
            return type(default)(word)
        except ValueError:
            came.refuse(f"{brief(word)} is not one of: {', '.join(type(default))}")

    return Plain(str, read)


def constant(shown: Json, *accepted: str, why: str = "this setting is not supported here") -> Plain:
    """A field that has only one possible value here. Others are refused, with the reason."""

    def read(came: Came) -> None:
        if not came.is_empty and came.value != shown and came.value not in accepted:
            came.refuse(f"{came.value!r} is not possible: {why}" if isinstance(came.value, str) else why)

    return Plain(lambda _: shown, read)


def _whole(came: Came) -> int:
    text = came.text() or "0"
    if not re.fullmatch(r"-?[0-9]{1,19}", text):
        came.refuse(f"{brief(text)} is not a number")
    return int(text)


@frozen
class Words:
    """The words of a tuple that belong to one JSON field. The others are not affected."""

    known: frozenset[str]
    to_json: Any
    from_json: Any

    def show(self, value: Iterable[str], names: NameTranslator) -> Json:
        return self.to_json([word for word in value if word in self.known])

    def read(self, came: Came, present: tuple[str, ...], names: NameTranslator) -> tuple[str, ...]:
        sent: list[str] = self.from_json(came)
        if came.value is not None and (unknown := [word for word in sent if word not in self.known]):
            came.refuse(f"{unknown[0]} is not one of: {', '.join(sorted(self.known))}")
        if sent == [word for word in present if word in self.known]:
            return present
        return (*[word for word in present if word not in self.known], *sent)


# --- modes ---------------------------------------------------------------------------------------------------------
_MODES: dict[str, type[Mode]] = {
    "Replicated": Replicated,
    "Global": Global,
    "ReplicatedJob": ReplicatedJob,
    "GlobalJob": GlobalJob,
}


MODES: dict[str, type[Mode]] = {
    "replicated": Replicated,
    "global": Global,
    "replicated-job": ReplicatedJob,
    "global-job": GlobalJob,
}
"""The words for modes outside of specs."""


@frozen
class ModeKind:
    """A service's mode: an object with one key."""

    def show(self, value: Mode, names: NameTranslator) -> Json:
        match value:
            case Replicated(replicas=replicas):
                return {"Replicated": {"Replicas": replicas}}
            case ReplicatedJob(max_concurrent=most, total_completions=total):
                return {"ReplicatedJob": {"MaxConcurrent": most, "TotalCompletions": total}}
            case GlobalJob():
                return {"GlobalJob": {}}
            case _:
                return {"Global": {}}

    def read(self, came: Came, present: Mode, names: NameTranslator) -> Mode:
        fields = came.fields()
        fields.refuse_others(_MODES)
        found = [key for key in _MODES if fields[key].value is not None]
        if len(found) > 1:
            came.refuse("must specify only one service mode")
        if not found or found[0] == "Replicated":
            count = fields["Replicated"].fields()["Replicas"]
            return Replicated(1 if count.value is None else count.number())
        if found[0] == "ReplicatedJob":
            job = fields["ReplicatedJob"].fields()
            most = 1 if job["MaxConcurrent"].value is None else job["MaxConcurrent"].number()
            return ReplicatedJob(
                most, most if job["TotalCompletions"].value is None else job["TotalCompletions"].number()
            )
        return _MODES[found[0]]()


# --- names and ids -------------------------------------------------------------------------------------------------
@frozen
class FileId:
    """The id of a secret or config, for its name."""

    kind: FileKind

    def show(self, value: str, names: NameTranslator) -> Json:
        return names.file_id(self.kind, value)

    def read(self, came: Came, present: str, names: NameTranslator) -> str:
        return (
            present if present and came.text() == self.show(present, names) else names.file_name(self.kind, came.text())
        )


@frozen
class ShownOnly:
    """A field that repeats another one. Values from clients are ignored."""

    def show(self, value: Any, names: NameTranslator) -> Json:
        return value

    def read(self, came: Came, present: Any, names: NameTranslator) -> Any:
        return present


# --- texts with parts ----------------------------------------------------------------------------------------------
def _read_ulimits(came: Came) -> tuple[str, ...]:
    found = []
    for item in came.items():
        fields = item.fields()
        fields.refuse_others(("Name", "Soft", "Hard"))
        found.append(f"{fields['Name'].text()}={fields['Soft'].number()}:{fields['Hard'].number()}")
    return tuple(found)


ULIMITS = Plain(
    lambda values: [{"Name": name, "Soft": soft, "Hard": hard} for name, soft, hard in ulimits(values)], _read_ulimits
)


def _host(text: str) -> str:
    """`IP NAME`, also for an entry that was written as `NAME:IP`."""
    name, colon, address = text.partition(":")
    return text if " " in text or not colon else f"{address} {name}"


HOSTS = Plain(lambda values: [_host(text) for text in values], Came.texts)


# --- security options ----------------------------------------------------------------------------------------------
_SELINUX = ("User", "Role", "Type", "Level")


def _show_privileges(options: Iterable[str]) -> Json:
    shown: dict[str, Any] = {}
    for option in options:
        name, _, value = option.partition("=")
        if name == "no-new-privileges":
            shown["NoNewPrivileges"] = value == "true"
        elif name == "apparmor" and value == "unconfined":
            shown["AppArmor"] = {"Mode": "disabled"}
        elif name == "seccomp":
            is_profile = value.startswith("{")
            shown["Seccomp"] = {"Mode": "custom" if is_profile else value}
            if is_profile:
                shown["Seccomp"]["Profile"] = base64.b64encode(value.encode()).decode()
        elif option == "label=disable":
            shown.setdefault("SELinuxContext", {})["Disable"] = True
        elif name == "label":
            part, _, text = value.partition(":")
            shown.setdefault("SELinuxContext", {})[part.capitalize()] = text
    return shown


def _privileges(came: Came) -> Iterator[str]:
    fields = came.fields()
    fields.refuse_others(("NoNewPrivileges", "AppArmor", "Seccomp", "SELinuxContext"))
    if fields["NoNewPrivileges"].switch():
        yield "no-new-privileges=true"
    mode = fields["AppArmor"].fields()["Mode"]
    if mode.text() not in ("", "default", "disabled"):
        mode.refuse(f"{mode.text()!r} is not one of: default, disabled")
    if mode.text() == "disabled":
        yield "apparmor=unconfined"
    yield from _seccomp(fields["Seccomp"])
    selinux = fields["SELinuxContext"].fields()
    selinux.refuse_others(("Disable", *_SELINUX))
    if selinux["Disable"].switch():
        yield "label=disable"
    for part in _SELINUX:
        if text := selinux[part].text():
            yield f"label={part.lower()}:{text}"


def _seccomp(came: Came) -> Iterator[str]:
    fields = came.fields()
    mode, profile = fields["Mode"].text(), fields["Profile"].text()
    if profile and mode != "custom":
        fields["Profile"].refuse("it counts with the mode custom")
    if mode == "unconfined":
        yield "seccomp=unconfined"
    elif mode == "custom":
        try:
            text = json.dumps(json.loads(base64.b64decode(profile, validate=True)), separators=(",", ":"))
        except (ValueError, binascii.Error, RecursionError):
            fields["Profile"].refuse("this is not a seccomp profile: JSON in base64")
        yield f"seccomp={text}"
    elif mode not in ("", "default"):
        fields["Mode"].refuse(f"{mode!r} is not one of: default, unconfined, custom")


@frozen
class Privileges:
    """The security options that the API has fields for. Any other is not affected."""

    def show(self, value: Iterable[str], names: NameTranslator) -> Json:
        return _show_privileges(value)

    def read(self, came: Came, present: tuple[str, ...], names: NameTranslator) -> tuple[str, ...]:
        sent = tuple(_privileges(came))
        if sent == tuple(_privileges(Came(_show_privileges(present)))):
            return present
        return (*[option for option in present if not _show_privileges([option])], *sent)
