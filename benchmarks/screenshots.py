"""Takes screenshots of every view of `swarm ui` at three sizes, in light and dark mode.

`python -m benchmarks.screenshots LINK FOLDER` takes the link that `swarm ui` prints. It requires Chromium.
"""

from __future__ import annotations

import base64
import sys
from pathlib import Path

import trio

from tests.commands.ui.browser import Page, open_page


async def save_screenshot(page: Page, path: Path) -> None:
    answer = await page.call("Page.captureScreenshot", format="png")
    await trio.Path(path).write_bytes(base64.b64decode(answer["data"]))


async def take_screenshots(link: str, folder: Path) -> None:
    sizes = {"phone": (390, 844), "laptop": (1280, 800), "wide": (1920, 1080)}
    async with open_page(link) as page:
        await page.until("document.querySelector('#link')?.dataset.state === 'live'")
        names = await page.run("[...document.querySelectorAll('#views a')].map(a => a.dataset.view)")
        for dark in (False, True):
            for size, (width, height) in sizes.items():
                await page.resize(width, height, phone=size == "phone", dark=dark)
                for name in names:
                    for opens in (False, True):
                        await page.run(f"location.hash = '#{name}'")
                        await trio.sleep(0.3)
                        if opens:
                            await page.run("document.querySelector('.space .row:not([hidden])')?.click()")
                            await trio.sleep(1.0)
                        what = f"{name}{'-open' if opens else ''}"
                        await save_screenshot(page, folder / f"{size}-{'dark' if dark else 'light'}-{what}.png")
        print(*page.complaints, sep="\n")


if __name__ == "__main__":
    if sys.argv[1:]:
        trio.run(take_screenshots, sys.argv[1], Path(sys.argv[2]))
    else:
        print(__doc__)
