"""Bridges the differences between libyaml and the Go library with which Docker Compose parses YAML.

The Go library accepts a few constructs that libyaml rejects. When libyaml stops at one of them, it is rewritten in place
to an equivalent spelling and the file is parsed again. The parser's position decides what is rewritten, so text inside a
value never changes, and neither do line numbers.
"""

from __future__ import annotations

import re

import yaml

_LINE_BREAK_PATTERN = re.compile("\r\n|[\r\n\x85\u2028\u2029]")
_ANCHOR_PATTERN = re.compile(r"[&*](?:(?![,:\[\]{}])[!-~])+")
_ANCHOR_PUNCTUATION_PATTERN = re.compile(r"[^A-Za-z0-9_-]")
_ESCAPED_PUNCTUATION_PATTERN = re.compile(r"-_-([0-9a-f]{2})")
_COLON_SCALAR_PATTERN = re.compile(r":[^\s,\[\]{}]+")
_INDENTED_COMMENT_PATTERN = re.compile(r"\t[ \t]*#")

_HIDDEN_CHARACTERS = {code: 0x10FF00 + code for code in range(0x7F, 0xA0) if code != 0x85}
"""Private-use replacements for the control characters that only libyaml rejects. They occur in comments that were
once converted from the wrong encoding.
"""
_RESTORED_CHARACTERS = {hidden: code for code, hidden in _HIDDEN_CHARACTERS.items()}

_INVISIBLE_CHARACTER_NAMES = {
    "\xa0": "a no-break space (U+00A0)",
    "\u202f": "a narrow no-break space (U+202F)",
    "\u200b": "a zero-width space (U+200B)",
    "\u3000": "an ideographic space (U+3000)",
    "\ufeff": "a byte order mark (U+FEFF)",
}


def hide_control_characters(text: str) -> str:
    """Replace the control characters that libyaml rejects. `restore_control_characters` reverses this for a value."""
    return text.translate(_HIDDEN_CHARACTERS)


def restore_control_characters(text: str) -> str:
    """Return a parsed value with its original control characters."""
    return text if text.isascii() else text.translate(_RESTORED_CHARACTERS)


def restore_anchor_name(name: str) -> str:
    """Return an anchor's name as the user wrote it."""
    return _ESCAPED_PUNCTUATION_PATTERN.sub(lambda match: chr(int(match[1], 16)), name)


def rewrite_rejected_syntax(text: str, error: yaml.MarkedYAMLError) -> str | None:
    """Return `text` with the construct at `error` respelled for libyaml, or None if the error is a real one."""
    if error.problem_mark is None:
        return None
    position = _find_offset(text, error.problem_mark)
    # An anchor or alias with punctuation in its name: `&app.env`.
    if error.context in ("while scanning an anchor", "while scanning an alias") and error.context_mark:
        anchor = _ANCHOR_PATTERN.match(text, _find_offset(text, error.context_mark))
        if anchor is None or anchor.end() <= position:
            return None
        name = _ANCHOR_PUNCTUATION_PATTERN.sub(lambda match: f"-_-{ord(match[0]):02x}", anchor[0][1:])
        return f"{text[: anchor.start() + 1]}{name}{text[anchor.end() :]}"
    # A key without a value in a flow mapping: `{default:}`.
    if error.problem == "found unexpected ':'" and text.startswith((":,", ":}", ":]"), position):
        return f"{text[: position + 1]} {text[position + 1 :]}"
    # A value that starts with a colon in a flow sequence: `[--listen, :8080]`.
    if error.context == "while parsing a flow node" and (scalar := _COLON_SCALAR_PATTERN.match(text, position)):
        quoted = scalar[0].replace("'", "''")
        return f"{text[:position]}'{quoted}'{text[scalar.end() :]}"
    # A comment that is indented with tabs.
    if comment := _INDENTED_COMMENT_PATTERN.match(text, position):
        return f"{text[:position]} #{text[comment.end() :]}"
    return None


def explain_syntax_error(text: str, error: yaml.MarkedYAMLError) -> tuple[int, str]:
    """Return the line number and the reason of a syntax error. The line is 0 if it is unknown.

    A character that is hard to see is named. The parser often notices it only on the next line.
    """
    reason = str(error.problem or error.context)
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return 0, reason
    lines = [*_LINE_BREAK_PATTERN.split(text), ""]
    previous = next((index for index in reversed(range(min(mark.line, len(lines)))) if lines[index].strip()), 0)
    for index in (min(mark.line, len(lines) - 1), previous):
        if lines[index].lstrip().startswith("```"):
            return index + 1, "this line is a Markdown code fence (```): remove it"
        if index == mark.line and re.match(r" *(- *)?\t", lines[index]):
            return index + 1, "this line is indented with a tab: use spaces"
        if name := name_invisible_character(lines[index].partition("#")[0]):
            return index + 1, f"{reason}; this line contains {name}: replace it with a regular space"
    return mark.line + 1, reason


def name_invisible_character(text: str) -> str:
    """Return the name of a character in `text` that looks like a space but is not one in YAML, or an empty string."""
    return next((name for character, name in _INVISIBLE_CHARACTER_NAMES.items() if character in text), "")


def _find_offset(text: str, mark: yaml.Mark) -> int:
    """Return the index of `mark` in `text`. `mark.index` is not used, because its unit depends on libyaml's version."""
    start = 0
    for _, line_break in zip(range(mark.line), _LINE_BREAK_PATTERN.finditer(text), strict=False):
        start = line_break.end()
    return start + mark.column
