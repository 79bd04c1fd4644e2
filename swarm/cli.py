"""Defines the `swarm` command: lists its subcommands and runs the one that was invoked.

The subcommands and their options are declared in `swarm/commands/tree/` and implemented in `swarm/commands/`. Each is
loaded only when invoked, so that `swarm --help` costs no more than importing Typer.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar

import click
import typer

from swarm.commands.common.streams import run_and_flush
from swarm.commands.local.hide_secrets import hide_secrets
from swarm.commands.tree.lazy import FullHelpGroup, LazyCommand, LazyGroup

EXAMPLE_LINES = (
    "swarm setup root@a root@b root@c          # turn servers into a cluster",
    "swarm up --detach                         # or start one on this machine",
    "swarm stack deploy -f compose.yaml shop   # deploy a Compose file",
    "swarm stack ps shop                       # list its tasks",
    "swarm svc why shop_web                    # explain the state of a service",
    "swarm help stack deploy                   # show the options of a command",
)
EXIT_CODES = {
    0: "Success. If the command waits, the cluster has converged.",
    1: "The request was refused or failed.",
    2: "Usage error. Nothing was changed.",
    3: "The wait ended with --timeout or Ctrl-C. The cluster continues the change.",
    4: "No daemon or no leader is reachable.",
    5: "This manager is locked and needs its unlock key.",
    130: "Interrupted with Ctrl-C before a reply, or while following output.",
}
COMMAND_SECTIONS: Mapping[str, Mapping[str, LazyCommand]] = {
    "Everyday commands": {
        "stack": LazyCommand("stack", "Manage stacks deployed from Compose files.", group="app"),
        "svc": LazyCommand("svc", "Manage services.", group="app"),
        "node": LazyCommand("node", "Manage nodes.", group="app"),
        "exec": LazyCommand("exec", "Execute a command in a running task on any node."),
        "run": LazyCommand("exec", "Run a command in a one-off task with a service's image and settings."),
        "ui": LazyCommand("watching", "Show a live view of the cluster in the browser."),
        "top": LazyCommand("watching", "Show a live view of the cluster in the terminal."),
        "stats": LazyCommand("watching", "Show the CPU and memory usage of services and nodes."),
        "doctor": LazyCommand("watching", "Check all nodes for problems and suggest fixes."),
    },
    "Application resources": {
        "secret": LazyCommand("secret", "Manage secrets.", group="secret"),
        "config": LazyCommand("secret", "Manage configs.", group="config"),
        "volume": LazyCommand("volume", "Manage volumes on the nodes' disks or from storage drivers.", group="app"),
        "network": LazyCommand("network", "Manage networks.", group="app"),
        "route": LazyCommand("route", "Show routes and their access log, and set maintenance pages.", group="app"),
        "cert": LazyCommand("cert", "Manage the TLS certificates of routed hosts.", group="app"),
        "image": LazyCommand("image", "Manage images that nodes share without a registry.", group="app"),
        "registry": LazyCommand("image", "Manage the registry logins that nodes use to pull images.", group="registry"),
    },
    "Inspecting and debugging": {
        "status": LazyCommand("local", "Display this node's role, leader, members and certificate."),
        "task": LazyCommand("tasks", "List and inspect tasks.", group="task"),
        "events": LazyCommand("watching", "Stream cluster events: what changed, who changed it and why."),
        "alert": LazyCommand("alert", "Show alerts, and manage the webhooks that receive them.", group="app"),
        "cp": LazyCommand("exec", "Copy files between a task or volume and the local filesystem."),
        "port-forward": LazyCommand("port_forward", "Forward local ports to a running task on any node."),
        "what-if": LazyCommand("what_if", "Predict how a change would affect tasks.", group="foresee"),
        "drill": LazyCommand("what_if", "Freeze a node briefly to test failover, and measure the impact."),
        "log": LazyCommand("local", "Show the managers' decisions and their reasons from the local Raft log."),
        "replay": LazyCommand("local", "Replay the Raft log and compare past decisions with this version's."),
    },
    "Setting up a node": {
        "setup": LazyCommand("servers", "Install swarm on servers over SSH, form a cluster and log in."),
        "up": LazyCommand("local", "Start this machine's node, creating a new cluster on first use."),
        "join": LazyCommand("local", "Join a cluster as a worker or manager."),
        "token": LazyCommand("cluster", "Manage join tokens.", group="token"),
        "unit": LazyCommand("local", "Print a systemd unit that starts this machine's node at boot."),
        "stop": LazyCommand("local", "Stop this machine's daemon; its tasks keep running."),
        "leave": LazyCommand("local", "Leave the cluster, stopping this node's tasks and erasing its state."),
    },
    "Cluster administration": {
        "cluster": LazyCommand("cluster", "Manage cluster-wide settings, and upgrade the cluster.", group="cluster"),
        "rebalance": LazyCommand("tasks", "Move tasks, one at a time, to where the scheduler would place them now."),
        "ca": LazyCommand("cluster", "Display and rotate the root CA.", group="root"),
        "unlock": LazyCommand("cluster", "Unlock this machine's manager after a restart."),
        "unlock-key": LazyCommand("cluster", "Display or rotate the key that unlocks managers."),
        "import": LazyCommand("importing", "Import services from Docker Swarm or Docker Compose.", group="app"),
    },
    "Users and remote access": {
        "login": LazyCommand("users", "Log in to a cluster from a machine that is not a node."),
        "context": LazyCommand(
            "users", "Manage contexts, which select the cluster that commands use.", group="contexts"
        ),
        "user": LazyCommand("users", "Manage users who access the cluster from their own machines.", group="user"),
        "audit": LazyCommand("watching", "Show the audit log: changes, logins, exec, file copies and denied requests."),
        "docker-socket": LazyCommand("users", "Serve a remote cluster's Docker API on a local socket."),
    },
    "Backup and recovery": {
        "backup-target": LazyCommand(
            "backup_target", "Manage the storage outside the cluster that backups are written to.", group="app"
        ),
        "backup": LazyCommand("local", "Back up the running cluster, including its keys, to a file."),
        "restore": LazyCommand("local", "Restore a cluster from a backup, with this machine as its only manager."),
        "recover": LazyCommand("local", "Rebuild a lost cluster, with its images and volumes, from a backup target."),
    },
}
"""Maps each section title of `swarm --help` and docs/commands.md to its commands, in display order."""


class ErrorReportingGroup(FullHelpGroup):
    """A command group that reports expected errors without a traceback.

    The error handling runs inside `LazyGroup.invoke`, so that method also sees a Ctrl-C that was originally wrapped in
    an exception group.
    """

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. If it raises an expected error, print a message instead of a traceback and exit."""
        try:
            return super().invoke(ctx)
        except (click.ClickException, click.Abort, click.exceptions.Exit):
            raise  # `--help` exits this way and must not pay for the import below.
        except (Exception, BaseExceptionGroup) as error:  # The top-level handler for all commands.
            from swarm.commands.common.failures import exit_on_expected_error

            exit_on_expected_error(error)
            raise


