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

/** Write *value* as short as a chip needs it: `add D` and `D joins` are `+D`. */
function storySign(value) {
  if (value === "nothing") return "–";
  return value.replace(/^add (\w+)$|^(\w+) joins$/, "+$1$2").replace(" is master", "");
}

/** Draw a value with both a colour and a letter. A master's name wears a crown, and an order its id: `w#17`. */
export function storyChip(word, x, y, radius = 15) {
  const [value, id] = word.split("#");
  const sign = storySign(value);
  return domSvg(
    "g", { class: STORY_COLOURS.has(value) ? `value is-${value}` : "value" },
    value.endsWith(" is master") ? storyCrown(x, y - radius + 1, radius / 15) : null,
    domSvg("circle", { cx: x, cy: y, r: radius }),
    storyText(sign, x, y, { size: radius * (sign.length > 1 ? 1 : 1.2), anchor: "middle" }),
    id ? domSvg("rect", { class: "tag", x: x - 19, y: y - radius - 11, width: 38, height: 16, rx: 5 }) : null,
    id ? storyText(`#${id}`, x, y - radius - 3, { size: 14, anchor: "middle", class: "tag" }) : null,
  );
}

/** Draw *parts* in a line from the left: texts, and values as `{ value }`. Gives the nodes and their width. */
export function storyLine(parts, x, y, { size = STORY_FONT, weight = 400 } = {}) {
  const gap = size * 0.42;
  const radius = size * 0.78;
  let at = x;
  // In a line there is no room above a value, so an order's id follows it.
  const pieces = parts.flatMap((part) => part.value?.split(/(?=#)/).map((word, place) => (place ? word : { value: word })) ?? part);
  const nodes = pieces.map((part) => {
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

/** Measure the message that says *parts*. */
export function storyMessageWidth(parts, size) {
  return storyLine(parts, 0, 0, { size, weight: 600 }).width + 1.3 * size;
}

/** Draw a message around its middle, the point 0, 0. */
export function storyMessage(parts, size) {
  const width = storyMessageWidth(parts, size);
  return domSvg(
    "g", { class: "message" },
    domSvg("rect", { x: -width / 2, y: -size, width, height: 2 * size, rx: size }),
    ...storyLine(parts, 0.65 * size - width / 2, 0, { size, weight: 600 }).nodes,
  );
}

/** Draw a customer with an order; one that was *told* something has an answer, which may be wrong. */
export function storyCustomer({ value, told, stale, isBroken }, x, y, { scale = 1, isBare = false }) {
  const isRead = value === "read";
  const isServed = told !== undefined && told !== "nothing";
  const person = domSvg(
    "g", { class: "person" },
    domSvg("circle", { cx: 0, cy: -13, r: 6.5 }),
    domSvg("path", { d: "M-12 11 v-3 a12 12 0 0 1 24 0 v3 z" }),
  );
  return domSvg(
    "g", { class: isServed && (isBroken || stale) ? "customer is-wrong" : "customer", transform: `translate(${x} ${y}) scale(${scale})` },
    isBare ? null : person,
    isRead && isServed && !isBare ? storyText("?", -15, -20, { class: "name faint", anchor: "middle" }) : null,
    storyChip(isRead ? (told?.length === 1 ? told : "?") : value, 22, 2, 13),
    isServed ? domSvg("circle", { class: "receipt", cx: 33, cy: 14, r: 8.5 }) : null,
    isServed ? domSvg("path", { class: "tick", d: stale || told === "sold out" ? "M30 11 l6 6 m0 -6 l-6 6" : "M29 14 l3 3 l5 -6" }) : null,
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
export function storyClock(x, y, share, radius = 15) {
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
