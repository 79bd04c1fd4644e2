"""Applies `--members` and its commands to a service, and formats them for `svc inspect`."""

from __future__ import annotations

import shlex
from collections.abc import Iterable

from swarm.commands.services.flag_values import Flags
from swarm.model.specs import Members
from swarm.model.specs.services import SHELL


def apply_member_flags(flags: Flags, current: Members | None) -> Members | None:
    """Return the setting with the flags applied. A command implies `--members`, and an empty one is removed."""
    ready, verify = flags.get("member_ready"), flags.get("member_verify")
    if flags.get("members") is False:
        if ready or verify:
            raise ValueError("--no-members cannot be used with --member-ready or --member-verify")
        return None
    if current is None and not (flags.get("members") or ready or verify):
        return None
    current = current or Members()
    return Members(_apply_command(ready, current.ready), _apply_command(verify, current.verify))


def _apply_command(text: str | None, current: tuple[str, ...]) -> tuple[str, ...]:
    if text is None:
        return current
    return (*SHELL, text) if text else ()


def build_member_fields(members: Members | None) -> Iterable[tuple[str, str]]:
    """Yield the `svc inspect` fields for `--members`."""
    if members is not None:
        yield "Members", "the replicas keep each other's data, and stop one at a time"
        yield "Member ready", shlex.join(members.ready)
        yield "Member verify", shlex.join(members.verify)
