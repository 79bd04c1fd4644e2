"""Parses a page of the manual into steps, and compares real output with the page's samples.

Every code block must be one of three kinds, so that none can be skipped by accident:

- Commands: an `sh` or `bash` block. They run on the workstation, or as root where a first line such as `# On m1` says.
- A file: a block whose first line names the file, as in `# compose.yaml`. With `(add)`, it is merged into that YAML file.
- A sample: a `text` block with output of the step before it.

Where a paragraph asks the reader to do something by hand, or makes a claim, the line before it has *anchors*, as in
`<!-- test: power_off, check_order -->`. Each names a method of the page's story.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import yaml
from attrs import evolve, frozen

from tests.lab.host import ROOT

ANCHORS = re.compile(r"^<!-- test: (.*) -->\n", re.MULTILINE)
_BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_ANY_FENCE = re.compile(r"^[ >]*(```|~~~)", re.MULTILINE)
_INDENTED_CODE = re.compile(r"(\n|-->)\n(    |\t)")
_DURATION = re.compile(r"\b\d+(\.\d+)? ?(ms|s|min|seconds?|minutes?)\b")


class PageError(Exception):
    """The page has a part that the journey cannot execute, or its anchors do not match its story."""


@frozen(kw_only=True)
class Step:
    line: int
    text: str
    sample: str = ""
    """The output that the page shows for this step."""


@frozen(kw_only=True)
class Commands(Step):
    @property
    def must_fail(self) -> bool:
        return any(line.startswith("error:") for line in self.sample.splitlines())

    @property
    def servers(self) -> list[str]:
        """The servers on which the commands run, or none if they run on the workstation."""
        first_line = self.text.partition("\n")[0]
        return re.findall(r"\b[a-z]+\d+\b", first_line) if first_line.startswith("# On ") else []


@frozen(kw_only=True)
class File(Step):
    name: str
    is_addition: bool = False


@frozen(kw_only=True)
class Anchor(Step):
    """A call of the story's method that `text` names."""


def read_page(name: str) -> str:
    return (ROOT / "docs" / f"{name}.md").read_text()


def parse_steps(page: str) -> list[Step]:
    """Return the steps of a page in order."""
    prose = _BLOCK.sub(lambda block: "-" * len(block[0]), page)
    if stray := _ANY_FENCE.search(prose) or _INDENTED_CODE.search(prose):
        raise PageError(f"line {_count_lines(page, stray.end())}: a code block must be fenced with ``` in column 1")
    found: list[tuple[int, str | None, str]] = [(block.start(), *block.groups()) for block in _BLOCK.finditer(page)]
    found += [(line.start(), None, name) for line in ANCHORS.finditer(prose) for name in line[1].split(", ")]

    steps: list[Step] = []
    for offset, language, text in sorted(found, key=lambda item: item[0]):
        line = _count_lines(page, offset)
        if language is None:
            steps.append(Anchor(line=line, text=text))
        elif language in ("sh", "bash"):
            steps.append(Commands(line=line, text=text))
        elif file := re.match(r"# (\S+)( \(add\))?\n", text):
            steps.append(File(line=line, text=text, name=file[1], is_addition=bool(file[2])))
        elif language == "text" and steps and not isinstance(steps[-1], File) and not steps[-1].sample:
            steps[-1] = evolve(steps[-1], sample=text)
        else:
            raise PageError(f"line {line}: mark the block as `sh`, or start it with `# FILE`")
    return steps


def parse_blocks(page: str) -> list[Step]:
    """Return the commands and files of a page, for use without its story."""
    return [step for step in parse_steps(page) if not isinstance(step, Anchor)]


def check_anchors(steps: Iterable[Step], expected: Mapping[str, int]) -> None:
    """Raise `PageError` unless the steps have exactly these anchors, each as often as expected."""
    found = Counter(step.text for step in steps if isinstance(step, Anchor))
    for name in (*found, *expected):
        if found[name] != (count := expected.get(name, 0)):
            raise PageError(f"the story expects the anchor {name} {count} times, but it occurs {found[name]} times")


def keep_sections(page: str, titles: Collection[str]) -> str:
    """Return some `##` sections of a page, with empty lines in place of the rest, so that the line numbers stay."""
    sections = re.split(r"^(?=## )", page, flags=re.MULTILINE)
    found = [section.partition("\n")[0].removeprefix("## ") for section in sections]
    if missing := set(titles) - set(found):
        raise PageError(f"no such section: {min(missing)}")
    return "".join(
        text if title in titles else "\n" * text.count("\n") for title, text in zip(found, sections, strict=True)
    )


def drop_section(page: str, title: str) -> str:
    """Return a page with empty lines in place of a `##` section, if it has that section."""
    section = re.compile(rf"^## {re.escape(title)}\n.*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
    return section.sub(lambda found: "\n" * found[0].count("\n"), page)


def merge_yaml(document: str, addition: str) -> str:
    """Return a YAML document with the keys of `addition`. Mappings are merged, and other values are replaced."""

    def merge(old: Any, new: Any) -> Any:
        if isinstance(old, dict) and isinstance(new, dict):
            return old | {key: merge(old.get(key), value) for key, value in new.items()}
        return new

    return yaml.safe_dump(merge(yaml.safe_load(document), yaml.safe_load(addition)), sort_keys=False)


def find_mismatch(sample: str, output: str) -> str | None:
    """Return how `output` differs from `sample`, or None if it matches.

    Each line of the sample must match a different line of the output, in any order. `...` matches any text, and a
    duration matches any other. The output may have more lines, but no warning that the sample does not show.
    """
    patterns = [(line, _compile_line(line)) for line in sample.splitlines() if line.strip()]
    lines = [_normalize(line) for line in output.splitlines()]
    for expected, pattern in patterns:
        if (match := next(filter(pattern.fullmatch, lines), None)) is None:
            return f"the output lacks this line: {expected}"
        lines.remove(match)
    for line in lines:
        if line.startswith("warning:"):
            return f"the page does not show this {line}"
    return None


def _compile_line(line: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, _normalize(line).split("..."))))


def _normalize(line: str) -> str:
    return _DURATION.sub("DURATION", " ".join(line.split()))


def _count_lines(page: str, offset: int) -> int:
    return page.count("\n", 0, offset) + 1
