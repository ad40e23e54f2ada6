// Walls where nothing passes: lines from the middle where the ring is cut into arcs, a bar on each other chord.

import { domCut, domSvg } from "./dom.js";
import { ringAlong, ringSide } from "./ring-places.js";

const RING_WALL_BEYOND = 40; // how far a wall through the ring goes on beyond the gaps between the cards
const RING_WALL_BEFORE = 14; // how far before a wall a message stops

/**
 * Draw the walls of *blocked*, pairs of sender and receiver; a wall with an arrow stops one way only.
 * Return their `nodes`, and `reach`, which cuts a message's chord short of its wall.
 */
export function ringWalls(blocked, places) {
  const pairs = new Set(blocked.map(([sender, receiver]) => JSON.stringify([sender, receiver])));
  const isShut = (one, other) => pairs.has(JSON.stringify([one, other])) && pairs.has(JSON.stringify([other, one]));
  const servers = [...places.keys()];
  const groups = ringWallGroups(servers, isShut);
  const gaps = servers.map((uid, index) => [uid, servers[(index + 1) % servers.length]]).filter(([one, next]) => groups.get(one) !== groups.get(next));
  const isAcross = servers.length > 2 && gaps.length === new Set(groups.values()).size;
  const bars = blocked.flatMap(([sender, receiver]) => {
    const [from, to] = [places.get(sender), places.get(receiver)];
    const isBothWays = isShut(sender, receiver);
    if (!from || !to || (isBothWays && sender > receiver)) return [];
    if (isAcross && isBothWays && groups.get(sender) !== groups.get(receiver)) return [];
    return [ringWallBar(from, to, isBothWays, isBothWays ? `nothing passes between ${sender} and ${receiver}` : `nothing passes from ${sender} to ${receiver}`)];
  });
  const ends = gaps.map((pair) => ringMiddle(pair.map((uid) => places.get(uid))));
  const hub = ringMiddle(ends);
  const reach = ({ sender, receiver }, chord) => {
    if (!pairs.has(JSON.stringify([sender, receiver]))) return chord;
    // A message stops at the first of the two walls around its sender's group that it heads for.
    const crossings = ends.flatMap((end, index) => {
      const side = gaps[index].findIndex((uid) => groups.get(uid) === groups.get(sender));
      const [near, far] = [0, 1].map((part) => ringSide(hub, end, ringAlong(chord, part)));
      return side === (near < far ? 0 : 1) ? [near / (near - far)] : [];
    });
    const share = isAcross && groups.get(sender) !== groups.get(receiver) ? Math.min(...crossings) : 0.5;
    const stop = share - RING_WALL_BEFORE / Math.hypot(chord.x2 - chord.x1, chord.y2 - chord.y1);
    const [first, last] = [Math.min(0, stop), Math.min(1, stop)].map((part) => ringAlong(chord, part));
    return { x1: first.x, y1: first.y, x2: last.x, y2: last.y };
  };
  return { nodes: isAcross ? [ringWallAcross(hub, ends), ...bars] : bars, reach };
}

/** Find which of *servers* can reach each other, if through others: two of one group have the same number. */
function ringWallGroups(servers, isShut) {
  const groups = new Map();
  servers.forEach((first, number) => {
    const open = groups.has(first) ? [] : [first];
    while (open.length) {
      const uid = open.pop();
      groups.set(uid, number);
      open.push(...servers.filter((other) => !groups.has(other) && !isShut(uid, other)));
    }
  });
  return groups;
}

function ringMiddle(points) {
  const mean = (axis) => points.reduce((sum, point) => sum + point[axis], 0) / points.length;
  return { x: mean("x"), y: mean("y") };
}

function ringWallAcross(hub, ends) {
  const lines = ends.map((end) => {
    const line = { x1: hub.x, y1: hub.y, x2: end.x, y2: end.y };
    const tip = ringAlong(line, 1 + RING_WALL_BEYOND / Math.hypot(end.x - hub.x, end.y - hub.y));
    return domSvg("line", { class: "ring-wall-line", ...line, x2: tip.x, y2: tip.y });
  });
  return domSvg("g", { class: "ring-wall", "data-wall": "across" }, ...lines, domSvg("title", { text: "nothing passes this wall" }));
}

function ringWallBar(from, to, isBothWays, words) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const angle = (Math.atan2(dy, dx) * 180) / Math.PI;
  const wall = domSvg("g", { class: `ring-wall${isBothWays ? "" : " is-one-way"}`, transform: `translate(${(from.x + to.x) / 2} ${(from.y + to.y) / 2}) rotate(${angle})` },
    domSvg("rect", { x: -4, y: -32, width: 8, height: 64, rx: 3 }),
    domSvg("title", { text: domCut(words, 200) }));
  if (!isBothWays) wall.append(domSvg("path", { class: "ring-way", d: "M -38 0 L -12 0 M -20 -7 L -12 0 L -20 7" }));
  return wall;
}
