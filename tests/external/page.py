"""Looks at the page of an agent in Chromium, as wide as a telephone and as a desk, and at what happens when a member is killed.

Arguments: the page's address, and the process to kill. Prints JSON: what axe finds, errors, widths that are scrolled, and the
milliseconds from the kill until the page shows it.
"""

import json
import os
import signal
import sys
import time

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import sync_playwright

url, victim = sys.argv[1], int(sys.argv[2])
found = {"violations": [], "errors": [], "scrolled": []}
with sync_playwright() as playwright:
    chromium = next(path for path in ("/usr/bin/chromium", "/usr/bin/chromium-browser") if os.path.exists(path))
    browser = playwright.chromium.launch(executable_path=chromium, args=["--disable-background-networking"])
    for width in (390, 1280):
        # What axe adds to the page is no part of it, and would be refused by its policy.
        page = browser.new_context(viewport={"width": width, "height": 900}, bypass_csp=True).new_page()
        page.on("pageerror", lambda error: found["errors"].append(str(error)))
        page.goto(url)
        page.get_by_text("3 of 3 voters are alive").wait_for()
        for violation in Axe().run(page).response["violations"]:
            found["violations"].append(f"{width}: {violation['id']} at {violation['nodes'][0]['target']}")
        if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
            found["scrolled"].append(width)
    began = time.monotonic()
    os.kill(victim, signal.SIGKILL)
    page.locator("#banner", has_text="2 of 3 voters are alive").wait_for()
    found["seen_ms"] = round((time.monotonic() - began) * 1000)
    browser.close()
print(json.dumps(found))
