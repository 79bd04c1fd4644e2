"""Loads the command tree lazily and formats its help in sections that fit 80 columns.

Building one command from its signature takes half a millisecond, and importing its dependencies takes longer. `swarm
node ls` therefore loads only the `node` group, and `swarm --help` loads none.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from difflib import get_close_matches
from importlib import import_module
from typing import Any, ClassVar, NamedTuple

import click
from typer.core import TyperCommand, TyperGroup
from typer.main import get_command_from_info, get_command_name, get_group
from typer.models import CommandInfo

DEFAULT_HELP_PANEL = "Options"
"""The title of the last help section, which holds the options that have no section."""
SUGGESTIONS_MAX = 3
"""The maximum number of similar options suggested in a hint."""
COMMAND_ALIASES = {"list": "ls", "remove": "rm"}


class LazyCommand(NamedTuple):
    """A reference to a command or group in a module's Typer app. `help` is its one-line summary.

    This is a tuple rather than an attrs class, because attrs would be a quarter of what `swarm --help` loads.
    """

    module: str
    """The name of the module in this package."""
    help: str
    group: str = ""
    """The name of the module's Typer app that forms the group, or empty for a single command of the module's `app`."""
    hidden: bool = False

    def load(self, name: str) -> click.Command:
        """Import the module and return the command or group."""
        app = getattr(import_module(f"{__package__}.{self.module}"), self.group or "app")
        bare = copy(app)
        bare.registered_commands = []
        group = get_group(bare)
        assert isinstance(group, FullHelpGroup), "groups must be created with GROUP_SETTINGS"
        group.declared = {_get_declared_name(info): info for info in app.registered_commands}
        if not self.group:
            return group.build_command(name)
        group.name = name
        return group


def _get_declared_name(info: CommandInfo) -> str:
    assert info.callback is not None, "a command must have a callback"
    return info.name or get_command_name(info.callback.__name__)


class PanelCommand(TyperCommand):
    """A command whose help shows options in sections (`rich_help_panel` of `typer.Option`), in order of definition."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the arguments, then each section of options."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None:
                is_argument = param.param_type_name == "argument"
                panel = "Arguments" if is_argument else getattr(param, "rich_help_panel", None) or DEFAULT_HELP_PANEL
                sections.setdefault(panel, []).append(record)
        last = [DEFAULT_HELP_PANEL] if DEFAULT_HELP_PANEL in sections else []
        for panel in [*(panel for panel in sections if panel != DEFAULT_HELP_PANEL), *last]:
            with formatter.section(panel):
                formatter.write_dl(sections[panel])


class FullHelpGroup(TyperGroup):
    """A group whose help shows the full first sentence of each command, wrapped to the terminal's width.

    Its commands are built on lookup, because building their parameters costs more than running a short command.
    """

    declared: Mapping[str, CommandInfo] = {}
    """All commands of the group by name, in the order in which they are shown."""

    def build_command(self, name: str) -> click.Command:
        """Return a command from `declared`, building and caching it on first use."""
        command = self.commands.get(name)
        if command is None:
            command = self.commands[name] = get_command_from_info(
                self.declared[name], pretty_exceptions_short=True, rich_markup_mode=None
            )
        return command

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands."""
        return list(self.declared)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the `Commands` section of the help."""
        rows = list(self.iter_help_lines(ctx))
        if rows:
            with formatter.section("Commands"):
                formatter.write_dl(rows)

    def iter_help_lines(self, ctx: click.Context) -> Iterator[tuple[str, str]]:
        """Yield the name and one-line help of each visible command."""
        for name in self.list_commands(ctx):
            command = self.get_command(ctx, name)
            if command is not None and not command.hidden:
                yield name, command.get_short_help_str(limit=1_000)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command with this name or with this Docker alias, or None if there is none."""
        name = COMMAND_ALIASES.get(cmd_name, cmd_name)
        return self.build_command(name) if name in self.declared else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command to run.

        `help` shows the help of the group, or of the command that follows it. For an unknown name, the error suggests
        the equivalent command or similar names.
        """
        if args[:1] == ["help"]:
            if not args[1:]:
                click.echo(ctx.get_help())
                ctx.exit()
            args = [*args[1:], "--help"]
        is_unknown = args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None
        if is_unknown and not ctx.resilient_parsing:  # Shell completion cannot show an error.
            from swarm.commands.tree.habits import HINTS_BY_COMMAND_GROUP

            habits = HINTS_BY_COMMAND_GROUP.get("" if ctx.parent is None else self.name or "", {})
            suggestions = get_close_matches(args[0], self.list_commands(ctx))
            hint = f"Did you mean {', '.join(repr(name) for name in suggestions)}?" if suggestions else ""
            ctx.fail(f"no such command {args[0]!r}. {habits.get(args[0], hint)}".rstrip())
        return super().resolve_command(ctx, args)


