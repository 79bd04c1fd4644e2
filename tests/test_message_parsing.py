"""Checks that no code decides by the wording of swarm's own messages, so that any message can be reworded.

The check finds comparisons and searches whose operand is prose, written in place or as a constant, and searches for a
single word in an error or a note. It does not follow a text through a variable or a function.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

import swarm
from swarm.model.errors import SwarmError
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.store.store import Store
from swarm.plan.requests.lookup import find_service
from tests.conftest import Golden

FOREIGN_TEXTS: dict[str, str] = {
    "actors/backups/verification_job.py": "the operating system, as restic quotes it",
    "ca/key_files.py": "PEM files",
    "commands/cluster/ingress.py": "PEM files",
    "commands/compose/source/dialect.py": "the YAML parser",
    "commands/images/images.py": "Docker",
    "commands/local/demo.py": "the demo's web page",
    "commands/servers/packages.py": "apt and dpkg",
    "executors/docker/cluster_networks/static_addresses.py": "Docker",
    "executors/docker/connection/engine.py": "the operating system",
    "executors/docker/container_exec.py": "Docker",
    "executors/docker/creation.py": "Docker",
    "executors/docker/host_checks.py": "Docker",
    "executors/docker/image_pulls.py": "Docker and registries",
    "executors/docker/inspection.py": "Docker",
    "model/backups/connections.py": "PEM files",
    "model/image.py": "the operating system, as Docker quotes it",
    "model/rules/limits.py": "a list of field labels",
    "model/ssh_keys.py": "key files",
    "plan/certificates/problems.py": "an ACME server",
    "plan/doctor/connectivity.py": "the operating system",
    "plan/doctor/service_findings.py": "the operating system and Docker",
    "plan/ingress/proxy_output.py": "HAProxy",
    "plan/networks/engine_rules.py": "nft",
    "plan/published_ports/marks.py": "nft",
    "plan/services/prefetch.py": "Docker",
    "ports/backups/restic_errors.py": "restic",
    "ports/backups/system_restic.py": "restic",
    "ports/ingress/runtime_api.py": "HAProxy",
    "ports/published_ports/other_firewalls.py": "iptables",
    "ports/service_manager.py": "systemd",
    "ports/ssh_questions.py": "OpenSSH",
    "ports/ssh_tunnel.py": "OpenSSH",
    "ports/threads.py": "Python",
    "testing/checks/updates.py": "Docker",
    "testing/files_suite.py": "the executor under test",
    "testing/volume_transfer.py": "an error that the test double injects",
    "transfer/volumes/pauses.py": "Docker",
    "wire/websocket/tls.py": "OpenSSL",
}
"""The modules that read text other than swarm's messages, with the source of that text."""
CONVERSIONS = {"model/error_causes.py", "model/released_facts.py", "model/released_phrases.py"}
"""The only modules that may match a `ReleasedPhrase`."""
RELEASED = "a released phrase"
PROSE = re.compile(r"[a-z]{2}:? [a-z]{2}", re.IGNORECASE)
WORD = re.compile(r"[a-z]{3}", re.IGNORECASE)
MESSAGE = re.compile(r"(\.text|error|\.message|note|reason|problem|why|warning)\)?(\.lower\(\))?$")
SEARCHES = re.compile(
    r"(starts|ends)with|remove(pre|suf)fix|r?(partition|split|find|index)|search|(full)?match|findall"
)


def list_strings(node: ast.AST, constants: dict[str, ast.expr]) -> Iterator[str]:
    match node:
        case ast.Constant(value=str(text)):
            yield text
        case ast.Name(id=name) if name in constants:
            yield from list_strings(constants[name], {key: it for key, it in constants.items() if key != name})
        case ast.Attribute(value=ast.Name(id="ReleasedPhrase")):
            yield RELEASED
        case (
            ast.Attribute(value=value, attr="value" | "format")
            | ast.FormattedValue(value=value)
            | ast.Call(func=ast.Attribute(attr="format") as value)
        ):
            yield from list_strings(value, constants)
        case (
            ast.JoinedStr(values=parts)
            | ast.Tuple(elts=parts)
            | ast.Set(elts=parts)
            | ast.List(elts=parts)
            | ast.Call(func=ast.Attribute(attr="compile") | ast.Name(id="frozenset" | "Limitation"), args=parts)
        ):
            yield from (text for part in parts for text in list_strings(part, constants))


def parses_message(node: ast.AST, constants: dict[str, ast.expr], reads_foreign_text: bool) -> bool:
    match node:
        case ast.Compare(left=left, comparators=[right]):
            operands = [left, right]
        case ast.Call(func=ast.Attribute(value=receiver, attr=method), args=[_, *_] as args) if SEARCHES.fullmatch(
            method
        ):
            operands = [receiver, *args]
        case ast.MatchValue(value=value):
            operands = [value]
        case _:
            return False
    texts = [text for it in operands for text in list_strings(it, constants) if WORD.search(text)]
    if reads_foreign_text:
        return RELEASED in texts
    return any(map(PROSE.search, texts)) or bool(texts and any(MESSAGE.search(ast.unparse(it)) for it in operands))


def find_parsers(sources: dict[str, str]) -> dict[str, list[str]]:
    @cache
    def load_constants(path: str) -> dict[str, ast.expr]:
        return dict(list_constants(ast.parse(sources.get(path, ""))))

    found = {}
    for path, source in sources.items():
        tree = ast.parse(source)
        constants = dict(list_constants(tree))
        for node in (it for it in tree.body if isinstance(it, ast.ImportFrom)):
            module = (node.module or "").removeprefix("swarm.").replace(".", "/") + ".py"
            names = [it.name for it in node.names if it.name.isupper() and it.name in load_constants(module)]
            constants |= {name: load_constants(module)[name] for name in names}
        if lines := [
            ast.unparse(node) for node in ast.walk(tree) if parses_message(node, constants, path in FOREIGN_TEXTS)
        ]:
            found[path] = lines
    return found


def list_constants(tree: ast.Module) -> Iterator[tuple[str, ast.expr]]:
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                yield name, value


def test_only_the_text_of_other_programs_is_parsed() -> None:
    root = Path(swarm.__file__).parent
    found = find_parsers({str(path.relative_to(root)): path.read_text() for path in root.rglob("*.py")})
    unexpected = [f"{path}: {lines}" for path, lines in sorted(found.items()) if path not in CONVERSIONS]
    assert not unexpected, "\n".join(["branch on an enum, a field or an exception class instead:", *unexpected])


@pytest.mark.parametrize(
    "code",
    [
        '"volume" in task.status.error',
        'text.startswith(f"{name} is not ready")',
        "ReleasedPhrase.NO_QUORUM in state",
        'text.partition(f"; {ReleasedPhrase.OUTCOME_UNKNOWN}")',
        "A = ReleasedPhrase.NOT_ROOT.value\nALL = frozenset({A})\nit in ALL",
        're.search("timed out", line)',
        "from swarm.texts import GONE\nstate == GONE",
    ],
)
def test_check_finds_each_form_of_parsing(code: str) -> None:
    assert list(find_parsers({"a.py": code, "texts.py": 'GONE = "was removed"'})) == ["a.py"]


def test_released_phrases_never_change(golden: Golden) -> None:
    golden("released_phrases.txt", "".join(f"{it.name}: {it.value!r}\n" for it in ReleasedPhrase))
    with pytest.raises(SwarmError) as caught:
        find_service(Store(), "nobody")
    assert caught.value.text.startswith(ReleasedPhrase.NO_SUCH_SERVICE)
