// What is on a server's disk, as a card beside it.

import { domSvg } from "./dom.js";
import { storyChip, storyClock, storyLine, storyText, storyTicket, storyWidth } from "./story-shapes.js";

const STORY_SLOTS_SHOWN = 5;

function storyTextRow(text, size, attributes = {}) {
  return { key: text, draw: (x, y) => [storyText(text, x, y, { size, ...attributes })] };
}

/** Return the rows of a card: each has a `key` by which a change is found, and draws itself. */
function storyRows(server, { view, hasClocks, hasSlots }, size) {
  if (server.blank) return [storyTextRow("empty", size, { class: "faint" })];
  const line = (...parts) => ({ key: JSON.stringify(parts), draw: (x, y) => storyLine(parts, x, y, { size }).nodes });
  const rows = {
    tickets: () => [storyTicketRow(server, size)],
    attempts: () => [server.promised && line(`number ${server.promised}`)],
    members: () => [storyTextRow(`members ${server.members?.join(" ") ?? ""}`, size), storyChangeRow(server, size)],
    list: () => [storySlotsRow(server, size), hasClocks && server.lease && storyLeaseRow(server.lease, size)],
  }[view] ?? (() => [
    server.list && !hasSlots && line("knows", { value: server.list[0][1] }),
    server.promised && line(`promised ${server.promised}`),
    server.accepted && line("accepted", { value: server.accepted[1] }, server.accepted[0]),
  ]);
  return [...rows(), server.voteless && storyTextRow("may not vote", size, { class: "faint" })].filter(Boolean);
}

/** The time that is left of the master's lease, on this server's own clock. */
function storyLeaseRow([master, share, seconds], size) {
  const words = seconds > 0 ? `${master}’s lease: ${seconds.toFixed(1)} s` : `${master}’s lease is over`;
  const draw = (x, y) => [storyClock(x + 15, y, share), storyText(words, x + 39, y, { size, class: seconds > 0 ? "" : "is-over" })];
  return { key: "lease", draw };
}

function storyTicketRow(server, size) {
  const buyer = server.list?.[0][1] ?? server.accepted?.[1];
  if (!buyer) return { key: "free", draw: (x, y) => [storyText("tickets", x, y, { size }), storyTicket(x + storyWidth("tickets", size) + 42, y)] };
  const words = server.list ? "sold to" : "kept for";
  return { key: `${words} ${buyer}`, draw: (x, y) => storyLine([words, { value: buyer }], x, y, { size }).nodes };
}

/** The newest slot that changes the members, in words. */
function storyChangeRow({ list = [] }, size) {
  const [slot, change] = list.findLast(([, value]) => /^add | joins$/.test(value)) ?? [];
  return slot && storyTextRow(`slot ${slot}: ${change}`, size);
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
  const number = storyText(slot, x, y + 25, { size: size * 0.86, anchor: "middle", class: "faint" });
  return [storyChip(value, x, y), number];
}

/** Tell how many rows the cards in *scenes* have at most. */
export function storyRowsMax(scenes, look) {
  const counts = scenes.flatMap(({ servers, has_slots: hasSlots }) => Object.values(servers).map((server) => {
    const rows = storyRows(server, { ...look, hasSlots }, 1);
    return rows.length + (rows.some((row) => row.isHigh) ? 0.5 : 0);
  }));
  return Math.max(1, ...counts);
}

/**
 * Draw the card of *server* at its *place*. Rows that it did not have *since* the frame began are marked
 * as new; those that it did not have just *before* land on it.
 */
export function storyCard(server, { place, places, look, since, before }) {
  const size = places.isSmall ? 15.5 : 18;
  const rows = storyRows(server, look, size);
  const isIn = (other) => {
    const keys = new Set(storyRows(other ?? server, look, size).map((row) => row.key));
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
  // Votes belong to one slot.
  const hasSlot = look.hasSlots && look.view === "votes" && !server.blank;
  const slot = hasSlot ? storyText(`slot ${server.at}`, x + width - 12, top + (places.pad + places.rowHeight) / 2, { size: 15, anchor: "end", class: "faint" }) : null;
  const isEmpty = rows.length === 0 || server.blank;
  return domSvg("g", {}, domSvg("rect", { class: isEmpty ? "card is-empty" : "card", x, y: top, width, height, rx: 14 }), ...drawn, slot);
}
