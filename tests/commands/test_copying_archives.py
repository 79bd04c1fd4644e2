"""`swarm cp` changes nothing outside of its target, whatever the archive and the target contain."""

from __future__ import annotations

import io
import os
import stat
import subprocess
import tarfile
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from tarfile import CHRTYPE, DIRTYPE, FIFOTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from swarm.commands.exec.copying import unpack
from swarm.ports.storage import tar_archives
from tests.ports.storage.test_deep_trees import BEYOND_STACK, list_tree, make_deep_tree, root  # noqa: F401

Member = tuple[bytes, str, str]
"""An archive member: its type, its name, and the link destination or file content."""


def make_archive(members: Sequence[Member], **pax_headers: str) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for kind, name, text in members:
            info = tarfile.TarInfo(name)
            info.type, info.mode, info.mtime, info.pax_headers = kind, 0o4751, 1234, pax_headers
            info.size, info.linkname = (len(text), "") if kind == REGTYPE else (0, text)
            archive.addfile(info, io.BytesIO(text.encode()))
    return data.getvalue()


def unpack_bytes(data: bytes, into: Path, name: str = "") -> None:
    with tar_archives.open_archive_stream(io.BytesIO(data)) as archive:
        unpack(archive, str(into), name)


def describe_outside(top: Path, target: Path) -> list[bytes]:
    """Describe everything but the target with find(1), then add the content of the files."""
    command = ["find", top, "-mindepth", "1", "-path", target, "-prune", "-o"]
    # The mtime of the target's parent changes when the target is replaced.
    command += ["-path", target.parent, "-printf", "%p %m %U\\n", "-o", "-printf", "%p %y %m %U %i %s %T@ %l\\n"]
    lines = sorted(subprocess.run(command, capture_output=True, check=True).stdout.splitlines())
    return lines + [Path(os.fsdecode(line.split()[0])).read_bytes() for line in lines if line.split()[1] == b"f"]


NAMES = st.lists(st.sampled_from(["a", "a", "b", "mine"]), min_size=1, max_size=3).map("/".join)
DESTINATIONS = st.sampled_from(["..", "../out", "../out/mine", "../../out", "../../out/mine", "../out/new", "a", "."])
MEMBERS = st.one_of(
    st.tuples(st.sampled_from([REGTYPE, DIRTYPE]), NAMES.map("top/{}".format), st.just("task")),
    st.tuples(st.just(SYMTYPE), NAMES.map("top/{}".format), DESTINATIONS),
    st.tuples(st.just(LNKTYPE), NAMES.map("top/{}".format), NAMES.map("top/{}".format)),
    st.tuples(
        st.sampled_from([REGTYPE, DIRTYPE, SYMTYPE, LNKTYPE, FIFOTYPE, CHRTYPE]),
        st.sampled_from(["top", ".", "", "top/../../out/mine", "out/mine", "./top//a/"]),
        DESTINATIONS,
    ),
)
EXISTING = st.tuples(st.sampled_from(["symlink", "hardlink", "fifo"]), NAMES, DESTINATIONS)


