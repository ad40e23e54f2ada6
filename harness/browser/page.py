"""
A Selenium page object for the lab.

A run is one simulated execution, described by a scenario script. The page draws it as a space-time
diagram, and as a ring of servers with the messages in flight.
"""

from collections.abc import Callable
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote

from selenium import webdriver
from selenium.common.exceptions import (
    ElementClickInterceptedException,
    StaleElementReferenceException,
)
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.ui import Select, WebDriverWait

WAIT_SECONDS_MAX = 60.0
POLL_SECONDS = 0.1
WIDTH, HEIGHT = 1440, 756
Result = TypeVar("Result")


class Page:
    """The page at *url* in a *driver*'s window."""

    keys = Keys

    def __init__(self, driver: webdriver.Chrome, url: str) -> None:
        self.driver = driver
        self.url = url

    def open(self, fragment: str = "") -> None:
        """Load the page with this URL *fragment*, and wait until a run is drawn."""
        self.driver.get(self.url + fragment)
        self.wait_for_run()

    def is_in_view(self, selector: str) -> bool:
        """Return whether all matching elements are whole in the window, with nothing cut off."""
        self.find(selector)
        check = """
            const fits = (element) => {
              const box = element.getBoundingClientRect();
              const frames = [new DOMRect(0, 0, innerWidth, innerHeight)];
              for (let outer = element.parentElement; outer; outer = outer.parentElement) {
                const clips = getComputedStyle(outer).overflow !== "visible";
                if (clips) frames.push(outer.getBoundingClientRect());
              }
              return box.height > 0 && frames.every((frame) =>
                box.top > frame.top - 2 && box.bottom < frame.bottom + 2
                && box.left > frame.left - 2 && box.right < frame.right + 2);
            };
            return [...document.querySelectorAll(arguments[0])].every(fits);
        """
        return bool(self.run_js(check, selector))

    def wait(self, condition: Callable[[], Result | None], description: str) -> Result:
        """Wait until *condition* returns a truthy value, and return that value."""
        # A redraw may replace an element between finding it and using it.
        ignored_errors = [StaleElementReferenceException]
        waiting = WebDriverWait(self.driver, WAIT_SECONDS_MAX, POLL_SECONDS, ignored_errors)
        result = waiting.until(lambda _: condition(), description)
        assert result is not None, description
        return result

    def set_fragment(self, fragment: str) -> None:
        """Change the URL fragment without reloading the page."""
        self.run_js("location.hash = arguments[0]", fragment)

    def open_script(self, script: str) -> None:
        """Open the page with the run of *script*."""
        self.open(f"#script={quote(script, safe='')}")

    def show(self, fragment: str, script: str) -> None:
        """Set the URL *fragment* without reloading, and wait until *script* is shown."""
        self.driver.execute_async_script(
            "const [fragment, script, done] = arguments;"
            "const field = document.querySelector('[data-run=script]');"
            "const look = () => (field.value === script ? done() : setTimeout(look, 20));"
            "location.hash = fragment;"
            "look();",
            fragment,
            script,
        )
        self.wait_for_render()

    def show_script(self, script: str) -> None:
        """Show the run of *script* without reloading the page."""
        self.show(f"#script={quote(script, safe='')}", script)

    def resize(self, width: int = WIDTH, height: int = HEIGHT) -> None:
        """Set the viewport's size. Use even numbers: the tests' device scale factor is 0.5."""
        read_size = "return [innerWidth, innerHeight]"
        if self.run_js(read_size) == [width, height]:
            return
        decoration_height = self.run_js("return outerHeight - innerHeight")
        self.driver.set_window_size(width, height + decoration_height)
        self.wait(lambda: self.run_js(read_size) == [width, height], f"{width} by {height} pixels")

    def wait_for_run(self) -> None:
        """Wait until a run is drawn."""
        self.find("#spacetime [data-event]")

    @property
    def title(self) -> str:
        """The title of the run that is shown."""
        return self.text("h1")

    @property
    def event_position(self) -> int:
        """How many events of the run are shown."""
        return int(self.run_js("return document.querySelector('#spacetime').dataset.at") or 0)

    def drawn_svgs(self) -> list[str]:
        """Wait for rendering, and return the SVG source of the diagram and of the ring."""
        self.wait_for_render()
        picture = "return [...document.querySelectorAll('#spacetime .st-svg, #ring svg')]"
        drawn: list[str] = self.run_js(f"{picture}.map((svg) => svg.outerHTML)")
        assert drawn
        return drawn

    def wait_for_render(self) -> None:
        """Wait until two frames in a row have been drawn."""
        self.driver.execute_async_script(
            "const done = arguments[0];"
            "requestAnimationFrame(() => requestAnimationFrame(() => requestAnimationFrame(done)));"
        )

    def select_option(self, selector: str, value: str) -> None:
        """Choose the option *value* of the list that *selector* finds."""
        Select(self.find(selector)).select_by_value(value)

    def fill(self, selector: str, text: str) -> None:
        """Replace the contents of the matching input field with *text*."""
        field = self.find(selector)
        field.clear()
        field.send_keys(text)

    def drag(self, selector: str, start: tuple[float, float], end: tuple[float, float]) -> None:
        """Drag across the matching element. Points are fractions of its width and height."""
        element = self.find(selector)
        width, height = element.size["width"], element.size["height"]
        (x1, y1), (x2, y2) = (
            (int((x - 0.5) * width), int((y - 0.5) * height)) for x, y in (start, end)
        )
        actions = ActionChains(self.driver, duration=50)
        actions.move_to_element_with_offset(element, x1, y1).click_and_hold()
        actions.move_to_element_with_offset(element, (x1 + x2) // 2, (y1 + y2) // 2)
        actions.move_to_element_with_offset(element, x2, y2).release().perform()

    def download_to(self, directory: Path) -> None:
        """Make the browser save downloads in *directory*."""
        parameters = {"behavior": "allow", "downloadPath": str(directory)}
        self.driver.execute_cdp_cmd("Page.setDownloadBehavior", parameters)

    def set_offline(self, is_offline: bool) -> None:
        """Turn the browser's offline emulation on or off."""
        conditions = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
        self.driver.execute_cdp_cmd("Network.enable", {})
        self.driver.execute_cdp_cmd(
            "Network.emulateNetworkConditions", {"offline": is_offline, **conditions}
        )
        if not is_offline:
            self.driver.execute_cdp_cmd("Network.disable", {})

    def emulate_media(self, feature: str, value: str) -> None:
        """Emulate a CSS media *feature*, such as ``prefers-reduced-motion``."""
        features = [{"name": feature, "value": value}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})

    def contrast(self, selector: str) -> float:
        """Return the WCAG contrast ratio of the matching text to the page's background."""
        luminance = """
            const light = (colour) => {
              const parts = colour.match(/[\\d.]+/g).slice(0, 3).map((part) => {
                const share = Number(part) / 255;
                return share <= 0.03928 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4;
              });
              return 0.2126 * parts[0] + 0.7152 * parts[1] + 0.0722 * parts[2];
            };
            const ink = light(getComputedStyle(arguments[0]).color);
            const paper = light(getComputedStyle(document.body).backgroundColor);
            return (Math.max(ink, paper) + 0.05) / (Math.min(ink, paper) + 0.05);
        """
        return float(self.run_js(luminance, self.find(selector)))

    def value(self, selector: str) -> str:
        """Return the value of the matching input field."""
        return str(self.run_js("return arguments[0].value", self.find(selector)))

    def find_all(self, selector: str) -> list[WebElement]:
        """Return all matching elements, without waiting."""
        return list(self.run_js("return [...document.querySelectorAll(arguments[0])]", selector))

    def find(self, selector: str) -> WebElement:
        """Wait for a matching element and for pending redraws, and return the element."""
        query = partial(self.run_js, "return document.querySelector(arguments[0])", selector)
        self.wait(query, selector)
        # A draw that changes the layout causes another in the next frame, which replaces elements.
        self.wait_for_render()
        element: WebElement = self.wait(query, selector)
        return element

    def click(self, selector: str) -> None:
        """Click the first visible matching element, as soon as it is clickable."""
        alignments = cycle(("center", "end", "start"))
        self.wait(lambda: self._try_click(selector, next(alignments)), selector)

    def _try_click(self, selector: str, alignment: str) -> bool:
        element = self.run_js(
            "const found = [...document.querySelectorAll(arguments[0])];"
            "const element = found.find((one) => one.checkVisibility()) ?? null;"
            "element?.scrollIntoView({ block: arguments[1] });"
            "return element;",
            selector,
            alignment,
        )
        if element is None:
            return False
        try:
            element.click()
        except (ElementClickInterceptedException, StaleElementReferenceException):
            # Another element covers it at this scroll position, or a redraw has replaced it.
            return False
        return True

    def press_on_page(self, *keys: str) -> None:
        """Press keys that the page as a whole listens to."""
        self.run_js("document.activeElement.blur()")
        self.press(*keys)

    def press(self, *keys: str) -> None:
        """Press keys one after the other, each wherever the focus is by then."""
        # Sending them to an element is slower, and fails if a redraw has replaced it.
        ActionChains(self.driver).send_keys(*keys).perform()

    def press_without_render(self, *keys: str) -> None:
        """Dispatch *keys*, by their DOM names, without drawing the page between them."""
        self.run_js(
            "for (const key of arguments)"
            "  document.body.dispatchEvent(new KeyboardEvent('keydown', { key, bubbles: true }));",
            *keys,
        )

    def text(self, selector: str) -> str:
        """Return the visible text of the matching element."""
        # Use a single round trip to the browser: each takes as long as drawing a step.
        read = (
            "const found = document.querySelector(arguments[0]);"
            "return found && [found.checkVisibility() ? found.innerText.trim() : ''];"
        )
        return str(self.wait(lambda: self.run_js(read, selector), selector)[0])

    def run_js(self, script: str, *arguments: Any) -> Any:
        """Run JavaScript in the page."""
        return self.driver.execute_script(script, *arguments)
