"""In-memory files for simulated nodes. Their content survives a simulated crash."""

from __future__ import annotations

from pathlib import Path, PurePosixPath

from attrs import define, field


@define
class MemoryFiles:
    """An in-memory replacement for `DiskFiles`. Each write is atomic and immediately durable."""

    root: Path = Path("/simulated")
    content: dict[str, bytes] = field(factory=dict)

    def read(self, name: str) -> bytes | None:
        return self.content.get(name)

    def write(self, name: str, data: bytes, *, mode: int = 0o600) -> None:
        self.content[name] = data

    def remove(self, name: str) -> None:
        self.content = {
            path: data for path, data in self.content.items() if path != name and not path.startswith(name + "/")
        }

    def list_names(self) -> list[str]:
        return sorted({PurePosixPath(path).parts[0] for path in self.content})

    def close(self) -> None:
        """Do nothing; there are no resources to release."""
