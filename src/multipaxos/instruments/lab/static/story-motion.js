// Motion that explains: a message travels into its receiver, and then something changes there.

import { domSvg } from "./dom.js";
import { storyDraw, storyEnvelope } from "./story-picture.js";

const STORY_TRAVEL_MS = 1000;
const STORY_PAUSE_MS = 650;
const STORY_ALL_MS_MAX = 6500;
const STORY_LOST_AT = 0.62;

/** Return whether the reader wants pictures to stand still. */
export function storyIsStill() {
  return matchMedia("(prefers-reduced-motion: reduce)").matches;
}

function storyEase(share) {
  return share < 0.5 ? 4 * share ** 3 : 1 - (-2 * share + 2) ** 3 / 2;
}

/** Call *draw* with 0 to 1 in the course of *milliseconds*; false if the *player* was stopped. */
function storyRun(player, milliseconds, draw) {
  return new Promise((resolve) => {
    let begun;
    const step = (now) => {
      begun ??= now;
      const share = Math.min(1, (now - begun) / milliseconds);
      if (player.isStopped) return resolve(false);
      draw(share);
      if (share === 1) return resolve(true);
      return requestAnimationFrame(step);
    };
    requestAnimationFrame(step);
  });
}

/** Let the messages of *beat* travel over the scene *before* it. */
function storyTravel(player, svg, beat, before, look) {
  const { moved = [], lost = [] } = beat;
  const gone = [...moved, ...lost].map(({ id }) => id);
  const waited = new Set(before.under_way.map(({ id }) => id));
  const passing = [...moved, ...lost].filter(({ id }) => !waited.has(id));
  const layout = storyDraw(svg, before, { ...look, before, gone, passing });
  const travels = [...moved, ...lost].map((message) => {
    const from = waited.has(message.id) ? 0.5 : 0;
    const to = lost.includes(message) ? Math.max(from, STORY_LOST_AT) : 1;
    return { message, from, to, isLost: lost.includes(message) };
  });
  const layer = domSvg("g");
  svg.append(layer);
  return storyRun(player, player.pace * STORY_TRAVEL_MS, (share) => {
    layer.replaceChildren(
      ...travels.map(({ message, from, to, isLost }) => {
        const drawn = storyEnvelope(message, layout, from + (to - from) * storyEase(share));
        if (isLost) drawn.setAttribute("opacity", String(1 - share));
        else if (share > 0.9) drawn.setAttribute("opacity", String((1 - share) * 10));
        return drawn;
      }),
    );
  });
}

/**
 * Show *beats*, which begin at the scene *since*, in *svg*: in motion if *moves*, and else what they lead
 * to. Calls *arrive* once that is drawn. Gives a function that stops it.
 */
export function storyPlay(svg, beats, since, look, moves, arrive) {
  const last = beats.at(-1).scene;
  if (!moves || !since || storyIsStill()) {
    storyDraw(svg, last, { ...look, since, before: moves ? since : last });
    arrive();
    return () => {};
  }
  const steps = beats.reduce((sum, beat) => sum + (beat.moved || beat.lost ? STORY_TRAVEL_MS : 0) + STORY_PAUSE_MS, 0);
  const player = { isStopped: false, pace: Math.min(1, STORY_ALL_MS_MAX / steps) };
  const play = async () => {
    // Lines around majorities hide messages, so they come when the last one has arrived.
    const meanwhile = { ...look, since, around: [], lit: [] };
    let before = since;
    for (const beat of beats) {
      if ((beat.moved || beat.lost) && !(await storyTravel(player, svg, beat, before, meanwhile))) return;
      storyDraw(svg, beat.scene, { ...(beat.scene === last ? look : meanwhile), since, before });
      before = beat.scene;
      if (before === last) arrive();
      if (!(await storyRun(player, player.pace * STORY_PAUSE_MS, () => {}))) return;
    }
  };
  play();
  return () => {
    player.isStopped = true;
  };
}
