"""Tests `swarm cp` against a scripted node: its arguments, the links that it follows, and where it writes."""

from __future__ import annotations

import os
from collections import deque
from contextlib import nullcontext
from pathlib import Path
from tarfile import DIRTYPE, FIFOTYPE, REGTYPE, SYMTYPE

import pytest
from attrs import define, field

from swarm.commands.common.context import Context, ExitCode
from swarm.commands.exec import copying
from swarm.executors.exec import FileCopySpec, FileStat
from swarm.wire.messages.exec import ExecOutput, FindFile
from tests.commands.test_copying_archives import Member, make_archive


@define
class ScriptedNode:
    """Answers lookups from `files`, and every read with the same archive. Stands in for `ExecClient`."""

    files: dict[str, FileStat] = field(factory=lambda: {"/f": FileStat("f", is_directory=False)})
    members: list[Member] = field(factory=lambda: [(REGTYPE, "f", "task")])
    read_paths: list[str] = field(factory=list)
    output: deque[ExecOutput] = field(factory=deque)

    def open_session(self, context: Context, name: str, request: FileCopySpec | FindFile) -> nullcontext[ScriptedNode]:
        if isinstance(request, FindFile):
            self.output = deque([ExecOutput(exit_code=0, found=self.files.get(os.path.normpath(request.path)))])
        else:
            self.read_paths.append(request.path)
            self.output = deque([ExecOutput(make_archive(self.members)), ExecOutput(exit_code=0)])
        return nullcontext(self)

    def next_output(self) -> ExecOutput:
        return self.output.popleft()


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ScriptedNode:
    scripted = ScriptedNode()
    monkeypatch.setattr(copying, "_open_exec_session", scripted.open_session)
    monkeypatch.chdir(tmp_path)
    return scripted


def copy(source: str, target: str, *, follow_link: bool = False) -> None:
    copying.copy_files(Context("unused"), source, target, preserve_ownership=False, follow_link=follow_link)


def read_error(capsys: pytest.CaptureFixture[str], source: str, target: str, *, follow_link: bool = False) -> str:
    with pytest.raises(SystemExit):
        copy(source, target, follow_link=follow_link)
    return capsys.readouterr().err


def test_a_source_in_a_task_needs_a_path(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The root directory of a plain process is the root directory of its node."""
    with pytest.raises(SystemExit) as end:
        copying.copy_files(Context(str(tmp_path / "swarm.sock")), "web.1:", str(tmp_path), preserve_ownership=False)
    assert end.value.code == ExitCode.USAGE
    assert "web.1:PATH" in capsys.readouterr().err


def test_empty_path_is_rejected(node: ScriptedNode, capsys: pytest.CaptureFixture[str]) -> None:
    assert "SOURCE is empty" in read_error(capsys, "", "web:/")
    assert "TARGET is empty" in read_error(capsys, "web:/f", "")


def test_task_cannot_choose_the_name_of_the_copy(node: ScriptedNode) -> None:
    node.members = [(REGTYPE, ".profile", "task")]
    copy("web:/f", ".")
    assert os.listdir() == ["f"]


@pytest.mark.parametrize("root", [".", "real"])
def test_contents_of_a_linked_directory_are_copied_and_target_keeps_its_mode(node: ScriptedNode, root: str) -> None:
    """An engine calls the archive's root `.`, and a volume gives it the directory's name."""
    node.files = {"/app/current": FileStat("current", False, "../real"), "/real": FileStat("real", True)}
    node.members = [(DIRTYPE, root, ""), (REGTYPE, f"{root}/f", "task")]
    os.mkdir("out", 0o700)
    copy("volume/v:/app/current/.", "out")
    assert node.read_paths == ["/app/../real/."]
    assert os.listdir("out") == ["f"] and os.stat("out").st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("source", "link", "message"),
    [
        ("web:/l", "/nowhere", "to /nowhere, which does not exist"),
        ("web:/l", "/l", "too many levels"),
        ("web:/l/", "/f", "/l in web is not a directory"),
        ("volume/v:/l", "/f", "use the path from the volume's root"),
        ("web:/l", "", "upgrade its node"),  # an older node reports the link's target in its place
    ],
)
def test_link_that_cannot_be_followed_is_an_error(
    node: ScriptedNode, capsys: pytest.CaptureFixture[str], source: str, link: str, message: str
) -> None:
    node.files["/l"], node.members = FileStat("l", False, link), [(SYMTYPE, "l", "f")]
    assert message in read_error(capsys, source, "out", follow_link=True)
    assert not os.listdir()


def test_users_own_link_is_followed(node: ScriptedNode) -> None:
    os.symlink("mine", "own")
    copy("web:/f", "own")
    assert Path("mine").read_text() == "task" and os.path.islink("own")


@pytest.mark.parametrize("kind", [SYMTYPE, FIFOTYPE])
@pytest.mark.parametrize("target", ["out", "own"])
def test_link_or_fifo_from_an_earlier_copy_is_replaced(node: ScriptedNode, kind: bytes, target: str) -> None:
    Path("mine").write_text("mine")
    os.symlink("out", "own")
    for member in ((kind, "f", "mine"), (REGTYPE, "f", "task")):
        node.members = [member]
        copy("web:/f", target)
    assert (Path("out").read_text(), Path("mine").read_text()) == ("task", "mine")


@pytest.mark.parametrize("target", ["out", "out/own"])
def test_link_from_an_earlier_copy_does_not_lead_outside(
    node: ScriptedNode, capsys: pytest.CaptureFixture[str], tmp_path: Path, target: str
) -> None:
    os.mkdir("elsewhere")
    os.symlink(tmp_path / "mine", "elsewhere/own")
    node.members = [(SYMTYPE, "f", "elsewhere")]
    copy("web:/f", "out")
    node.members = [(REGTYPE, "f", "task")]
    assert "an earlier copy" in read_error(capsys, "web:/f", target)
    assert os.listdir("elsewhere") == ["own"] and not os.path.exists("mine")
