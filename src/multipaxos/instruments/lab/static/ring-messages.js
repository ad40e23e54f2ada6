// Messages on their way, as dots on the chords.

import { proposalColour } from "./colour.js";
import { domCut, domSvg } from "./dom.js";
import { ringAlong, ringChord, ringLabelPlace } from "./ring-places.js";
import { runFocus } from "./run-focus.js";
import { runMessageForms } from "./run-words.js";

const RING_STANDING = 0.7; // how far along its path a message is drawn if the run ends before it arrives
const RING_FEW = 4; // with no more messages than this, the dimmed ones keep their labels
const RING_LABEL_MAX = 21; // characters
const RING_COVERED_MAX = 250; // a label that would cover more square units than this shows only on request

/** Draw what is in flight after *at* events, in a picture of this *size*. */
export function ringMessages(run, at, { places, size, selected, reach }) {
  const focus = runFocus(run.payload, at);
  const met = new Map();
  const taken = [...places.values()].map(({ x, y, width, height }) => ({ left: x - width / 2, top: y - height / 2, width, height }));
  const flying = run.inFlight(at).flatMap((index) => {
    const message = run.payload.messages[index];
    const [from, to] = [places.get(message.sender), places.get(message.receiver)];
    if (!from || !to || message.offstage) return [];
    const wire = `${message.sender}>${message.receiver}`;
    const nth = met.get(wire) ?? 0;
    met.set(wire, nth + 1);
    const chord = reach(message, ringChord(from, to));
    return [{ index, chord, point: ringAlong(chord, ringProgress(message, at, nth)), isAside: !focus.has(message), isSelected: selected === index }];
  });
  const dots = flying.filter(({ isAside }) => !isAside).map(({ point }) => ({ left: point.x - 12, top: point.y - 12, width: 24, height: 24 }));
  return flying.map((one) => {
    const label = ringLabel(runMessageForms(run.payload, run.payload.messages[one.index]), one.point, [...taken, ...dots], size);
    const isBehind = (one.isAside && flying.length > RING_FEW) || label.cost > RING_COVERED_MAX;
    if (!isBehind) taken.push(label.box);
    return ringMessage(run, { ...one, label, isBehind });
  });
}

/** Find the longest of *forms* that covers nothing, and its place. */
function ringLabel(forms, point, taken, size) {
  const labels = forms.map((form) => {
    const text = domCut(form, RING_LABEL_MAX);
    return { text, ...ringLabelPlace(point, text.length, taken, size) };
  });
  return labels.find(({ cost }) => cost === 0) ?? labels.at(-1);
}

function ringMessage(run, { index, chord, point, label, isAside, isBehind, isSelected }) {
  const message = run.payload.messages[index];
  const group = domSvg("g", {
    class: `ring-message${isSelected ? " is-selected" : ""}${isBehind ? " is-behind" : ""}${isAside ? " is-aside" : ""}`, tabindex: "0", role: "button", "data-message": index, "data-kind": message.kind,
    "aria-label": `${message.text}, from ${message.sender} to ${message.receiver}, on its way`,
  });
  const colour = proposalColour(run, message.link, message.proposal);
  const line = domSvg("line", { class: "ring-wire", ...chord });
  line.style.stroke = colour;
  const dot = domSvg("g", { class: "ring-dot" }, domSvg("circle", { r: 10 }), domSvg("text", { class: "ring-kind", x: label.x, y: label.y, "text-anchor": label.anchor, text: label.text }));
  dot.setAttribute("transform", `translate(${point.x.toFixed(1)} ${point.y.toFixed(1)})`);
  dot.firstChild.style.fill = colour;
  group.append(line, dot, domSvg("title", { text: domCut(`${message.sender} → ${message.receiver}: ${message.text}`, 300) }));
  return group;
}

/** How far a message is: by the events between its departure and its end; equal ones behind each other. */
function ringProgress(message, at, nth) {
  const end = message.ended ?? null;
  const share = end === null ? RING_STANDING : (at - message.sent) / Math.max(1, end + 1 - message.sent);
  return Math.max(0.08, Math.min(0.92, share - 0.11 * nth));
}
