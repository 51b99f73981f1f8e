"""Uses the status page in Chromium as a reader does. `web_ui.rs` starts the agents.

Arguments: the name of a scenario, the page's address, and the scenario's own arguments.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

DOMAIN = ".eu-west-1.compute.internal"
DESKTOP = {"width": 1280, "height": 720}
PHONE = {"width": 390, "height": 844}
MARKUP = "<img src=x onerror=alert(1)>"


class Agent:
    """An agent that `run_with_agents` describes as `HTTP_ADDRESS,PID`."""

    def __init__(self, program, description):
        self.program = program
        self.http, self.pid = description.split(",")

    def run(self, *arguments):
        command = [self.program, *arguments, "--http", self.http]
        return subprocess.run(command, check=False, capture_output=True, text=True, timeout=60).stdout

    def servers(self):
        """Returns the role of each host that `servers` lists."""
        rows = [line.split("\t") for line in self.run("servers").splitlines()]
        return {row[0]: row[2] for row in rows}

    def signal(self, number):
        os.kill(int(self.pid), number)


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

    # The search knows every word of the details.
    for words, numbers in [("alive zone=a", [1, 4, 7, 10]), ("waiting zone=a", [4, 7, 10]), ("this agent", [1])]:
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

    # This takes five seconds, because the page is waiting for a change.
    with page.expect_request(re.compile("wait=")):
        pass
    os.kill(int(pid), signal.SIGSTOP)
    outdated = "This agent is not responding. The data below is from"
    expect(page.locator("#banner")).to_contain_text(outdated, timeout=7500)

    os.kill(int(pid), signal.SIGCONT)
    expect(page.locator("#banner")).to_contain_text("Healthy.")


def seats(page, url, program, *descriptions):
    """a, b and c hold the seats, and d waits."""
    agents = {host: Agent(program, description) for host, description in zip("abcd", descriptions, strict=True)}
    lines = page.locator("#seats li")

    page.goto(url)
    expect(page.locator("#waiting button")).to_have_text(["d"])
    expect(page.locator("#copies")).to_be_empty()
    peers = page.request.get(f"http://{agents['a'].http}/v1/peers?look=true").json()["peers"]
    expect(lines).to_have_text([re.compile(f"Seat {peer['seat']}{peer['name']}alive$") for peer in peers])

    roles = {"a": "voter", "b": "voter", "c": "voter", "d": "server"}
    expect(page.locator("#hosts td.role")).to_have_text(list(roles.values()))
    assert agents["a"].servers() == roles, agents["a"].servers()
    page.get_by_label("State", exact=True).select_option("waiting")
    expect(page.locator("#hosts tbody th")).to_have_text(["d"])

    def report_data(host):
        assert page.request.put(f"http://{agents[host].http}/v1/server", data={"has_state": True}).ok

    def expect_copies(count):
        expect(page.locator("#copies")).to_have_text(f"Copies: {count} of 3 complete")
        expect(lines.filter(has_text="complete copy")).to_have_count(count)
        assert f"{count} of 3 complete" in agents["a"].run("status")

    report_data("a")
    report_data("b")
    expect_copies(2)
    expect(lines.filter(has=page.locator(".cell.warning"))).to_contain_text("the server on c has not reported data")
    report_data("c")
    expect_copies(3)

    # Every host's page tells of a move, once, although only one runs the handlers for it.
    seat = next(peer["seat"] for peer in peers if peer["name"] == "c")
    agents["c"].run("leave", "--for-good")
    other = page.context.browser.new_page()
    for view, host in [(other, "b"), (page, "a")]:
        view.goto(f"http://{agents[host].http}/ui")
        expect(view.locator("#events li", has_text=f"d took seat {seat}")).to_have_count(1)
        expect(view.locator("#events")).not_to_contain_text("the seats are now held")
    expect(lines.nth(seat - 1).get_by_role("button")).to_have_text("d")
    expect(page.locator("#waiting")).to_have_text("No host is waiting.")

    agents["d"].run("leave", "--for-good")
    expect(lines.nth(seat - 1)).to_contain_text("left")
    expect(lines.nth(seat - 1).locator(".cell")).to_have_class("cell failed")
    expect_copies(2)


def vacant_seats(page, url):
    """The agent holds one of three seats, and is alone."""
    page.goto(url)
    vacant = page.locator("#seats li", has_text="a seat is vacant")

    expect(vacant.locator(".cell")).to_have_class(["cell failed"] * 2)
    expect(page.locator("#banner")).to_contain_text("Degraded")
    assert_is_accessible(page)


def service(page, url, program, *descriptions):
    """web-1 started before the page's agent. It checks its endpoint `web`, whose port is closed."""
    watcher, web = (Agent(program, description) for description in descriptions)
    card = page.locator("#services li")
    details = page.locator("#hosts .details")
    changes = page.locator("#events li", has_text="web-1:")

    def listed():
        hosts = page.request.get(f"http://{watcher.http}/v1/hosts").json()["hosts"]
        return next(host for host in hosts if host["name"] == "web-1")

    def open_port():
        host, port = listed()["services"][0]["addr"].split(":")
        return socket.create_server((host, int(port)))

    page.goto(url)
    expect(card).to_contain_text("0 of 1 passing, 1 failing")
    page.locator("#faults").get_by_role("button", name="web-1").click()
    expect(details).to_contain_text("Sincebefore")
    assert listed()["since"] is None, listed()

    # Each change of health has its time, and its event.
    with open_port():
        expect(card).to_contain_text("1 of 1 passing")
        expect(details).not_to_contain_text("before")
        times = [listed()["since"]]
    expect(card).to_contain_text("1 failing")
    times.append(listed()["since"])

    with open_port():
        expect(card).to_contain_text("1 of 1 passing")
        times.append(listed()["since"])
        assert times == sorted(set(times)), times

        web.run("drain")
        expect(card).to_contain_text("1 draining")
        web.run("drain", "--cancel")
        history = [re.compile(f"web-1: {state}") for state in ("OK$", "draining", "OK$", "web failing", "OK$")]
        expect(changes).to_have_text(history)
        page.reload()
        expect(changes).to_have_text(history)

        web.signal(signal.SIGTERM)
        expect(details).to_contain_text("left, web still offered")
        expect(card).to_contain_text("1 of 1 passing")
        assert "web-1" in watcher.servers()

    expect(card.locator(".failing")).to_have_text("0 of 1 passing")
    expect(card).to_contain_text("1 left")
    assert "web-1" not in watcher.servers()


