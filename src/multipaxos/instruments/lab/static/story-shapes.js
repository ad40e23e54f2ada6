// The shapes of the story's pictures: values, customers, messages, clocks.

import { domSvg } from "./dom.js";

const STORY_COLOURS = new Set(["w", "x", "y", "z"]);
const STORY_FONT = 18;

let storyRuler = null;

/** Measure *text* as it will be drawn. */
export function storyWidth(text, size = STORY_FONT, weight = 400) {
  storyRuler ??= document.createElement("canvas").getContext("2d");
  storyRuler.font = `${weight} ${size}px ${getComputedStyle(document.body).fontFamily}`;
  return storyRuler.measureText(text).width;
}

/** Write *text* with its middle, or its beginning, at a point. */
export function storyText(text, x, y, { size = STORY_FONT, anchor = "start", ...attributes } = {}) {
  return domSvg("text", { x, y, "font-size": size, "text-anchor": anchor, "dominant-baseline": "central", ...attributes, text });
}

/** Write *value* as short as a chip needs it: `add D` is `+D`. */
function storySign(value) {
  if (value === "nothing") return "–";
  return value.replace(/^add (\w+)$/, "+$1").replace(/^(\w+) is a member.*/, "$1");
}

/** Draw a value with both a colour and a letter, so that neither has to suffice alone. */
export function storyChip(value, x, y, radius = 15) {
  const sign = storySign(value);
  const name = STORY_COLOURS.has(value) ? `value is-${value}` : "value";
  return domSvg(
    "g", { class: name },
    domSvg("circle", { cx: x, cy: y, r: radius }),
    storyText(sign, x, y, { size: radius * (sign.length > 1 ? 1 : 1.2), anchor: "middle" }),
  );
}

/** Draw *parts* in a line from the left: texts, and values as `{ value }`. Gives the nodes and their width. */
export function storyLine(parts, x, y, { size = STORY_FONT, weight = 400 } = {}) {
  const gap = size * 0.42;
  const radius = size * 0.78;
  let at = x;
  const nodes = parts.map((part) => {
    if (typeof part === "string") {
      const node = storyText(part, at, y, { size, "font-weight": weight });
      at += storyWidth(part, size, weight) + gap;
      return node;
    }
    const node = storyChip(part.value, at + radius, y, radius);
    at += 2 * radius + gap;
    return node;
  });
  return { nodes, width: at - gap - x };
}

/** Draw a message around its middle, the point 0, 0. */
export function storyMessage(parts, isSmall) {
  const size = isSmall ? 15 : 18;
  const half = size;
  const measured = storyLine(parts, 0, 0, { size, weight: 600 }).width;
  const { nodes } = storyLine(parts, -measured / 2, 0, { size, weight: 600 });
  const width = measured + 1.3 * size;
  return domSvg(
    "g", { class: "message" },
    domSvg("rect", { x: -width / 2, y: -half, width, height: 2 * half, rx: half }),
    ...nodes,
  );
}

/** Draw a customer with an order; one that was *told* something has an answer, which may be wrong. */
export function storyCustomer({ value, told, stale, isBroken }, x, y, scale = 1) {
  const isRead = value === "read";
  const isServed = told !== undefined && told !== "nothing";
  const person = domSvg(
    "g", { class: "person" },
    domSvg("circle", { cx: 0, cy: -13, r: 6.5 }),
    domSvg("path", { d: "M-12 11 v-3 a12 12 0 0 1 24 0 v3 z" }),
  );
  return domSvg(
    "g", { class: isServed && (isBroken || stale) ? "customer is-wrong" : "customer", transform: `translate(${x} ${y}) scale(${scale})` },
    person,
    isRead && isServed ? storyText("?", -15, -20, { class: "name faint", anchor: "middle" }) : null,
    storyChip(isRead ? (told ?? "?") : value, 22, 2, 13),
    isServed ? domSvg("circle", { class: "receipt", cx: 33, cy: 14, r: 8.5 }) : null,
    isServed ? domSvg("path", { class: "tick", d: stale ? "M30 11 l6 6 m0 -6 l-6 6" : "M29 14 l3 3 l5 -6" }) : null,
  );
}

/** Draw a master's crown that rests on a point. */
export function storyCrown(x, y, scale = 1) {
  return domSvg("path", { class: "crown", d: "M-9 0 v-9 l4.5 4 l4.5 -6 l4.5 6 l4.5 -4 v9 z", transform: `translate(${x} ${y}) scale(${scale})` });
}

/** Draw a ticket around a point. */
export function storyTicket(x, y) {
  return domSvg(
    "g", { class: "ticket", transform: `translate(${x} ${y})` },
    domSvg("path", { d: "M-27 -15 h54 v9 a6 6 0 0 0 0 12 v9 h-54 v-9 a6 6 0 0 0 0 -12 z" }),
    domSvg("path", { class: "fold", d: "M10 -12 v24" }),
  );
}

/** Draw a clock with a *share* of its time left; its hand goes round once. */
export function storyClock(x, y, share, radius = 14) {
  const angle = -2 * Math.PI * Math.min(share, 0.9999);
  const [endX, endY] = [x + radius * Math.sin(angle), y - radius * Math.cos(angle)];
  const pie = `M${x} ${y} V${y - radius} A${radius} ${radius} 0 ${share > 0.5 ? 1 : 0} 0 ${endX} ${endY} z`;
  return domSvg(
    "g", { class: share > 0 ? "clock" : "clock is-over" },
    domSvg("circle", { cx: x, cy: y, r: radius }),
    share > 0 ? domSvg("path", { class: "left", d: pie }) : null,
    domSvg("path", { class: "hand", d: `M${x} ${y} L${x + (endX - x) * 0.75} ${y + (endY - y) * 0.75}` }),
  );
}
