// Which events and messages of a run are drawn under a filter, and which events belong together.

import { domOncePerObject } from "./dom.js";
import { runMemberChanges } from "./run-members.js";

const SPACETIME_QUIET_KINDS = new Set(["trace", "timer set", "timer cancelled", "answered"]);
const SPACETIME_QUIET_MESSAGES = new Set(["Sync", "WhereAreYou", "IAmAt", "Probe", "Probed", "RenewLease", "LeaseRenewed"]);
const SPACETIME_TRIGGERS = new Set([
  "delivered",
  "dropped",
  "timer fired",
  "called",
  "started",
  "crashed",
  "wiped",
  "paused",
  "resumed",
  "clock rate",
  "disk",
  "wires",
  "stopped",
  "datagram refused",
]);
const SPACETIME_CARRIERS = new Set(["sent", "delivered", "dropped"]);

/** Return for each event the first event of its step: what made its server act. */
export const spacetimeSteps = domOncePerObject((events) => {
  const steps = new Int32Array(events.length);
  const current = new Map();
  events.forEach((event, index) => {
    const told = event.kind === "chosen" || event.kind === "violated";
    const begins = SPACETIME_TRIGGERS.has(event.kind) || !current.has(event.server);
    if (begins && !told) current.set(event.server, index);
    steps[index] = current.get(event.server) ?? index;
  });
  return steps;
});

/** Return for each event the messages that it sends, delivers or drops. */
export function spacetimeMessagesAt(payload) {
  const at = new Map();
  payload.messages.forEach((message, index) => {
    for (const event of [message.sent, message.ended]) {
      if (event === null) continue;
      if (at.has(event)) at.get(event).push(index);
      else at.set(event, [index]);
    }
  });
  return at;
}

function spacetimeLinkOf(event) {
  return event.instance ?? event.link ?? null;
}

/** Find the Accepted messages that tell their receiver nothing: it had resolved the link before. */
function spacetimeLate(payload) {
  const resolved = new Map();
  payload.events.forEach((event, index) => {
    if (event.kind !== "resolved" && event.kind !== "learned") return;
    const key = `${event.instance} ${event.server}`;
    if (!resolved.has(key)) resolved.set(key, index);
  });
  return payload.messages.map((message) => {
    if (message.kind !== "Accepted" || message.ended === null) return false;
    return (resolved.get(`${message.link} ${message.receiver}`) ?? Infinity) < message.ended;
  });
}

function spacetimeMessageShown(filter) {
  return (message, late) => {
    if (filter.link !== null && message.link !== filter.link) return false;
    if (filter.kinds.has(message.kind)) return false;
    return filter.routine || !(SPACETIME_QUIET_MESSAGES.has(message.kind) || message.offstage || late);
  };
}

/** Find the first report of each change of members, skipping the initial members. */
function spacetimeChangesOf(payload) {
  const [first, ...changes] = runMemberChanges(payload.events);
  if (!first) return new Set();
  const isWhole = payload.servers.every((uid) => first[1].voters.includes(uid));
  return new Set([...(isWhole ? [] : [first]), ...changes].map(([index]) => index));
}

function spacetimeEventShown(filter, event) {
  const link = spacetimeLinkOf(event);
  if (filter.link !== null && link !== null && link !== filter.link && event.kind !== "violated")
    return false;
  return filter.routine || !SPACETIME_QUIET_KINDS.has(event.kind);
}

/**
 * Say which events and messages are drawn: as two byte arrays, `events` and `messages`.
 *
 * A timer that fired counts as routine unless something that is drawn came of it.
 */
export function spacetimeVisible(payload, filter, { steps, messagesAt }) {
  const late = spacetimeLate(payload);
  const isShown = spacetimeMessageShown(filter);
  const messages = Uint8Array.from(payload.messages, (message, index) =>
    isShown(message, late[index]) ? 1 : 0,
  );
  const events = new Uint8Array(payload.events.length);
  const cameOf = new Set();
  const changes = spacetimeChangesOf(payload);
  payload.events.forEach((event, index) => {
    if (event.kind === "timer fired" || event.kind === "trace") return;
    // A crash or a pause from before the run shows only in its column. A partition needs its words.
    if (index < payload.preamble && event.kind !== "wires") return;
    if (event.kind === "duplicated" && SPACETIME_QUIET_MESSAGES.has(event.message?.type))
      events[index] = filter.routine ? 1 : 0;
    else if (event.kind === "members" && !changes.has(index)) return;
    else if (SPACETIME_CARRIERS.has(event.kind))
      events[index] = messagesAt.get(index)?.some((message) => messages[message]) ? 1 : 0;
    else events[index] = spacetimeEventShown(filter, event) ? 1 : 0;
    if (events[index]) cameOf.add(steps[index]);
  });
  payload.events.forEach((event, index) => {
    if (event.kind === "timer fired") events[index] = filter.routine || cameOf.has(index) ? 1 : 0;
  });
  return { events, messages };
}
