// The help: how to read the pictures, and the keys.

import { controlClose } from "./controls.js";
import { DOM_STAR, domNode, domSvg } from "./dom.js";
import { spacetimeSign } from "./spacetime-marks.js";

const helpLine = (name, x1, y1, x2, y2) => domSvg("line", { class: name, x1, y1, x2, y2 });
const helpMark = (name, sign, x, y) => domSvg("path", { class: name, d: spacetimeSign(sign, 5).path, transform: `translate(${x},${y})` });
const helpLease = (name, x, width) => domSvg("g", { class: name }, domSvg("rect", { x, y: 1, width, height: 18, rx: 2 }));

/** Return what each sign means, and its shapes, which have the styles of the diagram. */
const helpSigns = () => [
  [
    "A value is chosen: a quorum has accepted one number. Nobody may know it yet.",
    domSvg("path", { class: "st-star", d: DOM_STAR, transform: "translate(20,11) scale(0.67)" }),
  ],
  [
    "A message; its colour is that of the value that its round proposes. An open dot is where it is now.",
    helpLine("st-shaft", 3, 5, 26, 13),
    domSvg("circle", { class: "st-open", cx: 29, cy: 14, r: 4 }),
  ],
  [
    "A grey arrow was refused: point at it, or select it, to see why.",
    helpLine("st-shaft dim", 3, 5, 35, 15),
    helpLine("st-shaft dim", 32, 7, 28, 20),
  ],
  ["A message that was lost ends in a cross.", helpLine("st-shaft", 3, 5, 25, 11), helpMark("st-lost", "cross", 26, 11)],
  [
    "The server saves: what follows is sent only after it.",
    helpLine("st-column", 20, 0, 20, 20),
    helpMark("st-sign is-filled", "disk", 20, 10),
  ],
  [
    "A bar beside a column: the lease that this server believes in. Filled: its own. Outlined: that of the master named.",
    helpLease("st-lease is-own", 10, 6),
    helpLease("st-lease", 23, 9),
  ],
  [
    "A broken column: the server is down. A thick one: it is paused.",
    helpLine("st-column is-down", 13, 0, 13, 20),
    helpLine("st-column is-paused", 27, 0, 27, 20),
  ],
];

function helpSign([words, ...shapes]) {
  const svg = domSvg("svg", { class: "help-sign", viewBox: "0 0 40 20", "aria-hidden": "true" }, ...shapes);
  return domNode("li", {}, svg, words);
}

function helpKeys([title, rows]) {
  const key = ([, written, words]) => [domNode("dt", {}, domNode("kbd", { text: written })), domNode("dd", { text: words })];
  return domNode("section", {}, domNode("h3", { text: title }), domNode("dl", { class: "help-keys" }, ...rows.flatMap(key)));
}

/** Make the help in *dialog*, with the *table* of keys. */
export function createHelpView(dialog, table) {
  dialog.append(
    domNode("header", { class: "bar is-spread" }, domNode("h2", { text: "How to read and steer the lab" }), controlClose(dialog)),
    domNode("ul", { class: "help-reading" }, ...helpSigns().map(helpSign)),
    domNode("p", {
      text: "In the space-time diagram ↑ and ↓ go from event to event, Enter selects. A double click goes to that moment. Whatever you change makes a new branch; the old future stays.",
    }),
    domNode("div", { class: "help-columns" }, ...table.map(helpKeys)),
  );
}
