"""Opens a page of `shop.py` in Chromium and prints the result as JSON: `python -m tests.dataplane.visit URL ROOT_FILE`.

The browser verifies certificates as usual. The root in ROOT_FILE is added to a temporary home directory's trust store.
This is a separate program because the browser and its debugging connection must be in the client's network namespace.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import trio

from tests.commands.ui.browser import open_page


async def visit(url: str) -> None:
    """Load the page, wait until its script or the browser's error page has set the title, and print the result."""
    async with open_page(url) as page:
        title = await page.until("!['', 'loading', 'about:blank'].includes(document.title) && document.title")
        protocol = await page.run("performance.getEntriesByType('navigation')[0].nextHopProtocol")
        print(json.dumps({"title": title, "url": await page.run("location.href"), "protocol": protocol}))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        store = Path(home, ".pki/nssdb")
        store.mkdir(parents=True)
        subprocess.run(["certutil", "-d", f"sql:{store}", "-N", "--empty-password"], check=True)
        subprocess.run(
            ["certutil", "-d", f"sql:{store}", "-A", "-n", "lab", "-t", "C,,", "-i", sys.argv[2]], check=True
        )
        os.environ["HOME"] = home
        trio.run(visit, sys.argv[1])
