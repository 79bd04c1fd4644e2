"""Validates a CPU set, which has the list format of cpuset(7). Only the node can tell whether its CPUs exist."""

from __future__ import annotations

import re
from collections.abc import Iterator

from swarm.model.text.quote import quote_input

CPUSET_CHARS_MAX = 1024
CPU_NUMBER_MAX = 8191


def find_cpuset_problems(cpuset: str) -> Iterator[str]:
    if len(cpuset) > CPUSET_CHARS_MAX:
        yield f"cpuset is longer than {CPUSET_CHARS_MAX} characters; use ranges, as in 0-63"
    elif cpuset and not all(map(_is_cpu_range, cpuset.split(","))):
        yield f"cpuset {quote_input(cpuset)} must list CPU numbers up to {CPU_NUMBER_MAX} or ascending ranges, as in 0-3,8"


def _is_cpu_range(text: str) -> bool:
    match = re.fullmatch(r"([0-9]+)(?:-([0-9]+))?", text)
    return match is not None and int(match[1]) <= int(match[2] or match[1]) <= CPU_NUMBER_MAX
