// Keys, a presenter's remote, and swipes.

const STORY_KEYS = {
  ArrowRight: "forward", ArrowDown: "forward", PageDown: "forward", " ": "forward",
  ArrowLeft: "back", ArrowUp: "back", PageUp: "back", Backspace: "back",
};
const STORY_WIPE = 60; // the shortest swipe, in pixels

function storyAnswerByNumber(key) {
  const buttons = [...document.querySelectorAll("#answers button")];
  buttons[Number(key) - 1]?.click();
}

/** Let keys and swipes lead *forward* and *back*; a digit answers a question. */
export function createStoryKeys(ways) {
  document.addEventListener("keydown", (event) => {
    if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest("dialog[open]")) return;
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
  main.addEventListener("touchstart", ({ touches }) => {
    // On a magnified page, a finger pans.
    from = touches.length === 1 && visualViewport.scale <= 1 ? touches[0].clientX : null;
  }, { passive: true });
  main.addEventListener("touchend", ({ changedTouches }) => {
    const way = from === null ? 0 : changedTouches[0].clientX - from;
    if (Math.abs(way) >= STORY_WIPE) ways[way < 0 ? "forward" : "back"]();
  });
}
