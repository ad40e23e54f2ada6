// Where messages wait in a picture, so that none covers another.

import { storyPlaces } from "./story-places.js";
import { storyMessageWidth } from "./story-shapes.js";
import { storyMessageWords } from "./story-words.js";

const STORY_COLUMNS = { one: [205], two: [94, 276], width: 176 }; // of messages between two stacked servers

/** Return what is written on *message*. A still picture must show its direction too, and a crowded one its ends. */
export function storyAddressed(message, places, look) {
  const { from, to } = message;
  const isOnward = places.names.indexOf(to) > places.names.indexOf(from);
  const label = storyMessageWords(message, look);
  if (look.isTouched) return [isOnward || places.isTall ? `${from}→${to}` : `${to}←${from}`, ...label];
  return places.isTall ? [...label, isOnward ? "↓" : "↑"] : isOnward ? [...label, "→"] : ["←", ...label];
}

/** Above a row of servers, each message takes the lowest free lane, midway between its two ends. */
function storyParkAbove(messages, places, widthOf) {
  const span = ({ from, to }) => Math.abs(places.names.indexOf(from) - places.names.indexOf(to));
  const parked = [];
  for (const message of messages.toSorted((one, other) => span(one) - span(other))) {
    const [x, width] = [(places.at[message.from].x + places.at[message.to].x) / 2, widthOf(message)];
    const isTaken = (lane) => parked.some((other) => other.lane === lane && Math.abs(other.x - x) < (other.width + width) / 2 + 4);
    let lane = Math.min(span(message) - 1, 2);
    while (isTaken(lane)) lane += 1;
    parked.push({ id: message.id, gap: 0, lane, x, width, scale: 1 });
  }
  return parked;
}

/** In a column, each message waits in the gap next to its receiver, two to a lane. */
function storyParkBetween(messages, { names }, widthOf) {
  const gapOf = ({ from, to }) => names.indexOf(to) - (names.indexOf(from) < names.indexOf(to) ? 1 : 0);
  return messages.map((message) => {
    const others = messages.filter((other) => gapOf(other) === gapOf(message));
    const place = others.indexOf(message);
    const isAlone = place === others.length - 1 && place % 2 === 0;
    const x = isAlone ? STORY_COLUMNS.one[0] : STORY_COLUMNS.two[place % 2];
    const scale = isAlone ? 1 : Math.min(1, STORY_COLUMNS.width / widthOf(message));
    return { id: message.id, gap: gapOf(message), lane: Math.floor(place / 2), x, scale };
  });
}

/** Return the `gap`, `lane`, `x` and `scale` of each of *messages*, by id. */
export function storyParking(messages, places, look) {
  const widthOf = (message) => storyMessageWidth(storyAddressed(message, places, look), places.messageSize);
  const parked = (places.isTall ? storyParkBetween : storyParkAbove)(messages, places, widthOf);
  return new Map(parked.map((spot) => [spot.id, spot]));
}

/** Return how many lanes each gap needs for all *scenes*, so that the servers stand still while messages move. */
export function storyLanes(scenes, look) {
  const lanes = [];
  for (const { servers, under_way: messages } of scenes) {
    const places = storyPlaces(Object.keys(servers), look);
    for (const { gap, lane } of storyParking(messages, places, look).values()) lanes[gap] = Math.max(lanes[gap] ?? 0, lane + 1);
  }
  return lanes;
}
