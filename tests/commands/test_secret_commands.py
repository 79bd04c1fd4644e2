"""Tests for `swarm secret` and `swarm config`: content sources, update messages, and exit codes."""

from __future__ import annotations

import io
import sys
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve, field, frozen

from swarm.commands import secrets
from swarm.commands.common.context import Context
from swarm.commands.common.progress import WaitOptions
from swarm.commands.services import waiting
from swarm.model.ids import FileNumber, ServiceId
from swarm.model.objects import Service
from swarm.model.specs import ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind
from swarm.wire.messages.control import ServiceProgress, WatchService
from swarm.wire.messages.secrets import (
    ConfigContent,
    CreateFile,
    FileConsumer,
    FileView,
    ReadConfig,
    UpdateFile,
    UpdateFileResult,
)

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
VIEW = FileView(SECRET, "key", FileNumber(3), 7)


def service(name: str) -> Service:
    return Service(ServiceId(name), ServiceSpec(name, TaskSpec(ProcessSpec(("true",)))))


@frozen
class Daemon(Context):
    """A fake daemon that accepts every request. Updates of the services in `failing` fail."""

    written: UpdateFileResult = UpdateFileResult(VIEW)
    failing: tuple[str, ...] = ()
    asked: list[Any] = field(factory=list)

    def ask(self, request: Any, timeout_s: float = 0.0) -> Any:
        self.asked.append(request)
        match request:
            case ReadConfig():
                return ConfigContent(FileNumber(1), b"\xff\x00 as it is")
            case UpdateFile():
                return self.written
        return VIEW

    def stream(self, request: Any, timeout_s: float | None = None, idle: Any = None) -> Any:
        assert isinstance(request, WatchService)
        failed = request.id in self.failing
        yield ServiceProgress(
            request.id,
            "replicated",
            1,
            1,
            converged=not failed,
            failed=failed,
            text="rolled back" if failed else "1 of 1 running",
        )


class FakeStdin(io.TextIOWrapper):
    """A fake standard input that acts as a terminal or a pipe."""

    def __init__(self, data: bytes, is_terminal: bool = False) -> None:
        super().__init__(io.BytesIO(data))
        self.isatty = lambda: is_terminal  # type: ignore[method-assign]


def test_file_content_is_stored_unmodified(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "f").write_bytes(b"\xff\nhunter2\n")
    daemon = Daemon("")
    secrets.create(daemon, SECRET, "key", str(tmp_path / "f"), ["a=b"])
    assert daemon.asked == [CreateFile(SECRET, "key", b"\xff\nhunter2\n", {"a": "b"})]
    assert capsys.readouterr() == ("key\n", "")


@pytest.mark.parametrize(
    ("data", "kind", "warned"),
    [(b"pw\n", SECRET, True), (b"pw", SECRET, False), (b"a\nb\n", SECRET, False), (b"\n", CONFIG, False)],
)
def test_secret_with_trailing_newline_is_stored_with_a_warning(
    data: bytes,
    kind: FileKind,
    warned: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys, "stdin", FakeStdin(data))
    (tmp_path / "pw.txt").write_bytes(data)
    for source in ("-", str(tmp_path / "pw.txt")):
        daemon = Daemon("")
        secrets.create(daemon, kind, "key", source, [])
        secrets.update(daemon, kind, "key", source, (), (), WaitOptions(detach=True))
        assert [request.data for request in daemon.asked] == [data, data if source != "-" else b""]
        assert capsys.readouterr().err.count("printf") == (0 if not warned else 1 if source == "-" else 2)


def test_secret_typed_at_a_terminal_is_not_echoed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", FakeStdin(b"", is_terminal=True))
    monkeypatch.setattr(secrets, "getpass", lambda prompt: f"typed at {prompt}")
    daemon = Daemon("")
    secrets.create(daemon, SECRET, "key", "-", [])
    assert daemon.asked[-1].data == b"typed at key: "


def test_secret_driver_is_an_alternative_to_a_file(capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    secrets.create(daemon, SECRET, "key", None, ["path=db"], driver="vault")
    assert daemon.asked == [CreateFile(SECRET, "key", b"", {"path": "db"}, driver="vault")]
    for file, driver in ((None, ""), ("f", "vault")):
        with pytest.raises(SystemExit):
            secrets.create(daemon, SECRET, "key", file, [], driver=driver)
        assert "needs either FILE or --driver" in capsys.readouterr().err
    assert len(daemon.asked) == 1


def test_invalid_content_source_sends_no_request(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    daemon = Daemon("")
    for file, words in (
        (str(tmp_path / "none"), "No such file"),
        ("/dev/zero", "the maximum size is 511999 bytes"),
        ("a\0b", "null"),
    ):
        with pytest.raises(SystemExit) as end:
            secrets.create(daemon, SECRET, "key", file, [])
        assert (end.value.code, words in capsys.readouterr().err) == (2, True)
    with pytest.raises(SystemExit) as end:
        secrets.update(daemon, SECRET, "key", None, [], [], WaitOptions())
    assert end.value.code == 2 and not daemon.asked


@pytest.mark.parametrize(
    ("written", "says"),
    [
        (
            UpdateFileResult(VIEW, True, (service("a"), service("b"))),
            "is now at version 3; updating the services that use it: a, b",
        ),
        (UpdateFileResult(VIEW, True), "is now at version 3; no service needs an update"),
        (
            UpdateFileResult(VIEW, False, (service("a"),)),
            "already has this content (version 3); updating the services that have not finished switching to this version: a",
        ),
        (UpdateFileResult(VIEW, False), "nothing to change: secret key already has this content (version 3)"),
    ],
)
def test_update_reports_the_version_and_affected_services(
    written: UpdateFileResult, says: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "f").write_text("new")
    daemon = Daemon("", written=written)
    secrets.update(daemon, SECRET, "key", str(tmp_path / "f"), ["a=b"], ["c"], WaitOptions(detach=True))
    assert daemon.asked == [UpdateFile(SECRET, "key", b"new", {"a": "b"}, ("c",))]
    out, err = capsys.readouterr()
    assert (out, says in err) == ("key\n", True)


def test_failed_service_update_does_not_hide_other_services(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(waiting, "print_log_tail", lambda context, task: None)
    written = UpdateFileResult(VIEW, True, (service("a"), service("b")))
    with pytest.raises(SystemExit) as end:
        secrets.update(Daemon("", written=written, failing=("a",)), SECRET, "key", None, ["x=y"], [], WaitOptions())
    err = capsys.readouterr().err
    assert end.value.code == 1
    assert "error: a failed: rolled back" in err and "b: 1 of 1 running and stable" in err


def test_services_using_an_older_version_are_marked() -> None:
    current, labelled = FileConsumer("a", FileNumber(3)), FileConsumer("b", FileNumber(2))
    behind = FileConsumer("c", FileNumber(1), is_current=False)
    assert secrets.format_consumers(evolve(VIEW, users=(current, labelled, behind))) == "a, b, c (version 1)"
    halted, both = evolve(current, is_updating=True), evolve(behind, is_updating=True)
    assert (
        secrets.format_consumers(evolve(VIEW, users=(halted, both)))
        == "a (update unfinished), c (version 1, update unfinished)"
    )


def test_config_cat_prints_the_exact_bytes(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    secrets.print_config(Daemon(""), "motd", None)
    sys.stdout.flush()
    assert capfdbinary.readouterr().out == b"\xff\x00 as it is"
