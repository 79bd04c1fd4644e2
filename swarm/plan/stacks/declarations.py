"""Loads a stack declaration from its stored parts, and checks the declaration's own consistency. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from swarm.model.labels import STACK_LABEL
from swarm.model.rules.validate import find_name_problem
from swarm.model.specs import LATEST_FILE_NUMBER
from swarm.model.stack_fragments import (
    join_fragments,
    list_declared_objects,
)
from swarm.model.stacks import StackDeclaration
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quote_input

STACK_OBJECTS_MAX = 2_000
"""The maximum number of objects in a declaration. The steps of a release and of its rollback must fit in one Raft entry."""
STACK_BYTES_MAX = 32 * 1024 * 1024
"""The maximum encoded size of a declaration, including the content of its secrets and configs."""


def load_parts(view: StoreView, name: str, part_ids: Iterable[str]) -> StackDeclaration:
    """Return the declaration that these stored parts form."""
    return join_fragments(name, [part.content for part in map(view.stacks.get_part, part_ids) if part is not None])


def find_declaration_problem(declaration: StackDeclaration) -> str:
    """Return the reason why a declaration is malformed or too large, or an empty string."""
    if problem := find_name_problem(declaration.name, "stack"):
        return problem
    objects = list(list_declared_objects(declaration))
    if (count := len(objects) + len(declaration.needs) + len(declaration.left_out)) > STACK_OBJECTS_MAX:
        return f"the stack has {count} objects, but the limit is {STACK_OBJECTS_MAX}: split it into several stacks"
    counts = Counter((kind, name.casefold()) for kind, name, _ in objects)
    for kind, name, labels in objects:
        if labels is not None and counts[kind, name.casefold()] > 1:
            return f"{kind} {quote_input(name)} is declared more than once"
        if labels is not None and labels.get(STACK_LABEL) != declaration.name:
            return f"{kind} {quote_input(name)} must have the label {STACK_LABEL}={declaration.name}"
    if any(file.number != LATEST_FILE_NUMBER for file in declaration.files):
        return "a declaration must contain the content of its secrets and configs, not their version numbers"
    return ""