def departures(page, url, program, *descriptions):
    """a, b and c vote."""
    own, _, other = (Agent(program, description) for description in descriptions)

    # A headless browser has no background tabs.
    page.add_init_script("Object.defineProperty(document, 'hidden', { get: () => window.isHidden })")
    page.goto(url)
    expect(page.locator("#banner")).to_contain_text("Healthy. 3 of 3 voters")
    page.evaluate("isHidden = true; document.dispatchEvent(new Event('visibilitychange'))")

    other.signal(signal.SIGSTOP)
    expect(page).to_have_title(re.compile("^Degraded"))
    other.signal(signal.SIGCONT)
    expect(page).to_have_title("chronik – chronik-agent")

    # An agent takes half a second to leave, which only a page that waits for a change is sure to see.
    with page.expect_request(re.compile("wait=")):
        page.evaluate("isHidden = false; document.dispatchEvent(new Event('visibilitychange'))")
    own.signal(signal.SIGTERM)

    # The page keeps the reason while the agent is silent.
    for _ in range(2):
        page.wait_for_event("requestfailed", lambda request: request.url.endswith("/status"))
    expect(page.locator("#banner")).to_contain_text("This agent has left.", timeout=1000)
    expect(page.locator("#problems")).not_to_contain_text("server")


def link_on_phone(page, url):
    page.set_viewport_size(PHONE)
    open_fleet(page, url)
    row(page, 9).click()
    page.get_by_text("This agent", exact=True).click()
    expect(page.locator("#agent")).to_contain_text("Encryption")

    shared = page.context.browser.new_page(viewport=PHONE)
    shared.goto(page.url)
    page.reload()
    for view in (shared, page):
        expect(row(view, 9)).to_have_attribute("aria-expanded", "true")
        expect(row(view, 9)).to_be_in_viewport(ratio=1)
        expect(view.locator("#hosts .details")).to_contain_text("round trip")
        expect(view.locator("#agent")).to_be_visible()

    row(page, 9).click()
    page.get_by_text("This agent", exact=True).click()
    expect(page).to_have_url(url)

    page.goto(f"{url}?q=refused")
    expect(row(page, 11)).to_be_in_viewport(ratio=1)

    cut = "cells => cells.filter(cell => cell.scrollWidth > cell.clientWidth).map(cell => cell.textContent)"
    assert page.locator("#hosts td.remarks").evaluate_all(cut) == []
    for button in page.get_by_role("button").all():
        box = button.bounding_box()
        assert min(box["width"], box["height"]) >= 24, (button.inner_text(), box)


def proxy(page, url):
    page.goto(url)
    banner = page.locator("#banner")

    for response, words in [
        ({"status": 403, "body": "Forbidden"}, "A proxy refuses the request.*status 403"),
        ({"status": 502, "body": "Bad Gateway"}, "This agent is not responding.*status 502"),
        ({"status": 200, "body": "<h1>Sign in</h1>"}, "The response is not from the agent"),
        ({"status": 403, "json": {"detail": "unknown host"}}, "This agent refuses the request.*unknown host"),
    ]:
        expect(banner).to_contain_text("Healthy.")
        page.route("**/v1/**", lambda route, _request, response=response: route.fulfill(**response))
        expect(banner).to_contain_text(re.compile(words))
        page.reload()
        expect(page.locator("#unreachable")).to_contain_text(re.compile(words))
        page.unroute("**/v1/**")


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
