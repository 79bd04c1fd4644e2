"""Finds the programs that a command line runs, looking through shells, init processes and entrypoint scripts. Pure.

This is a heuristic for catching mistakes, and never a security boundary: it reads no script files and expands no
variables.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence
from itertools import dropwhile, groupby
from posixpath import basename
from typing import TypeAlias

Command: TypeAlias = tuple[str, ...]
"""A program's name without its directory, followed by its arguments."""

IMAGE_PROGRAM = ""
"""The name that stands for the image's own program, which an entrypoint runs if it gets only options or nothing."""
NESTING_MAX = 12
"""The number of wrappers and shells that are looked through."""
SCRIPT_LENGTH_MAX = 16_384
"""The number of characters of a shell script that are read, since the leader does so within a turn."""

_SHELLS = frozenset({"sh", "ash", "bash", "dash", "zsh", "su", "runuser"})
_OPERANDS_BY_WRAPPER = {
    **dict.fromkeys(("exec", "env", "nice", "ionice", "nohup", "setsid", "setpriv", "sudo", "numactl", "busybox"), 0),
    **dict.fromkeys(("tini", "tini-static", "dumb-init", "docker-init", "catatonit"), 0),
    **dict.fromkeys(("if", "then", "elif", "else", "while", "until", "do", "!", "{"), 0),
    **dict.fromkeys(("gosu", "su-exec", "setuidgid", "s6-setuidgid", "chroot", "timeout", "flock"), 1),
    **dict.fromkeys(_SHELLS - {"su"}, 0),
}
"""The programs and keywords that run another program, each with the number of operands that precede that program."""
_WRAPPER_OPTIONS_WITH_VALUE = frozenset({"-u", "-iu", "-n", "-o", "--user", "--reuid", "--regid"})
_SCRIPT_OPTION_PATTERN = re.compile(r"-(?=[a-z]*c)[a-z]+")
_ASSIGNMENT_PATTERN = re.compile(r"\w+=")
_COMMENT_PATTERN = re.compile(r"(?<!\S)#[^\n]*")
_CONFIG_SUFFIXES = (".conf", ".cnf", ".cfg", ".ini", ".json", ".toml", ".xml", ".yaml", ".yml")
_SEPARATORS = ";&|()\n"


def is_setting(word: str) -> bool:
    """Return True if an argument is an option or a configuration file, and so does not select a program."""
    return word.startswith("-") or word.endswith(_CONFIG_SUFFIXES)


def list_commands(words: Sequence[str], depth: int = 0) -> list[Command]:
    """Return the commands that a command line runs, in order, without their wrappers."""
    if not words or is_setting(words[0]):
        return [(IMAGE_PROGRAM, *words)]
    name, arguments = basename(words[0]) or words[0], words[1:]
    inner = _unwrap(name, arguments) if depth < NESTING_MAX else []
    return [command for line in inner for command in list_commands(line, depth + 1)] or [(name, *arguments)]


def _unwrap(name: str, arguments: Sequence[str]) -> list[Sequence[str]]:
    """Return the command lines that a wrapper runs, or an empty list if the program is not a wrapper."""
    if name in _SHELLS:
        for index, word in enumerate(arguments[:-1]):
            if _SCRIPT_OPTION_PATTERN.fullmatch(word):
                return list(_split_script(arguments[index + 1], arguments[index + 2 :]))
            if word.endswith(".sh"):  # later options belong to this script
                break
    if name in _OPERANDS_BY_WRAPPER:
        rest = _skip_wrapper_options(arguments)[_OPERANDS_BY_WRAPPER[name] :]
        return [rest] if rest else []
    if name == "docker-entrypoint.sh" or ("entrypoint" in name and arguments):
        return [arguments]
    if "--" in arguments[:-1] and name.startswith("wait"):  # as in `wait-for-it.sh host:port -- program`
        return [arguments[arguments.index("--") + 1 :]]
    return []


def _skip_wrapper_options(words: Sequence[str]) -> Sequence[str]:
    index = 0
    while index < len(words) and (words[index].startswith("-") or _ASSIGNMENT_PATTERN.match(words[index])):
        index += 2 if words[index] in _WRAPPER_OPTIONS_WITH_VALUE else 1
    return words[index:]


def _split_script(script: str, parameters: Sequence[str]) -> Iterator[Sequence[str]]:
    """Yield the simple commands of a shell script. `parameters` are the script's `$0`, `$1` and so on."""
    script = script[:SCRIPT_LENGTH_MAX].replace("\\\n", " ").replace(">&", ">").replace("&>", ">")
    tokens = _split_words(_COMMENT_PATTERN.sub("", script)) or _split_words(script) or script.split()
    # Each parameter is substituted once, so that nested scripts cannot multiply the work.
    unused = {"$0": parameters[:1], "$@": parameters[1:]}
    for is_separator, group in groupby(tokens, lambda token: bool(token) and not token.strip(_SEPARATORS)):
        words = [word for token in dropwhile(_ASSIGNMENT_PATTERN.match, group) for word in unused.pop(token, [token])]
        if words and not is_separator and words[0] and not is_setting(words[0]):
            yield words


def _split_words(script: str) -> list[str]:
    """Return a script's words and separators, or an empty list if its quotes are unbalanced."""
    lexer = shlex.shlex(script, posix=True, punctuation_chars=_SEPARATORS)
    lexer.whitespace, lexer.whitespace_split, lexer.commenters = " \t\r", True, ""
    try:
        return list(lexer)
    except ValueError:
        return []
