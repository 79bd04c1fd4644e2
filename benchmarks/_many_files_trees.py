"""Creates the directory trees of `benchmarks.many_files`."""

from __future__ import annotations

from pathlib import Path

SHAPES = {"flat": "one directory", "deep": "ten entries in each directory"}
FILES_PER_NONEMPTY_FILE = 100
"""Most files are empty, because the number of files is the subject, and their data would only fill the disk."""


def create_files(root: Path, shape: str, count: int) -> None:
    """Fill the new directory `root` with `count` files. In a deep tree, each decimal digit of a file's number is a level."""
    for number in range(count):
        digits = str(number).zfill(len(str(count - 1)))
        folder = root.joinpath(*digits[:-1]) if shape == "deep" else root
        if number % 10 == 0:
            folder.mkdir(parents=True, exist_ok=True)
        (folder / f"IMG_{digits}.jpg").write_text("" if number % FILES_PER_NONEMPTY_FILE else digits)