class Root(LazyGroup, ErrorReportingGroup):
    """The top-level `swarm` command group."""

    sections: ClassVar[Mapping[str, Mapping[str, LazyCommand]]] = COMMAND_SECTIONS
    branches: ClassVar[Mapping[str, LazyCommand]] = {
        **{name: command for section in COMMAND_SECTIONS.values() for name, command in section.items()},
        "service": LazyCommand("svc", "Same as svc.", group="app", hidden=True),
        "version": LazyCommand("local", "Print the version.", hidden=True),
    }

    def format_help_text(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the summary and the example."""
        super().format_help_text(ctx, formatter)
        with formatter.section("Example"):
            for line in EXAMPLE_LINES:
                formatter.write(f"  {line}\n")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the commands before the options, which are rarely needed."""
        self.format_commands(ctx, formatter)
        with formatter.section("Options"):
            formatter.write_dl([record for param in self.get_params(ctx) if (record := param.get_help_record(ctx))])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the exit codes."""
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(code), meaning) for code, meaning in EXIT_CODES.items()])


app = typer.Typer(
    cls=Root,
    help="Run services on a cluster of machines.",
    add_completion=True,
    pretty_exceptions_enable=False,
    no_args_is_help=True,
    rich_markup_mode=None,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
)


def _show_version(is_requested: bool) -> None:
    if is_requested:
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
    """Run the command and exit with its exit code, or with 1 if its output could not be written."""
    hide_secrets()
    run_and_flush(lambda: app(prog_name="swarm"))


if __name__ == "__main__":
    main()
