"""Checks whether swarm parses a Compose file as Docker Compose does.

`docker compose config` prints a fully expanded file. Parsing that output must yield the same stack as parsing the
original. If it does, both tools agree on variables, syntax variants, merging and env files.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from posixpath import normpath
from typing import Any

import attrs
from attrs import evolve, frozen

from swarm.commands.compose.source.coercion import coerce_like_compose
from swarm.commands.compose.source.files import ComposeFile
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.compose.stack import Stack, read_stack
from swarm.model.specs import FileReference, Mount
from tests.compose.draw import DIRECTORY, ENVIRONMENT, Case

NAME = "shop"


@frozen
class Difference:
    """An intentional difference from Docker Compose."""

    about: str
    """The description, exactly as it appears in `docs/reference/compose.md`."""
    ours: str = "(?!)"
    """A pattern that matches swarm's error for a file that Docker Compose accepts."""
    theirs: str = "(?!)"
    """A pattern that matches Docker Compose's error for a file that swarm accepts."""


NUMBERS = Difference(
    "Unquoted `1.10`, `022` and `True` are kept as written, with a warning. Docker Compose converts them to `1.1`, "
    "`18` and `true`"
)
LINKS = Difference(
    "`links` sets the start order, but a service does not restart with a linked service. This causes a warning"
)
OPERATORS = Difference(
    "An unquoted `&&`, `;`, `|` or `>` in a `command` is passed to the program as text, with a warning. Docker Compose "
    "truncates the command there"
)
PROFILES = Difference(
    "A file without an enabled service is refused, and the values of disabled services are not checked",
    ours="the file has no services, except",
)
DIFFERENCES = (
    NUMBERS,
    OPERATORS,
    LINKS,
    Difference(
        "An unknown YAML tag, such as `!vault`, is refused instead of ignored", ours="the tag .* is not supported"
    ),
    Difference(
        "A value of the wrong type, such as `stop_signal: 9`, is accepted if its meaning is unambiguous",
        theirs="must be a",
    ),
    Difference("`pids_limit` can be combined with other `deploy.resources.limits`", theirs="can't set distinct values"),
    Difference("If two tmpfs mounts have the same target, the later one wins", theirs="already mounted as"),
    PROFILES,
    Difference(
        "A line without a variable name in an env file is refused",
        ours="env:.* (expected|must have the form) NAME=VALUE",
    ),
    Difference(
        "An unknown volume option, or `replicas` with a global mode, is refused instead of ignored",
        ours="option .* is not supported here|cannot be used with mode global",
    ),
    Difference(
        "A `net.*` sysctl on the host network is refused when the file is read, instead of when the container starts",
        ours="sysctl 'net[.].* cannot be set for a container on the host network",
    ),
)
"""All intentional differences. Any other difference is a bug."""


def parse_with_swarm(case: Case, **variables: str) -> Stack | ComposeError:
    """Parse the case with swarm and return the stack or the error."""
    sources = [ComposeFile(name, case.files[name], DIRECTORY) for name in case.named]

    def read(path: str) -> bytes:
        name = path.removeprefix(f"{DIRECTORY}/")
        if name not in case.files:
            raise FileNotFoundError(2, "No such file or directory", path)
        return case.files[name].encode()

    try:
        return read_stack(NAME, sources, {**ENVIRONMENT, **variables}, read)
    except ComposeError as error:
        return error


def compare_with_reference(case: Case, answer: Mapping[str, Any]) -> tuple[str, Difference | None]:
    """Compare swarm's result with Docker Compose's `answer`, which has either a `model` or an `error`.

    Return a description of how they differ (empty if they agree) and the matching intentional difference, if any.
    """
    found = parse_with_swarm(case)
    if "error" in answer:
        if isinstance(found, ComposeError):
            return "", None
        text = f"only Docker Compose refuses it: {answer['error']}"
        if isinstance(parse_with_swarm(case, COMPOSE_PROFILES="*"), ComposeError):
            return text, PROFILES
        return text, next((it for it in DIFFERENCES if re.search(it.theirs, answer["error"])), None)
    if isinstance(found, ComposeError):
        meant = [next((it for it in DIFFERENCES if re.search(it.ours, problem)), None) for problem in found.problems]
        return f"only swarm refuses it: {found.problems[0]}", meant[0] if None not in meant else None
    again = parse_with_swarm(
        Case({**case.files, "answer": json.dumps(answer["model"], ensure_ascii=False), ".env": ""}, ("answer",))
    )
    if isinstance(again, ComposeError):
        return f"the answer cannot be read: {again.problems[0]}", None
    return compare_stacks(found, again)


def compare_stacks(ours: Stack, theirs: Stack) -> tuple[str, Difference | None]:
    """Describe how the stack of a file differs from the stack of Docker Compose's output for that file.

    Return an empty description if they agree. An intentional difference is returned only if swarm has warned about it.
    """
    warnings = "\n".join(ours.warnings)
    one, other = dict(_leaves(ours)), dict(_leaves(theirs))
    lines = {
        at: (one.get(at), other.get(at)) for at in sorted(one.keys() | other.keys()) if one.get(at) != other.get(at)
    }
    text = "\n".join(f"{at}: swarm {pair[0]!r}, Docker Compose {pair[1]!r}" for at, pair in lines.items())
    causes = [_find_warned_difference(at, *pair, warnings) for at, pair in lines.items()]
    return text, causes[0] if causes and None not in causes else None


def _find_warned_difference(path: str, mine: object, theirs: object, warnings: str) -> Difference | None:
    if path.endswith(".is_followed") and theirs is True and "sets the start order only" in warnings:
        return LINKS
    # Docker Compose's command is a prefix of swarm's: only the length and the extra arguments differ.
    is_cut = re.search(r"\.(args|command)(\[\d+\])?\Z", path) and (theirs is None or isinstance(theirs, int))
    if is_cut and "the command is not run by a shell" in warnings:
        return OPERATORS
    return NUMBERS if _is_number(mine, theirs) and "Docker Compose would convert it" in warnings else None


def _is_number(mine: object, theirs: object) -> bool:
    return isinstance(mine, str) and mine != theirs and coerce_like_compose(mine) in (theirs, "a date with its time")


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, object]]:
    """Yield every leaf value of a stack along with its path. Lists whose order is irrelevant are sorted."""
    if isinstance(value, Stack):
        used = {use.name for service in value.services for use in service.task.files}
        value = evolve(value, warnings=(), left_out=(), needs=(), files=[it for it in value.files if it.name in used])
        value = evolve(
            value, paths=(), declared_volumes=()
        )  # Docker Compose prints absolute paths, and only used volumes
    if isinstance(value, FileReference):
        value = evolve(value, target=value.container_path)
    if isinstance(value, Mount):
        value = evolve(value, target="/" + normpath(value.target).lstrip("/"))  # as the engine cleans it
    if attrs.has(type(value)):
        for field in attrs.fields(type(value)):
            yield from _leaves(getattr(value, field.name), f"{path}.{field.name}")
    elif path.endswith(".env"):
        for entry in value:
            name, equals, text = entry.partition("=")
            yield f"{path}[{name}]", text if equals else None
    elif isinstance(value, dict):
        yield path, len(value)
        for key, item in value.items():
            yield from _leaves(item, f"{path}[{key}]")
    elif isinstance(value, list | tuple):
        yield path, len(value)
        is_ordered = path.endswith((".command", ".args", ".test"))
        for at, item in enumerate(value if is_ordered else sorted(value, key=repr)):
            yield from _leaves(item, f"{path}[{getattr(item, 'name', at)}]")
    else:
        yield path, value
