"""Project paths are recognized however they are written, and have the same key and name in every checkout."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.commands.compose.project_paths import PathKind, PathUse, get_mounts, name_path
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack
from swarm.model.rules.containers import find_volume_name_problem
from swarm.model.rules.secret_rules import find_file_name_problems
from swarm.model.specs import Mount
from swarm.model.states import FileKind, MountType

FILES = {
    ".env": "DATA=${PWD}/data\nCONFIG=~/.config\nDISK=/mnt/disk",
    "sub/more.yaml": "services: {more: {image: x, volumes: ['./data:/a', '~/x:/b', '/srv:/c', '$PWD/y:/d']}}",
}


def parse(text: str, home: str = "/home/anna", project: str = "shop") -> Stack:
    directory = f"{home}/{project}"

    def read(path: str) -> bytes:
        if (content := FILES.get(path.removeprefix(f"{directory}/"))) is None:
            raise FileNotFoundError(2, "No such file", path)
        return content.encode()

    return read_stack("shop", [ComposeFile("c", text, directory)], {"HOME": home, "PWD": directory}, read)


@pytest.mark.parametrize(("home", "project"), [("/home/anna", "shop"), ("/builds", "a/b/c")])
@pytest.mark.parametrize(
    ("source", "key"),
    [
        ("./data", "./data"),
        ("./a/../data/", "./data"),
        (".", "."),
        ("./", "."),
        ("..", ".."),
        ("../data", "../data"),
        (".hidden", "./.hidden"),
        ("~", "~"),
        ("~/data", "~/data"),
        ("${PWD}/data", "./data"),
        ("$PWD", "."),
        ("${PWD:-.}/data", "./data"),
        ("${UNSET:-$PWD/data}", "./data"),
        ("${DATA}/db", "./data/db"),
        ("${HOME}/data", "~/data"),
        ("${CONFIG}/web", "~/.config/web"),
        ("${DISK}/data", None),
        ("/home/anna/shop/data", None),
        ("/mnt$PWD", None),
        ("./data/{{.Task.Slot}}", None),
    ],
)
def test_key_does_not_depend_on_checkout_or_syntax(source: str, key: str | None, home: str, project: str) -> None:
    for mount in (f"'{source}:/d'", f"{{type: bind, source: '{source}', target: /d}}"):
        stack = parse(f"services: {{web: {{image: x, volumes: [{mount}]}}}}", home, project)
        assert [path.key for path in stack.paths] == ([key] if key else [])


@pytest.mark.parametrize(
    "text",
    ["include: [sub/more.yaml]", "services: {web: {extends: {file: sub/more.yaml, service: more}}}"],
    ids=["include", "extends"],
)
def test_paths_of_another_file_are_relative_to_its_directory(text: str) -> None:
    assert [(path.key, path.path) for path in parse(text).paths] == [
        ("./sub/data", "/home/anna/shop/sub/data"),
        ("~/x", "/home/anna/x"),
        ("./y", "/home/anna/shop/y"),
    ]


def test_inherited_mount_is_a_use_and_specs_keep_plain_bind_mounts() -> None:
    stack = parse("services: {db: {image: x, volumes: ['./data:/d']}, dump: {image: x, volumes_from: ['db:ro']}}")
    assert stack.paths[0].uses == (PathUse("shop_db", "/d"), PathUse("shop_dump", "/d", is_read_only=True))
    assert get_mounts(stack.services[1]) == (Mount("/d", "/home/anna/shop/data", MountType.BIND, read_only=True),)


def test_settings_choose_the_kind_and_report_mistakes() -> None:
    text = "services: {db: {image: x, volumes: ['./data:/d']}}\nx-paths: "
    assert parse(text + "{data/: bind}").paths[0].kind is PathKind.BIND
    assert parse(text + "{./data: {x-backup: {to: far}}}").paths[0].kind is PathKind.VOLUME
    assert "no service mounts ./date; the paths are: ./data" in parse(text + "{./date: bind}").warnings[0]
    for wrong in (
        "{./data: disk}",
        "{/data: bind}",
        "{./data: {type: files, name: ab}}",
        "{./data: {name: a/b}}",
        "[a]",
    ):
        with pytest.raises(ComposeError, match="c:2: x-paths"):
            parse(text + wrong)


def test_names_never_change() -> None:
    keys = ["./postgres", "./nginx.conf", "./db/data", "./db_data", "../data", "~/.cfg/web", "./Data", "."]
    assert [name_path("photos", key) for key in keys] == [
        "photos_postgres",
        "photos_nginx.conf",
        "photos_db__data",
        "photos_db_data",
        "photos_data-6ef36cc2",
        "photos_cfg__web-64576b76",
        "photos_data-0fa3e51a",
        "photos_path-9ef9800f",
    ]


COMPONENTS = st.text("ab_-.A é", min_size=1, max_size=4).filter(lambda text: text not in (".", "..")) | st.just(
    "a" * 45
)
KEYS = st.builds(
    lambda start, parts: "/".join([start, *parts]), st.sampled_from([".", "..", "~"]), st.lists(COMPONENTS, max_size=3)
)


@given(st.sets(KEYS, max_size=30))
def test_different_paths_have_different_valid_names(keys: set[str]) -> None:
    names = {name_path("shop", key, with_digest=with_digest) for key in keys for with_digest in (False, True)}
    assert len({name_path("shop", key).casefold() for key in keys}) == len(keys)
    for name in names:
        assert name.startswith("shop_") and not find_volume_name_problem(name)
        assert not list(find_file_name_problems(FileKind.CONFIG, f"{name}.part12"))