class LazyGroup(FullHelpGroup):
    """A group whose commands are listed in `branches` and imported on first use."""

    branches: ClassVar[Mapping[str, LazyCommand]] = {}
    sections: ClassVar[Mapping[str, Mapping[str, LazyCommand]]] = {}
    """Maps each section title of the help to the names of its commands in `branches`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the visible commands, in table order."""
        return [name for name, branch in self.branches.items() if not branch.hidden]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the command with this name, or None if there is none."""
        if cmd_name not in self.commands and cmd_name in self.branches:
            self.commands[cmd_name] = self.branches[cmd_name].load(cmd_name)
        return self.commands.get(cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each section of commands from the table, without importing any command."""
        name_width = max(map(len, self.list_commands(ctx)))  # Aligns the summaries across sections.
        for title, commands in self.sections.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(name_width), command.help) for name, command in commands.items()])

    def main(self, *args: Any, **extra: Any) -> Any:
        """Parse the command line and run the command. A usage error exits with one error line and one hint."""
        if not extra.get("standalone_mode", True):
            return super().main(*args, **extra)
        extra["standalone_mode"] = False
        try:
            code = super().main(*args, **extra)
        except click.exceptions.NoArgsIsHelpError as error:
            error.show()
            code = error.exit_code
        except click.UsageError as error:
            from swarm.commands.common.streams import note

            text, hint = explain_usage_error(error)
            note(f"error: {text}")
            note(f"hint: {hint}")
            code = error.exit_code
        except click.Abort as error:
            if isinstance(error.__context__, KeyboardInterrupt):  # Ctrl-C came while the options were parsed.
                raise KeyboardInterrupt from None
            code = 1  # Standard input reached EOF at a prompt.
        raise SystemExit(code or 0)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. An unhandled Ctrl-C exits with its own exit code."""
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            from swarm.commands.common.context import ExitCode
            from swarm.commands.common.output import note

            note("interrupted; a change that was in progress may have been applied")
            raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def explain_usage_error(error: click.UsageError) -> tuple[str, str]:
    """Return the message and the hint for a usage error, in the same form as all other errors."""
    command = error.ctx.command_path if error.ctx is not None else "swarm"
    help_hint = f"run `{command} --help` to see the available options and commands"
    if isinstance(error, click.NoSuchOption):
        suggestions = find_similar_options(error.option_name, _iter_option_names(error.ctx))
        return (
            f"no such option {error.option_name}",
            f"did you mean {' or '.join(suggestions)}?" if suggestions else help_hint,
        )
    text = error.format_message()
    return text[:1].lower() + text[1:].removesuffix("."), help_hint


def find_similar_options(option_name: str, options: Iterable[str]) -> list[str]:
    """Return the options that start with `option_name`, or else those with a similar spelling."""
    candidates = list(options)
    longer = sorted((option for option in candidates if option.startswith(option_name)), key=len)
    return (
        longer[:SUGGESTIONS_MAX]
        if option_name.strip("-") and longer
        else get_close_matches(option_name, candidates, SUGGESTIONS_MAX)
    )


def _iter_option_names(context: click.Context | None) -> Iterable[str]:
    if context is None:
        return ()
    return (
        name
        for param in context.command.get_params(context)
        if isinstance(param, click.Option) and not param.hidden
        for name in (*param.opts, *param.secondary_opts)
    )
