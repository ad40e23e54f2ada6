// A student's work on the exercises. All tabs share it, through the browser's storage.

import { storageKeep, storageRead } from "./storage.js";

const PROGRESS_KEY = "multipaxos-practice";

function progressRead() {
  try {
    return JSON.parse(storageRead(PROGRESS_KEY)) ?? {};
  } catch {
    return {}; // It is damaged.
  }
}

/**
 * Return the work by exercise: its `source`, the last source that `passed`, and the one that "Start over" has
 * `discarded`. *changedElsewhere* is called when another tab may have changed it.
 */
export function createPracticeProgress(changedElsewhere) {
  let all = progressRead();
  let unsaved = {}; // What a full or disabled storage has refused. It is newer than what the storage has.
  const reread = () => (all = { ...all, ...progressRead(), ...unsaved });
  const of = (name) => {
    // Release 0.14.0 saved `isRight` instead of `passed`.
    const { isRight, ...work } = all[name] ?? {};
    return isRight ? { ...work, passed: work.source } : work;
  };
  // A page that the Back button revives has missed the storage's events.
  for (const event of ["storage", "pageshow"]) {
    addEventListener(event, () => {
      reread();
      changedElsewhere();
    });
  }
  return {
    of,
    isSolved: (name) => of(name).passed !== undefined && of(name).passed === of(name).source,
    isAllSaved: () => Object.keys(unsaved).length === 0,
    keep(name, patch) {
      reread();
      all[name] = { ...of(name), ...patch };
      const isSaved = storageKeep(PROGRESS_KEY, JSON.stringify(all));
      unsaved = isSaved ? {} : { ...unsaved, [name]: all[name] };
    },
  };
}
