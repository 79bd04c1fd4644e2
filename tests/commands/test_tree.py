"""Tests for the command tree, including that the help shown without loading a branch matches the branch itself."""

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

from swarm.cli import COMMAND_SECTIONS, EXAMPLE_LINES, Root, app
from swarm.commands.common.context import ExitCode
from swarm.commands.services.flags import SERVICE_FLAGS
from swarm.commands.tree.habits import HINTS_BY_COMMAND_GROUP

NARROW = {"terminal_width": 80, "max_content_width": 80}


def walk_commands(group: click.Group, path: str = "swarm") -> Iterator[tuple[str, click.Command]]:
    """Yield every command below `group`, along with its full command path."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield f"{path} {name}", command
        if isinstance(command, click.Group):
            yield from walk_commands(command, f"{path} {name}")


ALL = dict(walk_commands(get_group(app)))


@pytest.mark.parametrize("name", Root.branches)
def test_branch_summary_matches_the_first_line_of_its_help(name: str) -> None:
    branch = Root.branches[name]
    command = branch.load(name)
    assert command.name == name
    assert isinstance(command, click.Group) is bool(branch.group)
    if not branch.hidden:
        assert command.get_short_help_str(limit=1_000) == branch.help


@pytest.mark.parametrize("path", ALL)
def test_help_fits_a_narrow_terminal_without_truncation(path: str) -> None:
    context = click.Context(ALL[path], info_name=path, **NARROW)  # type: ignore[arg-type]  # the widths are numbers
    text = ALL[path].get_help(context)
    assert max(map(len, text.splitlines())) <= 80
    assert "..." not in re.sub(r"[A-Z]\]?\.\.\.", "", text), "only arguments that may be repeated have dots"


@pytest.mark.parametrize("path", [path for path, command in ALL.items() if not isinstance(command, click.Group)])
def test_every_argument_has_help_text(path: str) -> None:
    arguments = [param for param in ALL[path].params if isinstance(param, TyperArgument)]
    assert all(param.help for param in arguments), "Typer and Click do not fit together, or a text is missing"


def test_main_help_has_an_example_then_sections_of_commands_and_ends_with_the_exit_codes() -> None:
    text = CliRunner().invoke(app, ["--help"], prog_name="swarm", **NARROW).output
    sections = dict(re.findall(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE))
    assert list(sections) == ["Example", *COMMAND_SECTIONS, "Options", "Exit codes"]
    listed = [name for title in COMMAND_SECTIONS for name in re.findall(r"^  (\S+)", sections[title], re.MULTILINE)]
    assert listed == [path.split()[1] for path in ALL if path.count(" ") == 1]
    assert re.findall(r"^  (\d+)", sections["Exit codes"], re.MULTILINE) == [str(code.value) for code in ExitCode]
    assert max(map(len, text.splitlines())) <= 80


@pytest.mark.parametrize("line", EXAMPLE_LINES)
def test_example_of_the_main_help_has_valid_commands_and_flags(line: str) -> None:
    result = CliRunner().invoke(app, [*line.partition("#")[0].split()[1:], "--help"], prog_name="swarm")
    assert result.exit_code == 0, result.output


def test_every_service_flag_is_in_a_help_section() -> None:
    assert all(flag.panel for flag in SERVICE_FLAGS)
    text = CliRunner().invoke(app, ["svc", "create", "--help"], prog_name="swarm").output
    assert text.index("Service:") < text.index("Placement:") < text.index("Containers only:") < text.index("\nOptions:")


@pytest.mark.parametrize("path", [path for path, command in ALL.items() if not isinstance(command, click.Group)])
def test_commands_that_print_objects_accept_format_and_quiet(path: str) -> None:
    silent = {"up", "join", "stop", "leave", "backup", "restore", "unit", "ui", "top", "unlock", "exec", "cp", "login"}
    silent |= {"docker-socket", "port-forward", "run"}
    options = {option for param in ALL[path].params for option in param.opts}
    if path == "swarm task rm":
        return  # it prints only the IDs of the removed tasks
    if path in ("swarm context use", "swarm context rm"):
        return  # these affect only later commands and change no cluster object
    if path.split()[1] not in silent and path not in ("swarm config cat", "swarm volume export"):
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
def test_mistyped_command_suggests_similar_commands(typed: list[str], near: str) -> None:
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
def test_common_help_and_version_aliases_work(typed: str, same: str) -> None:
    done, expected = (CliRunner().invoke(app, words.split(), prog_name="swarm") for words in (typed, same))
    assert (done.exit_code, done.output) == (0, expected.output)


@pytest.mark.parametrize(
    ("typed", "error", "hint"),
    [
        ("svc create --replica 3", "no such option --replica", "did you mean --replicas"),
        ("svc ls --frmat json", "no such option --frmat", "did you mean --format?"),
        ("svc ls --qqqqqqqqqq", "no such option --qqqqqqqqqq", "run `swarm svc ls --help`"),
        ("svc scale", "missing argument 'NAME=N...'", "run `swarm svc scale --help`"),
        ("svc crate", "no such command 'crate'. Did you mean 'create'", "run `swarm svc --help`"),
        ("svc create --replicas x --name a -- b", "invalid value for '--replicas'", "run `swarm svc create --help`"),
    ],
)
def test_usage_error_prints_one_error_and_one_hint(typed: str, error: str, hint: str) -> None:
    done = CliRunner().invoke(app, typed.split(), prog_name="swarm")
    first, second = done.output.splitlines()
    assert done.exit_code == 2
    assert first.startswith(f"error: {error}") and second.startswith(f"hint: {hint}")


def test_file_given_as_stack_name_suggests_the_file_flag() -> None:
    done = CliRunner().invoke(app, ["stack", "deploy", "shop.yaml"], prog_name="swarm")
    assert (done.exit_code, "swarm stack deploy -f shop.yaml NAME" in done.output) == (2, True)


@pytest.mark.parametrize(
    ("typed", "way"),
    [
        ("init", "swarm up"),
        ("join-token", "swarm token worker"),
        ("inspect", "swarm svc inspect NAME"),
        ("stack restart", "swarm svc restart NAME"),
        ("service stop", "swarm svc scale NAME=0"),
        ("node cordon", "swarm node pause NAME"),
    ],
)
def test_command_from_another_tool_suggests_the_equivalent(typed: str, way: str) -> None:
    done = CliRunner().invoke(app, [*typed.split(), "web"])
    assert done.exit_code == 2
    assert way in done.output and "Did you mean" not in done.output


def test_suggested_equivalents_exist_and_no_hint_shadows_a_command() -> None:
    for group, habits in HINTS_BY_COMMAND_GROUP.items():
        for word, text in habits.items():
            assert f"swarm {group} {word}".replace("  ", " ") not in ALL, word
            ways = re.findall(r"(swarm [a-z][a-z -]*[a-z])", text)
            assert all(any(f"{way} ".startswith(f"{path} ") for path in ALL) for way in ways), text


@pytest.mark.parametrize("group", ["svc", "node", "secret", "config"])
def test_docker_list_and_remove_aliases_are_accepted(group: str) -> None:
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
