"""Reads a backup target's address, credentials and password from flags and files. No error quotes a credential."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.commands.common.context import exit_with_usage_error, read_secret, report_usage_errors
from swarm.commands.common.input import SECRET_BYTES_MAX, describe_read_error, read_at_most
from swarm.model.backups.connections import check_connection, check_password, normalize_url, parse_environment
from swarm.model.backups.targets import TargetConnection
from swarm.model.text import decode_text

PASSWORD_VARIABLE = "SWARM_BACKUP_PASSWORD"
PASSWORD_HINT = f"use --password @FILE, --password - (standard input) or {PASSWORD_VARIABLE}"


@frozen
class ConnectionOptions:
    """The files that `--env-file`, `--ssh-key`, `--known-hosts` and `--cacert` name. `-` is standard input."""

    env_file: str | None = None
    ssh_key: str | None = None
    known_hosts: str | None = None
    cacert: str | None = None


def read_connection(url: str, options: ConnectionOptions) -> TargetConnection:
    """Return the connection that the flags describe. Exit with a usage error if it is invalid or incomplete."""
    with report_usage_errors():
        connection = TargetConnection(
            normalize_url(url),
            read_environment(options.env_file) or {},
            read_text_file("--ssh-key", options.ssh_key) or "",
            read_text_file("--known-hosts", options.known_hosts) or "",
            read_text_file("--cacert", options.cacert) or "",
        )
        check_connection(connection)
    return connection


def read_environment(path: str | None) -> dict[str, str] | None:
    """Return the variables in the file that `--env-file` names, or None if the flag was not given."""
    text = read_text_file("--env-file", path)
    with report_usage_errors("--env-file"):
        return None if text is None else parse_environment(text)


def read_text_file(flag: str, path: str | None) -> str | None:
    """Return the content of the file that a flag names, or None if the flag was not given."""
    if path is None:
        return None
    try:
        return decode_text(read_at_most(path, SECRET_BYTES_MAX))
    except UnicodeDecodeError:
        exit_with_usage_error(f"{flag}: the file is not text")
    except (OSError, ValueError) as error:
        # The path is left out, because it may be the credential itself, passed in place of a file name.
        exit_with_usage_error(f"{flag}: cannot read the file: {describe_read_error(error)}")


def read_password(flag_value: str | None) -> str | None:
    """Return the password from `--password @FILE`, `--password -` or the environment, or None if none was given.

    A literal password is a usage error, because it would stay in the shell's history.
    """
    if flag_value and flag_value != "-" and not flag_value.startswith("@"):
        exit_with_usage_error(f"--password does not accept the password itself: {PASSWORD_HINT}")
    password = read_secret(flag_value, PASSWORD_VARIABLE, "--password")
    if password is not None:
        with report_usage_errors("--password" if flag_value else PASSWORD_VARIABLE):
            check_password(password)
    return password


def read_password_flag(flag: str, value: str | None) -> str | None:
    """Return the password from `FLAG @FILE` or `FLAG -`, or None if the flag was not given. The environment is ignored."""
    if value is None:
        return None
    if value != "-" and not value.startswith("@"):
        exit_with_usage_error(f"{flag} does not accept the password itself: use {flag} @FILE or {flag} -")
    password = read_secret(value, "", flag) or ""
    with report_usage_errors(flag):
        check_password(password)
    return password


def require_password(flag_value: str | None) -> str:
    """Return the password like `read_password`, but exit with a usage error if none was given."""
    return read_password(flag_value) or exit_with_usage_error(f"the target's password is required: {PASSWORD_HINT}")
