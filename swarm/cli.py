"""The `swarm` command: names its branches and runs the one that was typed.

What can be typed in each branch stands in `swarm/commands/tree/`, what it does in `swarm/commands/`. A branch is loaded when
it is typed, so that `swarm --help` costs no more than Typer.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

import click
import typer

from swarm.commands.common.streams import deliver_all
from swarm.commands.local.hide_secrets import hide_secrets
from swarm.commands.tree.lazy import LazyCommand, LazyGroup, WholeLinesGroup

EXIT_CODES = (
    "Exit codes: 0 done and converged; 1 refused or failed; 2 wrong usage; 3 not converged within --timeout, or no "
    "longer waited for (Ctrl-C); 4 no daemon or no leader reachable; 5 this manager is locked; 130 ended with Ctrl-C."
)


class ReportingGroup(WholeLinesGroup):
    """Reports expected errors. It runs inside `LazyGroup.invoke`, which thus also sees a Ctrl-C that was in a group."""

    def invoke(self, ctx: click.Context) -> Any:
        """Run the typed command. An expected error that it does not handle ends it with a message instead of a traceback."""
        try:
            return super().invoke(ctx)
        except (click.ClickException, click.Abort, click.exceptions.Exit):
            raise  # `--help` ends this way, and must not pay for the import below
        except (Exception, BaseExceptionGroup) as error:  # this supervises all commands
            from swarm.commands.common.failures import exit_if_expected

            exit_if_expected(error)
            raise


class Root(LazyGroup, ReportingGroup):
    """`swarm` itself."""

    branches: ClassVar[Mapping[str, LazyCommand]] = {
        "up": LazyCommand("local", "Start this machine's node; the first time, create a new cluster."),
        "join": LazyCommand("local", "Join this machine to a cluster, with a token."),
        "status": LazyCommand("local", "Show this machine's node: role, leader, members, certificate."),
        "doctor": LazyCommand("watching", "Examine all nodes, and say what is wrong and what helps."),
        "ui": LazyCommand("watching", "Show the cluster live in the browser."),
        "events": LazyCommand("watching", "Show what changes in the cluster, by whom and why."),
        "audit": LazyCommand("watching", "Show the audit log: changes, logins, exec, file copies and refusals."),
        "top": LazyCommand("watching", "Show the cluster live in the terminal."),
        "exec": LazyCommand("exec", "Run a program inside of a task, on whichever node that is."),
        "cp": LazyCommand("exec", "Copy files out of a task, or into one, on whichever node that is."),
        "stop": LazyCommand("local", "Stop this machine's daemon; its tasks keep running."),
        "leave": LazyCommand("local", "Stop this node's tasks, take it out of the cluster, erase its state."),
        "unit": LazyCommand("local", "Print a systemd unit that starts this machine's node at every boot."),
        "svc": LazyCommand("svc", "Services: create, change, watch, explain.", group="app"),
        "node": LazyCommand("node", "Nodes: the machines of the cluster.", group="app"),
        "what-if": LazyCommand("what_if", "What if: see what would become of the tasks.", group="foresee"),
        "drill": LazyCommand("what_if", "Lose a machine for real, for a moment, and measure what that costs."),
        "rebalance": LazyCommand(
            "tasks", "Move tasks to where the scheduler would place them now, one after the other."
        ),
        "task": LazyCommand("tasks", "Tasks: single runs of a service.", group="task"),
        "secret": LazyCommand("secret", "Secrets: passwords and keys that only tasks can read.", group="secret"),
        "config": LazyCommand("secret", "Configs: files that tasks get from the cluster.", group="config"),
        "network": LazyCommand("network", "Networks: where containers reach services by name.", group="app"),
        "volume": LazyCommand(
            "volume", "Volumes: data on the nodes' disks, or made by drivers, which tasks follow.", group="app"
        ),
        "image": LazyCommand("image", "Images: those that nodes pass to each other without a registry.", group="app"),
        "registry": LazyCommand("image", "Registries: logins that all nodes pull with.", group="registry"),
        "stack": LazyCommand("stack", "Stacks: services and everything they need, from Compose files.", group="app"),
        "import": LazyCommand("importing", "Import: take over services of another cluster.", group="app"),
        "user": LazyCommand("users", "Users: people who use the cluster from their own machines.", group="user"),
        "login": LazyCommand("users", "Use a cluster from this machine, without a node."),
        "context": LazyCommand("users", "Contexts: the clusters that commands can go to from here.", group="contexts"),
        "docker-socket": LazyCommand(
            "users", "Serve Docker's API of a cluster elsewhere on this machine, with your rights there."
        ),
        "token": LazyCommand("cluster", "Join tokens: the secrets that let machines in.", group="token"),
        "ca": LazyCommand("cluster", "The cluster's root certificate: show and replace it.", group="root"),
        "cluster": LazyCommand("cluster", "The cluster: settings for all of it.", group="cluster"),
        "unlock": LazyCommand("cluster", "Unlock this machine's manager after a restart."),
        "unlock-key": LazyCommand("cluster", "Show the key that locked managers need after a restart."),
        "log": LazyCommand(
            "local", "Show what the managers decided, as this manager's disk has it: each step and its reason."
        ),
        "replay": LazyCommand(
            "local", "Decide a stretch of the managers' log again: why was it so, and would this version do the same?"
        ),
        "backup": LazyCommand("local", "Save the whole cluster, keys included, in one file, while it runs."),
        "restore": LazyCommand("local", "Make this machine the only manager of a saved cluster."),
        "service": LazyCommand("svc", "Same as svc.", group="app", hidden=True),
        "version": LazyCommand("local", "Print the version.", hidden=True),
    }


app = typer.Typer(
    cls=Root,
    help=f"Run services on a cluster of machines.\n\n{EXIT_CODES}",
    add_completion=True,
    pretty_exceptions_enable=False,
    no_args_is_help=True,
    rich_markup_mode=None,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)


def _show_version(asked: bool) -> None:
    if asked:
        from swarm.commands.tree.local import version

        version()
        raise typer.Exit


@app.callback()
def root(
    version: Annotated[
        bool, typer.Option("--version", "-v", callback=_show_version, is_eager=True, help="Print the version")
    ] = False,
) -> None:
    """Run services on a cluster of machines."""


def main() -> None:
    """Run the command and end the process with its exit code, or with 1 if its output could not be written."""
    hide_secrets()
    deliver_all(lambda: app(prog_name="swarm"))


if __name__ == "__main__":
    main()
