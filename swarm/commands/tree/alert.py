"""Declares the `swarm alert` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context

app = typer.Typer(help="Show alerts, and manage the webhooks that receive them.", **GROUP_SETTINGS)


@app.command("add")
@pass_context
def add(
    context: Context,
    url: Annotated[
        str | None,
        typer.Argument(
            metavar="[URL]", help="Webhook URL: - (standard input), @FILE or the URL itself (default: SWARM_ALERT_URL)"
        ),
    ] = None,
    name: Annotated[
        str, typer.Option("--name", help="Name of the webhook (default: webhook-N)", show_default=False)
    ] = "",
    immediate: Annotated[
        bool, typer.Option("--immediate", help="Post every alert at once, even if its cause was already reported")
    ] = False,
) -> None:
    """Add a webhook to which the leader posts alerts.

    One incident is one message: the further alerts of a known cause wait for the next message, or for an hour. Use
    --immediate for a program that acts on single alerts.

    Slack, Mattermost, Discord (append /slack to the URL) and ntfy work without further settings. The URL is a secret
    and is never shown again.

    For basic authentication, use https://USER:PASSWORD@HOST/PATH. Redirects are not followed, and the managers must
    trust the receiver's certificate. Messages name nodes, services and volumes, and quote their errors.
    """
    from swarm.commands.diagnostics import alerts

    alerts.add_webhook(context, url, name, is_immediate=immediate)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List webhooks and the state of their deliveries."""
    from swarm.commands.diagnostics import alerts

    alerts.list_webhooks(context, now())


@app.command("rm")
@pass_context
def rm(
    context: Context, names: Annotated[list[str], typer.Argument(metavar="NAME...", help="One or more webhook names")]
) -> None:
    """Remove webhooks."""
    from swarm.commands.diagnostics import alerts

    alerts.remove_webhooks(context, names)


@app.command("test")
@pass_context
def send_test(
    context: Context,
    names: Annotated[list[str] | None, typer.Argument(metavar="[NAME...]", help="Webhook names (default: all)")] = None,
) -> None:
    """Have the leader post a test message, and show whether it was accepted."""
    from swarm.commands.diagnostics import alerts

    alerts.send_test_alert(context, names or ())


@app.command("status")
@pass_list_context
def status(
    context: Context,
    includes_resolved: Annotated[bool, typer.Option("--all", "-a", help="Include recently resolved alerts")] = False,
) -> None:
    """List the alerts that are firing."""
    from swarm.commands.diagnostics import alerts

    alerts.list_alerts(context, includes_resolved, now())
