// Keys, a presenter's remote, and swipes.

const STORY_KEYS = {
  ArrowRight: "forward", ArrowDown: "forward", PageDown: "forward", " ": "forward",
  ArrowLeft: "back", ArrowUp: "back", PageUp: "back", Backspace: "back", Escape: "leave",
};
const STORY_DRAGGED = "input, [role=slider]";
const STORY_WIPE = 60; // the shortest swipe, in pixels

function storyAnswerByNumber(key) {
  const buttons = [...document.querySelectorAll("[data-answer]")];
  buttons[Number(key) - 1]?.click();
}

/** Let keys and swipes lead *forward* and *back*, and Escape *leave* what the reader has changed; a digit answers a question. */
export function createStoryKeys(ways) {
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
    if (document.querySelector("dialog[open], :popover-open")) return;
    if (event.key.startsWith("Arrow") && event.target.closest(STORY_DRAGGED)) return;
    if (event.key === " " && event.target.closest("button, a, summary")) return;
    if (/^[1-9]$/.test(event.key)) storyAnswerByNumber(event.key);
    const way = STORY_KEYS[event.key];
    const isScrolling = /^Arrow(Up|Down)$/.test(event.key) && document.documentElement.scrollHeight > innerHeight;
    if (!way || isScrolling) return;
    event.preventDefault();
    ways[way]();
  });
  let from = null;
  const main = document.querySelector("main");
  main.addEventListener("touchstart", ({ touches, target }) => {
    // On a magnified page, a finger pans.
    from = touches.length === 1 && visualViewport.scale <= 1 && !target.closest(STORY_DRAGGED) ? touches[0] : null;
  }, { passive: true });
  main.addEventListener("touchend", ({ changedTouches }) => {
    if (from === null) return;
    const [way, scrolled] = ["clientX", "clientY"].map((axis) => changedTouches[0][axis] - from[axis]);
    if (Math.abs(way) >= Math.max(STORY_WIPE, Math.abs(scrolled))) ways[way < 0 ? "forward" : "back"]();
  });
}
