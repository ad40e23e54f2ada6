// The space-time diagram: a column for each server and client, time downwards, messages as arrows.

import { branchDifference, branchSameMoment } from "./branch-difference.js";
import { domClamp, domNode, domOncePerFrame, domSvg } from "./dom.js";
import { runFocus } from "./run-focus.js";
import { spacetimeLayout, spacetimePlace } from "./spacetime-items.js";
import { createSpacetimePointer } from "./spacetime-pointer.js";
import { spacetimeRelated } from "./spacetime-related.js";
import { SpacetimeScene } from "./spacetime-scene.js";
import { createSpacetimeToolbar } from "./spacetime-toolbar.js";

export const SPACETIME_ROW = 1.75; // height of a row, in em of the page, at zoom 1
const SPACETIME_LOWEST = 0.94; // how far down the window the present line may stand
const SPACETIME_FORK = 0.3; // where two runs part in the window onto them, from its top

export function spacetimeEm() {
  return parseFloat(getComputedStyle(document.documentElement).fontSize) || 16;
}

/** Return what the view shows: the run of the store, or that which it is compared with. */
function spacetimeShown(state, compared) {
  if (!compared) return { run: state.run, at: state.at };
  const run = state.branches[state.compare]?.run ?? null;
  return { run, at: run && state.run ? branchSameMoment(state, run) : 0 };
}

/** Find the height of rows at which all of *layout* fits into *height* pixels, within reason. */
function spacetimeFitZoom(layout, height, em) {
  const zoom = (height - em * 3) / (layout.rows.height * em * SPACETIME_ROW);
  return domClamp(zoom, 0.12, 2);
}

/**
 * Return the whole pixels that *scroller* has room for. It rounds its own numbers: with a picture that is
 * larger by a fraction it would get scrollbars, lose them with the smaller one, and never come to rest.
 */
function spacetimePixels(scroller) {
  const { width, height } = scroller.getBoundingClientRect();
  return [
    Math.floor(width - scroller.offsetWidth + scroller.clientWidth),
    Math.floor(height - scroller.offsetHeight + scroller.clientHeight),
  ];
}

