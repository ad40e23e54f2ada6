// Where two runs part: the first event that is not the same in both.

import { domOncePerObject } from "./dom.js";
import { runCommandsCaption } from "./run-words.js";

const branchDifferences = domOncePerObject((one) => domOncePerObject((other) => branchFirstDifference(one, other)));

/** Find the first event in which *one* and *other* differ; null if one of them only goes on longer, or both are equal. */
function branchFirstDifference(one, other) {
  const length = Math.min(one.events.length, other.events.length);
  for (let index = 1; index < length; index += 1) {
    if (JSON.stringify(one.events[index]) !== JSON.stringify(other.events[index])) return index;
  }
  return one.events.length === other.events.length ? null : length;
}

/** Find the first event in which the two runs that *state* compares differ; null where there is none. */
export function branchDifference(state) {
  const other = state.branches[state.compare]?.run;
  if (!other || !state.run) return null;
  return branchDifferences(state.run.payload)(other.payload);
}

/** Return the commands of the script behind a run; none behind a trace. */
function branchCommands({ payload }) {
  const [script] = payload.script.split("\n----\n", 1);
  return script.split("\n").map((line) => line.replace(/\s#\s.*/, "").trim()).filter((line) => line !== "" && !/^(#|expect\b|show\b)/.test(line));
}

/** Name *one* and *other*, two branches, by the first command that only one of them has. */
export function branchTitles(one, other) {
  const names = [one.name, other.name];
  if (one.run.payload.scenario && other.run.payload.scenario) return names;
  const [mine, theirs] = [one, other].map(({ run }) => branchCommands(run));
  const parts = mine.findIndex((command, index) => command !== theirs[index]);
  const at = parts < 0 ? mine.length : parts;
  const say = (branch, command) => runCommandsCaption(branch.run.payload, [command]);
  const here = theirs.includes(mine[at]) || !mine[at] ? null : say(one, mine[at]);
  const there = mine.includes(theirs[at]) || !theirs[at] ? null : say(other, theirs[at]);
  if (here === null && there === null) return names;
  return [here ?? `without: ${there}`, there ?? `without: ${here}`];
}

/** Count the events of *other* that stand for the position of *state*: equal ones, then those of its time. */
export function branchSameMoment(state, other) {
  const { run, at } = state;
  const differs = branchDifference(state) ?? 0;
  if (at >= run.events.length) return other.events.length;
  if (at <= differs) return Math.min(at, other.events.length);
  const { time } = run.events[at - 1];
  // No time passes with manual delivery, so match by the number of events since the fork.
  if (time === run.events[differs].time) return Math.min(at, other.events.length);
  const before = other.events.findIndex((event) => event.time >= time);
  const after = other.events.findLastIndex((event) => event.time <= time);
  if (before < 0) return other.events.length;
  return Math.max(Math.min(before + 1, after + 1), Math.min(at, after + 1), 1);
}
