// Elements without markup: text is always textContent, so that no value of a trace can become HTML.

const DOM_SVG = "http://www.w3.org/2000/svg";
/** The path of the star that marks a choice, with a radius of 15. */
export const DOM_STAR = "M0 -15 L4.4 -5.2 L15 -4.3 L6.9 2.7 L9.4 13 L0 7.4 L-9.4 13 L-6.9 2.7 L-15 -4.3 L-4.4 -5.2 Z";

function domFill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (name === "text") element.textContent = value;
    else if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...children.filter(Boolean));
  return element;
}

/** Make an HTML element; attribute `text` is its text, `onclick` and its like are listeners. Falsy children are left out. */
export function domNode(tag, attributes = {}, ...children) {
  return domFill(document.createElement(tag), attributes, children);
}

/** Make an SVG element, in the same manner. */
export function domSvg(tag, attributes = {}, ...children) {
  return domFill(document.createElementNS(DOM_SVG, tag), attributes, children);
}

export const domPart = (id) => document.getElementById(id);

/** Return the nearest number to *value* from *low* to *high*. */
export const domClamp = (value, low, high) => Math.max(low, Math.min(high, value));

/** Let *element* say *text*; if it does so already, the browser has nothing to draw. */
export function domSay(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Cut *text* to *length* characters, the last of them an ellipsis. No half of an emoji remains. */
export function domCut(text, length) {
  const whole = String(text);
  if (whole.length <= length) return whole;
  return length < 2 ? "…" : `${whole.slice(0, length - 1).replace(/\p{Surrogate}$/u, "")}…`;
}

/** Return the first of *forms*, the longest one, that has no more than *length* characters; else cut the last. */
export function domFit(forms, length) {
  return forms.find((form) => form.length <= length) ?? domCut(forms.at(-1), length);
}

/** Return a function that gives what *find* does, and calls it only once for each object. */
export function domOncePerObject(find) {
  const known = new WeakMap();
  return (object) => {
    if (!known.has(object)) known.set(object, find(object));
    return known.get(object);
  };
}

/** Call *draw* once in the next frame, however often it is asked for. */
export function domOncePerFrame(draw) {
  let asked = false;
  return () => {
    if (asked) return;
    asked = true;
    requestAnimationFrame(() => {
      asked = false;
      draw();
    });
  };
}

/**
 * Say when something happened in the run of *events*: a machine's own clock counts from the run's
 * beginning here, for nobody knows when that machine booted.
 */
export function domInstant(events, seconds) {
  const clock = events[0]?.clock;
  if (clock === "steps") return `step ${seconds}`;
  return domSeconds(clock === "virtual" ? seconds : seconds - events[0].time);
}

/** Say seconds as a person would: "0 s", "1.250 s", "12.1 s". */
export function domSeconds(seconds) {
  if (Math.abs(seconds) >= 1e7) return `${Number(seconds).toExponential(3)} s`;
  const places = Math.abs(seconds) >= 100 ? 1 : 3;
  return `${Number(seconds)
    .toFixed(places)
    .replace(/\.?0+$/, "")} s`;
}
