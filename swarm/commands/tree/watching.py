"""`swarm ui`, `swarm top`, `swarm events`, `swarm audit` and `swarm doctor`: how the cluster is doing."""

from __future__ import annotations

from typing import Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.options import GROUP_SETTINGS, Filter, Format, Socket, context_of, list_context_of, now

app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command()
def ui(
    service: Annotated[
        str, typer.Argument(metavar="[SERVICE]", help="Open its page", autocompletion=completion.services)
    ] = "",
    port: Annotated[
        int | None,
        typer.Option("--port", help="Port on this machine's loopback interface (default: 4284, or a free one)"),
    ] = None,
    no_open: Annotated[bool, typer.Option("--no-open", help="Only print the link, do not open a browser")] = False,
    socket: Socket = None,
) -> None:
    """Show the cluster live in the browser.

    Prints a link that works until the command ends. From another machine: ssh -t -L 8080:localhost:8080 MANAGER swarm ui
    --port 8080
    """
    from swarm.commands.ui import serve

    serve.serve(context_of(socket), port or 0, not no_open, service)


@app.command()
def events(
    since: Annotated[
        str | None,
        typer.Option("--since", help="Show events since then: 10m (ago) or 2026-01-31T12:00 (default: new ones)"),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Show events until then, as for --since; 0s: now")
    ] = None,
    after: Annotated[
        str | None, typer.Option("--after", metavar="POSITION", help="Begin after the event with this position")
    ] = None,
    filter: Filter = None,
    program: Annotated[
        str | None,
        typer.Option(
            "--exec", metavar="COMMAND", help="Run this for each event, which it gets as JSON on standard input"
        ),
    ] = None,
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Show what changes in the cluster, by whom and why.

    Filters: type, action, name, id, service, node, by; as in --filter type=task --filter action=fail
    """
    from swarm.commands.diagnostics import events

    context = context_of(socket, format)
    events.events(
        list_context_of(context.socket, format, False, filter), events.EventsQuery(since, until, after, program), now()
    )


@app.command()
def audit(
    user: Annotated[
        str, typer.Option("--user", metavar="NAME", help="A user, a login on a node, a node, or anonymous")
    ] = "",
    object: Annotated[
        str, typer.Option("--object", metavar="NAME", help="An object: shop_web, secret/shop_key or 'shop_*'")
    ] = "",
    action: Annotated[
        str, typer.Option("--action", metavar="NAME", help="An action, or all of a kind: service.update, secret")
    ] = "",
    result: Annotated[
        list[str] | None,
        typer.Option(
            "--result", metavar="RESULT", help="ok, allowed, unchanged, denied, failed or dropped; repeatable"
        ),
    ] = None,
    since: Annotated[
        str | None, typer.Option("--since", help="Show records since then: 10m (ago) or 2026-01-31T12:00")
    ] = None,
    until: Annotated[str | None, typer.Option("--until", help="Show records until then, as for --since")] = None,
    limit: Annotated[
        int, typer.Option("--limit", min=0, max=1_000_000, help="Show only this many of the newest records; 0: all")
    ] = 200,
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Show the audit log: changes, logins, exec, file copies and refusals.

    For admins. Records are shown oldest first, and must match every filter.
    """
    from swarm.commands.diagnostics import audit

    options = audit.AuditOptions(user, object, action, tuple(result or ()), since, until, limit)
    audit.show_records(context_of(socket, format), options, now())


@app.command()
def top(socket: Socket = None) -> None:
    """Show the cluster live in the terminal.

    Keys: 1 to 4 for the lists, / filter, s sort, arrows and Enter for details, q quit.
    """
    from swarm.commands.top import top

    top.top(context_of(socket))


@app.command()
def doctor(
    node: Annotated[
        str | None, typer.Option("--node", help="Examine only this node", autocompletion=completion.nodes)
    ] = None,
    all_pairs: Annotated[
        bool, typer.Option("--all", help="Try the ways between all pairs of nodes, also with more than 40")
    ] = False,
    images: Annotated[
        bool, typer.Option("--images", help="Have all nodes ask the registries for images, which these count as pulls")
    ] = False,
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Examine all nodes, and say what is wrong and what helps.

    Exit code 0: nothing is wrong. 1: there are findings. Suggestions do not count.
    """
    from swarm.commands.common.context import typed_name
    from swarm.commands.diagnostics import doctor

    doctor.examine(context_of(socket, format), typed_name("--node", node), all_pairs, images)
