"""Handles Docker's argument order, `service create --name web nginx:1.27 ARG...`, where the first argument is an image.

Here that argument is a program on the host, which would run outside any container, and as root if the node runs as
root. So `create` treats arguments without `--` as a program only when the user cannot have meant an image. An argument
that can only be an image, one that is not a program on this host, and anything invoked as `swarm service create` is
rejected, with the two unambiguous commands to choose from. Other arguments cause a note. A single argument before `--`
is taken as the missing service name.
"""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Sequence
from itertools import takewhile
from typing import Any, NamedTuple

import click

from swarm.commands.tree.lazy import PanelCommand

DOCKER_GROUP_NAME = "service"
QUOTED_COMMAND_LENGTH_MAX = 200
"""The maximum length of a command quoted in an error. A longer one loses its flags first, then its end."""
_SENSITIVE_FLAGS = ("-e", "--env", "--registry-auth", "--payload")
"""The flags whose values may be secrets. Errors must not show them, since scripts log errors."""


class DockerStyleArguments(NamedTuple):
    """A command line split as Docker would: the flags, then everything from the first positional argument on."""

    flags: list[str]
    words: list[str]
    values: dict[str, Any]
    """The parsed options, by parameter name."""

    @property
    def has_separator(self) -> bool:
        """True if the positional arguments follow a `--`."""
        return self.flags[-1:] == ["--"]

    @property
    def has_positional_name(self) -> bool:
        """True if there is no `--name` and a single argument precedes `--`, which can only be the service's name."""
        return not self.has_separator and self.words[1:2] == ["--"] and not self.values.get("name")


class CreateCommand(PanelCommand):
    """The `svc create` command, which refuses to start a program if the argument may be an image."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments. Reject Docker's order, even if one of the program's arguments was mistaken for a flag."""
        typed = self._parse_docker_style(ctx, args)
        if typed is not None and typed.has_positional_name:
            return self.parse_args(ctx, [*typed.flags, "--name", *typed.words])
        if typed is None or typed.has_separator or not typed.words or ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        first = typed.words[0]
        spelling = ctx.parent.info_name if ctx.parent is not None else None
        is_refused = not is_path(first) and (
            spelling == DOCKER_GROUP_NAME or is_unambiguous_image(first) or shutil.which(first) is None
        )
        try:
            remaining = super().parse_args(ctx, args)
        except click.UsageError:
            # The usage error may come from the program's own arguments; the ambiguity is the more useful error.
            if is_refused and not _has_image_or_kind(typed.values):
                ctx.fail(format_ambiguity_error(ctx.command_path, typed))
            raise
        if _has_image_or_kind(ctx.params) or is_path(first):
            return remaining
        if is_refused or not ctx.params.get("name"):
            ctx.fail(format_ambiguity_error(ctx.command_path, typed))
        click.echo(
            f"note: {shlex.quote(first)} runs as a program on the machine; to run a container of that image, "
            f"use --image {shlex.quote(first)}; to run a program, put -- before its name",
            err=True,
        )
        return remaining

    def _parse_docker_style(self, ctx: click.Context, args: Sequence[str]) -> DockerStyleArguments | None:
        """Split `args` as Docker would. Return None if the flags before the first positional argument are invalid."""
        parser = self.make_parser(ctx)
        parser.allow_interspersed_args = False
        try:
            values, _, _ = parser.parse_args(args=list(args))
        except click.UsageError:
            return None
        command = values.get("command")
        words = list(command) if isinstance(command, tuple) else []  # Click uses its own sentinel when there are none.
        return DockerStyleArguments(list(args[: len(args) - len(words)]), words, values)


def _has_image_or_kind(values: dict[str, Any]) -> bool:
    return bool(values.get("image") or values.get("kind"))


def is_path(word: str) -> bool:
    """Return True if `word` is an absolute or relative path."""
    return word.startswith(("/", "."))


def is_unambiguous_image(word: str) -> bool:
    """Return True if `word` has a tag, a digest or a registry, which program names do not."""
    from swarm.model.image import find_image_problem, get_registry_host

    return (
        not is_path(word)
        and (":" in word or "@" in word or bool(get_registry_host(word)))
        and not find_image_problem(word)
    )


def format_ambiguity_error(command: str, parsed: DockerStyleArguments) -> str:
    """Return the error message that offers both unambiguous commands, ready to paste."""
    image, *arguments = parsed.words
    flags = parsed.flags if "name" in parsed.values else ["--name", "NAME", *parsed.flags]
    in_container = ["--image", image, *(["--", *arguments] if arguments else [])]
    return (
        f"{_truncate_text(shlex.quote(image), 60)} may be an image or a program on the machine. Specify which:\n"
        f"  in a container:            {_format_command(command, flags, in_container)}\n"
        f"  a program on the machine:  {_format_command(command, flags, ['--', *parsed.words])}"
    )


def _format_command(command: str, flags: Sequence[str], words: Sequence[str]) -> str:
    harmless = list(takewhile(lambda word: not _is_sensitive_flag(word), words))
    if len(harmless) < len(words):  # A sensitive flag follows the image, where Docker would pass it to the program.
        words = [*harmless, "..."]
    text = f"{command} {shlex.join([*flags, *words])}"
    if any(map(_is_sensitive_flag, flags)) or len(text) > QUOTED_COMMAND_LENGTH_MAX:
        text = f"{command} ... {shlex.join(words)}"
    return _truncate_text(text, QUOTED_COMMAND_LENGTH_MAX)


def _is_sensitive_flag(word: str) -> bool:
    return word.partition("=")[0] in _SENSITIVE_FLAGS or word[:2] == "-e"


def _truncate_text(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[:length]}..."
