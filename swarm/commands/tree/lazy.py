"""Shows and loads the command tree: branches are imported when used, and help comes in sections of 80 columns.

Making one command from its signature costs half a millisecond, importing what it needs more; a person who types
`swarm node ls` pays for the branch `node` only, and `swarm --help` for none.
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

PANEL_DEFAULT = "Options"
"""The last section, for options without one."""
NAMED_MAX = 3
"""Similar options that a hint names."""
LONG_NAMES = {"list": "ls", "remove": "rm"}


class LazyCommand(NamedTuple):
    """A command or group in a module's Typer app. `help` is its line in the tree.

    A tuple and no attrs class: attrs would be a fourth of what `swarm --help` loads.
    """

    module: str
    """Its name in this package."""
    help: str
    group: str = ""
    """The name of the module's app that is the group. Empty for a single command of the module's `app`."""
    hidden: bool = False

    def load(self, name: str) -> click.Command:
        """The command itself."""
        app = getattr(import_module(f"{__package__}.{self.module}"), self.group or "app")
        bare = copy(app)
        bare.registered_commands = []
        group = get_group(bare)
        assert isinstance(group, WholeLinesGroup), "groups are made with GROUP_SETTINGS"
        group.declared = {_name_of(info): info for info in app.registered_commands}
        if not self.group:
            return group.made(name)
        group.name = name
        return group


def _name_of(info: CommandInfo) -> str:
    assert info.callback is not None, "a command has a function"
    return info.name or get_command_name(info.callback.__name__)


class PanelCommand(TyperCommand):
    """A command whose help shows options in sections (`rich_help_panel` of `typer.Option`), in order of definition."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Arguments, then each section."""
        sections: dict[str, list[tuple[str, str]]] = {}
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None:
                is_argument = param.param_type_name == "argument"
                panel = "Arguments" if is_argument else getattr(param, "rich_help_panel", None) or PANEL_DEFAULT
                sections.setdefault(panel, []).append(record)
        last = [PANEL_DEFAULT] if PANEL_DEFAULT in sections else []
        for panel in [*(panel for panel in sections if panel != PANEL_DEFAULT), *last]:
            with formatter.section(panel):
                formatter.write_dl(sections[panel])


class WholeLinesGroup(TyperGroup):
    """A group that shows the whole first sentence of each command, wrapped where the terminal ends.

    Its commands are made when they are looked up: their parameters cost more than the rest of a short command.
    """

    declared: Mapping[str, CommandInfo] = {}
    """All commands of the group by name, in the order in which they are shown."""

    def made(self, name: str) -> click.Command:
        """A command of `declared`."""
        found = self.commands.get(name)
        if found is None:
            found = self.commands[name] = get_command_from_info(
                self.declared[name], pretty_exceptions_short=True, rich_markup_mode=None
            )
        return found

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names of all commands."""
        return list(self.declared)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """The section `Commands`."""
        rows = list(self.help_lines(ctx))
        if rows:
            with formatter.section("Commands"):
                formatter.write_dl(rows)

    def help_lines(self, ctx: click.Context) -> Iterator[tuple[str, str]]:
        """Visible commands, each with its line."""
        for name in self.list_commands(ctx):
            command = self.get_command(ctx, name)
            if command is not None and not command.hidden:
                yield name, command.get_short_help_str(limit=1_000)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command with this name, or with Docker's longer name for it; None if there is none."""
        name = LONG_NAMES.get(cmd_name, cmd_name)
        return self.made(name) if name in self.declared else None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command. `help` shows the help of the group, or of the command behind it. The error for an unknown name
        suggests the one that does it here, or similar names."""
        if args[:1] == ["help"]:
            if not args[1:]:
                click.echo(ctx.get_help())
                ctx.exit()
            args = [*args[1:], "--help"]
        is_unknown = args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None
        if is_unknown and not ctx.resilient_parsing:  # a shell that completes the line has no place for an error
            from swarm.commands.tree.habits import HABITS

            habits = HABITS.get("" if ctx.parent is None else self.name or "", {})
            near = get_close_matches(args[0], self.list_commands(ctx))
            hint = f"Did you mean {', '.join(repr(name) for name in near)}?" if near else ""
            ctx.fail(f"no such command {args[0]!r}. {habits.get(args[0], hint)}".rstrip())
        return super().resolve_command(ctx, args)


class LazyGroup(WholeLinesGroup):
    """A group whose commands are `branches`. Each is imported when used."""

    branches: ClassVar[Mapping[str, LazyCommand]] = {}

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Visible names, in the order of the table."""
        return [name for name, branch in self.branches.items() if not branch.hidden]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """The command with this name; None if there is none."""
        if cmd_name not in self.commands and cmd_name in self.branches:
            self.commands[cmd_name] = self.branches[cmd_name].load(cmd_name)
        return self.commands.get(cmd_name)

    def help_lines(self, ctx: click.Context) -> Iterator[tuple[str, str]]:
        """Uses the table, so that no branch is imported."""
        return ((name, self.branches[name].help) for name in self.list_commands(ctx))

    def main(self, *args: Any, **extra: Any) -> Any:
        """Read the command line and run the command. What cannot be read ends the process with an error and a hint."""
        if not extra.get("standalone_mode", True):
            return super().main(*args, **extra)
        try:
            code = super().main(*args, **(extra | {"standalone_mode": False}))
        except click.exceptions.NoArgsIsHelpError as error:
            error.show()
            code = error.exit_code
        except click.UsageError as error:
            from swarm.commands.common.streams import note

            text, hint = explained(error)
            note(f"error: {text}\nhint: {hint}")
            code = error.exit_code
        except click.Abort:  # the end of standard input where a question was asked
            code = 1
        raise SystemExit(code or 0)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command. Ctrl-C has an exit code of its own, unless the command handles it."""
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt:
            from swarm.commands.common.context import ExitCode
            from swarm.commands.common.output import note

            note("interrupted; a change that was under way may have been made")
            raise SystemExit(int(ExitCode.INTERRUPTED)) from None


def explained(error: click.UsageError) -> tuple[str, str]:
    """What is wrong with a command line, and what helps: one error and one hint, as for every other refusal."""
    command = error.ctx.command_path if error.ctx is not None else "swarm"
    help_hint = f"{command} --help shows what can be typed"
    if isinstance(error, click.NoSuchOption):
        near = similar(error.option_name, _options(error.ctx))
        return f"no such option {error.option_name}", f"did you mean {' or '.join(near)}?" if near else help_hint
    text = error.format_message()
    return text[:1].lower() + text[1:].removesuffix("."), help_hint


def similar(typed: str, options: Iterable[str]) -> list[str]:
    """The options that the typed one is the beginning of, or those with nearly the same letters."""
    known = list(options)
    longer = sorted((one for one in known if one.startswith(typed)), key=len)
    return longer[:NAMED_MAX] if typed.strip("-") and longer else get_close_matches(typed, known, NAMED_MAX)


def _options(context: click.Context | None) -> Iterable[str]:
    if context is None:
        return ()
    return (
        name
        for param in context.command.get_params(context)
        if isinstance(param, click.Option) and not param.hidden
        for name in (*param.opts, *param.secondary_opts)
    )