/** Make the space-time diagram in *element*: `compared` for the run that the shown one is compared with. */
export function createSpacetimeView(element, store, actions, { compared = false } = {}) {
  const spacer = domNode("div", { class: "st-spacer" });
  const svg = domSvg("svg", {
    class: "st-svg",
    role: "group",
    "aria-label": "Space-time diagram: arrow keys go from event to event",
  });
  const scroller = domNode(
    "div",
    { class: "st-scroll", tabindex: "0", "aria-label": "Space-time diagram" },
    svg,
    spacer,
  );
  element.append(createSpacetimeToolbar(store, actions), scroller);
  const scene = new SpacetimeScene(svg);
  let known = { fit: 0 }; // what the picture was made of, to see what has changed
  let layout = null;

  // The present line stands still while the run moves: the picture depends on run and position only.
  // What is hidden below it needs no room, and the future gives way to the latest star.
  const follow = (at, height) => {
    const share = store.state.diagram.future ? 0.66 : SPACETIME_LOWEST;
    const present = scene.presentAt(at);
    const star = scene.place.items.findLast(({ type, y }) => type === "chosen" && y < present);
    const withStar = star ? star.top - scene.place.head : Infinity;
    const usual = present - height * share;
    scroller.scrollTop = Math.round(present - withStar <= height * SPACETIME_LOWEST ? Math.min(usual, withStar) : usual);
  };

  // Align two compared runs at their fork.
  const showFork = (event, run, height) => {
    scroller.scrollTop = scene.place.top(Math.min(event, run.events.length - 1)) - height * SPACETIME_FORK;
  };

  const reveal = (height) => {
    const item = scene.place.items.find((each) => each.key === scene.selected);
    if (!item) return;
    const y = item.type === "arrow" ? (item.y1 + item.y2) / 2 : item.y;
    const inside = y - scroller.scrollTop;
    if (inside < scene.place.head || inside > height - 20) scroller.scrollTop = y - height / 2;
  };

  // The anchor for a new layout: the present line, or else the middle of the view.
  const anchor = (run, height) => {
    if (known.run !== run) return null;
    const inside = scene.presentAt(known.at) - scroller.scrollTop;
    if (inside > 0 && inside < known.height) return (at) => scene.presentAt(at) - (inside * height) / known.height;
    const event = Math.min(scene.countAbove(scroller.scrollTop + height / 2), run.events.length - 1);
    return () => scene.place.top(event) - height / 2;
  };

  const layOut = (run, state) => {
    const { filter } = state;
    if (known.run !== run || known.filter !== filter) layout = spacetimeLayout(run.payload, filter);
  };

  // The whole run at once where it is asked for, or where that makes a new run only a little smaller.
  const zoomFor = (run, state, height, em) => {
    const { diagram, branches } = state;
    const fitting = spacetimeFitZoom(layout, height, em);
    if (compared) return diagram.zoom;
    if (known.fit !== diagram.fit) return fitting;
    const isNew = known.run !== run && branches.length === 1 && !diagram.isZoomed;
    return isNew ? domClamp(fitting, 0.8, 1) : diagram.zoom;
  };

  const place = (run, state, width, height, em) => {
    const zoom = zoomFor(run, state, height, em);
    if (zoom !== state.diagram.zoom) {
      const isZoomed = state.diagram.isZoomed || known.fit !== state.diagram.fit;
      queueMicrotask(() => actions.setDiagram({ zoom, isZoomed }));
    }
    const row = em * SPACETIME_ROW * zoom;
    const placed = spacetimePlace(layout, { width, row, em });
    if (svg.contains(document.activeElement)) scroller.focus({ preventScroll: true });
    scene.show(layout, placed, run);
    scene.resize(height); // before anything scrolls: the height of all depends on it
    // Pad the shorter run, so that both can scroll to the fork.
    const least = state.compare === null ? height : height * SPACETIME_FORK;
    spacer.style.height = `${Math.max(0, placed.height - least)}px`;
    spacer.style.width = `${placed.width}px`;
    // If the columns do not fit, show the servers rather than the clients beside them.
    const xs = placed.columns.filter(({ client }) => !client).map(({ x }) => x);
    if (known.run !== run || known.width !== width) scroller.scrollLeft = Math.min(xs[0] - 2 * em, scroller.scrollWidth - width);
  };

  const draw = () => {
    const { state } = store;
    const { run, at } = spacetimeShown(state, compared);
    element.classList.toggle("is-empty", run === null);
    if (run === null || element.offsetParent === null) return;
    const [width, height] = spacetimePixels(scroller);
    const em = spacetimeEm();
    const now = {
      run,
      filter: state.filter,
      zoom: state.diagram.zoom,
      fit: state.diagram.fit,
      width,
      height,
      em,
      isPair: state.compare !== null,
    };
    const moved = Object.keys(now).some((key) => known[key] !== now[key]);
    const isOther = known.run !== run || known.at !== at;
    if (moved) {
      const back = anchor(run, height);
      layOut(run, state);
      place(run, state, width, height, em);
      if (back) scroller.scrollTop = back(at);
    }
    const isNew = known.selection !== state.selection;
    if (moved || isNew) {
      scene.select(spacetimeRelated(state.selection, layout));
      scene.selectServer(state.selection?.kind === "server" ? state.selection.uid : null);
    }
    const differs = branchDifference(state);
    if (moved || known.differs !== differs) scene.mark(differs);
    if (known.differs !== differs && differs !== null) showFork(differs, run, height);
    else if (isNew && scene.selected) reveal(height);
    else if (isOther && !scene.isHeld) follow(at, height);
    svg.classList.toggle("hides-future", !state.diagram.future);
    scene.draw({ at, scroll: scroller.scrollTop, height, focus: runFocus(run.payload, at) });
    known = { ...known, ...now, at, differs, selection: state.selection };
    element.dataset.at = at;
  };

  const redraw = domOncePerFrame(draw);
  store.watch(redraw);
  scroller.addEventListener("scroll", redraw, { passive: true });
  new ResizeObserver(redraw).observe(scroller);
  createSpacetimePointer(scroller, scene, store, actions, () => spacetimeShown(store.state, compared));
}
