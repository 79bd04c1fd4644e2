"""The tree of commands: what it shows without loading anything is what stands in the branches."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest
from typer.core import TyperArgument
from typer.main import get_group
from typer.testing import CliRunner

from swarm.cli import Root, app
from swarm.commands.services.flags import SERVICE_FLAGS
from swarm.commands.tree.habits import HABITS

NARROW = {"terminal_width": 80, "max_content_width": 80}


def commands(group: click.Group, path: str = "swarm") -> Iterator[tuple[str, click.Command]]:
    """Every command below a group, with how it is typed."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")


ALL = dict(commands(get_group(app)))


@pytest.mark.parametrize("name", Root.branches)
def test_the_line_shown_of_a_branch_is_the_first_of_its_own_help(name: str) -> None:
    branch = Root.branches[name]
    command = branch.load(name)
    assert command.name == name
    assert isinstance(command, click.Group) is bool(branch.group)
    if not branch.hidden:
        assert command.get_short_help_str(limit=1_000) == branch.help


@pytest.mark.parametrize("path", ALL)
def test_help_fits_a_narrow_terminal_and_cuts_no_sentence(path: str) -> None:
    context = click.Context(ALL[path], info_name=path, **NARROW)  # type: ignore[arg-type]  # the widths are numbers
    text = ALL[path].get_help(context)
    assert max(map(len, text.splitlines())) <= 80
    assert "..." not in re.sub(r"[A-Z]\]?\.\.\.", "", text), "only arguments that may be repeated have dots"


@pytest.mark.parametrize("path", [path for path, command in ALL.items() if not isinstance(command, click.Group)])
def test_help_says_what_each_argument_is(path: str) -> None:
    arguments = [param for param in ALL[path].params if isinstance(param, TyperArgument)]
    assert all(param.help for param in arguments), "Typer and Click do not fit together, or a text is missing"


def test_every_flag_of_a_service_stands_in_a_section() -> None:
    assert all(flag.panel for flag in SERVICE_FLAGS)
    text = CliRunner().invoke(app, ["svc", "create", "--help"], prog_name="swarm").output
    assert (
        text.index("The service:")
        < text.index("Placement:")
        < text.index("Containers only:")
        < text.index("\nOptions:")
    )


@pytest.mark.parametrize("path", [path for path, command in ALL.items() if not isinstance(command, click.Group)])
def test_what_prints_objects_takes_format_and_quiet(path: str) -> None:
    silent = {"up", "join", "stop", "leave", "backup", "restore", "unit", "ui", "top", "unlock", "exec", "cp", "login"}
    silent |= {"docker-socket"}
    options = {option for param in ALL[path].params for option in param.opts}
    if path in ("swarm context use", "swarm context rm"):
        return  # they change what is typed next, and no object of a cluster
    if path.split()[1] not in silent and path != "swarm config cat":
        assert "--format" in options
    if path.split()[1] not in silent and path.split()[-1] not in (
        "logs",
        "why",
        "cat",
        "events",
        "audit",
        "doctor",
        "log",
        "replay",
    ):
        assert "-q" in options


@pytest.mark.parametrize(("typed", "near"), [(["nod"], "'node'"), (["svc", "crate"], "'create'")])
def test_a_mistyped_command_names_those_that_are_close(typed: list[str], near: str) -> None:
    done = CliRunner().invoke(app, typed)
    assert done.exit_code == 2
    assert done.output.count("Did you mean") == 1
    assert near in done.output


@pytest.mark.parametrize(
    ("typed", "same"),
    [
        ("help", "--help"),
        ("help svc", "svc --help"),
        ("help svc ls", "svc ls --help"),
        ("svc help", "svc --help"),
        ("node help drain", "node drain --help"),
        ("version", "--version"),
        ("-v", "--version"),
    ],
)
def test_what_everybody_tries_works(typed: str, same: str) -> None:
    done, expected = (CliRunner().invoke(app, words.split(), prog_name="swarm") for words in (typed, same))
    assert (done.exit_code, done.output) == (0, expected.output)


@pytest.mark.parametrize(
    ("typed", "error", "hint"),
    [
        ("svc create --replica 3", "no such option --replica", "did you mean --replicas"),
        ("svc ls --frmat json", "no such option --frmat", "did you mean --format?"),
        ("svc ls --qqqqqqqqqq", "no such option --qqqqqqqqqq", "swarm svc ls --help shows"),
        ("svc scale", "missing argument 'NAME=N...'", "swarm svc scale --help shows"),
        ("svc crate", "no such command 'crate'. Did you mean 'create'", "swarm svc --help shows"),
        ("svc create --replicas x --name a -- b", "invalid value for '--replicas'", "swarm svc create --help shows"),
    ],
)
def test_a_wrong_command_line_gets_one_error_and_one_hint(typed: str, error: str, hint: str) -> None:
    done = CliRunner().invoke(app, typed.split(), prog_name="swarm")
    first, second = done.output.splitlines()
    assert done.exit_code == 2
    assert first.startswith(f"error: {error}") and second.startswith(f"hint: {hint}")


def test_a_file_in_place_of_a_stacks_name_is_told_where_it_belongs() -> None:
    done = CliRunner().invoke(app, ["stack", "deploy", "shop.yaml"], prog_name="swarm")
    assert (done.exit_code, "swarm stack deploy -f shop.yaml NAME" in done.output) == (2, True)


@pytest.mark.parametrize(
    ("typed", "way"),
    [
        ("init", "swarm up"),
        ("join-token", "swarm token worker"),
        ("inspect", "swarm svc inspect NAME"),
        ("svc restart", "swarm svc update NAME --force"),
        ("service stop", "swarm svc scale NAME=0"),
        ("node cordon", "swarm node pause NAME"),
    ],
)
def test_a_word_from_habit_is_answered_with_the_way_here(typed: str, way: str) -> None:
    done = CliRunner().invoke(app, [*typed.split(), "web"])
    assert done.exit_code == 2
    assert way in done.output and "Did you mean" not in done.output


def test_what_replaces_a_habit_exists_and_no_habit_hides_a_command() -> None:
    for group, habits in HABITS.items():
        for word, text in habits.items():
            assert f"swarm {group} {word}".replace("  ", " ") not in ALL, word
            ways = re.findall(r"(swarm [a-z][a-z -]*[a-z])", text)
            assert all(any(f"{way} ".startswith(f"{path} ") for path in ALL) for way in ways), text


@pytest.mark.parametrize("group", ["svc", "node", "secret", "config"])
def test_the_long_names_that_docker_takes_are_taken(group: str) -> None:
    helps = [CliRunner().invoke(app, [group, name, "--help"]).output for name in ("list", "ls", "remove", "rm")]
    assert "Usage" in helps[0] and "Usage" in helps[2]
    listed, ls, removed, rm = (text.split("\n", 1)[1] for text in helps)
    assert (listed, removed) == (ls, rm)


def test_help_loads_no_branch() -> None:
    code = (
        "import sys; sys.argv = ['swarm', '--help']\nfrom swarm.__main__ import main\ntry: main()\nexcept SystemExit: pass\n"
        "print(sorted({'attrs', 'trio', 'swarm.commands.tree.svc'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.endswith("\n[]\n")
