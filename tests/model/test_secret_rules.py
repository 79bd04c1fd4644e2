"""What is wrong with a secret, a config or a task's use of one: each rule by its refusal, and by what it must not refuse."""

from __future__ import annotations

import pytest

from swarm.model.rules.secret_rules import FILE_BYTES_MAX, FILES_OF_TASK_MAX, file_problems, use_problems
from swarm.model.rules.validate import problems
from swarm.model.specs import (
    ContainerSpec,
    FileUse,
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


def secret(name: str = "key", target: str = "", **options: int) -> FileUse:
    return FileUse(SECRET, name, 1, target, **options)


def config(name: str = "conf", target: str = "", **options: int) -> FileUse:
    return FileUse(CONFIG, name, 1, target, **options)


def wrong(runtime: RuntimeSpec, *files: FileUse) -> list[str]:
    return list(use_problems(TaskSpec(runtime, files=files)))


def mounting(*targets: str) -> ContainerSpec:
    return ContainerSpec("nginx", mounts=tuple(Mount(target, type=MountType.TMPFS) for target in targets))


# --- the file ----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize("kind", FileKind)
def test_a_file_has_a_byte_at_least_and_what_the_reference_allows_at_most(kind: FileKind) -> None:
    most = FILE_BYTES_MAX[kind]
    assert most == {SECRET: 511_999, CONFIG: 1_023_999}[kind]
    assert file_problems(kind, "a", b"x") == file_problems(kind, "a", bytes(most)) == []
    assert file_problems(kind, "a", b"") == [f"{kind} a is empty; it must have a byte or more"]
    assert file_problems(kind, "a", bytes(most + 1)) == [f"{kind} a has {most + 1} bytes; {most} are allowed"]


@pytest.mark.parametrize("name", ["a", "DB-password", "tls.crt", "a_b.c-d", "9", "n" * 64])
def test_names_that_are_allowed(name: str) -> None:
    assert file_problems(SECRET, name, b"x") == wrong(PROCESS, secret(name)) == []


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("", "a secret needs a name"),
        ("n" * 65, "has 65 characters; 64 are allowed"),
        (".hidden", "beginning and ending with a letter or digit"),
        ("a-", "is not allowed"),
        ("a/b", "use letters, digits, '-', '_' and '.'"),
        ("a b", "is not allowed"),
        ("schlüssel", "is not allowed"),
        ("a\n", "is not allowed"),
    ],
)
def test_names_that_are_refused_in_a_file_and_in_its_use(name: str, words: str) -> None:
    [text] = file_problems(SECRET, name, b"x")
    assert words in text
    assert text in wrong(PROCESS, secret(name))


def test_all_that_is_wrong_is_told_at_once_and_never_the_content() -> None:
    found = file_problems(SECRET, "a b", b"hunter2" * 100_000)
    assert len(found) == 2 and "hunter2" not in " ".join(found)


# --- its place in a task -----------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("use", "path"),
    [
        (secret(), "/run/secrets/key"),
        (secret(target="db/password"), "/run/secrets/db/password"),
        (secret(target="/etc/key"), "/etc/key"),
        (config(), "/conf"),
        (config(target="etc/app.toml"), "/etc/app.toml"),
        (config(target="/etc/app.toml", uid=1000, gid=(1 << 32) - 2, mode=0o640), "/etc/app.toml"),
    ],
)
def test_where_a_container_sees_a_file(use: FileUse, path: str) -> None:
    assert use.container_path == path == "/" + use.place(CONTAINER)
    assert wrong(CONTAINER, use) == []


@pytest.mark.parametrize("runtime", [PROCESS, GenericSpec("wasm")])
def test_outside_of_containers_secrets_and_configs_have_a_directory_each(runtime: RuntimeSpec) -> None:
    uses = (secret("a"), config("a"), secret("b", target="c.pem", mode=0o440))
    assert [use.place(runtime) for use in uses] == ["secrets/a", "configs/a", "secrets/c.pem"]
    assert wrong(runtime, *uses) == []


@pytest.mark.parametrize("target", ["..", ".", "../key", "a//b", "a/./b", "/a/../b", "//a", "/", "a/", "a\0b"])
def test_a_target_that_is_no_path_of_a_file(target: str) -> None:
    [text] = wrong(CONTAINER, secret(target=target))
    assert text.startswith(f"secret key: target {target!r} is not the path of a file")


@pytest.mark.parametrize("target", ["a/b", "/a", "..", ".", "a\0b"])
def test_outside_of_containers_a_target_is_a_plain_name(target: str) -> None:
    [text] = wrong(PROCESS, config(target=target))
    assert "outside of containers it must be a plain name" in text


@pytest.mark.parametrize(
    ("runtime", "files", "words"),
    [
        (PROCESS, (secret("a"), secret("b", target="a")), "secret b: /secrets/a is taken"),
        (PROCESS, (secret("a"), secret("a")), "secret a: /secrets/a is taken"),
        (CONTAINER, (secret("a"), config("b", target="/run/secrets/a")), "config b: /run/secrets/a is taken"),
        (
            mounting("/etc/app/"),
            (config(target="/etc/app"),),
            "config conf: /etc/app is taken by another file or mount",
        ),
        (mounting("/etc/app/data"), (config(target="/etc/app"),), "config conf: /etc/app is a directory"),
        (CONTAINER, (config("b", target="/etc/a"), config("a", target="/etc/a/b")), "config b: /etc/a is a directory"),
        (CONTAINER, (config("a", target="/etc/a/b"), config("b", target="/etc/a")), "config b: /etc/a is a directory"),
    ],
)
def test_two_things_cannot_be_at_one_place(runtime: RuntimeSpec, files: tuple[FileUse, ...], words: str) -> None:
    [text] = wrong(runtime, *files)
    assert text.startswith(words) and text.endswith("give it another target")


def test_files_may_lie_in_a_mount_and_side_by_side() -> None:
    uses = (secret("a"), secret("a", target="b"), config(target="/etc/a"), config(target="/etc/ab"))
    assert wrong(mounting("/etc", "/run/secrets"), *uses) == []


@pytest.mark.parametrize(
    ("runtime", "use", "words"),
    [
        (CONTAINER, secret(mode=0o2777), "secret key: mode 2777 is not between 0 and 1777"),
        (PROCESS, secret(mode=-1), "secret key: mode -1 is not"),
        (CONTAINER, secret(uid=-1), "secret key: uid -1 is not between 0 and 4294967294"),
        (CONTAINER, secret(gid=(1 << 32) - 1), "secret key: gid 4294967295 is not"),
        (PROCESS, secret(uid=0), "secret key: uid is for containers; a process owns its files"),
        (PROCESS, secret(gid=0), "secret key: gid is for containers"),
    ],
)
def test_owners_and_modes_that_are_refused(runtime: RuntimeSpec, use: FileUse, words: str) -> None:
    [text] = wrong(runtime, use)
    assert text.startswith(words)


def test_a_task_gets_a_bounded_number_of_files() -> None:
    uses = [secret(f"s{number}") for number in range(FILES_OF_TASK_MAX + 1)]
    assert wrong(CONTAINER, *uses[1:]) == []
    assert wrong(CONTAINER, *uses) == ["a task gets 257 secrets and configs; 256 are allowed"]


def test_the_rules_are_among_those_of_a_service() -> None:
    assert problems(ServiceSpec("web", TaskSpec(PROCESS, files=(secret(mode=0o2777),)))) == [
        "secret key: mode 2777 is not between 0 and 1777"
    ]
