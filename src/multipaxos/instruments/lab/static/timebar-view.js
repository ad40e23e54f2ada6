// The time bar: play, steps, jumps, and a slider over the events of the run.

import { controlSelect, controlSign } from "./controls.js";
import { domInstant, domNode, domOncePerFrame, domSvg } from "./dom.js";
import { timebarPlaces } from "./timebar-places.js";
import { createTimebarPlayer } from "./timebar-player.js";

const TIMEBAR_SPEEDS = [0.25, 0.5, 1, 2, 4, 8, 16];
const TIMEBAR_WIDTH = 1000; // units across the ticks, which are stretched to the slider's width
const TIMEBAR_LANES = { marks: [18, 24], refusals: [9, 16], decisions: [0, 16], violations: [0, 24] };

// Each sign is 20 high: how wide it is, and its path. A step back has the mirror image.
const TIMEBAR_SIGNS = {
  play: [18, "M2,1 L17,10 L2,19 Z"],
  pause: [18, "M2,1 h5 v18 h-5 Z M11,1 h5 v18 h-5 Z"],
  event: [18, "M15,2 h-3 v16 h3 Z M1,2 L11,10 L1,18 Z"],
  mark: [26, "M25,2 h-3 v16 h3 Z M12,2 L21,10 L12,18 Z M1,2 L11,10 L1,18 Z"],
  decision: [
    34,
    "M26,4 L33,10 L26,16 Z M11,1 L13.6,7.5 L20,8 L15,12.3 L16.6,19 L11,15.3 L5.4,19 L7,12.3 L2,8 L8.4,7.5 Z",
  ],
  refusal: [
    34,
    "M26,4 L33,10 L26,16 Z M4,2 L11,9 L18,2 L20,4 L13,10.5 L20,17 L18,19 L11,12.5 L4,19 L2,17 L9,10.5 L2,4 Z",
  ],
};

function timebarSign(name, direction = 1) {
  const [width, path] = TIMEBAR_SIGNS[name];
  return domSvg(
    "svg",
    { class: "icon", viewBox: `${direction < 0 ? -width : 0} 0 ${width} 20`, "aria-hidden": "true" },
    domSvg("path", { d: path, transform: `scale(${direction},1)` }),
  );
}

/** Make the buttons that *go* back and forward, with the sign *name* and these *titles*. */
function timebarButtons(name, go, ...titles) {
  return [-1, 1].map((direction, place) => controlSign(timebarSign(name, direction), titles[place], () => go(direction)));
}

/** Draw the places of one kind as ticks: one path, with at most one tick a unit. */
function timebarTicks(name, places, last) {
  const [top, bottom] = TIMEBAR_LANES[name];
  const xs = new Set(places.map((at) => Math.round(((at - 1) / Math.max(1, last - 1)) * TIMEBAR_WIDTH)));
  const parts = [...xs].map((x) => `M${x},${top}V${bottom}`);
  return domSvg("path", { class: `tick is-${name}`, d: parts.join("") });
}

function timebarTrack(store, actions) {
  const slider = domNode("input", {
    type: "range",
    min: 1,
    max: 1,
    value: 1,
    step: 1,
    class: "timebar-slider",
    "aria-label": "Position in the run",
    "data-time": "slider",
    oninput: () => actions.goTo(slider.valueAsNumber),
  });
  const ticks = domSvg("svg", { class: "timebar-ticks", viewBox: `0 0 ${TIMEBAR_WIDTH} 24`, preserveAspectRatio: "none", "aria-hidden": "true" });
  const track = domNode("div", { class: "timebar-track" }, ticks, slider);
  const drawTicks = ({ events, payload }) => {
    slider.max = events.length;
    const places = timebarPlaces(payload);
    ticks.replaceChildren(...Object.keys(TIMEBAR_LANES).map((name) => timebarTicks(name, places[name], events.length)));
  };
  store.watch(({ run }) => run && drawTicks(run), "run");
  const draw = (state) => {
    slider.value = state.at;
    slider.disabled = !state.run;
    if (state.run) slider.setAttribute("aria-valuetext", `event ${state.at} of ${state.run.events.length}`);
  };
  return { track, draw };
}

function timebarPosition(state) {
  if (!state.run) return "no run yet";
  const { events } = state.run;
  const event = events[Math.max(0, state.at - 1)];
  return `event ${state.at} of ${events.length}, ${domInstant(events, event.time)}`;
}

/** Make the time bar in *element*. */
export function createTimebarView(element, store, actions) {
  const play = controlSign("", "Play or pause (space)", () => actions.setPlaying(!store.state.playing), { class: "tool is-main" });
  const position = domNode("output", { class: "timebar-position dim" });
  const speed = controlSelect(TIMEBAR_SPEEDS.map((factor) => [factor, `${factor}×`]), store.state.speed, {
    "aria-label": "Speed",
    title: "Speed of playing",
    onchange: () => store.set({ speed: Number(speed.value) }),
  });
  const { track, draw: drawTrack } = timebarTrack(store, actions);
  const group = (...nodes) => domNode("div", { class: "timebar-group" }, ...nodes);
  const jumps = (what, key) => timebarButtons(what, (way) => actions.jump(what, way), `Previous ${what} (Shift ${key})`, `Next ${what} (${key})`);
  const events = timebarButtons("event", actions.step, "One event back (←)", "One event forward (→)");
  const marks = timebarButtons("mark", actions.stepMark, "One step of the script back (Shift ←)", "One step of the script forward (Shift →)");
  element.append(
    group(marks[0], events[0], play, events[1], marks[1], speed),
    track,
    group(...jumps("decision", "D"), ...jumps("refusal", "R")),
    position,
  );
  const drawPlay = ({ playing }) => {
    play.replaceChildren(timebarSign(playing ? "pause" : "play"));
    play.setAttribute("aria-pressed", String(playing));
  };
  const draw = domOncePerFrame(() => {
    const { state } = store;
    drawTrack(state);
    position.textContent = timebarPosition(state);
    for (const tool of element.querySelectorAll("button, select")) tool.disabled = !state.run;
  });
  createTimebarPlayer(store, actions);
  store.watch(drawPlay, "playing");
  store.watch(draw, "run", "at");
}
