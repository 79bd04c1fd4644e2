"""Decides which stack a service belongs to when names are resolved. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ServiceSpec
from swarm.model.users import is_in_stack


def belongs_to_stacks(name: str, stacks: Iterable[str]) -> bool:
    """Return whether `name` is one of these stacks, or starts with one and an underscore."""
    return any(is_in_stack(name, stack) for stack in stacks)


def find_stack(spec: ServiceSpec) -> str:
    """Return the stack of a service, or "" if it has none.

    A confined service always has a stack. Its stack label is trusted only if the label names one of the stacks that the
    service's author may deploy.
    """
    label = spec.labels.get(STACK_LABEL, "")
    if spec.confinement is None or belongs_to_stacks(label, spec.confinement.stacks):
        return label
    return spec.confinement.stack


def infer_stack(service: str, label: str) -> str:
    """Return the case-folded stack implied by a service's name, or "" if there is none.

    A revision from an earlier release may have a forged label. The label is therefore used only to find where the stack
    name ends, since that name may contain underscores.
    """
    if label and is_in_stack(service, label):
        return label.casefold()
    prefix, underscore, _ = service.casefold().partition("_")
    return prefix if underscore else ""
