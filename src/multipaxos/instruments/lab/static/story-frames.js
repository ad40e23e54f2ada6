// Where the chapters come from: the lab's server, or the page itself, if they were written into it.

import { createApi } from "./api.js";
import { wheelPlace } from "./ask-wheel.js";

/**
 * Return `titles()`, `chapter(number)`, and `wheel(chapter, frame)`: where the *lab* shows that instant.
 * Each chapter is asked for once. Where Python can run, `game(script)` is where that game is played.
 */
export function createStoryFrames(lab) {
  const game = (script) => `${lab}#script=${encodeURIComponent(script)}`;
  const written = document.getElementById("story");
  if (written !== null) {
    const chapters = JSON.parse(written.textContent);
    return {
      titles: async () => chapters.map(({ title }) => title),
      chapter: async (number) => chapters[number - 1],
      wheel: ({ number }, { run, at }) => `runs/${number}-${run}.html#at=${at}`,
      game: wheelPlace() === null ? undefined : game,
    };
  }
  const api = createApi();
  const known = new Map();
  return {
    titles: api.chapters,
    wheel: ({ runs }, { run, at }) => `${lab}#script=${encodeURIComponent(runs[run])}&at=${at}`,
    game,
    chapter(number) {
      if (!known.has(number)) {
        const asked = api.chapter(number);
        known.set(number, asked);
        asked.catch(() => known.delete(number));
      }
      return known.get(number);
    },
  };
}

/** Read the name of a frame: `3.4`, or `3.4a1` where a wrong answer is played out. Null if it is none. */
export function storyNameRead(text) {
  const found = /^(\d{1,3})(?:\.(\d{1,3}(?:[a-h]\d{1,2})?))?$/.exec(text);
  return found ? { chapter: Number(found[1]), name: `${Number(found[1])}.${found[2] ?? 1}` } : null;
}
