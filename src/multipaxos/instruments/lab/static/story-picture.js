// A picture of the story: one instant of a run.

import { domSvg } from "./dom.js";
import { storyCard } from "./story-card.js";
import { storyOutline, storyOverlaps, storyStarPlace } from "./story-outline.js";
import { storyPlaces, storyPoint, storyRest, storyWay } from "./story-places.js";
import { storyChip, storyClock, storyCrown, storyCustomer, storyMessage, storyText } from "./story-shapes.js";
import { STORY_WITHOUT_CHOICES, storyTalk } from "./story-words.js";

const STORY_STAR = "M0 -15 L4.4 -5.2 L15 -4.3 L6.9 2.7 L9.4 13 L0 7.4 L-9.4 13 L-6.9 2.7 L-15 -4.3 L-4.4 -5.2 Z";

function storyServer(name, scene, { since, before, places, view, lit, hasClocks }) {
  const place = places.at[name];
  const server = scene.servers[name];
  const { x, y, radius } = place;
  // In a column, the customer stands below the server.
  const clock = (share) => storyClock(x + radius, y + radius * (places.isTall ? -0.7 : 0.7), share);
  const classes = ["server", `is-${server.status}`, lit.length && !lit.includes(name) ? "is-dim" : "", lit.includes(name) ? "is-lit" : ""];
  return domSvg(
    "g", { class: classes.filter(Boolean).join(" "), "data-server": name },
    domSvg("circle", { class: "face", cx: x, cy: y, r: radius }),
    storyText(name, x, y, { size: radius * 0.68, anchor: "middle", class: "name" }),
    server.status === "asleep" ? storyText("asleep", x, y + radius * 0.52, { size: radius * 0.34, anchor: "middle", class: "faint" }) : null,
    server.lease?.[0] === name ? storyCrown(x, y - radius - 4, 1.8) : null,
    server.lease && hasClocks && view === "list" ? clock(server.lease[1]) : null,
    server.backs_off ? clock(0.62) : null,
    storyCard(server, { place, places, view, since: since?.servers[name], before: before?.servers[name] }),
  );
}

/** Two values for one slot: a disaster. */
function storyIsBroken(scene) {
  return new Set(scene.chosen.map(({ value }) => value)).size > 1;
}

function storyOrders(scene, places) {
  const seen = {};
  const isBroken = storyIsBroken(scene);
  return scene.orders.map((made) => {
    const order = { ...made, isBroken };
    const place = places.at[order.at];
    const turn = (seen[order.at] = (seen[order.at] ?? -1) + 1);
    if (places.isTall) {
      return places.isSmall
        ? storyChip(order.value === "read" ? order.told ?? "?" : order.value, place.x + 28, place.y - 18, 12)
        : storyCustomer(order, place.x - 16 + 60 * turn, place.y + place.radius + 14, 0.8);
    }
    return storyCustomer(order, place.x - place.radius - (places.isSmall ? 36 : 56), place.y + 36 * turn, places.isSmall ? 0.82 : 1);
  });
}

/** Return the majorities that chose something, and their stars. */
function storyChoices(scene, places, before, around) {
  const isBroken = storyIsBroken(scene);
  // Where the picture points at another majority than the one that chose, the star is on that line.
  const all = (group) => group.toSorted().join();
  const isShown = (by) => around.length === 0 || around.some((group) => all(group) === all(by));
  const groups = scene.chosen.map(({ by }) => (isShown(by) ? by : around[0]));
  return scene.chosen.map(({ value }, index) => {
    const by = groups[index];
    const place = storyOverlaps(groups, index);
    const { x, y } = storyStarPlace(places, by, place);
    const isNew = !before?.chosen[index];
    const name = `choice is-${value}${isBroken ? " is-wrong" : ""}${isNew ? " is-drawn" : ""}`;
    const star = domSvg("path", { class: "star", d: STORY_STAR });
    return {
      outline: domSvg("g", { class: name }, storyOutline(places, by, place, { class: "outline" })),
      star: domSvg("g", { class: name, transform: `translate(${x} ${y})` }, star),
    };
  });
}

function storyWalls(scene, places) {
  return (scene.walls ?? []).map((place) => {
    const [one, other] = [places.at[places.names[place - 1]], places.at[places.names[place]]];
    const d = places.isTall
      ? `M8 ${(one.y + other.y) / 2} H${places.width - 8}`
      : `M${(one.x + other.x) / 2} 24 V${places.height - 12}`;
    return domSvg("path", { class: "wall", d });
  });
}

/** Draw *message* after a *share* of its way; without one, where it waits to be read. */
export function storyEnvelope(message, places, view, share = storyRest(places, message.from, message.to)) {
  const { x, y } = storyPoint(storyWay(places, message.from, message.to), share);
  // A picture that stands still must show the direction too.
  const isOnward = places.names.indexOf(message.to) > places.names.indexOf(message.from);
  const talk = storyTalk(message, view);
  const parts = places.isTall ? [...talk, isOnward ? "↓" : "↑"] : isOnward ? [...talk, "→"] : ["←", ...talk];
  return domSvg("g", { "data-message": message.id, transform: `translate(${x} ${y})` }, storyMessage(parts, places.isSmall));
}

function storyTrack(message, places) {
  const [begin, bend, end] = storyWay(places, message.from, message.to);
  return domSvg("path", { class: "track", d: `M${begin.x} ${begin.y} Q${bend.x} ${bend.y} ${end.x} ${end.y}` });
}

/**
 * Draw *scene* into *svg*; what is new `since` the frame began is marked, what was not there `before` comes
 * in motion. `around` are the groups that a line encloses, `lit` the servers that the words are about,
 * `gone` the messages that are not drawn here.
 */
export function storyDraw(svg, scene, { since = null, before = null, view = "", around = [], lit = [], hasClocks = true, isTall = false, rows = 2, most = rows, gone = [] }) {
  const places = storyPlaces(Object.keys(scene.servers), isTall, { rows, most });
  const waiting = scene.under_way.filter(({ id }) => !gone.includes(id));
  const choices = STORY_WITHOUT_CHOICES.has(view) ? [] : storyChoices(scene, places, before, around);
  const isPointing = around.length > 0;
  // A majority that accepted a chosen value has its colour; one that has only promised has none.
  const colourOf = (members) => {
    const hasVoted = (value) => members.every((name) => scene.servers[name].accepted?.[1] === value);
    const isOfOneNumber = new Set(members.map((name) => scene.servers[name].accepted?.[0])).size === 1;
    const choice = scene.chosen.find(({ by, value }) => by.toSorted().join() === members.toSorted().join() || (isOfOneNumber && hasVoted(value)));
    return choice ? `choice is-${choice.value}` : "";
  };
  svg.setAttribute("viewBox", `-8 -20 ${places.width + 16} ${places.height + 24}`);
  svg.classList.toggle("is-pointing", isPointing);
  svg.replaceChildren(
    ...storyWalls(scene, places),
    ...around.map((members, index) => storyOutline(places, members, storyOverlaps(around, index), { class: `outline is-pointed ${colourOf(members)}` })),
    ...(isPointing ? [] : choices.map(({ outline }) => outline)),
    ...scene.under_way.map((message) => storyTrack(message, places)),
    ...places.names.map((name) => storyServer(name, scene, { since, before, places, view, lit, hasClocks })),
    ...storyOrders(scene, places),
    ...choices.map(({ star }) => star),
    ...waiting.map((message) => storyEnvelope(message, places, view)),
  );
  return places;
}
