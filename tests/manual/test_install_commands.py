"""The installation commands are safe to paste on a server that is in use."""

import re
from pathlib import Path


def test_no_install_line_can_remove_docker_ce() -> None:
    """Debian's engine conflicts with Docker's own, so `apt-get install --yes` would replace it without asking."""
    root = Path(__file__).parents[2]
    lines = [line for page in (root / "README.md", *root.glob("docs/*.md")) for line in page.read_text().splitlines()]
    installing = [line for line in lines if re.search(r"apt-get install .*\bdocker[.-]", line)]
    assert installing and all(re.match(r"command -v dockerd \|\| .* --no-remove ", line) for line in installing)
