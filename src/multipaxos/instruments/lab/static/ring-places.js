// Layout of the ring: servers on a circle, messages on the chords between them.

const RING_CARD = [280, 132];
const RING_SMALL_CARD = [214, 121]; // omits the disk; used where full cards would overlap
const RING_GAP = 4; // between two cards, at least
const RING_SCALE_MIN = 0.4;
const RING_MARGIN = 10;
const RING_LETTER = 9.4; // width of a letter of a label
const RING_HEIGHTS = [[3, 390], [5, 480], [9, 700]]; // [maximum number of servers, height]

/** Return the picture's size for the number of servers and the element's shape. */
export function ringSize(count, width, height) {
  const [, high] = RING_HEIGHTS.find(([most]) => count <= most) ?? RING_HEIGHTS.at(-1);
  const least = Math.max(1.15, (2.5 * RING_CARD[0]) / high); // two cards side by side, and a label between them
  const shape = Math.max(1, Math.min(2.6, height > 0 ? width / height : 1.6));
  const wide = high * Math.max(least, shape);
  return { width: wide, height: wide / shape };
}

/**
 * Return the place and size of each server's card: on a circle that is stretched to fill *size*, and
 * small enough that none lies over another.
 */
export function ringPlaces(servers, size) {
  const whole = ringPlacesOf(servers, size, { card: RING_CARD, scale: servers.length <= 5 ? 1 : 0.9, isSmall: false });
  if (!ringOverlap(whole)) return whole;
  let scale = 1;
  let places = ringPlacesOf(servers, size, { card: RING_SMALL_CARD, scale, isSmall: true });
  while (ringOverlap(places) && scale > RING_SCALE_MIN) {
    scale *= 0.95;
    places = ringPlacesOf(servers, size, { card: RING_SMALL_CARD, scale, isSmall: true });
  }
  return places;
}

/** Return whether any two of the cards at *places* touch. */
function ringOverlap(places) {
  const cards = [...places.values()];
  const isClose = (one, other) =>
    Math.abs(one.x - other.x) < one.width + RING_GAP && Math.abs(one.y - other.y) < one.height + RING_GAP;
  return cards.some((one, place) => cards.slice(place + 1).some((other) => isClose(one, other)));
}

function ringPlacesOf(servers, size, { card, scale, isSmall }) {
  const count = servers.length;
  const [width, height] = card.map((length) => length * scale);
  // Clockwise from the lower left, so that the servers read from left to right, as in the diagram.
  const first = Math.PI / 2 + Math.PI / count;
  const angles = servers.map((_, place) => first + (2 * Math.PI * place) / count);
  const across = ringStretch(angles.map(Math.cos), size.width, width);
  const down = ringStretch(angles.map(Math.sin), size.height, height);
  return new Map(servers.map((uid, place) => [uid, { x: across[place], y: down[place], width, height, scale, isSmall }]));
}

function ringStretch(values, length, card) {
  const [least, most] = [Math.min(...values), Math.max(...values)];
  const room = length - card - 2 * RING_MARGIN;
  if (most - least < 1e-6) return values.map(() => length / 2);
  return values.map((value) => RING_MARGIN + card / 2 + (room * (value - least)) / (most - least));
}

/** Return the ends of the chord from one card to the other, at their edges, set off to the sender's right. */
export function ringChord(from, to) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const length = Math.hypot(dx, dy) || 1;
  const aside = 13;
  const [ox, oy] = [(-dy / length) * aside, (dx / length) * aside];
  const start = ringEdge(from, dx, dy);
  const end = ringEdge(to, -dx, -dy);
  return { x1: start.x + ox, y1: start.y + oy, x2: end.x + ox, y2: end.y + oy };
}

function ringEdge(card, dx, dy) {
  const [halfWidth, halfHeight] = [card.width / 2 + 6, card.height / 2 + 6];
  const part = Math.min(halfWidth / Math.max(Math.abs(dx), 1e-9), halfHeight / Math.max(Math.abs(dy), 1e-9));
  return { x: card.x + dx * part, y: card.y + dy * part };
}

/** Return the point at *part*, from 0 to 1, of the way along *chord*. */
export function ringAlong(chord, part) {
  return { x: chord.x1 + (chord.x2 - chord.x1) * part, y: chord.y1 + (chord.y2 - chord.y1) * part };
}

/**
 * Find the place for a label with this many *letters* beside the dot at *point*: where it covers the least of
 * what is *taken*, and stays within *size*. Gives x, y and anchor, from the dot, its `box`, and
 * how much it covers, its `cost`.
 */
export function ringLabelPlace(point, letters, taken, size) {
  const width = letters * RING_LETTER;
  const places = [
    { anchor: "start", x: 15, y: 6, left: 15 },
    { anchor: "end", x: -15, y: 6, left: -15 - width },
    { anchor: "middle", x: 0, y: -17, left: -width / 2 },
    { anchor: "middle", x: 0, y: 29, left: -width / 2 },
  ].map((place) => ({ ...place, box: { left: point.x + place.left, top: point.y + place.y - 16, width, height: 21 } }));
  const cost = (box) => taken.reduce((sum, other) => sum + ringShared(box, other), ringOutside(box, size));
  const judged = places.map((place) => ({ ...place, cost: cost(place.box) }));
  return judged.reduce((best, place) => (place.cost < best.cost ? place : best));
}

function ringShared(one, other) {
  const along = Math.min(one.left + one.width, other.left + other.width) - Math.max(one.left, other.left);
  const down = Math.min(one.top + one.height, other.top + other.height) - Math.max(one.top, other.top);
  return Math.max(0, along) * Math.max(0, down);
}

function ringOutside(box, size) {
  const whole = { left: 0, top: 0, ...size };
  return 2 * (box.width * box.height - ringShared(box, whole));
}

/** Tell on which side of the line from *start* to *end* a place lies: above 0 is its left. */
export function ringSide(start, end, place) {
  return (end.x - start.x) * (place.y - start.y) - (end.y - start.y) * (place.x - start.x);
}

/** Return an arc around a centre, clockwise from the top, over *share* of the circle, as a path. */
export function ringArc(x, y, radius, share) {
  const part = Math.max(0, Math.min(0.9999, share));
  const angle = 2 * Math.PI * part;
  const [endX, endY] = [x + radius * Math.sin(angle), y - radius * Math.cos(angle)];
  return `M ${x} ${y - radius} A ${radius} ${radius} 0 ${part > 0.5 ? 1 : 0} 1 ${endX} ${endY}`;
}
