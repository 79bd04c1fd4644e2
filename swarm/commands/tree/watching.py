"""Declares the monitoring commands: `swarm ui`, `top`, `stats`, `events`, `audit` and `doctor`."""

from __future__ import annotations

from typing import Annotated

import typer

from swarm.commands.common import completion
from swarm.commands.tree.options import (
    GROUP_SETTINGS,
    Filter,
    Format,
    Quiet,
    Socket,
    build_context,
    build_list_context,
    now,
)

app = typer.Typer(help="", **GROUP_SETTINGS)


@app.command()
def ui(
    service: Annotated[
        str,
        typer.Argument(
            metavar="[SERVICE]", help="Service to show when the page opens", autocompletion=completion.services
        ),
    ] = "",
    port: Annotated[
        int | None,
        typer.Option("--port", help="Port to listen on at localhost (default: 4284, or a free port)"),
    ] = None,
    no_open: Annotated[bool, typer.Option("--no-open", help="Print the link without opening a browser")] = False,
    socket: Socket = None,
) -> None:
    """Show a live view of the cluster in the browser.

    Prints a link that works until the command exits. From another machine, run: ssh -t -L 8080:localhost:8080 MANAGER
    swarm ui --port 8080
    """
    from swarm.commands.ui import serve

    serve.serve(build_context(socket), port or 0, not no_open, service)


@app.command()
def stats(
    services: Annotated[
        list[str] | None,
        typer.Argument(metavar="[SERVICE]...", help="Show only these services", autocompletion=completion.services),
    ] = None,
    node: Annotated[
        str | None,
        typer.Option("--node", help="Show only this node and the tasks on it", autocompletion=completion.nodes),
    ] = None,
    since: Annotated[
        str | None,
        typer.Option("--since", help="Show the average and the peak since a time: 12h (ago) or 2026-01-31T12:00"),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="End the range at a time, in the same format as --since")
    ] = None,
    format: Format = "table",
    quiet: Quiet = False,
    socket: Socket = None,
) -> None:
    """Show the CPU and memory usage of services and nodes.

    Rows are sorted by memory. A service's usage and limits are summed over its tasks. A node's row shows the whole
    machine and its fullest disk. 100 % CPU is one core, and memory excludes the cache that the kernel can reclaim.

    Each node takes a sample every 10 seconds. It keeps each minute's average CPU and highest memory for 24 hours, also
    across restarts and for removed services. With --since, JSON has these series. A warning names each node that is
    missing from the result.
    """
    from swarm.commands.common.context import parse_name_argument
    from swarm.commands.diagnostics import stats

    names = [parse_name_argument("SERVICE", name) for name in services or ()]
    stats.show_stats(
        build_context(socket, format, quiet), names, parse_name_argument("--node", node), since, until, now()
    )


@app.command()
def events(
    since: Annotated[
        str | None,
        typer.Option(
            "--since", help="Show events since a time: 10m (ago) or 2026-01-31T12:00 (default: only new events)"
        ),
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Show events until a time, in the same format as --since (0s for now)")
    ] = None,
    after: Annotated[
        str | None, typer.Option("--after", metavar="POSITION", help="Start after the event at this position")
    ] = None,
    filter: Filter = None,
    program: Annotated[
        str | None,
        typer.Option(
            "--exec", metavar="COMMAND", help="Run a command for each event, passing it as JSON on standard input"
        ),
    ] = None,
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Stream cluster events: what changed, who changed it and why.

    Filter keys: type, action, name, id, service, node, by. Example: --filter type=task --filter action=fail
    """
    from swarm.commands.diagnostics import events

    context = build_context(socket, format)
    events.show_events(
        build_list_context(context.socket, format, False, filter),
        events.EventsQuery(since, until, after, program),
        now(),
    )


@app.command()
def audit(
    user: Annotated[
        str,
        typer.Option(
            "--user", metavar="NAME", help="Filter by caller: a user, a local login on a node, a node, or anonymous"
        ),
    ] = "",
    object: Annotated[
        str,
        typer.Option(
            "--object", metavar="NAME", help="Filter by object, such as shop_web, secret/shop_key or 'shop_*'"
        ),
    ] = "",
    action: Annotated[
        str,
        typer.Option(
            "--action", metavar="NAME", help="Filter by action or kind of action, such as service.update or secret"
        ),
    ] = "",
    result: Annotated[
        list[str] | None,
        typer.Option(
            "--result",
            metavar="RESULT",
            help="Filter by result: ok, allowed, unchanged, denied, failed or dropped (repeatable)",
        ),
    ] = None,
    since: Annotated[
        str | None, typer.Option("--since", help="Show records since a time: 10m (ago) or 2026-01-31T12:00")
    ] = None,
    until: Annotated[
        str | None, typer.Option("--until", help="Show records until a time, in the same format as --since")
    ] = None,
    limit: Annotated[
        int, typer.Option("--limit", min=0, max=1_000_000, help="Number of most recent records to show (0 for all)")
    ] = 200,
    credential: Annotated[
        str, typer.Option("--credential", metavar="ID", help="Filter by access token or login, as listed by user ls")
    ] = "",
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Show the audit log: changes, logins, exec, file copies and denied requests.

    Only admins can read it. Records are shown oldest first, and must match every filter.

    The result `ok` means that a change was committed, and `allowed` that a request was authorized before it ran.
    `dropped` counts the records over the rate limit, and `x3` stands for three identical requests.
    """
    from swarm.commands.diagnostics import audit

    options = audit.AuditOptions(user, object, action, tuple(result or ()), since, until, limit, credential)
    audit.show_audit_records(build_context(socket, format), options, now())


@app.command()
def top(socket: Socket = None) -> None:
    """Show a live view of the cluster in the terminal.

    Keys: 1 to 4 select a list, / filters, s sorts, arrows and Enter show details, q quits.
    """
    from swarm.commands.top import top

    top.run_top(build_context(socket))


@app.command()
def doctor(
    node: Annotated[
        str | None, typer.Option("--node", help="Examine only this node", autocompletion=completion.nodes)
    ] = None,
    all_pairs: Annotated[
        bool, typer.Option("--all", help="Probe connectivity between all pairs of nodes, even with more than 40 nodes")
    ] = False,
    images: Annotated[
        bool,
        typer.Option(
            "--images", help="Make all nodes query the registries for images (registries count this as pulls)"
        ),
    ] = False,
    format: Format = "table",
    socket: Socket = None,
) -> None:
    """Check all nodes for problems and suggest fixes.

    The exit code is 0 if nothing is wrong, and 1 if there are findings. Suggestions do not count as findings.
    """
    from swarm.commands.common.context import parse_name_argument
    from swarm.commands.diagnostics import doctor

    doctor.run_doctor(build_context(socket, format), parse_name_argument("--node", node), all_pairs, images)
