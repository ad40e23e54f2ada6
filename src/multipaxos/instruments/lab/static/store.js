// What is on show, in one place. Views watch it, and nothing else is shared between them.

function storeBeginning() {
  return {
    run: null,
    branches: [],
    branch: 0,
    compare: null,
    at: 0,
    playing: false,
    speed: 1,
    selection: null,
    filter: { link: null, kinds: new Set(), routine: false },
    diagram: { zoom: 1, isZoomed: false, fit: 0, future: true },
    panel: null,
    notice: "",
    busy: false,
  };
}

/**
 * Make the store. `filter.kinds` are the kinds of messages that are hidden; `diagram.fit` counts the
 * requests to fit the run into the picture, `diagram.isZoomed` says that the person has chosen the zoom.
 */
export function createStore() {
  const state = storeBeginning();
  const watchers = [];
  return {
    state,
    set(patch) {
      Object.assign(state, patch);
      for (const tell of watchers) tell();
    },
    /** Call *draw* with the state now, and after each change of the parts *names*, or else of any. */
    watch(draw, ...names) {
      let known = null;
      const tell = () => {
        if (known && names.length && names.every((name) => known[name] === state[name])) return;
        known = { ...state };
        try {
          draw(state);
        } catch (error) {
          console.error(error); // It must not keep the other views from drawing.
        }
      };
      watchers.push(tell);
      tell();
    },
  };
}
