// Partitions in the space-time diagram: a wall between two columns, which no arrow crosses.

import { domOncePerObject } from "./dom.js";

/** Return each period of a broken network: `from` which event `to` which, and whether it `blocks` a sender from a receiver. */
const spacetimeCuts = domOncePerObject((events) => {
  const changes = events.flatMap(({ kind }, index) => (kind === "wires" ? [index] : []));
  return changes.map((from, place) => ({
    from,
    to: changes[place + 1] ?? Infinity,
    blocks: (sender, receiver) => events[from].blocked.some(([one, other]) => one === sender && other === receiver),
  }));
});

/** Return the line of each wall that parts all servers on its left from all on its right. */
export function spacetimeWalls({ events, servers }, place) {
  return spacetimeCuts(events).flatMap(({ from, to, blocks }) => servers.slice(1).flatMap((uid, index) => {
    const [left, right] = [servers.slice(0, index + 1), servers.slice(index + 1)];
    if (!left.every((one) => right.every((other) => blocks(one, other) && blocks(other, one)))) return [];
    const x = place.x.get(uid) - place.gap / 2;
    return [{ x1: x, x2: x, y1: place.top(from), y2: to === Infinity ? place.height : place.top(to) }];
  }));
}

/** Return the `x` at which a partition holds up *message*, and `until` which event; null if none does. */
export function spacetimeHeld({ events, servers }, { sender, receiver, sent, ended }, place) {
  const cut = spacetimeCuts(events).findLast(({ from, to, blocks }) => from < ended && sent < to && blocks(sender, receiver));
  if (!cut) return null;
  const start = place.x.get(sender);
  const way = Math.sign(place.x.get(receiver) - start);
  const distances = servers.filter((uid) => cut.blocks(sender, uid)).map((uid) => way * (place.x.get(uid) - start));
  return { x: start + way * (Math.min(...distances.filter((one) => one > 0)) - place.gap * 0.58), until: cut.to };
}
