// What is on a server's disk, as a card beside it.

import { domSvg } from "./dom.js";
import { storyChip, storyCrown, storyLine, storyText, storyTicket, storyWidth } from "./story-shapes.js";

const STORY_SLOTS_SHOWN = 5;

/** Return the rows of a card: each has a `key` by which a change is found, and draws itself. */
function storyRows(server, view, size) {
  if (server.blank) return [{ key: "blank", draw: (x, y) => [storyText("empty", x, y, { size, class: "faint" })] }];
  if (view === "tickets") return [storyTicketRow(server, size)];
  if (view === "members") return [storyMembersRow(server, size), storySlotsRow(server, size)].filter(Boolean);
  if (view === "list") return [storySlotsRow(server, size)].filter(Boolean);
  const line = (key, ...parts) => ({ key, draw: (x, y) => storyLine(parts, x, y, { size }).nodes });
  const decided = server.list?.map(([, value]) => ({ value }));
  return [
    decided ? line(`list ${server.list}`, "knows", ...decided) : null,
    server.promised ? line(`promised ${server.promised}`, `promised ${server.promised}`) : null,
    server.accepted ? line(`accepted ${server.accepted}`, "accepted", { value: server.accepted[1] }, server.accepted[0]) : null,
  ].filter(Boolean);
}

function storyTicketRow(server, size) {
  const buyer = server.accepted?.[1] ?? server.list?.at(-1)?.[1];
  if (!buyer) return { key: "free", draw: (x, y) => [storyText("tickets", x, y, { size }), storyTicket(x + storyWidth("tickets", size) + 42, y)] };
  return { key: `sold ${buyer}`, draw: (x, y) => storyLine(["sold to", { value: buyer }], x, y, { size }).nodes };
}

function storyMembersRow({ members = [] }, size) {
  return { key: `members ${members}`, draw: (x, y) => [storyText(`members: ${members.join(" ")}`, x, y, { size })] };
}

/** The newest slots, each with its number below its value. */
function storySlotsRow({ list }, size) {
  if (!list) return null;
  // An empty slot is shown only where it would leave a gap in the numbers.
  const shown = list.slice(0, list.findLastIndex(([, value]) => value !== "nothing") + 1).slice(-STORY_SLOTS_SHOWN);
  const draw = (x, y) => shown.flatMap(([slot, value], index) => storySlot(slot, value, x + 15 + index * 38, y, size));
  return { key: `list ${list}`, isHigh: true, draw };
}

function storySlot(slot, value, x, y, size) {
  const number = storyText(slot, x, y + 25, { size: size * 0.8, anchor: "middle", class: "faint" });
  const master = /^(\w+) is master$/.exec(value);
  if (master) return [storyCrown(x, y - 16), storyChip(master[1], x, y), number];
  return [storyChip(value, x, y), number];
}

/** Tell how many rows the cards in *scenes* have at most. */
export function storyRowsMax(scenes, view) {
  const counts = scenes.flatMap(({ servers }) => Object.values(servers).map((server) => {
    const rows = storyRows(server, view, 1);
    return rows.length + (rows.some((row) => row.isHigh) ? 0.5 : 0);
  }));
  return Math.max(1, ...counts);
}

/**
 * Draw the card of *server* at its *place*. Rows that it did not have *since* the frame began are marked
 * as new; those that it did not have just *before* land on it.
 */
export function storyCard(server, { place, places, view, since, before }) {
  const size = places.isSmall ? 15.5 : 18;
  const rows = storyRows(server, view, size);
  const isIn = (other) => {
    const keys = new Set(storyRows(other ?? server, view, size).map((row) => row.key));
    return (row) => keys.has(row.key);
  };
  const [isOld, isThere] = [isIn(since), isIn(before)];
  const heights = rows.map((row) => places.rowHeight + (row.isHigh ? 16 : 0));
  const height = Math.max(heights.reduce((sum, one) => sum + one, 0), places.rowHeight) + places.pad;
  const { x, width, isCentred } = place.card;
  const top = isCentred ? place.card.y - height / 2 : place.card.y;
  let y = top + places.pad / 2;
  const drawn = rows.map((row, index) => {
    const middle = y + places.rowHeight / 2;
    const mark = !isOld(row) ? domSvg("rect", { class: "is-new", x: x + 5, y: y + 2, width: width - 10, height: heights[index] - 4, rx: 9 }) : null;
    y += heights[index];
    return domSvg("g", { class: isThere(row) ? "row" : "row lands" }, mark, ...row.draw(x + (places.isSmall ? 11 : 16), middle));
  });
  const isEmpty = rows.length === 0 || server.blank;
  return domSvg("g", {}, domSvg("rect", { class: isEmpty ? "card is-empty" : "card", x, y: top, width, height, rx: 14 }), ...drawn);
}
