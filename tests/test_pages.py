"""Everything that the documentation refers to exists: links and their anchors, source files, and tests."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PAGES = sorted([*ROOT.glob("*.md"), ROOT / "benchmarks/README.md", *(ROOT / "docs").rglob("*.md")])
FOLDERS = ("swarm", "tests", "benchmarks")


def _name(page: Path) -> str:
    return str(page.relative_to(ROOT))


@cache
def _list_anchors(page: Path) -> frozenset[str]:
    """Return the anchors that GitHub generates for the page's headings."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    titles = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    return frozenset(re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles)


@cache
def _list_source_files() -> tuple[str, ...]:
    return tuple(f"/{path.relative_to(ROOT)}" for folder in FOLDERS for path in (ROOT / folder).rglob("*.py"))


@cache
def _list_test_names() -> frozenset[str]:
    nodes = (node for path in (ROOT / "tests").rglob("test_*.py") for node in ast.walk(ast.parse(path.read_text())))
    return frozenset(node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))


def _check_link(page: Path, target: str) -> str | None:
    """Return what is wrong with a relative link on a page."""
    path, _, anchor = target.partition("#")
    found = (page.parent / path).resolve() if path else page
    if not found.exists():
        return f"no such page: {target}"
    return f"no such heading: {target}" if anchor and anchor not in _list_anchors(found) else None


def _find_broken_references(page: Path) -> Iterator[str]:
    text = page.read_text()
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        if not re.match(r"\w+:", target) and (problem := _check_link(page, target)):
            yield problem
    for name in set(re.findall(r"(?<![\w./-])((?:\w+/)+\w+\.py)\b", text)):
        if not any(path.endswith(f"/{name}") for path in _list_source_files()):
            yield f"no such file: {name}"
    for name in set(re.findall(r"`(test_\w+)`", text)) - _list_test_names():
        yield f"no such test: {name}"


@pytest.mark.parametrize("page", PAGES, ids=_name)
def test_page_has_no_broken_references(page: Path) -> None:
    assert not list(_find_broken_references(page))


def test_every_page_referenced_in_code_exists() -> None:
    named = {
        (_name(path), page)
        for folder in FOLDERS
        for path in (ROOT / folder).rglob("*.py")
        for page in re.findall(r"\bdocs/[\w/-]+\.md\b(?:#[\w-]+)?", path.read_text())
    }
    assert not [(path, page) for path, page in named if _check_link(ROOT / "README.md", page)]


def test_index_and_site_link_to_every_page_of_the_manual() -> None:
    index = ROOT / "docs/README.md"
    linked = set(re.findall(r"\]\(([\w/-]+\.md)\)", index.read_text()))
    pages = (*index.parent.glob("*.md"), *index.parent.glob("reference/*.md"), index.parent / "design/overview.md")
    assert {str(page.relative_to(index.parent)) for page in pages} - {index.name} == linked
    assert set(re.findall(r'"([\w/-]+\.md)"', (ROOT / "zensical.toml").read_text())) == {index.name, *linked}


def test_overview_links_to_every_design_page() -> None:
    overview = ROOT / "docs/design/overview.md"
    linked = set(re.findall(r"\]\((\w+\.md)[)#]", overview.read_text()))
    assert {page.name for page in overview.parent.glob("*.md")} - {overview.name} == linked


def test_documented_firewall_rules_open_every_port_between_nodes() -> None:
    page = (ROOT / "docs/install.md").read_text()
    rows = re.findall(r"^\| (TCP|UDP) ([0-9, ]+) \|(.*)$", page, re.MULTILINE)
    needed = {
        (protocol.lower(), port)
        for protocol, ports, rest in rows
        for port in ports.split(", ")
        if "each other" in rest and "inside the encrypted tunnels" not in rest
    }
    rules = re.findall(r"ip saddr \S+ (tcp|udp) dport ([{0-9, }]+) accept", page)
    opened = {(protocol, port) for protocol, ports in rules for port in re.findall("[0-9]+", ports)}
    assert needed and needed <= opened
