"""Implements `swarm svc create`. It has its own module so that it loads only what it needs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import evolve

from swarm.commands.common.confirmation import confirm, should_preview
from swarm.commands.common.context import Context, report_usage_errors
from swarm.commands.common.losses import list_effects, omit_shown
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services.changes import confirm_large_scale_up, print_route_changes, report_and_wait
from swarm.commands.services.cron import format_schedule
from swarm.commands.services.file_flags import load_file_flags
from swarm.commands.services.spec import build_new_spec
from swarm.wire.messages.control import CreateService


def create_service(
    context: Context,
    flags: dict[str, Any],
    command: Sequence[str],
    plan_only: bool,
    wait: WaitOptions,
    *,
    is_confirmed: bool = False,
) -> None:
    """Create a service and wait for it to converge."""
    with report_usage_errors():
        spec = build_new_spec(load_file_flags(flags), command)
    is_reviewed = should_preview(is_confirmed=is_confirmed, is_plan=plan_only)
    if is_reviewed:
        confirm_large_scale_up(context, None, spec)
    if flags.get("with_registry_auth"):
        from swarm.commands.services.image_digests import add_registry_credentials

        spec = add_registry_credentials(spec)
    if not flags.get("no_resolve_image"):
        from swarm.commands.services.image_digests import resolve_image

        spec = resolve_image(context, spec, set(), flags.get("image_from", ""), plan_only=plan_only)
    request = CreateService(spec, plan_only=True, allows_any_data=is_confirmed)
    effects = list_effects(context.ask(request).losses) if is_reviewed else []
    confirm(effects, f"Create {spec.name} anyway?")
    written = context.ask(evolve(request, plan_only=plan_only))
    written = evolve(written, warnings=omit_shown(written.warnings, effects))
    when = (
        f"tasks would start on the service's schedule: {format_schedule(spec.schedule)}"
        if spec.schedule
        else "no task would start"
    )
    if plan_only:
        print_route_changes(context, (), spec.routes)
    report_and_wait(context, written, plan_only, wait, f"{spec.name} would be created; {when}")
