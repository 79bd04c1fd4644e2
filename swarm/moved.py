"""Keeps released import names working after a module has moved.

`keep(old, new)` makes `import old` give the very module `new`, so that classes and patched attributes are the same under both
names. Nothing is imported until somebody asks for the old name.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


class _Moved:
    """A meta path finder and its loader. It does not inherit from `importlib.abc`, whose import costs every command 5 ms."""

    def __init__(self) -> None:
        self.places: dict[str, str] = {}
        self._specs: dict[str, ModuleSpec | None] = {}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Called for names that no file has."""
        return ModuleSpec(fullname, self) if fullname in self.places else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """The module in its new place."""
        module = import_module(self.places[spec.name])
        self._specs[spec.name] = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """It has run already. The import system has just given it the old name's spec: put its own back."""
        assert module.__spec__ is not None
        module.__spec__ = self._specs.pop(module.__spec__.name)


_FINDER = _Moved()


def keep(old: str, new: str) -> None:
    """Let the module `new` be imported as `old`, too."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.append(_FINDER)
    _FINDER.places[old] = new
