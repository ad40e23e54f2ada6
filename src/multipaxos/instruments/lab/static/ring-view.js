// The ring: the same instant as in the diagram, as a place. Servers on a circle, messages between them.

import { colourChoice } from "./colour.js";
import { domOncePerFrame, domSvg } from "./dom.js";
import { ringCard } from "./ring-card.js";
import { createRingWall } from "./ring-draw-wall.js";
import { ringMessages } from "./ring-messages.js";
import { ringPlaces, ringSize } from "./ring-places.js";
import { ringWalls } from "./ring-walls.js";

/** Make the ring in *element*. */
export function createRingView(element, store, actions) {
  const [wires, cards, over] = [domSvg("g", {}), domSvg("g", {}), domSvg("g", {})];
  const svg = domSvg("svg", { class: "ring", role: "group", "aria-label": "The servers at this instant" }, cards, wires, over);
  element.append(svg);
  // Observe the size: reading it at each step would force a layout.
  let room = { width: 0, height: 0 };
  const draw = domOncePerFrame(() => ringDraw(store.state, room, svg, wires, cards));
  new ResizeObserver(([{ contentRect }]) => {
    room = contentRect;
    draw();
  }).observe(element);
  store.watch(draw, "run", "at", "selection");
  const choose = (event) => {
    const chosen = event.target.closest("[data-message], [data-server]");
    if (!chosen) return false;
    const { message, server } = chosen.dataset;
    actions.select(message === undefined ? { kind: "server", uid: server } : { kind: "message", index: Number(message) });
    return true;
  };
  svg.addEventListener("click", choose);
  svg.addEventListener("keydown", (event) => {
    if ((event.key === "Enter" || event.key === " ") && choose(event)) event.preventDefault();
  });
  createRingWall(svg, over, store, actions);
}

function ringDraw({ run, at, selection }, room, svg, wires, cards) {
  if (run === null) return;
  const picture = run.state(at);
  const servers = run.payload.servers.filter((uid) => Object.hasOwn(picture.servers, uid));
  const size = ringSize(servers.length, room.width, room.height);
  svg.setAttribute("viewBox", `0 0 ${size.width} ${size.height}`);
  const places = ringPlaces(servers, size);
  const choice = ringChoice(run, at, selection);
  const lit = new Set(selection?.kind === "server" ? [selection.uid] : choice?.acceptors);
  colourChoice(svg, run, choice?.link, choice?.proposal);
  const focused = document.activeElement?.dataset ?? {};
  const selected = selection?.kind === "message" ? selection.index : null;
  const { nodes, reach } = ringWalls(picture.blocked, places);
  wires.replaceChildren(...nodes, ...ringMessages(run, at, { places, size, selected, reach }));
  cards.replaceChildren(...servers.map((uid) => ringCard(run, picture, uid, places.get(uid), lit.has(uid))));
  ringFocusAgain(focused, wires, cards);
}

/** Return the choice that is selected, or was just made. */
function ringChoice({ payload: { decisions } }, at, selection) {
  const choiceAt = (place) => decisions.find(({ event }) => event === place);
  return (selection?.kind === "event" && choiceAt(selection.index)) || choiceAt(at - 1);
}

/** Restore the focus after a redraw. */
function ringFocusAgain({ message, server }, wires, cards) {
  if (message !== undefined) wires.querySelector(`[data-message="${CSS.escape(message)}"]`)?.focus();
  else if (server !== undefined && document.activeElement === document.body) cards.querySelector(`[data-server="${CSS.escape(server)}"]`)?.focus();
}
