// The diagram of an attack: a column for each node, a row for each arrow, note and banner.

import { domNode } from "./dom.js";

/** Return the elements that show the rows of *view*; a click on a row calls *goTo* with its step. */
export function attackPicture(view, goTo) {
  const { columns } = view;
  const share = (name) => (columns.indexOf(name) + 0.5) / columns.length;
  const heads = columns.map((name) => attackSpan(domNode("b", { text: name }), share(name)));
  const rows = view.rows.map((row, index) => {
    const when = row.place === view.step ? "is-now" : row.place > view.step ? "is-later" : "";
    const time = row.time === view.rows[index - 1]?.time ? "" : row.time;
    const lifelines = columns.map((name) => attackSpan(domNode("i", { class: `life is-${row.lives[name] ?? "client"}` }), share(name)));
    return domNode(
      "div",
      { class: `row ${when}`, title: row.words, onclick: () => goTo(row.place) },
      domNode("time", { text: time }),
      domNode("div", { class: "lanes" }, ...lifelines, ...attackShapes(row, share)),
    );
  });
  return [domNode("div", { class: "row heads" }, domNode("time"), domNode("div", { class: "lanes" }, ...heads)), ...rows];
}

function attackShapes(row, share) {
  const words = domNode("span", { text: row.again ? `again: ${row.words}` : row.words });
  if (row.shape === "Banner") return [domNode("div", { class: "banner", "data-kind": row.kind }, words)];
  const at = share(row.end ?? row.server);
  const saved = row.saved ? [attackSpan(domNode("i", { class: "saved", title: "saved" }), at)] : [];
  if (row.shape === "Note") {
    const goesRight = at < 0.7;
    const note = domNode("div", { class: `note ${goesRight ? "" : "is-left"}`, "data-kind": row.kind }, words);
    return [goesRight ? attackSpan(note, at, 1) : attackSpan(note, 0, at), ...saved];
  }
  const from = share(row.start);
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