@settings(max_examples=150, deadline=None)
@given(st.lists(EXISTING, max_size=3), st.lists(st.lists(MEMBERS, max_size=5), min_size=1, max_size=3), st.booleans())
@example([], [[(SYMTYPE, "top/a", "../out/mine")], [(REGTYPE, "top/a", "task")]], False)
@example([], [[(SYMTYPE, "top/a", "../out"), (SYMTYPE, "top/a/mine", "a")]], False)
@example([("symlink", "a", "../out")], [[(DIRTYPE, "top/a", "")]], True)
@example([("hardlink", "a", "")], [[(LNKTYPE, "top/b", "top/a")], [(REGTYPE, "top/a", "task")]], True)
def test_nothing_outside_of_the_target_changes(
    existing: list[tuple[str, str, str]], archives: list[list[Member]], is_content: bool
) -> None:
    with tempfile.TemporaryDirectory() as directory:
        top = Path(directory)
        # Deep enough that no chain of the generated links leaves `top`, even if they were followed.
        parent = top.joinpath(*"pppppppp")
        target, mine = parent / "target", parent / "out/mine"
        target.mkdir(parents=True)
        mine.parent.mkdir()
        mine.write_text("mine")
        for kind, name, destination in existing:
            path = target / name
            if not any(each.is_symlink() for each in path.parents):
                with suppress(FileExistsError, NotADirectoryError):
                    path.parent.mkdir(parents=True, exist_ok=True)
                    if kind == "symlink":
                        path.symlink_to(destination)
                    else:
                        os.mkfifo(path) if kind == "fifo" else os.link(mine, path)
        before, link_count = describe_outside(top, target), mine.stat().st_nlink
        for members in archives:
            with suppress(tarfile.TarError, OSError):
                unpack_bytes(make_archive(members), *((target, ".") if is_content else (parent, "target")))
            assert mine.stat().st_nlink <= link_count
        assert describe_outside(top, target) == before


