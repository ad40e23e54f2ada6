// Where the chapters come from: the lab's server, or the page itself, if they were written into it.

import { domPart } from "./dom.js";
import { pagesAddresses } from "./pages.js";

/**
 * Return `chapter(number)`, and `lab(chapter, frame, script)`: where the lab shows that instant, or the end
 * of the script if there is one. Each chapter is asked for once.
 */
export function createStoryFrames(api) {
  const ofScript = (script) => `${pagesAddresses().Lab}#script=${encodeURIComponent(script)}`;
  const written = domPart("story");
  if (written !== null) {
    const chapters = JSON.parse(written.textContent);
    return {
      chapter: async (number) => chapters[number - 1] ?? chapters[0],
      lab: ({ number }, { run, at }, script) => (script && !api.offline ? ofScript(script) : `runs/${number}-${run}.html#at=${at}`),
    };
  }
  const known = new Map();
  return {
    lab: ({ runs }, { run, at }, script) => (script ? ofScript(script) : `${ofScript(runs[run])}&at=${at}`),
    chapter(number) {
      if (!known.has(number)) {
        const asked = api.ask("chapter", { number });
        known.set(number, asked);
        asked.catch(() => known.delete(number));
      }
      return known.get(number);
    },
  };
}
