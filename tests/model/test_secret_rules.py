"""Tests for validating secrets, configs, and a task's references to them. Each rule is tested with inputs that it must
reject and inputs that it must accept.
"""

from __future__ import annotations

import pytest

from swarm.model.rules.secret_rules import (
    FILE_BYTES_MAX,
    FILES_PER_TASK_MAX,
    find_file_problems,
    find_file_reference_problems,
)
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    ContainerSpec,
    FileReference,
    GenericSpec,
    Mount,
    ProcessSpec,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, MountType

SECRET, CONFIG = FileKind.SECRET, FileKind.CONFIG
PROCESS = ProcessSpec(("server",))
CONTAINER = ContainerSpec("nginx")


def make_secret_use(name: str = "key", target: str = "", **options: int) -> FileReference:
    return FileReference(SECRET, name, 1, target, **options)


def make_config_use(name: str = "conf", target: str = "", **options: int) -> FileReference:
    return FileReference(CONFIG, name, 1, target, **options)


def list_problems(runtime: RuntimeSpec, *files: FileReference) -> list[str]:
    return list(find_file_reference_problems(TaskSpec(runtime, files=files)))


def make_container_with_mounts(*targets: str) -> ContainerSpec:
    return ContainerSpec("nginx", mounts=tuple(Mount(target, type=MountType.TMPFS) for target in targets))


# --- the file ----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", FileKind)
def test_file_size_must_be_between_one_byte_and_the_swarmkit_limit(kind: FileKind) -> None:
    most = FILE_BYTES_MAX[kind]
    assert most == {SECRET: 511_999, CONFIG: 1_023_999}[kind]
    assert find_file_problems(kind, "a", b"x") == find_file_problems(kind, "a", bytes(most)) == []
    assert find_file_problems(kind, "a", b"") == [f"{kind} a is empty; its content must be at least 1 byte"]
    assert find_file_problems(kind, "a", bytes(most + 1)) == [
        f"{kind} a has {most + 1} bytes; at most {most} are allowed"
    ]


@pytest.mark.parametrize("name", ["a", "DB-password", "tls.crt", "a_b.c-d", "9", "n" * 64])
def test_valid_name_is_accepted(name: str) -> None:
    assert find_file_problems(SECRET, name, b"x") == list_problems(PROCESS, make_secret_use(name)) == []


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("", "a secret needs a name"),
        ("n" * 65, "has 65 characters; at most 64 are allowed"),
        (".hidden", "beginning and ending with a letter or digit"),
        ("a-", "is not allowed"),
        ("a/b", "use letters, digits, '-', '_' and '.'"),
        ("a b", "is not allowed"),
        ("schlüssel", "is not allowed"),
        ("a\n", "is not allowed"),
    ],
)
def test_invalid_name_is_rejected_in_a_file_and_in_a_reference(name: str, words: str) -> None:
    [text] = find_file_problems(SECRET, name, b"x")
    assert words in text
    assert text in list_problems(PROCESS, make_secret_use(name))


def test_all_problems_are_reported_together_without_the_content() -> None:
    found = find_file_problems(SECRET, "a b", b"hunter2" * 100_000)
    assert len(found) == 2 and "hunter2" not in " ".join(found)


# --- the file's target in a task ---
@pytest.mark.parametrize(
    ("use", "path"),
    [
        (make_secret_use(), "/run/secrets/key"),
        (make_secret_use(target="db/password"), "/run/secrets/db/password"),
        (make_secret_use(target="/etc/key"), "/etc/key"),
        (make_config_use(), "/conf"),
        (make_config_use(target="etc/app.toml"), "/etc/app.toml"),
        (make_config_use(target="/etc/app.toml", uid=1000, gid=(1 << 32) - 2, mode=0o640), "/etc/app.toml"),
    ],
)
def test_target_determines_the_path_in_the_container(use: FileReference, path: str) -> None:
    assert use.container_path == path == "/" + use.get_relative_path(CONTAINER)
    assert list_problems(CONTAINER, use) == []


@pytest.mark.parametrize("runtime", [PROCESS, GenericSpec("wasm")])
def test_outside_of_containers_secrets_and_configs_have_a_directory_each(runtime: RuntimeSpec) -> None:
    uses = (make_secret_use("a"), make_config_use("a"), make_secret_use("b", target="c.pem", mode=0o440))
    assert [use.get_relative_path(runtime) for use in uses] == ["secrets/a", "configs/a", "secrets/c.pem"]
    assert list_problems(runtime, *uses) == []


