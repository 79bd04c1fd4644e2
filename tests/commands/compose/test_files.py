"""Tests for merging Compose files: include, extends, override, reset, and each file's variables."""

from __future__ import annotations

import pytest
import yaml

from swarm.commands.compose.source.files import INCLUDED_FILES_MAX, ComposeFile, load_compose_files
from swarm.commands.compose.source.printer import STACK_NAME_PLACEHOLDER, escape_variables, to_yaml
from swarm.commands.compose.source.text import ComposeError


def read_all(*texts: str, files: dict[str, str] | None = None, environment: dict[str, str] | None = None) -> object:
    """Merge `texts` as files in /srv and return the result as plain data. `files` holds the other readable files."""

    def read(path: str) -> bytes:
        if path not in (files or {}):
            raise FileNotFoundError(2, "No such file", path)
        return (files or {})[path].encode()

    sources = [ComposeFile(f"/srv/{number}.yaml", text, "/srv") for number, text in enumerate(texts)]
    tree, _, _ = load_compose_files("shop", sources, environment or {}, read)
    return yaml.safe_load(to_yaml(tree))


def get_rejection_message(*texts: str, files: dict[str, str] | None = None) -> str:
    with pytest.raises(ComposeError) as error:
        read_all(*texts, files=files)
    return "\n".join(error.value.problems)


# --- merging -------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("base", "over", "result"),
    [
        ("{a: 1, b: {c: 1, d: 2}}", "{a: !reset 9, b: {c: !reset }}", "{b: {d: 2}}"),
        ("{ports: ['1:1', '2:2']}", "{ports: !override ['3:3']}", "{ports: ['3:3']}"),
        ("{a: [1, 2]}", "{a: [3, !reset 4]}", "{a: [1, 2, 3]}"),
        ("{command: [a]}", "{command: }", "{command: }"),
        ("{environment: {A: '1', B: '2'}}", "{environment: [A, C=3]}", "{environment: {A: , B: '2', C: '3'}}"),
        ("{environment: [A=1]}", "{environment: {A: }}", "{environment: {A: }}"),
        ("{extra_hosts: [h=1.1.1.1]}", "{extra_hosts: {h: 2.2.2.2}}", "{extra_hosts: [h=1.1.1.1, h=2.2.2.2]}"),
        ("{tmpfs: '/run:size=1m'}", "{tmpfs: '/run:size=2m'}", "{tmpfs: ['/run:size=2m']}"),
        (
            "{env_file: [a, b]}",
            "{env_file: [{path: a, required: false}]}",
            "{env_file: [{path: a, required: false}, b]}",
        ),
        ("{ports: ['80:80/tcp']}", "{ports: ['0.0.0.0:80:80']}", "{ports: ['0.0.0.0:80:80']}"),
        ("{ports: ['80:80']}", "{ports: ['127.0.0.1:80:80']}", "{ports: ['80:80', '127.0.0.1:80:80']}"),
    ],
)
def test_later_document_overrides_adds_and_removes_values(base: str, over: str, result: str) -> None:
    found = read_all(base, over)
    assert found == read_all(f"{base}\n---\n{over}")
    assert found == yaml.safe_load(result)


def test_later_item_with_same_target_wins_within_one_file() -> None:
    assert read_all("{volumes: ['a:/d', '/e', 'b:/d']}") == {"volumes": ["b:/d", "/e"]}


# --- extends -------------------------------------------------------------------------------------------------------
BASE = """
services:
  base: {image: "$IMAGE", env_file: base.env, volumes: ["./data:/data", "named:/n"], environment: {A: 1}, extends: first}
  first: {hostname: first, secrets: [s], security_opt: ["seccomp:calls.json"]}
"""


def test_extends_can_be_chained() -> None:
    text = """
        services:
          night: {extends: {service: day}, command: sleep 60, environment: {B: 2}}
          day: {image: x, environment: {A: 1}, extends: early, ports: !override ["1:1"]}
          early: {hostname: h, ports: ["2:2"]}
    """
    assert read_all(text)["services"] == {  # type: ignore[index]
        "night": {
            "hostname": "h",
            "image": "x",
            "command": "sleep 60",
            "environment": {"A": 1, "B": 2},
            "ports": ["1:1"],
        },
        "day": {"hostname": "h", "image": "x", "environment": {"A": 1}, "ports": ["1:1"]},
        "early": {"hostname": "h", "ports": ["2:2"]},
    }


