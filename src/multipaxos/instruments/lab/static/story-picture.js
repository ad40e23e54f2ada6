// A picture of the story: one instant of a run.

import { DOM_STAR, domSvg } from "./dom.js";
import { storyCard } from "./story-card.js";
import { storyLabelPlace, storyOutline, storyOverlaps, storyStarPlace } from "./story-outline.js";
import { storyAddressed, storyParking } from "./story-parking.js";
import { storyPlaces, storyPoint, storyWay } from "./story-places.js";
import { storyClock, storyCrown, storyCustomer, storyMessage, storyText, storyWidth } from "./story-shapes.js";
import { storyHasChoices, storySaid } from "./story-words.js";

const STORY_TEXT_MIN = 10.2; // pixels

/** Return the attributes that make a shape the button for *target*, if there is anything to do to it. */
function storyButton(target, label, { offers }) {
  return offers[target] ? { "data-target": target, tabindex: 0, role: "button", "aria-haspopup": "true", "aria-label": label } : {};
}

function storyServer(name, scene, places, look) {
  const { since, before, lit } = look;
  const place = places.at[name];
  const server = scene.servers[name];
  const { x, y, radius } = place;
  const classes = ["server", `is-${server.status}`, lit.length && !lit.includes(name) ? "is-dim" : "", lit.includes(name) ? "is-lit" : ""];
  return domSvg(
    "g", { class: classes.filter(Boolean).join(" "), "data-server": name, ...storyButton(name, `Server ${name}`, look) },
    domSvg("circle", { class: "face", cx: x, cy: y, r: radius }),
    storyText(name, x, y, { size: radius * 0.68, anchor: "middle", class: "name" }),
    server.status === "asleep" ? storyText("asleep", x, y + radius * 0.48, { size: 14, anchor: "middle", class: "faint" }) : null,
    server.lease?.[0] === name ? storyCrown(x, y - radius - 4, 1.8) : null,
    server.backs_off ? storyClock(x + radius * 0.8, y + radius * 0.75, 0.62) : null,
    storyCard(server, { place, places, look: { ...look, hasSlots: scene.has_slots }, since: since?.servers[name], before: before?.servers[name] }),
  );
}

/** Two values for one slot: a disaster. */
function storyIsBroken(scene) {
  return new Set(scene.chosen.map(({ value }) => value)).size > 1;
}

