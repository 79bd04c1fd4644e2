"""Limits the time and memory that a template may use."""

from __future__ import annotations

from attrs import define, field

from swarm.model.text.templates.errors import TemplateLimitError

EXPANSION_STEPS_MAX = 30_000
"""The maximum number of steps in one template expansion on a node. A step processes one placeholder, token, escape or
loop iteration, and takes a few microseconds.
"""
EXPANSION_CHARACTERS_MAX = 4 << 20
"""The number of bytes that one expansion's placeholders may read and build. Other text counts only where it is repeated.

This is twice what Linux accepts as the arguments and environment of a process, and four times the largest config.
"""


@define
class ExpansionBudget:
    """The limit on the work that an expansion may do. All strings of a spec share one budget."""

    steps_max: int = EXPANSION_STEPS_MAX
    characters_max: int = EXPANSION_CHARACTERS_MAX
    steps: int = field(default=0, init=False)
    characters: int = field(default=0, init=False)

    def charge_steps(self, count: int) -> None:
        """Account for steps that are about to be taken. Raises `TemplateLimitError` if they exceed the budget."""
        self.steps += count
        if self.steps > self.steps_max:
            raise TemplateLimitError(
                "there are too many placeholders, or they are too long or repeat too often: "
                f"expansion is limited to {self.steps_max} steps"
            )

    def charge_characters(self, count: int) -> None:
        """Account for text that is about to be used. Raises `TemplateLimitError` if it exceeds the budget."""
        self.characters += count
        if self.characters > self.characters_max:
            raise TemplateLimitError(f"the placeholders expand to more than {self.characters_max} characters")
