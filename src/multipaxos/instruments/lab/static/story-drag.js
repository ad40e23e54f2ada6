// What the reader can drag: sliders over runs that were played in advance, and two majorities.

import { controlButton } from "./controls.js";
import { domClamp, domNode, domSay, domSvg } from "./dom.js";
import { storyText } from "./story-shapes.js";
import { storyMarked } from "./story-text.js";

const STORY_NAMES = "ABCDEFG";
const STORY_COUNTS = [3, 5, 7];
const STORY_STEPS = { ArrowLeft: -1, ArrowUp: -1, ArrowRight: 1, ArrowDown: 1 };

/** Return the controls of a slider; *show* is called with each stop that it comes to, and the stop's place. */
export function storySlider({ label, stops }, show) {
  const input = domNode("input", { type: "range", id: "slider", max: stops.length - 1, value: 0 });
  const [value, result] = [domNode("b", {}), domNode("p", { class: "result", "aria-live": "polite" })];
  const move = () => {
    const stop = stops[input.valueAsNumber];
    input.ariaValueText = value.textContent = stop.value;
    result.replaceChildren(...storyMarked(stop.words));
    show(stop, input.valueAsNumber);
  };
  input.addEventListener("input", move);
  move();
  return [domNode("label", { class: "slider" }, domNode("span", {}, `${label} `, value), input), result];
}

/** Two majorities of `count` servers in a row or a column, each beginning at one of the `starts`. */
class StoryMajorities {
  constructor(screen, result) {
    Object.assign(this, { screen, result });
  }

  begin(count) {
    const size = Math.floor(count / 2) + 1;
    const middle = (count - size) / 2;
    Object.assign(this, { count, size, starts: [Math.ceil(middle - 1), Math.ceil(middle)] });
    this.screen.use(() => this.build());
  }

  /** Swap the two numbers of a point or a size if the servers stand in a column. */
  turned(along, across) {
    return this.isTall ? [across, along] : [along, across];
  }

  build() {
    const { svg } = this.screen;
    this.isTall = this.screen.isTall;
    this.pitch = (this.isTall ? 520 : 900) / Math.max(this.count, 4);
    this.radius = this.pitch * (this.isTall ? 0.33 : 0.26);
    this.bands = ["x", "z"].map((value, index) => this.band(value, index));
    this.servers = [...STORY_NAMES.slice(0, this.count)].map((name, place) => {
      const [x, y] = this.turned((place + 0.5) * this.pitch, 0);
      const face = domSvg("circle", { class: "face", cx: x, cy: y, r: this.radius });
      return domSvg("g", { class: "server is-still" }, face, storyText(name, x, y, { size: this.radius * 0.75, anchor: "middle", class: "name" }));
    });
    const margin = (Math.max(this.count, 4) - this.count) * this.pitch / 2 + 10;
    svg.setAttribute("viewBox", [...this.turned(-margin, -180), ...this.turned(this.count * this.pitch + 2 * margin, 360)].join(" "));
    svg.classList.remove("is-pointing");
    svg.style.minHeight = "";
    svg.ariaLabel = `Two majorities of ${this.count} servers`;
    svg.replaceChildren(...this.bands, ...this.servers);
    this.update();
  }

  /** Draw the majority that *value* has asked, with its handle on one side of the servers. */
  band(value, index) {
    const [length, near, far] = [this.size * this.pitch, this.radius + 16, this.radius + 84];
    const [x, y] = this.turned(5, index ? -near : -far);
    const [width, height] = this.turned(length - 10, near + far);
    const [gripX, gripY] = this.turned(length / 2, (index ? 1 : -1) * (near + far) / 2);
    const band = domSvg(
      "g", { class: `band choice is-${value}`, tabindex: 0, role: "slider", "aria-label": `The majority of ${value}` },
      domSvg("rect", { class: "outline", x, y, width, height, rx: 30 }),
      domSvg("circle", { class: "grip", cx: gripX, cy: gripY, r: 24 }),
      storyText(this.isTall ? "↕" : "↔", gripX, gripY, { size: 28, anchor: "middle" }),
    );
    const along = ({ clientX, clientY }) => {
      const point = new DOMPoint(clientX, clientY).matrixTransform(this.screen.svg.getScreenCTM().inverse());
      return (this.isTall ? point.y : point.x) / this.pitch;
    };
    let held = 0;
    band.addEventListener("pointerdown", (event) => {
      band.setPointerCapture(event.pointerId);
      held = along(event) - this.starts[index];
    });
    band.addEventListener("pointermove", (event) => band.hasPointerCapture(event.pointerId) && this.move(index, along(event) - held));
    band.addEventListener("lostpointercapture", () => this.move(index, Math.round(this.starts[index])));
    band.addEventListener("keydown", ({ key }) => this.move(index, this.starts[index] + (STORY_STEPS[key] ?? 0)));
    return band;
  }

  move(index, start) {
    this.starts[index] = domClamp(start, 0, this.count - this.size);
    this.update();
  }

  update() {
    const groups = this.starts.map((start) => [...STORY_NAMES.slice(Math.round(start), Math.round(start) + this.size)]);
    const shared = groups[0].filter((name) => groups[1].includes(name));
    this.bands.forEach((band, index) => {
      band.setAttribute("transform", `translate(${this.turned(this.starts[index] * this.pitch, 0)})`);
      Object.assign(band, { ariaValueNow: Math.round(this.starts[index]), ariaValueText: groups[index].join(", ") });
    });
    this.servers.forEach((server, place) => server.classList.toggle("is-shared", shared.includes(STORY_NAMES[place])));
    const words = shared.length > 1
      ? `${new Intl.ListFormat("en").format(shared)} are in both.`
      : `${shared[0]} is still in both: ${this.size} + ${this.size} is more than ${this.count}.`;
    domSay(this.result, words);
  }
}

/** Draw two majorities on *screen*, and return their controls. */
export function storyMajorities(screen) {
  const result = domNode("p", { class: "result", "aria-live": "polite" });
  const majorities = new StoryMajorities(screen, result);
  const choose = (count) => {
    majorities.begin(count);
    buttons.forEach((button, place) => (button.ariaPressed = String(STORY_COUNTS[place] === count)));
  };
  const buttons = STORY_COUNTS.map((count) => controlButton(`${count} servers`, () => choose(count), { "data-count": count }));
  choose(5);
  return [result, ...buttons];
}
