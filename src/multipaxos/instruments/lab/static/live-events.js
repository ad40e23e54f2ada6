// The list of a running cluster's events, the newest first.

import { controlSwitch } from "./controls.js";
import { domNode } from "./dom.js";

const LIVE_LINES_MAX = 200;
const LIVE_UNLISTED = new Set(["trace", "timer set", "timer fired", "timer cancelled", "saved", "answered"]);
export const LIVE_BACKGROUND = new Set([...LIVE_UNLISTED, "sent", "delivered", "dropped", "lease began", "foreign lease"]); // an idle cluster has these too
const LIVE_TONES = {
  refused: "bad", dropped: "bad", crashed: "bad", halted: "bad", "round lost": "bad", paused: "warn", resumed: "warn", wires: "warn",
  resolved: "good", learned: "good", chosen: "good", "caught up": "good", "lease began": "lease", "lease ended": "lease", "foreign lease": "lease",
};

function liveLine({ event, said }) {
  return domNode("li", { class: `live-line is-${LIVE_TONES[event.kind] ?? "plain"}`, "data-kind": event.kind },
    domNode("time", { class: "dim", text: event.time.toFixed(3) }),
    domNode("span", { text: said }));
}

/** Make the list. `add(news)` takes events, each with what is `said` of it. Routine traffic is listed only on request. */
export function createLiveEvents() {
  const lines = domNode("ol", { class: "live-lines", "aria-label": "What happens, the newest first", tabindex: "0", "data-live": "lines" });
  // Each choice has its own newest events, so that routine traffic cannot push out a write.
  const [notable, all] = [LIVE_BACKGROUND, LIVE_UNLISTED].map((hiddenKinds) => ({ hiddenKinds, items: [] }));
  let chosen = notable;
  const prepend = (items) => {
    lines.prepend(...items.map(liveLine).reverse());
    while (lines.childElementCount > LIVE_LINES_MAX) lines.lastElementChild.remove();
  };
  const choose = (showsRoutine) => {
    chosen = showsRoutine ? all : notable;
    lines.replaceChildren();
    prepend(chosen.items);
  };
  const routine = controlSwitch("routine traffic", "List each message, and each renewal of a lease", choose, { "data-live": "routine" });
  return {
    element: domNode("section", {}, domNode("div", { class: "bar is-spread" }, domNode("h3", { text: "Events" }), routine), lines),
    add(news) {
      for (const list of [notable, all]) {
        const items = news.filter(({ event }) => !list.hiddenKinds.has(event.kind)).slice(-LIVE_LINES_MAX);
        list.items = [...list.items, ...items].slice(-LIVE_LINES_MAX);
        if (list === chosen) prepend(items);
      }
    },
  };
}