function storyOrders(scene, places, { isTouched }) {
  const seen = {};
  const isBroken = storyIsBroken(scene);
  return scene.orders.map((made) => {
    const order = { ...made, isBroken };
    const place = places.at[order.at];
    const turn = (seen[order.at] = (seen[order.at] ?? -1) + 1);
    // Where the room beside a server is needed for messages, its customers are only their values.
    const bare = () => storyCustomer(order, place.x + place.radius * 0.85 - 22 - 27 * turn, place.y - place.radius * 0.75, { isBare: true });
    if (places.isTall) {
      return places.isSmall || isTouched ? bare() : storyCustomer(order, place.x - 16 + 60 * turn, place.y + place.radius + 14, { scale: 0.9 });
    }
    const [aside, scale] = places.isSmall ? [36, 0.82] : [56, 1];
    const first = scene.orders.filter(({ at }) => at === order.at).length > 1 ? -18 : 0;
    return storyCustomer(order, place.x - place.radius - aside - 52 * Math.floor(turn / 2), place.y + first + 42 * (turn % 2), { scale });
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
    const name = `choice is-${value[0]}${isBroken ? " is-wrong" : ""}${isNew ? " is-drawn" : ""}`;
    const star = domSvg("path", { class: "star", d: DOM_STAR });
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

/** Draw *message* after a *share* of its way; halfway is where it waits to be read. */
export function storyEnvelope(message, { places, parking, look }, share = 0.5) {
  const spot = parking.get(message.id);
  const { x, y } = storyPoint(storyWay(places, message, spot), share);
  const attributes = { "data-message": message.id, class: message.held ? "is-held" : null, transform: `translate(${x} ${y}) scale(${spot.scale})` };
  return domSvg(
    "g", { ...attributes, ...storyButton(`#${message.id}`, storySaid(message, look), look) },
    // A finger may miss the message by a little.
    domSvg("rect", { class: "reach", x: -88, y: -22, width: 176, height: 44 }),
    storyMessage(storyAddressed(message, places, look), places.messageSize),
  );
}

function storyTrack(message, { places, parking }) {
  const [begin, bend, end] = storyWay(places, message, parking.get(message.id));
  return domSvg("path", { class: "track", d: `M${begin.x} ${begin.y} Q${bend.x} ${bend.y} ${end.x} ${end.y}` });
}

/** Write on the line around a group what its members have in common. */
function storyLabel(text, { x, y }) {
  const width = storyWidth(text, 16, 700) + 20;
  return domSvg(
    "g", { class: "label" },
    domSvg("rect", { x: x - width / 2, y: y - 13, width, height: 26, rx: 13 }),
    storyText(text, x, y, { size: 16, anchor: "middle" }),
  );
}

/** Let a picture that is too high for its room scroll to what is new, rather than shrink its text any further. */
function storyKeepReadable(svg) {
  const { width, height } = svg.viewBox.baseVal;
  const sizes = [...svg.querySelectorAll("text")].map((text) => text.getAttribute("font-size") * text.getCTM().a / svg.getScreenCTM().a);
  svg.style.minHeight = `${height * Math.min(STORY_TEXT_MIN / Math.min(...sizes), svg.clientWidth / width)}px`;
  svg.querySelector(".lands")?.closest(".server").scrollIntoView({ block: "nearest" });
}

/**
 * Draw *scene* into *svg*, and return its layout. In the *look*, what is new `since` the frame began is marked, and
 * what was not there `before` comes in motion. `around` are the groups that a line encloses, and `lit` the servers
 * that the words are about. Messages that are `gone` are not drawn, and those that are `passing` only need a place.
 */
export function storyDraw(svg, scene, look) {
  const { before, around, labels, gone = [], passing = [] } = look;
  const places = storyPlaces(Object.keys(scene.servers), look);
  const layout = { places, look, parking: storyParking([...scene.under_way, ...passing], places, look) };
  const waiting = scene.under_way.filter(({ id }) => !gone.includes(id));
  const choices = storyHasChoices(scene, look) ? storyChoices(scene, places, before, around) : [];
  const isPointing = around.length > 0;
  // A majority has the colour of the value that it accepted, or that its label names; one that only promised has none.
  const colourOf = (members, label) => {
    const hasVoted = (value) => members.every((name) => scene.servers[name].accepted?.[1] === value);
    const isOfOneNumber = new Set(members.map((name) => scene.servers[name].accepted?.[0])).size === 1;
    const choice = scene.chosen.find(({ by, value }) => by.toSorted().join() === members.toSorted().join() || (isOfOneNumber && hasVoted(value)));
    const value = choice?.value[0] ?? /\b[w-z]\b/.exec(label)?.[0];
    return value ? `choice is-${value}` : "";
  };
  svg.setAttribute("viewBox", `-8 ${places.top} ${places.width + 16} ${places.height + 4 - places.top}`);
  const focused = document.activeElement.dataset.target;
  svg.classList.toggle("is-pointing", isPointing);
  svg.replaceChildren(
    ...storyWalls(scene, places),
    ...around.map((members, index) => storyOutline(places, members, storyOverlaps(around, index), { class: `outline is-pointed ${colourOf(members, labels[index])}` })),
    ...(isPointing ? [] : choices.map(({ outline }) => outline)),
    ...(places.isTall && look.isTouched ? [] : scene.under_way).map((message) => storyTrack(message, layout)),
    ...places.names.map((name) => storyServer(name, scene, places, look)),
    ...storyOrders(scene, places, look),
    ...choices.map(({ star }) => star),
    ...around.flatMap((members, index) => (labels[index] ? storyLabel(labels[index], storyLabelPlace(places, members, storyOverlaps(around, index))) : [])),
    ...waiting.map((message) => storyEnvelope(message, layout)),
  );
  storyKeepReadable(svg);
  if (focused) (svg.querySelector(`[data-target="${focused}"]`) ?? svg).focus({ preventScroll: true });
  return layout;
}
