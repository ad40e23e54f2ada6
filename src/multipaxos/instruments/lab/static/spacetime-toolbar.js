// The switches of the space-time diagram: zoom, link, kinds of messages, routine, future.

import { controlMenu, controlOptions, controlSign, controlSwitch } from "./controls.js";
import { domCut, domNode } from "./dom.js";

const SPACETIME_LINKS_MAX = 400;

/** Return the different values of *part* among the messages of *run*. */
function spacetimeEach(run, part) {
  return [...new Set(run?.payload.messages.map((message) => message[part]))];
}

function spacetimeKindSwitch(kind, store, actions) {
  const show = (isShown) => {
    const kinds = new Set(store.state.filter.kinds);
    if (isShown) kinds.delete(kind);
    else kinds.add(kind);
    actions.setFilter({ kinds });
  };
  return controlSwitch(domCut(kind, 24), `Show ${domCut(kind, 60)} messages`, show, { checked: !store.state.filter.kinds.has(kind) });
}

/** Make the toolbar of the diagram. */
export function createSpacetimeToolbar(store, actions) {
  const links = domNode("select", {
    "aria-label": "Show one link only",
    title: "Show one link of the chain only",
    onchange: () => actions.setFilter({ link: links.value === "" ? null : Number(links.value) }),
  });
  const kinds = domNode("div", { class: "st-kinds" });
  const menu = controlMenu("messages", kinds, { class: "st-kinds-menu" });
  const routine = controlSwitch("routine", "Show timers, syncs and late answers as well (H)", (isOn) => actions.setFilter({ routine: isOn }));
  const future = controlSwitch("future", "Show faintly what comes later (G)", (isOn) => actions.setDiagram({ future: isOn }));
  const fill = ({ run }) => {
    const numbers = spacetimeEach(run, "link").filter(Number.isInteger).sort((a, b) => a - b).slice(0, SPACETIME_LINKS_MAX);
    links.replaceChildren(...controlOptions([["", "all links"], ...numbers.map((link) => [link, `link ${link}`])]));
    kinds.replaceChildren(...spacetimeEach(run, "kind").sort().slice(0, 60).map((kind) => spacetimeKindSwitch(kind, store, actions)));
  };
  const draw = ({ filter, diagram }) => {
    routine.control.checked = filter.routine;
    future.control.checked = diagram.future;
    links.value = filter.link ?? "";
    menu.classList.toggle("is-on", filter.kinds.size > 0);
  };
  store.watch(fill, "run");
  store.watch(draw, "run", "filter", "diagram");
  return domNode(
    "div",
    { class: "st-tools bar", role: "toolbar", "aria-label": "Space-time diagram" },
    controlSign("−", "Zoom out (−)", () => actions.zoom(1 / 1.25)),
    controlSign("+", "Zoom in (+)", () => actions.zoom(1.25)),
    controlSign("fit", "Fit the run into the picture (F)", () => actions.fit()),
    domNode("span", { class: "gap" }),
    links,
    menu,
    routine,
    future,
  );
}
