"""Declares the options that describe a backup target. `commands/backups/connection.py` reads their values."""

from __future__ import annotations

from typing import Annotated

import typer

TargetUrl = Annotated[
    str, typer.Argument(metavar="URL", help="s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH or an absolute directory")
]
EnvFile = Annotated[
    str | None,
    typer.Option(
        "--env-file", metavar="FILE", help="For S3: file that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
    ),
]
SshKey = Annotated[
    str | None, typer.Option("--ssh-key", metavar="FILE", help="For SFTP: private key without a passphrase")
]
KnownHosts = Annotated[
    str | None, typer.Option("--known-hosts", metavar="FILE", help="For SFTP: the server's host keys, from ssh-keyscan")
]
CaCert = Annotated[
    str | None, typer.Option("--cacert", metavar="FILE", help="For S3: root certificate of a private CA, in PEM format")
]
Password = Annotated[
    str | None,
    typer.Option(
        "--password",
        metavar="@FILE|-",
        help="The target's password, from a file or standard input (default: SWARM_BACKUP_PASSWORD)",
    ),
]
