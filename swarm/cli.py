"""The `swarm` command: names its branches and runs the one that was typed.

What can be typed in each branch stands in `swarm/commands/tree/`, what it does in `swarm/commands/`. A branch is loaded when
it is typed, so that `swarm --help` costs no more than Typer.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, ClassVar

import typer

from swarm.commands.local.hiding import hide_secrets
from swarm.commands.streams import deliver_all
from swarm.commands.tree.lazy import LazyCommand, LazyGroup

EXIT_CODES = (
    "Exit codes: 0 done and converged; 1 refused or failed; 2 wrong usage; 3 not converged within --timeout, or no "
    "longer waited for (Ctrl-C); 4 no daemon or no leader reachable; 5 this manager is locked; 130 ended with Ctrl-C."
)
_LOCAL = "swarm.commands.tree.local"
_PROGRAMS = "swarm.commands.tree.programs"
_SERVICES = "swarm.commands.tree.svc"
_WATCHING = "swarm.commands.tree.watching"
_LOCKS = "swarm.commands.tree.cluster.locks"
_PEOPLE = "swarm.commands.tree.people"
_FILES = "swarm.commands.tree.secret"


class Root(LazyGroup):
    """`swarm` itself."""

    branches: ClassVar[Mapping[str, LazyCommand]] = {
        "up": LazyCommand(_LOCAL, "Start this machine's node; the first time, create a new cluster."),
        "join": LazyCommand(_LOCAL, "Join this machine to a cluster, with a token."),
        "status": LazyCommand(_LOCAL, "Show this machine's node: role, leader, members, certificate."),
        "doctor": LazyCommand("swarm.commands.tree.doctor", "Examine all nodes, and say what is wrong and what helps."),
        "ui": LazyCommand(_WATCHING, "Show the cluster live in the browser."),
        "events": LazyCommand(_WATCHING, "Show what changes in the cluster, by whom and why."),
        "top": LazyCommand(_WATCHING, "Show the cluster live in the terminal."),
        "exec": LazyCommand(_PROGRAMS, "Run a program inside of a task, on whichever node that is."),
        "cp": LazyCommand(_PROGRAMS, "Copy files out of a task, or into one, on whichever node that is."),
        "stop": LazyCommand(_LOCAL, "Stop this machine's daemon; its tasks keep running."),
        "leave": LazyCommand(_LOCAL, "Stop this node's tasks, take it out of the cluster, erase its state."),
        "unit": LazyCommand(_LOCAL, "Print a systemd unit that starts this machine's node at every boot."),
        "svc": LazyCommand(_SERVICES, "Services: create, change, watch, explain.", is_group=True),
        "node": LazyCommand("swarm.commands.tree.node", "Nodes: the machines of the cluster.", is_group=True),
        "what-if": LazyCommand(
            "swarm.commands.tree.what_if", "What if: see what would become of the tasks.", is_group=True
        ),
        "drill": LazyCommand(
            "swarm.commands.tree.drill", "Lose a machine for real, for a moment, and measure what that costs."
        ),
        "rebalance": LazyCommand(
            "swarm.commands.tree.rebalancing",
            "Move tasks to where the scheduler would place them now, one after the other.",
        ),
        "task": LazyCommand("swarm.commands.tree.tasks", "Tasks: single runs of a service.", is_group=True),
        "secret": LazyCommand(
            _FILES, "Secrets: passwords and keys that only tasks can read.", is_group=True, app="secret"
        ),
        "config": LazyCommand(_FILES, "Configs: files that tasks get from the cluster.", is_group=True, app="config"),
        "network": LazyCommand(
            "swarm.commands.tree.network", "Networks: where containers reach services by name.", is_group=True
        ),
        "volume": LazyCommand(
            "swarm.commands.tree.volume",
            "Volumes: data on the nodes' disks, or made by drivers, which tasks follow.",
            is_group=True,
        ),
        "image": LazyCommand(
            "swarm.commands.tree.image",
            "Images: those that nodes pass to each other without a registry.",
            is_group=True,
        ),
        "registry": LazyCommand(
            "swarm.commands.tree.registries", "Registries: logins that all nodes pull with.", is_group=True
        ),
        "stack": LazyCommand(
            "swarm.commands.tree.stack", "Stacks: services and everything they need, from Compose files.", is_group=True
        ),
        "import": LazyCommand(
            "swarm.commands.tree.importing", "Import: take over services of another cluster.", is_group=True
        ),
        "user": LazyCommand(
            _PEOPLE, "Users: people who use the cluster from their own machines.", is_group=True, app="user"
        ),
        "login": LazyCommand(_PEOPLE, "Use a cluster from this machine, without a node."),
        "context": LazyCommand(
            _PEOPLE, "Contexts: the clusters that commands can go to from here.", is_group=True, app="contexts"
        ),
        "docker-socket": LazyCommand(
            _PEOPLE, "Serve Docker's API of a cluster elsewhere on this machine, with your rights there."
        ),
        "token": LazyCommand(
            "swarm.commands.tree.cluster.tokens", "Join tokens: the secrets that let machines in.", is_group=True
        ),
        "ca": LazyCommand(
            "swarm.commands.tree.cluster.ca", "The cluster's root certificate: show and replace it.", is_group=True
        ),
        "cluster": LazyCommand(
            "swarm.commands.tree.cluster.settings", "The cluster: settings for all of it.", is_group=True
        ),
        "unlock": LazyCommand(_LOCKS, "Unlock this machine's manager after a restart."),
        "unlock-key": LazyCommand(_LOCKS, "Show the key that locked managers need after a restart."),
        "log": LazyCommand(
            _LOCAL, "Show what the managers decided, as this manager's disk has it: each step and its reason."
        ),
        "replay": LazyCommand(
            _LOCAL, "Decide a stretch of the managers' log again: why was it so, and would this version do the same?"
        ),
        "backup": LazyCommand(_LOCAL, "Save the whole cluster, keys included, in one file, while it runs."),
        "restore": LazyCommand(_LOCAL, "Make this machine the only manager of a saved cluster."),
        "service": LazyCommand(_SERVICES, "Same as svc.", is_group=True, hidden=True),
        "version": LazyCommand(_LOCAL, "Print the version.", hidden=True),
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
