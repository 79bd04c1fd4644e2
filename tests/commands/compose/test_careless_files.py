"""Tests env files as other systems save them, secrets that only builds use, and keys that ask for what happens anyway."""

from __future__ import annotations

import pytest

from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import ComposeFile, Stack, read_stack


def read(text: str, files: dict[str, bytes] | None = None, **environment: str) -> Stack:
    def read_file(path: str) -> bytes:
        if path not in (files or {}):
            raise FileNotFoundError(2, "No such file", path)
        return files[path]

    return read_stack("s", [ComposeFile("c", text, "/p")], environment, read_file)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("newlines", [["\n"] * 3, ["\r\n"] * 3, ["\r"] * 3, ["\r", "\r", "\n"]], ids=repr)
@pytest.mark.parametrize("use", ["environment: {A: $A, B: $B}", "env_file: e", "env_file: [{path: e, format: raw}]"])
def test_encoding_and_line_endings_change_no_variable(encoding: str, newlines: list[str], use: str) -> None:
    data = "# note{}A=é{}B=2{}".format(*newlines).encode(encoding)
    stack = read(f"services: {{web: {{image: x, {use}}}}}", {"/p/.env": data, "/p/e": data})
    assert stack.services[0].task.runtime.env == ("A=é", "B=2")


def test_carriage_return_inside_a_value_is_kept() -> None:
    stack = read("services: {web: {image: x, env_file: e}}", {"/p/e": b"A='x\ry'\n"})
    assert stack.services[0].task.runtime.env == ("A=x\ry",)


BUILD = """
services:
  web: {build: {context: ., secrets: [%s]}}
  other: {image: x, %s}
secrets: {npm: {environment: NPM}, spare: {environment: SPARE}}
"""


@pytest.mark.parametrize("entry", ["npm", "{source: npm, target: t}"])
@pytest.mark.parametrize("environment", [{"NPM": "token"}, {"NPM": ""}, {}])
def test_build_secret_is_neither_sent_nor_required(entry: str, environment: dict[str, str]) -> None:
    stack = read(BUILD % (entry, ""), SPARE="s", **environment)
    assert ([file.name for file in stack.to_declaration().files], stack.build_secrets) == (["s_spare"], ("s_npm",))


@pytest.mark.parametrize(
    "use",
    [
        "secrets: [npm]",
        "secrets: [{source: npm}]",
        "secrets: [npm], profiles: [off]",
        "x-routes: ['a.test:80,auth=npm']",
    ],
)
def test_build_secret_that_a_service_needs_is_sent_and_required(use: str) -> None:
    stack = read(BUILD % ("npm", use), SPARE="s", NPM="a:b")
    assert ({file.name: file.data for file in stack.files}["s_npm"], stack.build_secrets) == (b"a:b", ())
    with pytest.raises(ComposeError, match="NPM is not set"):
        read(BUILD % ("npm", use), SPARE="s")


@pytest.mark.parametrize(
    ("setting", "warns"),
    [("pull_policy: always", False), ("pull_policy: never", True), ("attach: false", False), ("attach: true", True)],
)
def test_ignored_key_warns_only_if_it_asks_for_something_else(setting: str, warns: bool) -> None:
    assert bool(read(f"services: {{web: {{image: x, {setting}}}}}").warnings) == warns
