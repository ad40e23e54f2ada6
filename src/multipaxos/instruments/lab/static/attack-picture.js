// The diagram of an attack: a column for each node, a row for each arrow, note and banner.

import { domFit, domNode } from "./dom.js";

const ATTACK_CHARACTER_PIXELS = 9;
const ATTACK_TONES = { log: "quiet", state: "quiet", resolved: "good", crashed: "bad", broken: "bad" };

/** Return the elements that show the rows of *view* in *width* pixels; a click calls *goTo* with a row's step. */
export function attackPicture(view, width, goTo) {
  const { columns } = view;
  // A client's column gets half the room of a node's.
  const places = columns.map((_, index) => index - Math.min(index, columns.length - view.nodes.length) / 2);
  const share = (name) => 0.04 + (0.92 * places[columns.indexOf(name)]) / Math.max(places.at(-1), 1);
  const heads = columns.map((name) => attackSpan(domNode("b", { text: name }), share(name)));
  const rows = view.rows.map((row, index) => {
    const when = row.place === view.step ? "is-now" : row.place > view.step ? "is-later" : "";
    const time = row.time === view.rows[index - 1]?.time ? "" : row.time;
    const lifelines = columns.map((name) => attackSpan(domNode("i", { class: `life is-${row.lives[name] ?? "client"}` }), share(name)));
    return domNode(
      "div",
      { class: `row ${when}`, title: row.words, onclick: () => goTo(row.place) },
      domNode("time", { class: "dim", text: time }),
      domNode("div", { class: "lanes" }, ...lifelines, ...attackShapes(row, share, width)),
    );
  });
  return [domNode("div", { class: "row heads" }, domNode("time"), domNode("div", { class: "lanes" }, ...heads)), ...rows];
}

function attackShapes(row, share, width) {
  const words = domNode("span", { class: "one-line", text: row.words });
  if (row.shape === "Banner") return [domNode("div", { class: `banner is-${ATTACK_TONES[row.kind] ?? "warn"}` }, words)];
  const at = share(row.end ?? row.server);
  const saved = row.saved ? [attackSpan(domNode("i", { class: "saved", title: "saved" }), at)] : [];
  if (row.shape === "Note") {
    const goesRight = at < 0.6;
    const note = domNode("div", { class: `note is-${ATTACK_TONES[row.kind] ?? "plain"} ${goesRight ? "" : "is-left"}` }, words);
    return [goesRight ? attackSpan(note, at, 1) : attackSpan(note, 0, at), ...saved];
  }
  const from = share(row.start);
  const room = Math.floor((Math.abs(from - at) * width) / ATTACK_CHARACTER_PIXELS);
  words.textContent = domFit([row.words, row.short].map((text) => (row.again ? `again: ${text}` : text)), room);
  const kinds = [from > at ? "is-left" : "", row.tip === "lost" ? "is-lost" : "", row.by_client ? "is-client" : ""];
  const arrow = domNode("div", { class: `arrow ${kinds.join(" ")}` }, words);
  return [attackSpan(arrow, Math.min(from, at), Math.max(from, at)), ...saved];
}

/** Let *element* reach from *left* to *right*, both as shares of the row's width. */
function attackSpan(element, left, right = left) {
  element.style.left = `${100 * left}%`;
  if (right > left) element.style.width = `${100 * (right - left)}%`;
  return element;
}
