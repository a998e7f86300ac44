"""A user in Chromium, and the checks that every page must pass."""
import shlex
import sys
from pathlib import Path

from playwright.sync_api import expect

WEB = Path(__file__).parents[2] / "console/web"
AXE = Path(sys.prefix) / "node_modules/axe-core/axe.min.js"
WAIT_MS_MAX = 120_000
LOOKS = [("dark", 360), ("light", 360), ("dark", 1440), ("light", 1440)]
# axe-core is slow. Without `--long`, it sees each theme and each width once.
SAMPLE_LOOKS = [LOOKS[0], LOOKS[-1]]
# The grid and the labels are grey, and the marks of events lie below the plot.
EMPTY_CHARTS = """() => [...document.querySelectorAll("canvas")].filter((canvas) => {
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height - 23);
    for (let at = 0; at < data.length; at += 4) if (data[at + 3] > 60 && data[at + 2] - data[at] > 55) return false;
    return true;
}).map((canvas) => canvas.parentNode.ariaLabel)"""
VIOLATIONS = """async () => (await axe.run({ resultTypes: ["violations"], preload: false })).violations
    .map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`)"""

expect.set_options(timeout=WAIT_MS_MAX)


class Viewer:
    def __init__(self, browser, link, options, prepare=None):
        self.url, self.options, self.problems = link.split("/login")[0], options, []
        self.page = page = browser.new_page(viewport={"width": 1440, "height": 800}, ignore_https_errors=True)
        page.set_default_timeout(WAIT_MS_MAX)
        page.on("pageerror", lambda error: self.problems.append(error.stack))
        page.on("dialog", lambda dialog: self.problems.append("a script has opened a dialog"))
        page.on("request", lambda request: self.url in request.url or self.problems.append(request.url))
        page.on("console", lambda message: "Content Security Policy" in message.text and self.problems.append(message.text))
        if options.from_disk:
            page.route("**/*.{js,css}", lambda route: route.fulfill(path=WEB / route.request.url.split("/", 3)[3]))
        if prepare:
            prepare(page)
        page.goto(link)
        self.main = page.get_by_role("main")

    def open(self, name):
        self.page.get_by_role("navigation").get_by_role("link", name=name, exact=True).click()
        expect(self.page.locator("h1")).to_have_text(name)

    def follow(self, name, within=None):
        (within or self.main).get_by_role("link", name=name, exact=True).first.click()

    def sees(self, text):
        expect(self.main).to_contain_text(text)

    def row(self, text):
        return self.main.get_by_role("row").filter(has_text=text)

    def act(self, button, within=None, **fields):
        """Confirms an action. Returns the arguments of the last command line that its dialog has shown, with its token."""
        (within or self.main).get_by_role("button", name=button, exact=True).first.click()
        dialog = self.page.get_by_role("dialog")
        for name, value in fields.items():
            dialog.locator(f"[name={name}]").fill(value)
        command = dialog.locator("code").inner_text()
        dialog.locator("button.primary").click()
        expect(dialog.locator("button:disabled")).to_have_count(0)
        assert dialog.get_by_role("alert").all_inner_texts() == []
        if dialog.is_visible():
            command = dialog.locator("code").inner_text()
            dialog.get_by_role("button", name="Done").click()
        # Unlike bash, shlex does not know $'…'.
        words = shlex.split(command.replace(" $'", " '"))
        if words[0] == "echo":
            return [words[1] if word == "-" else word for word in words[4:]]
        return words[1:]

    def wait_for_charts(self):
        expect(self.page.locator("[aria-busy]")).to_have_count(0)
        for _ in range(WAIT_MS_MAX // 1000):
            if not (empty := self.page.evaluate(EMPTY_CHARTS)):
                return
            self.page.wait_for_timeout(1000)
        raise AssertionError(f"empty charts: {empty}")

    def check(self, name, looks=LOOKS[-1:]):
        page = self.page
        if not page.evaluate("'axe' in window"):
            page.evaluate(AXE.read_text())
        page.mouse.move(0, 0)
        for theme, width in looks:
            page.set_viewport_size({"width": width, "height": 800})
            page.emulate_media(color_scheme=theme)
            page.evaluate("dispatchEvent(new Event('redraw')); scrollTo(0, 0)")
            expect(page.locator("[aria-busy]")).to_have_count(0)
            is_sample = looks == LOOKS and not self.options.long
            found = [] if is_sample and (theme, width) not in SAMPLE_LOOKS else page.evaluate(VIOLATIONS)
            if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
                found.append("the page scrolls sideways")
            found += [word for word in ("NaN", "undefined", "[object") if word in page.inner_text("body")]
            self.problems += [f"{name}, {theme}, {width} px: {problem}" for problem in found]
            if self.options.screenshots:
                page.screenshot(path=f"{self.options.screenshots}/{name}-{theme}-{width}.png", full_page=True, caret="initial")
