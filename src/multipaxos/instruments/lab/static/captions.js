// The captions of a run: the comments in its script, each with the event at which its commands end.

import { domOncePerObject } from "./dom.js";

const CAPTIONS_START_KINDS = new Set(["trace", "started", "members", "timer set", "sent"]);
const CAPTIONS_FIRST = "The servers are running. Nothing has happened yet.";

/** Count the events with which the servers start, before the script's first step. */
function captionsStart({ events, marks }) {
  const first = events.findIndex((event) => !CAPTIONS_START_KINDS.has(event.kind));
  return Math.max(1, Math.min(marks[0]?.events ?? events.length, first < 0 ? events.length : first));
}

/** Gather the marks of the script: each caption begins a new group of commands. */
function captionsGroups({ marks }) {
  const groups = [];
  for (const { caption, events } of marks) {
    if (caption || groups.length === 0) groups.push({ caption });
    groups.at(-1).at = events;
  }
  return groups;
}

function captionsJoin(first, second) {
  return { at: second.at, caption: `${first.caption} ${second.caption}`.trim().replace("... ...", "...") };
}

/**
 * Return each `caption` of the run in *payload*, and the position `at` which it ends. A step without events, such as
 * a crash that is yet to come, is told with the next one.
 */
export const captionsOf = domOncePerObject((payload) => {
  const captions = [{ at: captionsStart(payload), caption: CAPTIONS_FIRST }];
  let waiting = null;
  for (const group of captionsGroups(payload)) {
    const joined = waiting ? captionsJoin(waiting, group) : group;
    waiting = joined.at > captions.at(-1).at ? null : joined;
    if (!waiting) captions.push(joined);
  }
  if (waiting && captions.length > 1) captions.push(captionsJoin(captions.pop(), waiting));
  return captions;
});

/** Return the caption of the step that the position *at* is in. */
export function captionsAt(payload, at) {
  const captions = captionsOf(payload);
  return (captions.find((one) => one.at >= at) ?? captions.at(-1)).caption;
}
