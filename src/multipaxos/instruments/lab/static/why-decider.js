// Which event decided a step: that is the one to explain, and not the timer that was set last.

import { spacetimeSteps } from "./spacetime-visible.js";

/** Kinds of events, most significant first. A request is represented by its message. */
const WHY_KINDS = [
  "violated", "chosen", "halted", "forgot", "differs", "founded", "lease began", "resolved", "learned", "caught up",
  "refused", "round lost", "takeover", "Accept", "Prepare", "accepted", "promised", "crashed", "wiped", "returned", "called",
];
const WHY_QUIET = new Set(["trace", "saved", "sent", "answered", "members", "timer set", "timer cancelled"]);
const WHY_COMMAND_EVENTS_MAX = 40; // what a longer command did, no one event tells

function whyWeight(event) {
  const place = WHY_KINDS.indexOf(event.kind === "sent" ? event.message?.type : event.kind);
  if (place >= 0) return WHY_KINDS.length - place + 1;
  return WHY_QUIET.has(event.kind) ? 0 : 1;
}

/** Find where the step begins that ends after *at* events; null if none ends there. */
function whyStepBegin({ events, marks }, at) {
  if (marks.some((mark) => mark.events === at)) {
    const before = marks.findLast((mark) => mark.events < at)?.events ?? 0;
    if (at - before <= WHY_COMMAND_EVENTS_MAX) return before;
  }
  const steps = spacetimeSteps(events);
  const last = steps[at - 1];
  return at < events.length && steps[at] === last ? null : last;
}

/** Find the event to explain after *at* events of *payload*: in the middle of a step, the last one. */
export function whyDecider(payload, at) {
  const begin = whyStepBegin(payload, at);
  let best = at - 1;
  for (let index = at - 2; begin !== null && index >= begin; index -= 1) {
    if (whyWeight(payload.events[index]) > whyWeight(payload.events[best])) best = index;
  }
  return best;
}
