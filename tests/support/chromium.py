"""Debian's Chromium, driven by Playwright, for the dashboard's tests.

A test module imports the fixtures that it needs, and adds MARKS to its `pytestmark`.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

# The headless shell is the same engine, but opens a page without first building a browser window.
BROWSERS = ("chromium-headless-shell", "chromium", "chromium-browser")
CHROMIUM = next(filter(None, map(shutil.which, BROWSERS)), "")
MARKS = [
    pytest.mark.usefixtures("ours_only"),
    pytest.mark.skipif(not CHROMIUM, reason="no chromium here"),
]
PATIENCE_MS = 30_000
PASSWORD = "secret"
LAPTOP = 1366, 680

expect.set_options(timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def chromium():
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=["--no-sandbox", "--disable-gpu"]
        )
        yield browser
        browser.close()


@pytest.fixture
def new_page(chromium):
    """A function that returns a blank, laptop-sized page for the dashboard on a port.

    Any script error or Content Security Policy violation fails the test.
    """
    contexts, problems = [], []

    def note(message):
        if "Content Security" in message.text:
            problems.append(message.text)

    def new_page(port, scheme="http"):
        context = chromium.new_context(
            viewport={"width": LAPTOP[0], "height": LAPTOP[1]},
            base_url=f"{scheme}://127.0.0.1:{port}",
            reduced_motion="reduce",
            ignore_https_errors=True,  # Chromium does not know the tests' CA
        )
        contexts.append(context)
        page = context.new_page()
        page.set_default_timeout(PATIENCE_MS)
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("console", note)
        return page

    yield new_page
    for context in contexts:
        context.close()
    assert problems == []


def sign_in(page, user="default", password=PASSWORD):
    page.goto("/")
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.get_by_role("button", name="Sign in").click()


def picture(page, name):
    """Save a screenshot in the directory SHARDIS_SCREENSHOTS, if that is set."""
    if folder := os.environ.get("SHARDIS_SCREENSHOTS"):
        page.screenshot(path=Path(folder, f"{name}.png"), full_page=True)
