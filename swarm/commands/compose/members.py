"""Parses and exports the `x-members` key of a Compose file."""

from __future__ import annotations

from typing import Any

from swarm.commands.compose.values import ComposeValue
from swarm.model.specs import Members, ServiceSpec
from swarm.model.specs.members import SHELL

MEMBERS_KEY = "x-members"


def parse_members(element: ComposeValue) -> Members | None:
    """Parse `true`, `false`, or a mapping of commands."""
    if not isinstance(element.value, dict):
        return Members() if element.read_bool() else None
    fields = element.fields(f"services.NAME.{MEMBERS_KEY}")
    return Members(_parse_command(fields["ready"]), _parse_command(fields["verify"]))


def _parse_command(element: ComposeValue) -> tuple[str, ...]:
    if not isinstance(element.value, list):
        return (*SHELL, text) if (text := element.text()) else ()
    words = element.read_texts()
    if words[:1] in (("CMD",), ("CMD-SHELL",)):
        element.refuse(f"remove {words[0]}: a list is run directly, and a string by the shell")
    return words


def export_members(spec: ServiceSpec) -> dict[str, Any]:
    """Return the spec's `x-members` key, or nothing if it is not set."""
    if spec.members is None:
        return {}
    commands = {"ready": list(spec.members.ready), "verify": list(spec.members.verify)}
    return {MEMBERS_KEY: commands if any(commands.values()) else True}