@pytest.mark.parametrize("target", ["..", ".", "../key", "a//b", "a/./b", "/a/../b", "//a", "/", "a/", "a\0b"])
def test_target_that_is_not_a_file_path_is_rejected(target: str) -> None:
    [text] = list_problems(CONTAINER, make_secret_use(target=target))
    assert text.startswith(f"secret key: target {target!r} is not a normalized file path")


@pytest.mark.parametrize("target", ["a/b", "/a", "..", ".", "a\0b"])
def test_outside_of_containers_a_target_is_a_plain_name(target: str) -> None:
    [text] = list_problems(PROCESS, make_config_use(target=target))
    assert "must be a plain file name; only container tasks support paths" in text


@pytest.mark.parametrize(
    ("runtime", "files", "words"),
    [
        (
            PROCESS,
            (make_secret_use("a"), make_secret_use("b", target="a")),
            "secret b: target /secrets/a is already used",
        ),
        (PROCESS, (make_secret_use("a"), make_secret_use("a")), "secret a: target /secrets/a is already used"),
        (
            CONTAINER,
            (make_secret_use("a"), make_config_use("b", target="/run/secrets/a")),
            "config b: target /run/secrets/a is already used",
        ),
        (
            make_container_with_mounts("/etc/app/"),
            (make_config_use(target="/etc/app"),),
            "config conf: target /etc/app is already used by another file or mount",
        ),
        (
            make_container_with_mounts("/etc/app/data"),
            (make_config_use(target="/etc/app"),),
            "config conf: target /etc/app is a parent directory",
        ),
        (
            CONTAINER,
            (make_config_use("b", target="/etc/a"), make_config_use("a", target="/etc/a/b")),
            "config b: target /etc/a is a parent directory",
        ),
        (
            CONTAINER,
            (make_config_use("a", target="/etc/a/b"), make_config_use("b", target="/etc/a")),
            "config b: target /etc/a is a parent directory",
        ),
    ],
)
def test_conflicting_targets_are_rejected(runtime: RuntimeSpec, files: tuple[FileReference, ...], words: str) -> None:
    [text] = list_problems(runtime, *files)
    assert text.startswith(words) and text.endswith("choose another target")


def test_targets_inside_a_mount_or_next_to_each_other_are_accepted() -> None:
    uses = (
        make_secret_use("a"),
        make_secret_use("a", target="b"),
        make_config_use(target="/etc/a"),
        make_config_use(target="/etc/ab"),
    )
    assert list_problems(make_container_with_mounts("/etc", "/run/secrets"), *uses) == []


@pytest.mark.parametrize(
    ("runtime", "use", "words"),
    [
        (CONTAINER, make_secret_use(mode=0o2777), "secret key: mode 2777 must be between 0 and 1777"),
        (PROCESS, make_secret_use(mode=-1), "secret key: mode -1 must be"),
        (CONTAINER, make_secret_use(uid=-1), "secret key: uid -1 must be between 0 and 4294967294"),
        (CONTAINER, make_secret_use(gid=(1 << 32) - 1), "secret key: gid 4294967295 must be between"),
        (
            PROCESS,
            make_secret_use(uid=0),
            "secret key: uid can be set only for containers; a process always owns its files",
        ),
        (PROCESS, make_secret_use(gid=0), "secret key: gid can be set only for containers"),
    ],
)
def test_invalid_owner_or_mode_is_rejected(runtime: RuntimeSpec, use: FileReference, words: str) -> None:
    [text] = list_problems(runtime, use)
    assert text.startswith(words)


def test_a_task_gets_a_bounded_number_of_files() -> None:
    uses = [make_secret_use(f"s{number}") for number in range(FILES_PER_TASK_MAX + 1)]
    assert list_problems(CONTAINER, *uses[1:]) == []
    assert list_problems(CONTAINER, *uses) == ["a task has 257 secrets and configs; at most 256 are allowed"]


def test_service_validation_includes_the_file_rules() -> None:
    assert find_spec_problems(ServiceSpec("web", TaskSpec(PROCESS, files=(make_secret_use(mode=0o2777),)))) == [
        "secret key: mode 2777 must be between 0 and 1777"
    ]
