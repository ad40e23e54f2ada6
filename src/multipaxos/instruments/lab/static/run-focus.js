// The messages of the step under discussion. The pictures dim all others.

import { captionsOf } from "./captions.js";
import { domOncePerObject } from "./dom.js";
import { spacetimeSteps } from "./spacetime-visible.js";

const RUN_FOCUS_MAX = 12; // if a caption covers more messages, it is about none in particular
const RUN_DROPS_MAX = 8; // a command that loses more messages only sweeps them away

/** Return the places of the events at which the script loses messages in bulk. */
export const runSwept = domOncePerObject(({ marks }) => new Set(marks.flatMap(({ command, events }, index) => {
  const from = marks[index - 1]?.events ?? events;
  const isSweep = command.startsWith("drop") && events - from > RUN_DROPS_MAX;
  return isSweep ? Array.from({ length: events - from }, (_, offset) => from + offset) : [];
})));

/**
 * Return the messages that end under the caption of the position *at*, and those of the latest step of a server.
 * A message that is swept away counts only if it was also sent under that caption.
 */
export function runFocus(payload, at) {
  const captions = captionsOf(payload);
  const [from, to] = [captions.findLast((one) => one.at < at)?.at, captions.find((one) => one.at >= at)?.at];
  const told = payload.messages.filter(({ sent, ended, offstage }) => {
    const first = runSwept(payload).has(ended) ? sent : ended;
    return !offstage && from <= first && ended < to;
  });
  const step = spacetimeSteps(payload.events)[at - 1];
  const latest = payload.messages.filter(({ sent, ended }) => ended === step || (step <= sent && sent < at));
  return new Set(told.length > RUN_FOCUS_MAX ? latest : [...told, ...latest]);
}
