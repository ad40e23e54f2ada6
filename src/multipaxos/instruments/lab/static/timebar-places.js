// The places of a run that one jumps to, as positions: the number of events that are shown then.

import { domOncePerObject } from "./dom.js";

function timebarSorted(places, last) {
  const inside = places.filter((at) => Number.isInteger(at) && at >= 1 && at <= last);
  return [...new Set(inside)].sort((a, b) => a - b);
}

/** Find the decisions, refusals, violations and steps of the script in *payload*, in order. */
export const timebarPlaces = domOncePerObject(({ events, decisions, violations, marks }) => ({
  decisions: timebarSorted(decisions.map(({ event }) => event + 1), events.length),
  refusals: events.flatMap(({ kind }, index) => (kind === "refused" ? [index + 1] : [])),
  violations: timebarSorted(violations.map(({ event }) => event + 1), events.length),
  marks: timebarSorted(marks.map((mark) => mark.events), events.length),
}));
