"""What every test of the status page does with a tab."""

import os
from pathlib import Path

from playwright.sync_api import Locator, Page, ViewportSize, expect

from cluster import Cluster
from containers import TIMEOUT_SECONDS

SCREENSHOTS = Path(os.environ["SCREENSHOTS"])
DESKTOP = ViewportSize(width=1280, height=900)
PHONE = ViewportSize(width=375, height=740)
# Must stay text wherever the page shows it.
OPERATOR = "<i>on-call</i>"

expect.set_options(timeout=TIMEOUT_SECONDS * 1000)


def screenshots(page: Page, name: str) -> None:
    """Saves the page in light, in dark and at a phone's width, where it must not scroll sideways."""
    whole = not page.get_by_role("dialog").is_visible()
    for variant, size in (("phone", PHONE), ("dark", DESKTOP), ("light", DESKTOP)):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme="dark" if variant == "dark" else "light")
        page.screenshot(path=SCREENSHOTS / f"{name}-{variant}.png", full_page=whole)
        assert page.evaluate("document.documentElement.scrollWidth") <= size["width"], (name, variant)


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def sign_in(page: Page, cluster: Cluster, key: str) -> None:
    page.goto(f"{cluster.url}/status")
    page.get_by_label("Qdrant's API key").fill(key)
    button(page, "Show cluster status").click()
