// Try every order of events, and open the shortest run that breaks an invariant.

import { controlButton } from "./controls.js";
import { domNode } from "./dom.js";

const EXPLORE_ABOUT = "Searches a small cluster, with the chosen bug, for the shortest run that breaks an invariant. The other settings do not apply.";

/** Make the button and its result; *chosenBug* returns the name of the bug, or "". */
export function createRunExplore(store, actions, chosenBug) {
  const result = domNode("p", { role: "status", "data-run": "explored" });
  const explore = async () => {
    if (store.state.busy) return;
    const bug = chosenBug();
    result.textContent = `${EXPLORE_ABOUT} This may take half a minute.`;
    const found = await actions.explore(bug);
    const bounds = Object.entries(found?.bounds ?? {}).filter(([, most]) => most > 0).map((bound) => bound.join(" "));
    result.textContent = found ? `With ${bug || "no bug"}: ${found.said} Bounds: ${bounds.join(", ")}.` : "";
    result.scrollIntoView({ block: "nearest" });
  };
  const button = controlButton("Try every order of events", explore, { title: EXPLORE_ABOUT, "data-run": "explore" });
  return { button, result };
}
