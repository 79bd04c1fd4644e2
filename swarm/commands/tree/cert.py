"""Declares the `swarm cert` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from swarm.commands.tree.decorators import pass_context, pass_list_context
from swarm.commands.tree.options import GROUP_SETTINGS, now

if TYPE_CHECKING:
    from swarm.commands.common.context import Context
    from swarm.commands.common.progress import WaitOptions

app = typer.Typer(help="Manage the TLS certificates of routed hosts.", **GROUP_SETTINGS)


@app.command("ls")
@pass_list_context
def ls(context: Context) -> None:
    """List certificates, and the hosts that wait for one."""
    from swarm.commands import certificates

    certificates.list_certificates(context, now())


@app.command("set")
@pass_context
def set_certificate(
    context: Context,
    host: Annotated[str, typer.Argument(metavar="HOST", help="Host name, or a wildcard such as '*.example.com'")],
    cert: Annotated[
        str,
        typer.Option("--cert", metavar="FILE", help="Certificate and intermediates in PEM format (-: standard input)"),
    ],
    key: Annotated[
        str, typer.Option("--key", metavar="FILE", help="Unencrypted private key in PEM format (-: standard input)")
    ],
) -> None:
    """Serve a host with your own certificate instead of an automatic one.

    Run the command again to replace the certificate; it is not renewed automatically. Both options may name the same
    file.
    """
    from swarm.commands import certificates

    certificates.set_certificate(context, host, cert, key)


@app.command("rm")
@pass_context
def rm(
    context: Context, hosts: Annotated[list[str], typer.Argument(metavar="HOST...", help="One or more hosts")]
) -> None:
    """Remove custom or unused certificates.

    A host that is still routed gets an automatic certificate.
    """
    from swarm.commands import certificates

    certificates.remove_certificates(context, hosts)


@app.command("renew")
@pass_context
def renew(
    context: Context,
    host: Annotated[str, typer.Argument(metavar="HOST", help="A routed host")],
    wait: WaitOptions,
) -> None:
    """Order a host's automatic certificate now.

    Use this to retry after fixing a problem, or to replace a key. The CA's rate limits still apply.
    """
    from swarm.commands import certificates

    certificates.renew_certificate(context, host, wait)
