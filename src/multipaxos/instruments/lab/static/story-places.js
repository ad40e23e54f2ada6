// Where things stand in a picture of the story: servers in a row, or one below the other where the
// picture is higher than wide. All sizes are units of the picture, which is scaled to its room.

const STORY_ROW_HEIGHT = 36;
const STORY_PAD = 12;

/** Sizes by the number of servers: few are drawn larger. */
function storySizes(count, isTall) {
  if (isTall) {
    return count > 3
      ? { pitch: count > 4 ? 100 : 122, radius: 30, x: 44, card: { x: 94, width: 254 }, width: 366 }
      : { pitch: 160, radius: 34, x: 56, card: { x: 114, width: 238 }, width: 370 };
  }
  const width = count === 1 ? 400 : 1000;
  return count > 3
    ? { pitch: width / count, radius: 38, y: 160, card: { y: 212, width: 172 }, width }
    : { pitch: 320, radius: 46, y: 152, card: { y: 214, width: 236 }, width };
}

/**
 * Place the servers *names*: for each its centre, its radius, and the upper left corner and width of
 * the card that shows its disk. `box` is the room that a line around a server encloses: *rows* of a card.
 * There is room for *most* of them, so that nothing moves when a card grows.
 */
export function storyPlaces(names, isTall, { rows, most }) {
  // One server alone has its card below it on a phone, too.
  const isColumn = isTall && names.length > 1;
  const sizes = storySizes(names.length, isColumn);
  const { pitch, radius, card } = sizes;
  const below = (count) => (isColumn ? pitch * names.length : card.y + count * STORY_ROW_HEIGHT + STORY_PAD + 16);
  const at = {};
  names.forEach((name, index) => {
    if (isColumn) {
      const y = pitch * (index + 0.5);
      at[name] = {
        x: sizes.x, y, radius, card: { x: card.x, y, width: card.width, isCentred: true },
        box: { left: 2, right: sizes.width - 2, top: y - pitch / 2 + 5, bottom: y + pitch / 2 - 5 },
      };
      return;
    }
    const x = sizes.width / 2 + pitch * (index - (names.length - 1) / 2);
    at[name] = {
      x, y: sizes.y, radius, card: { x: x - card.width / 2, y: card.y, width: card.width, isCentred: false },
      box: { left: x - pitch / 2 + 5, right: x + pitch / 2 - 5, top: sizes.y - radius - 22, bottom: below(rows) },
    };
  });
  // Five cards in a column must leave room between them for messages and lines.
  const rowHeight = isColumn && names.length > 4 ? 28 : STORY_ROW_HEIGHT;
  const shape = { width: sizes.width, height: below(most) + 6, pitch, rowHeight, pad: STORY_PAD };
  return { at, names, isTall: isColumn, isSmall: names.length > 3, ...shape };
}

/** Return the way of a message as three points: where it begins, what bends it, and where it ends. */
export function storyWay(places, from, to) {
  const [one, other] = [places.at[from], places.at[to]];
  const steps = Math.abs(places.names.indexOf(from) - places.names.indexOf(to));
  if (places.isTall) {
    const side = one.card.x + one.card.width;
    const down = Math.sign(other.y - one.y);
    return [
      { x: one.x + one.radius * 0.6, y: one.y + down * one.radius * 0.8 },
      { x: side + (steps - 1) * 100, y: (one.y + other.y) / 2 },
      { x: other.x + other.radius * 0.6, y: other.y - down * other.radius * 0.8 },
    ];
  }
  const towards = Math.sign(other.x - one.x);
  const top = one.y - one.radius - 5;
  const peak = Math.max(20, top - 22 - (places.isSmall ? 36 : 46) * (steps - 1));
  return [
    { x: one.x + towards * 14, y: top },
    { x: (one.x + other.x) / 2, y: 2 * peak - top },
    { x: other.x - towards * 14, y: top },
  ];
}

/** Return the share of its way after which a message waits to be read: past all servers in between. */
export function storyRest(places, from, to) {
  const steps = Math.abs(places.names.indexOf(from) - places.names.indexOf(to));
  if (!places.isTall) return 0.5;
  const way = steps * places.pitch;
  const edge = places.at[to].radius * 0.8; // the way begins and ends this far from the middle of a server
  return (way - places.pitch / 2 - edge) / (way - 2 * edge);
}

/** Return the point of *way* after this *share* of it: a quadratic curve. */
export function storyPoint([begin, bend, end], share) {
  const rest = 1 - share;
  const on = (axis) => rest * rest * begin[axis] + 2 * rest * share * bend[axis] + share * share * end[axis];
  return { x: on("x"), y: on("y") };
}
