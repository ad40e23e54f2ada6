// The line around a majority: one shape, also where servers in between do not belong to it.

import { domSvg } from "./dom.js";

const STORY_BRIDGE = 9;
const STORY_APART = 7; // how far a second line runs outside the first

/** Return the path along *corners*, each rounded by at most *radius*. */
function storyRounded(corners, radius) {
  const parts = corners.map((corner, index) => {
    const before = corners.at(index - 1);
    const after = corners[(index + 1) % corners.length];
    const towards = (other) => {
      const length = Math.hypot(other.x - corner.x, other.y - corner.y);
      const share = Math.min(radius, length / 2) / (length || 1);
      return `${corner.x + (other.x - corner.x) * share} ${corner.y + (other.y - corner.y) * share}`;
    };
    return `${index ? "L" : "M"}${towards(before)} Q${corner.x} ${corner.y} ${towards(after)}`;
  });
  return `${parts.join(" ")} z`;
}

/** Part *members* into groups of neighbours. */
function storyNeighbours(places, members) {
  const groups = [];
  for (const name of places.names) {
    const isNext = members.includes(name) && members.includes(places.names[places.names.indexOf(name) - 1]);
    if (isNext) groups.at(-1).push(name);
    else if (members.includes(name)) groups.push([name]);
  }
  return groups;
}

/** Return the corners of the shape. It passes non-members on the near side. */
function storyCorners(places, members, outset) {
  const edges = places.isTall
    ? { from: "top", to: "bottom", near: "right", far: "left" }
    : { from: "left", to: "right", near: "top", far: "bottom" };
  const inwards = { top: 1, left: 1, bottom: -1, right: -1 };
  // Between two servers there is no room for a line further out, and no other line runs there.
  const isBetween = (name, side) => ({ from: name !== places.names[0], to: name !== places.names.at(-1) })[side];
  const edge = (name, side) => places.at[name].box[edges[side]] - (isBetween(name, side) ? 0 : inwards[edges[side]] * outset);
  const groups = storyNeighbours(places, members);
  const near = edge(members[0], "near");
  const bridge = near + inwards[edges.near] * STORY_BRIDGE;
  const corners = [[edge(groups[0][0], "from"), near], [edge(groups.at(-1).at(-1), "to"), near]];
  groups.toReversed().forEach((group, index) => {
    const [to, from, far] = [edge(group.at(-1), "to"), edge(group[0], "from"), edge(group[0], "far")];
    if (index > 0) corners.push([to, bridge]);
    corners.push([to, far], [from, far]);
    if (index < groups.length - 1) corners.push([from, bridge]);
  });
  return corners.map(([along, across]) => (places.isTall ? { x: across, y: along } : { x: along, y: across }));
}

/** Draw a line around *members*; the *place* of it among several keeps them apart. */
export function storyOutline(places, members, place, attributes) {
  const corners = storyCorners(places, members, STORY_APART * place);
  return domSvg("path", { d: storyRounded(corners, places.isTall || places.isSmall ? 26 : 40), pathLength: 1, ...attributes });
}

/** Return the point at which the star of a choice stands: on the line, where no message passes. */
export function storyStarPlace(places, members, place) {
  const inOrder = places.names.filter((name) => members.includes(name));
  const { box } = places.at[inOrder[0]];
  if (places.isTall) return { x: box.right - 34 - 34 * place, y: box.top + 6 - STORY_APART * place };
  const [aside, y] = [36 + 34 * place, box.top + 4 - STORY_APART * place];
  // Messages pass between servers: at the end of the row there are none.
  const isAtEnd = inOrder[0] !== places.names[0] && inOrder.at(-1) === places.names.at(-1);
  return { x: isAtEnd ? places.at[inOrder.at(-1)].box.right - aside : box.left + aside, y };
}

/** Return the point of a label: on the line, at the end of the group that is furthest from the middle. */
export function storyLabelPlace(places, members, place) {
  const isFirst = members.includes(places.names[0]);
  const { box, x } = places.at[isFirst ? members[0] : members.at(-1)];
  if (places.isTall) return { x: places.width / 2, y: isFirst ? box.top - STORY_APART * place : box.bottom + STORY_APART * place };
  return { x: x + (isFirst ? 100 : -100), y: box.top - STORY_APART * place };
}

/** Tell how many of the *groups* before the one at *index* share a server with it: their lines are kept apart. */
export function storyOverlaps(groups, index) {
  return groups.slice(0, index).filter((group) => group.some((name) => groups[index].includes(name))).length;
}
