"""Checks that docs/commands.md matches the `--help` output. `--rewrite` regenerates the page."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import click
from typer.main import get_command

from swarm.cli import app

HEAD = """# Commands

Made from `swarm --help`; `pytest tests/commands/test_reference.py --rewrite` makes it again. `list` and `remove` work for `ls`
and `rm` everywhere. An id may be cut as long as it fits one object only.

| exit code | meaning |
|---|---|
| 0 | done; where the command waits, the cluster has converged |
| 1 | refused or failed; the text says what and why |
| 2 | wrong usage; nothing was changed |
| 3 | not done within `--timeout`, or stopped waiting with Ctrl-C; the cluster keeps working on it |
| 4 | no daemon answers here, or no leader is known |
| 5 | this machine's manager is [locked](locked-managers.md) and waits for its key |
| 130 | ended with Ctrl-C before there was an answer, or while output was followed |

| environment | meaning |
|---|---|
| `SWARM_SOCKET` | the node to talk to, as `--socket` |
| `SWARM_TOKEN` | the join token, which then shows in no process list |
| `SWARM_ALERT_URL` | the URL for `swarm alert add` |
| `SWARM_PASSPHRASE` | the passphrase of backups |
| `SWARM_REGISTRY_AUTH` | the credentials for `--registry-auth` |
| `NO_COLOR` | set to anything, `swarm top` uses no colours |
| `DOCKER_HOST` | the engine of this node's containers; else that of `docker context` for looking up images |
| `XDG_STATE_HOME`, `XDG_RUNTIME_DIR` | where an ordinary user's node keeps its state, and its tasks' secrets |
"""


def format_table_of_contents(root: click.Group) -> str:
    """Return links to the command groups and top-level commands, in the order of `swarm --help`."""
    context = click.Context(root)
    names = root.list_commands(context)
    return " · ".join(f"[{name}](#swarm-{name})" for name in names) + "\n"


def describe_command(command: click.Command, path: tuple[str, ...], parent: click.Context | None) -> Iterator[str]:
    context = click.Context(command, info_name=path[-1], parent=parent, **command.context_settings)
    if isinstance(command, click.Group):
        if len(path) > 1:
            yield f"## {' '.join(path)}\n\n{(command.help or '').strip()}\n"
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            if not inner.hidden:
                yield from describe_command(inner, (*path, name), context)
        return
    heading = "##" if len(path) == 2 else "###"
    pieces = " ".join(command.collect_usage_pieces(context))
    yield f"{heading} {' '.join(path)}\n\n```\n{' '.join(path)} {pieces}\n```\n\n{paragraphs(command.help or '')}\n"
    rows = []
    for parameter in command.get_params(context):
        record = parameter.get_help_record(context)
        if record is not None and record[0] != "-h, --help":
            rows.append(f"| `{cell(record[0])}` | {cell(record[1])} |")
    if rows:
        yield "| argument or flag | |\n|---|---|\n" + "\n".join(rows) + "\n"


def paragraphs(text: str) -> str:
    return click.unstyle(text).replace("\b\n", "").strip()


def cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


def test_command_reference_matches_help_output(golden: Callable[[str, str], None]) -> None:
    root = get_command(app)
    assert isinstance(root, click.Group)
    golden(
        "../../docs/commands.md",
        "\n".join([HEAD, format_table_of_contents(root), *describe_command(root, ("swarm",), None)]),
    )
