"""Uses the status page in Chromium as a reader does. `web_ui.rs` starts the agents.

Arguments: the name of a scenario, the page's address, and the scenario's own arguments.
"""

import os
import shutil
import signal
import sys

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

DOMAIN = ".eu-west-1.compute.internal"
DESKTOP = {"width": 1280, "height": 720}
PHONE = {"width": 390, "height": 844}
MARKUP = "<img src=x onerror=alert(1)>"


def name(number):
    return f"ip-10-0-1-{number}{DOMAIN}"


def expect_rows(page, numbers):
    expect(page.locator("#hosts tbody th")).to_have_text([name(number) for number in numbers])


def row(page, number):
    return page.locator("#hosts tbody th button", has_text=name(number))


def open_fleet(page, url):
    """Hosts 1 to 12 take turns in the zones a, b and c. The first three vote, and the check of host 11 fails."""
    page.goto(url)
    expect(page.locator("#banner")).to_contain_text("Healthy, with 1 faulty host.")
    expect_rows(page, [11, *range(1, 11), 12])


def search(page, url):
    open_fleet(page, url)

    page.keyboard.press("/")
    page.keyboard.type("IP-10-0-1-1")
    expect_rows(page, [11, 1, 10, 12])
    expect(page.locator("#matches")).to_have_text("4 of 12 hosts")

    for words, numbers in [("zone=c voter", [3]), ("refused", [11]), ("no such host", [])]:
        page.get_by_role("searchbox").fill(words)
        expect_rows(page, numbers)

    page.get_by_role("searchbox").fill("zone=b")
    page.reload()
    expect(page.get_by_role("searchbox")).to_have_value("zone=b")
    expect_rows(page, [11, 2, 5, 8])


def filters(page, url):
    open_fleet(page, url)

    page.get_by_label("Zone", exact=True).select_option("a")
    expect_rows(page, [1, 4, 7, 10])
    page.get_by_label("Role", exact=True).select_option("server")
    page.get_by_role("button", name="Name").click()
    page.get_by_role("button", name="Name").click()
    expect_rows(page, [10, 7, 4])
    assert page.url == f"{url}?zone=a&role=server&sort=-name", page.url

    page.reload()
    expect_rows(page, [10, 7, 4])
    page.go_back()
    expect_rows(page, [4, 7, 10])

    page.get_by_role("button", name="1 Failing").click()
    expect_rows(page, [11])

    # A host that the filters hide still opens from the first screen.
    page.goto(f"{url}?zone=nowhere&sort=constructor")
    expect(page.locator("#matches")).to_have_text("0 of 12 hosts")
    page.locator("#faults").get_by_role("button", name=name(11)).click()
    expect(row(page, 11)).to_be_focused()
    expect(page.locator("#hosts .details")).to_contain_text("failing (connection refused)")


def live_updates(page, url, pid_of_host_12):
    open_fleet(page, url)
    row(page, 9).focus()
    page.keyboard.press("Enter")
    expect(page.locator("#hosts .details")).to_contain_text("round trip")
    page.evaluate("scrollTo(0, document.querySelector('#hosts').getBoundingClientRect().top + scrollY)")
    top = row(page, 9).bounding_box()["y"]

    # The failed host moves to the top of the table, and adds to the faults above it.
    os.kill(int(pid_of_host_12), signal.SIGKILL)
    expect(page.locator("#faults")).to_contain_text("1 host: failed")
    expect(page.locator("#events")).to_contain_text("ip-10-0-1-12 failed")

    expect(row(page, 9)).to_be_focused()
    expect(row(page, 9)).to_have_attribute("aria-expanded", "true")
    assert abs(row(page, 9).bounding_box()["y"] - top) <= 1, (top, row(page, 9).bounding_box())

    for viewport in (DESKTOP, PHONE):
        page.set_viewport_size(viewport)
        page.evaluate("scrollTo(0, 0)")
        for number in (11, 12):
            expect(page.locator("#faults").get_by_role("button", name=name(number))).to_be_in_viewport(ratio=1)


def accessibility(page, url):
    open_fleet(page, url)
    row(page, 11).click()
    for summary in page.locator("summary").all():
        summary.click()

    expect(page.locator("#agent")).to_contain_text("Encryption")
    expect(page.locator("#hosts .details")).to_contain_text(f"note={MARKUP}")
    assert page.locator("img").count() == 0

    for viewport in (DESKTOP, PHONE):
        for scheme in ("light", "dark"):
            page.set_viewport_size(viewport)
            page.emulate_media(color_scheme=scheme)
            page.evaluate("scrollTo(0, 0)")
            assert_is_accessible(page)


def assert_is_accessible(page):
    violations = Axe().run(page).response["violations"]
    assert not violations, [(violation["id"], violation["nodes"][0]["html"]) for violation in violations]
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def token(page, url, secret):
    """The agent is called `box`, and the page's address is on its public listener."""
    requested = []
    page.on("request", lambda request: requested.append(request.url))
    field = page.get_by_label("Token", exact=True)

    page.goto(url.removesuffix("ui"))
    expect(field).to_be_focused()
    assert "as seen by" not in page.inner_text("body")
    assert_is_accessible(page)

    for wrong, error in [(secret[:-1], "does not accept this token"), ("t\u00f6ken", "not a token")]:
        field.fill(wrong)
        field.press("Enter")
        expect(page.get_by_role("alert")).to_contain_text(error)

    field.fill(f" {secret} ")
    field.press("Enter")
    expect(page.locator("#hosts tbody th")).to_have_text("box")
    page.reload()
    expect(page.locator("#hosts tbody th")).to_have_text("box")

    page.get_by_role("button", name="Forget the token").click()
    expect(page.locator("#hosts tbody th")).to_have_count(0)
    page.reload()
    expect(field).to_be_visible()

    assert not [address for address in [page.url, *requested] if secret[:-1] in address]


def stopped_agent(page, url, pid):
    page.goto(url)
    expect(page.locator("#banner")).to_contain_text("Healthy.")

    os.kill(int(pid), signal.SIGSTOP)
    expect(page.locator("#banner")).to_contain_text("This agent is not responding. The data below is from")

    os.kill(int(pid), signal.SIGCONT)
    expect(page.locator("#banner")).to_contain_text("Healthy.")


def main(scenario, url, *arguments):
    expect.set_options(timeout=60_000)
    with sync_playwright() as playwright:
        chromium = playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--disable-background-networking"]
        )
        page = chromium.new_page(viewport=DESKTOP)
        errors = []
        requested = []
        page.on("pageerror", lambda error: errors.append(error))
        page.on("request", lambda request: requested.append(request.url))

        globals()[scenario](page, url, *arguments)

        assert not errors, errors
        origin = url.removesuffix("ui")
        assert all(address.startswith((origin, "data:")) for address in requested), requested


main(*sys.argv[1:])
