// Where things stand in a picture of the story: servers in a row, or one below the other where the
// picture is higher than wide. All sizes are units of the picture, which is scaled to its room.

const STORY_ROW_HEIGHT = 36;
const STORY_PAD = 12;
const STORY_LANE_BETWEEN = 38; // the height of a lane of messages between stacked servers

/** Sizes by the number of servers: few are drawn larger. */
function storySizes(count, isTall) {
  if (isTall) {
    return count > 3
      ? { pitch: count > 4 ? 100 : 122, radius: 30, x: 44, card: { x: 94, width: 254 }, width: 366 }
      : { pitch: 150, radius: 34, x: 56, card: { x: 114, width: 238 }, width: 370 };
  }
  const width = count === 1 ? 400 : 1000;
  return count > 3
    ? { pitch: width / count, radius: 38, y: 160, card: { y: 212, width: 172 }, width }
    : { pitch: 320, radius: 46, y: 152, card: { y: 214, width: 236 }, width };
}

/**
 * Place the servers *names*: for each its centre, its radius, and the upper left corner and width of
 * the card that shows its disk. `box` is the room that a line around a server encloses: *rows* of a card.
 * There is room for *most* of them, so that nothing moves when a card grows, and for the *lanes* of messages.
 */
export function storyPlaces(names, { isTall, rows, most, lanes = [], labels, isTouched }) {
  // One server alone has its card below it on a phone, too.
  const isColumn = isTall && names.length > 1;
  const sizes = storySizes(names.length, isColumn);
  const { pitch, radius, card } = sizes;
  // Five cards in a column must leave room between them for messages and lines.
  const rowHeight = isColumn && names.length > 4 ? 28 : STORY_ROW_HEIGHT;
  const below = (count) => card.y + count * STORY_ROW_HEIGHT + STORY_PAD + 16;
  const room = Math.max(pitch, most * rowHeight + STORY_PAD + 30);
  const step = (gap) => Math.max(room, Math.max(2 * radius, rows * rowHeight + STORY_PAD) + (lanes[gap] ?? 0) * STORY_LANE_BETWEEN - 6);
  const at = {};
  names.forEach((name, index) => {
    if (isColumn) {
      const y = index ? at[names[index - 1]].y + step(index - 1) : room / 2;
      at[name] = {
        x: sizes.x, y, radius, card: { x: card.x, y, width: card.width, isCentred: true },
        box: { left: 2, right: sizes.width - 2, top: y - room / 2 + 5, bottom: y + room / 2 - 5 },
      };
      return;
    }
    const x = sizes.width / 2 + pitch * (index - (names.length - 1) / 2);
    at[name] = {
      x, y: sizes.y, radius, card: { x: x - card.width / 2, y: card.y, width: card.width, isCentred: false },
      box: { left: x - pitch / 2 + 5, right: x + pitch / 2 - 5, top: sizes.y - radius - 22, bottom: below(rows) },
    };
  });
  const isSmall = names.length > 3;
  const laneY = (gap, lane) => {
    if (!isColumn) return sizes.y - radius - 27 - (isSmall ? 36 : 46) * lane;
    const middle = (at[names[gap]].y + at[names[gap + 1]].y) / 2;
    return middle + STORY_LANE_BETWEEN * (lane - ((lanes[gap] ?? 1) - 1) / 2);
  };
  return {
    at, names, isTall: isColumn, isSmall, rowHeight, pad: STORY_PAD, laneY,
    messageSize: isSmall || (isColumn && isTouched) ? 15 : 18,
    width: sizes.width,
    top: isColumn ? -20 : Math.min(-20, laneY(0, (lanes[0] ?? 1) - 1) - 24),
    height: (isColumn ? at[names.at(-1)].y + room / 2 : below(most)) + (labels.some(Boolean) ? 20 : 6),
  };
}

/** Return the way of a message through the *spot* where it waits, as three points: its start, its bend and its end. */
export function storyWay(places, { from, to }, spot) {
  const end = (here, there) => (places.isTall
    ? { x: here.x + here.radius * 0.6, y: here.y + Math.sign(there.y - here.y) * here.radius * 0.8 }
    : { x: here.x + Math.sign(there.x - here.x) * 14, y: here.y - here.radius - 5 });
  const [start, stop] = [end(places.at[from], places.at[to]), end(places.at[to], places.at[from])];
  const bend = { x: 2 * spot.x - (start.x + stop.x) / 2, y: 2 * places.laneY(spot.gap, spot.lane) - (start.y + stop.y) / 2 };
  return [start, bend, stop];
}

/** Return the point of *way* after this *share* of it: a quadratic curve. */
export function storyPoint([begin, bend, end], share) {
  const rest = 1 - share;
  const on = (axis) => rest * rest * begin[axis] + 2 * rest * share * bend[axis] + share * share * end[axis];
  return { x: on("x"), y: on("y") };
}
