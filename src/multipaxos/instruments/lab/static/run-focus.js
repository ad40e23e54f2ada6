// The messages of the step under discussion. The pictures dim all others.

import { captionsOf } from "./captions.js";
import { spacetimeSteps } from "./spacetime-visible.js";

const RUN_FOCUS_MAX = 12; // if a caption covers more messages, it is about none in particular

/** Return the messages that end under the caption of the position *at*, and those of the latest step of a server. */
export function runFocus(payload, at) {
  const captions = captionsOf(payload);
  const [from, to] = [captions.findLast((one) => one.at < at)?.at, captions.find((one) => one.at >= at)?.at];
  const told = payload.messages.filter(({ ended, offstage }) => !offstage && from <= ended && ended < to);
  const step = spacetimeSteps(payload.events)[at - 1];
  const latest = payload.messages.filter(({ sent, ended }) => ended === step || (step <= sent && sent < at));
  return new Set(told.length > RUN_FOCUS_MAX ? latest : [...told, ...latest]);
}