def test_paths_in_extended_file_are_relative_to_that_file() -> None:
    text = "services: {web: {extends: {file: common/base.yaml, service: base}, volumes: ['./own:/own']}}"
    assert read_all(text, files={"/srv/common/base.yaml": BASE}, environment={"IMAGE": "x"}) == {
        "services": {
            "web": {
                "hostname": "first",
                "image": "x",
                "env_file": "/srv/common/base.env",
                "environment": {"A": 1},
                "secrets": ["s"],
                "security_opt": ["seccomp=/srv/common/calls.json"],
                "volumes": ["/srv/common/data:/data", "named:/n", "./own:/own"],
            }
        }
    }


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("services: {a: {extends: b}, b: {extends: a}}", "0.yaml:1: services.a.extends: the service extends itself"),
        ("services: {a: {extends: nope}}", "there is no service nope in /srv/0.yaml"),
        ("services: {a: {extends: {file: none.yaml, service: b}}}", "/srv/none.yaml cannot be read: No such file"),
        ("services: {a: {extends: {file: /b.yaml, service: nope}}}", "there is no service nope in /b.yaml"),
        ("services: {a: {extends: {file: /b.yaml}}}", "expected a service name"),
        ("services: {a: {extends: {file: /b.yaml, service: loop}}}", "the service extends itself"),
        ("include: [{file: b}]", "include: expected a path"),
        ("include: [/i.yaml]", "/i.yaml includes itself"),
        ("include: [/none.yaml]", "/none.yaml cannot be read"),
        ("include: [{path: /b.yaml, env_file: none.env}]", "/srv/none.env cannot be read: No such file"),
        (f"include: [{', '.join(['/b.yaml'] * (INCLUDED_FILES_MAX + 1))}]", f"more than {INCLUDED_FILES_MAX} files"),
    ],
)
def test_invalid_extends_or_include_is_rejected(text: str, words: str) -> None:
    files = {
        "/b.yaml": "services: {loop: {extends: {file: /c.yaml, service: loop}}}",
        "/c.yaml": "services: {loop: {extends: {file: /b.yaml, service: loop}}}",
        "/i.yaml": "include: [/i.yaml]",
    }
    assert words in get_rejection_message(text, files=files)


# --- include -------------------------------------------------------------------------------------------------------
def test_included_file_has_its_own_variables_and_base_path() -> None:
    files = {
        "/srv/.env": "TAG=1\nOUTER=o",
        "/srv/db/.env": "TAG=2\nINNER=i",
        "/srv/db/compose.yaml": """
            services: {db: {image: "db:$TAG-$INNER-$OUTER", environment: [INNER, NONE], volumes: ["./d:/d"]}}
            volumes: {v: {driver_opts: {type: none, o: bind, device: ./v}}}
            secrets: {s: {file: ./s}}
        """,
        "/srv/db/own.yaml": "services: {db: {user: u}}",
    }
    text = """
        include: [{path: [db/compose.yaml, db/own.yaml]}]
        services: {web: {image: "web:$TAG"}, db: {hostname: h}}
    """
    assert read_all(text, files=files) == {
        "services": {
            "db": {
                "image": "db:1-i-o",
                "environment": ["INNER=i", "NONE"],
                "volumes": ["/srv/db/d:/d"],
                "user": "u",
                "hostname": "h",
            },
            "web": {"image": "web:1"},
        },
        "volumes": {"v": {"driver_opts": {"type": "none", "o": "bind", "device": "/srv/db/v"}}},
        "secrets": {"s": {"file": "/srv/db/s"}},
    }
    text = "include: {path: db/compose.yaml, project_directory: ., env_file: /dev/null}"
    found = read_all(text, files=files, environment={"INNER": "shell"})
    assert found["services"]["db"]["image"] == "db:1-shell-o"  # type: ignore[index]
    assert found["secrets"] == {"s": {"file": "/srv/s"}}  # type: ignore[index]


# --- variables of the stack ----------------------------------------------------------------------------------------
def test_project_name_variable_is_set_and_preserved_in_output() -> None:
    text = "a: ${COMPOSE_PROJECT_NAME}_data"
    assert read_all(text, environment={"COMPOSE_PROJECT_NAME": "other"}) == {"a": "shop_data"}
    tree, _, _ = load_compose_files(
        STACK_NAME_PLACEHOLDER, [ComposeFile("c", f"{text}\nb: $$x", "/")], {}, lambda path: b""
    )
    assert to_yaml(escape_variables(tree)) == "a: ${COMPOSE_PROJECT_NAME}_data\nb: $$x\n"


def test_numbers_and_booleans_are_printed_as_docker_stack_expects() -> None:
    text = """
        a: {deploy: {replicas: "${N:-2}"}, environment: {A: "${N:-true}", value: 022}, user: "${N:-1000}", command: ["${N:-60}"]}
        b: {tty: "${N:-true}", ulimits: {nofile: "${N:-5}"}}
    """
    tree, _, _ = load_compose_files("s", [ComposeFile("c", text, "/")], {}, lambda path: b"")
    assert (
        to_yaml(escape_variables(tree))
        == """\
a:
  deploy:
    replicas: 2
  environment:
    A: 'true'
    value: '022'
  user: '1000'
  command:
  - '60'
b:
  tty: true
  ulimits:
    nofile: 5
"""
    )


def test_unusual_dotenv_does_not_prevent_parsing() -> None:
    """`python -m venv .env` creates a directory, and the comments in an old file may be Latin-1."""

    def directory(path: str) -> bytes:
        raise IsADirectoryError(21, "Is a directory", path)

    def latin(path: str) -> bytes:
        return "# caf\xe9\nA=1\nB=\xe9".encode("latin-1")

    assert load_compose_files("s", [ComposeFile("c", "a: b", "/")], {}, directory)[0] == {"a": "b"}
    assert load_compose_files("s", [ComposeFile("c", "a: $A", "/")], {}, latin)[0] == {"a": "1"}
    with pytest.raises(ComposeError, match=r"^c:1: a variable in this value is not valid UTF-8"):
        load_compose_files("s", [ComposeFile("c", "a: $B", "/")], {}, latin)
