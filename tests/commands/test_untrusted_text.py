"""Tests that text from the cluster cannot control a terminal or forge an entry, in any command and output form.

Every command runs against a `SampleDaemon` whose strings all contain control characters and a line break.
"""

from __future__ import annotations

import io
import json
from contextlib import suppress
from functools import cache

import click
import pytest
import yaml
from typer.main import get_command

from swarm.cli import app
from swarm.commands.common import completion, output
from swarm.commands.common.confirmation import ScriptPolicy, confirm
from swarm.commands.common.context import Context
from swarm.commands.common.listing import Listing, show_list
from swarm.commands.compose.export import dump_compose_yaml
from swarm.commands.services.waiting import print_log_tail
from swarm.model.ids import TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ServiceSpec
from swarm.wire import client
from tests.released import sample_daemon
from tests.released.test_json_keys import COMMAND_LINES, VALUES
from tests.released.test_json_keys import local_samples as local_samples

CONTROLS = "\x1b\x07\x7f\x9b\u202e\u2028\r"
TEXT = f"x{CONTROLS}\nforged forged\nx"
FORMS = ("", "-q", "--format json", "-q --format json", "--format {{json\t.}}")

pytestmark = pytest.mark.usefixtures("local_samples")


@pytest.fixture(autouse=True)
def _untrusted_samples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sample_daemon._PRIMITIVES, str, TEXT)
    monkeypatch.setattr(sample_daemon, "NAME", TEXT)
    monkeypatch.setattr(client, "LocalClient", lambda _: sample_daemon.SampleDaemon(0, {}))


@cache
def build_root_command() -> click.Command:
    return get_command(app)


def run_command(line: str, form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a command line in an output form. A command that lacks the form prints nothing."""
    values = {key: value for start in VALUES if line.startswith(start) for key, value in VALUES[start].items()}
    if line == "stack ls":
        values[ServiceSpec, "labels"] = {STACK_LABEL: TEXT}
    daemon = sample_daemon.SampleDaemon(1, values)
    monkeypatch.setattr(client, "LocalClient", lambda _: daemon)
    options, separator, program = line.partition(" -- ")
    words = [word for word in f"{options} {form}{separator}{program}".split(" ") if word]
    with suppress(SystemExit, click.UsageError):
        build_root_command().main(words, standalone_mode=False)


@pytest.mark.parametrize("line", COMMAND_LINES)
def test_text_stays_text(line: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    for form in FORMS:
        run_command(line, form, monkeypatch)
        out, err = capsys.readouterr()
        assert set(CONTROLS).isdisjoint(out + err), form
        assert "\nforged" not in out + err, form
        if line.endswith((" ls", " ps x")) and not line.startswith("context"):
            assert out, form


def test_quiet_listing_prints_one_line_for_each_entry(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    run_command("stack ls", "-q", monkeypatch)
    assert r"x\x1b\x07\x7f\x9b\u202e\u2028\r\nforged forged\nx" in capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("name", ["my shop", "größe", r"a\b", "a\xa0b", "本\u3000店", "a\u200cb", "a\u200db"])
def test_quiet_output_keeps_a_name_that_a_script_can_reuse(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    Context("", quiet=True).show([name], [name])
    assert capsys.readouterr().out == f"{name}\n"


def test_documents_keep_the_exact_text(capsys: pytest.CaptureFixture[str]) -> None:
    document = {TEXT: [TEXT, "größe", "\U000e0001", "a\u202eb", "a\x85b"]}
    output.print_json(document)
    texts = [(json.loads, capsys.readouterr().out), (json.loads, output.format_json_line(document))]
    for parse, text in [*texts, (yaml.safe_load, dump_compose_yaml(document))]:
        assert parse(text) == document
        assert text.replace("\n", "").isprintable() and "größe" in text


def test_template_keeps_only_its_own_tabs_and_line_breaks(capsys: pytest.CaptureFixture[str]) -> None:
    listing = Listing[str](("NAME",), lambda names: [(name,) for name in names], str)
    show_list(Context("", r"{{.Name}}\t1\n2"), ["a\tb\nc"], listing)
    assert capsys.readouterr().out == "a b c\t1\n2\n"


def test_last_output_of_a_failed_task_is_escaped(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sample_daemon._PRIMITIVES, bytes, TEXT.encode())
    print_log_tail(Context(""), TaskId("t"))
    err = capsys.readouterr().err
    assert "forged" in err and "\nforged" not in err and set(CONTROLS).isdisjoint(err)


def test_completion_offers_no_forged_name() -> None:
    assert completion.stacks(click.Context(build_root_command()), "") == []


def test_question_is_escaped(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    confirm((), f"Remove {TEXT}?", in_script=ScriptPolicy.READ_ANSWER)
    err = capsys.readouterr().err
    assert "forged" in err and err.isprintable()
