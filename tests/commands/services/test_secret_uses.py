"""Tests for the `--secret` and `--config` flags of a service."""

from __future__ import annotations

import pytest

from swarm.commands.services.secret_uses import format_file_references, parse_file_reference
from swarm.commands.services.spec import build_new_spec, build_updated_spec
from swarm.model.specs import FileReference
from swarm.model.states import FileKind

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG


@pytest.mark.parametrize(
    ("text", "use"),
    [
        ("key", FileReference(SECRET, "key")),
        ("key:tls/key.pem", FileReference(SECRET, "key", target="tls/key.pem")),
        ("source=key", FileReference(SECRET, "key")),
        ("src=key,dst=/etc/key,uid=10,gid=0,mode=0440", FileReference(SECRET, "key", 0, "/etc/key", 10, 0, 0o440)),  # type: ignore[arg-type]
    ],
)
def test_every_secret_flag_form_is_parsed(text: str, use: FileReference) -> None:
    assert parse_file_reference(SECRET, text) == use


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "write NAME"),
        (":target", "write NAME"),
        ("key:", "write NAME"),
        ("target=x", "write NAME"),
        ("source=key,mode=0999", "mode is not an octal number"),
        ("source=key,uid=root", "uid is not a number"),
        ("source=key,colour=red", "unknown field 'colour'"),
        ("source=key,source=lock", "source is given twice"),
    ],
)
def test_invalid_reference_error_names_the_flag(text: str, words: str) -> None:
    with pytest.raises(ValueError, match="--config") as error:
        parse_file_reference(CONFIG, text)
    assert words in str(error.value)


def test_references_are_added_replaced_by_target_and_removed_by_name() -> None:
    spec = build_new_spec({"name": "web", "secret": ["a", "b:pw"], "config": ["a"]}, ["true"])
    assert spec.task.files == (
        FileReference(SECRET, "a"),
        FileReference(SECRET, "b", target="pw"),
        FileReference(CONFIG, "a"),
    )
    assert build_updated_spec(spec, {"replicas": 2}, ()).task == spec.task
    changed = build_updated_spec(spec, {"secret_add": ["c:pw"], "config_rm": ["A"]}, ())
    assert changed.task.files == (FileReference(SECRET, "a"), FileReference(SECRET, "c", target="pw"))
    with pytest.raises(ValueError, match="--config-rm b: the service does not use this config"):
        build_updated_spec(spec, {"config_rm": ["b"]}, ())
    with pytest.raises(ValueError, match="pw is given twice"):
        build_updated_spec(spec, {"secret_add": ["c:pw", "d:pw"]}, ())


def test_default_and_explicit_target_paths_are_equivalent() -> None:
    spec = build_new_spec({"name": "web", "image": "app", "secret": ["a"], "config": ["b"]}, ())
    changed = build_updated_spec(
        spec, {"secret_add": ["c:/run/secrets/a"], "config_add": ["source=b,target=/b,mode=0400"]}, ()
    )
    assert changed.task.files == (
        FileReference(SECRET, "c", target="/run/secrets/a"),
        FileReference(CONFIG, "b", 0, "/b", mode=0o400),
    )  # type: ignore[arg-type]


def test_secret_and_config_paths_in_the_task_are_shown() -> None:
    flags = {"name": "web", "secret": ["a", "source=b,target=/etc/b,uid=7,mode=400"], "config": ["motd"]}
    task = build_new_spec({**flags, "image": "app"}, ()).task
    assert (
        format_file_references(task, SECRET)
        == "a (version 0) at /run/secrets/a; b (version 0) at /etc/b, uid 7, mode 0400"
    )
    assert format_file_references(task, CONFIG) == "motd (version 0) at /motd"
    process = build_new_spec({"name": "web", "secret": ["a:pw"]}, ["true"]).task
    assert format_file_references(process, SECRET) == "a (version 0) at $CREDENTIALS_DIRECTORY/pw"
    generic = build_new_spec({"name": "web", "kind": "wasm", "secret": ["a"]}, ()).task
    assert format_file_references(generic, SECRET) == "a (version 0) at a"