def test_second_copy_replaces_links_and_special_files(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir()
    (tmp_path / "mine").write_text("mine")
    (tmp_path / "d/symbolic").symlink_to("../mine")
    os.link(tmp_path / "mine", tmp_path / "d/hard")
    os.mkfifo(tmp_path / "d/fifo")
    files = ["d/symbolic", "d/hard", "d/fifo", "d/directory/mine"]
    members = [
        (DIRTYPE, "d/directory", ""),
        *((REGTYPE, name, "task") for name in files),
        (LNKTYPE, "d/twin", "d/hard"),
    ]
    for _ in range(2):
        unpack_bytes(make_archive(members), tmp_path)
    assert [(tmp_path / name).read_text() for name in (*files, "mine")] == ["task"] * 4 + ["mine"]
    assert (tmp_path / "d/twin").samefile(tmp_path / "d/hard")
    assert len(os.listdir(tmp_path / "d")) == 5
    for name in ("d/hard", "d/directory"):
        info = (tmp_path / name).lstat()
        assert (stat.S_IMODE(info.st_mode), info.st_mtime) == (0o751, 1234)


def test_directory_does_not_replace_a_link(tmp_path: Path) -> None:
    (tmp_path / "d").symlink_to(".")
    with pytest.raises(tarfile.TarError, match="cannot replace the symbolic link 'd' with a directory"):
        unpack_bytes(make_archive([(DIRTYPE, "d", ""), (REGTYPE, "d/f", "")]), tmp_path)
    assert os.listdir(tmp_path) == ["d"] and (tmp_path / "d").is_symlink()


@pytest.mark.parametrize(("kind", "mode"), [(REGTYPE, 0o1777), (DIRTYPE, 0o3777)])
def test_only_bits_that_change_a_programs_user_are_dropped(kind: bytes, mode: int) -> None:
    member = tarfile.TarInfo()
    member.type, member.mode = kind, 0o7777
    assert tar_archives.compute_copied_mode(member) == mode


FILE = [(REGTYPE, "f", "x" * 2000)]
BROKEN = {
    "not a file in the archive": make_archive([(LNKTYPE, "l", "missing")]),
    "which is a symbolic link": make_archive([(SYMTYPE, "l", "."), (REGTYPE, "l/f", "")]),
    "longer than 4095 bytes": make_archive([(REGTYPE, "d/" * 3000 + "f", "")]),
    "ends in the middle": make_archive(FILE)[:1000],
    "middle of a file": make_archive([(b"Z", "unknown", "")], size=str(1 << 60)),
    "null": make_archive(FILE, path="a\0b"),
    "damaged at 'f'": make_archive(FILE, mtime="inf"),
    "negative size|damaged or incomplete": make_archive(FILE, size="-512"),  # newer Pythons reject the header
    "incomplete at byte 512": make_archive([(SYMTYPE, "l", ".")])[:512] + b"x" * 1024,
    "invalid header": make_archive(FILE, **{"GNU.sparse.map": "x"}),
    "header of more than": make_archive(FILE, comment="x" * (2 << 20)),
}


@pytest.mark.parametrize("message", BROKEN)
def test_broken_archive_is_refused_and_existing_file_is_kept(message: str, tmp_path: Path) -> None:
    (tmp_path / "f").write_text("old")
    with pytest.raises(tarfile.TarError, match=message):
        unpack_bytes(BROKEN[message], tmp_path)
    assert (tmp_path / "f").read_text() == "old" and set(os.listdir(tmp_path)) <= {"f", "l"}


def test_archive_that_stops_between_members_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(tarfile.TarError, match="incomplete"):
        unpack_bytes(make_archive([(DIRTYPE, "d", ""), *FILE])[:512], tmp_path)


def test_sparse_file_is_unpacked(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.seek(1 << 20)
        file.write(b"data")
        file.truncate(2 << 20)
    data = subprocess.run(["tar", "-C", tmp_path, "-Scf", "-", "sparse"], capture_output=True, check=True).stdout
    unpack_bytes(data, tmp_path, "copy")
    assert (tmp_path / "copy").read_bytes() == (tmp_path / "sparse").read_bytes()


def test_deep_tree_is_packed_and_unpacked(root: Path) -> None:  # noqa: F811
    make_deep_tree(root / "source", BEYOND_STACK)
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        tar_archives.add_to_archive(archive, str(root / "source"), "source")
    unpack_bytes(data.getvalue(), root, "target")
    assert list_tree(root / "target", "%d %f %y %m") == list_tree(root / "source", "%d %f %y %m")


@pytest.mark.parametrize(
    "target", ["w/a", "w/a/", "w/a/sub", "w/b/nested", "w/b/chain", "w/b/twin", "own", "own/../out"]
)
def test_target_is_never_reached_through_a_link_from_an_earlier_copy(target: str, tmp_path: Path) -> None:
    (tmp_path / "w").mkdir()
    (tmp_path / "out/sub").mkdir(parents=True)
    (tmp_path / "own").symlink_to("w/a")
    unpack_bytes(make_archive([(SYMTYPE, "a", "b/../../out")]), tmp_path / "w", "a")  # dangling until the next copy
    links = [(SYMTYPE, "b/nested", "../../out"), (SYMTYPE, "b/chain", "../a"), (LNKTYPE, "b/twin", "b/nested")]
    unpack_bytes(make_archive([(DIRTYPE, "b", ""), *links]), tmp_path / "w", "b")
    with pytest.raises(tarfile.TarError, match="an earlier copy"):
        unpack_bytes(make_archive([(REGTYPE, "a", "task")]), tmp_path / target)
    assert [path.name for path in (tmp_path / "out").rglob("*")] == ["sub"]


def test_target_is_reached_through_the_users_own_links(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "absolute").symlink_to(tmp_path / "out")
    (tmp_path / "relative").symlink_to("out/../absolute")
    unpack_bytes(make_archive([(REGTYPE, "a", "task")]), tmp_path / "relative")
    assert (tmp_path / "out/a").read_text() == "task"


@pytest.mark.needs("root")
@pytest.mark.parametrize(("keeps_owners", "owner"), [(False, 0), (True, 4321)])
def test_unpacked_files_keep_their_owner_only_on_request(tmp_path: Path, keeps_owners: bool, owner: int) -> None:
    data = make_archive([(DIRTYPE, "top", ""), (REGTYPE, "top/a", "x"), (SYMTYPE, "top/b", "a")], uid="4321")
    with tar_archives.open_archive_stream(io.BytesIO(data)) as archive:
        unpack(archive, str(tmp_path), "", keeps_owners=keeps_owners)
    assert [(tmp_path / path).lstat().st_uid for path in ("top", "top/a", "top/b")] == [owner] * 3
