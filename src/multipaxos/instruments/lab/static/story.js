// The story: one sentence, one picture, one button.

import { wheelFetch } from "./ask-wheel.js";
import { domNode, domSay } from "./dom.js";
import { pagesAddresses } from "./pages.js";
import { shareLinkRead } from "./share-link.js";
import { storyRowsMax } from "./story-card.js";
import { createStoryChapters } from "./story-chapters.js";
import { createStoryFrames, storyNameRead } from "./story-frames.js";
import { createStoryKeys } from "./story-keys.js";
import { storyPlay } from "./story-motion.js";
import { storyAnswers, storySay } from "./story-text.js";
import { storyDescription } from "./story-words.js";

const STORY_TALL = 1.5; // below this ratio of width to height, the servers are stacked

const storyPart = (id) => document.getElementById(id);

/** Sort the points of a frame by their first word: `around A B` is one of several. */
function storyPoints({ points }) {
  const all = (word) => points.filter(([first]) => first === word).map(([, ...rest]) => rest);
  return {
    around: all("around"),
    lit: all("look").flatMap(([, ...names]) => names),
    view: all("show")[0]?.[0] ?? "",
    hasClocks: all("without").length === 0,
  };
}

/** If the control that was *focused* is gone, move the focus to where the story goes on. */
function storyKeepFocus(focused) {
  const isUsable = (element) => element.isConnected && !element.hidden && !element.disabled;
  // The group of answers, not the first of them: one Enter too many must not answer the question.
  if (!isUsable(focused)) ["answers", "next", "wheel"].map(storyPart).find(isUsable).focus({ preventScroll: true });
}

class Story {
  constructor(lab) {
    this.frames = createStoryFrames(lab);
    this.frame = null;
    this.chapter = null;
    this.stop = () => {};
    this.answered = null;
  }

  /** Go to what the address names; else to the beginning. */
  async open() {
    const asked = storyNameRead(location.hash.slice(1)) ?? { chapter: 1, name: "1.1" };
    try {
      const titles = await this.frames.titles();
      const number = Math.min(Math.max(1, asked.chapter), titles.length);
      const chapter = await this.frames.chapter(number);
      const frame = chapter.frames.find(({ name }) => name === asked.name) ?? chapter.frames[0];
      this.show(chapter, frame, titles);
      if (number < titles.length) this.frames.chapter(number + 1).catch(() => {});
    } catch (error) {
      this.fail(error);
    }
  }

  show(chapter, frame, titles) {
    const isOn = this.frame !== null && frame.back === this.frame.name;
    const answered = isOn || this.answered?.to === frame.name ? this.answered : null;
    const focused = document.activeElement;
    this.answered = null;
    Object.assign(this, { chapter, frame, titles });
    document.title = `${chapter.title} · The secret life of Paxos`;
    domSay(storyPart("title"), `${chapter.number} · ${chapter.title}`);
    storySay(storyPart("words"), frame, answered);
    storyAnswers(storyPart("answers"), frame, (answer) => {
      this.answered = answer;
      this.go(answer.to);
    });
    this.draw(isOn);
    this.lead();
    storyKeepFocus(focused);
    document.body.dataset.frame = frame.name;
  }

  /** Draw the picture; in motion, if the reader comes from the one before it. */
  draw(moves = false) {
    this.stop();
    const { chapter, frame } = this;
    const svg = storyPart("picture");
    const { clientWidth, clientHeight } = svg.parentElement;
    const points = storyPoints(frame);
    const rowsOf = (frames) => storyRowsMax(frames.flatMap(({ beats }) => beats.map(({ scene }) => scene)), points.view);
    const look = { ...points, isTall: clientWidth < clientHeight * STORY_TALL, rows: rowsOf([frame]), most: rowsOf(chapter.frames) };
    const since = chapter.frames.find(({ name }) => name === frame.since)?.beats.at(-1).scene ?? null;
    const { scene } = frame.beats.at(-1);
    this.stop = storyPlay(svg, frame.beats, since, look, moves);
    svg.setAttribute("aria-label", storyDescription(scene, look));
    const numbers = look.view === "numbers" ? (scene.asked ?? []) : [];
    storyPart("numbers").hidden = numbers.length === 0;
    storyPart("numbers").replaceChildren(...numbers.map((number) => domNode("li", { text: number })));
  }

  /** Set the buttons, the wheel, and how far the story is. */
  lead() {
    const { chapter, frame, titles } = this;
    const isSide = !/^\d+\.\d+$/.test(frame.name);
    const next = storyPart("next");
    storyPart("back").disabled = this.before() === null;
    next.hidden = frame.question !== undefined || this.after() === null;
    next.textContent = isSide && !/[a-h]/.test(frame.next) ? "Take it back" : "Next";
    storyPart("wheel").classList.toggle("is-next", this.after() === null);
    storyPart("wheel").href = this.frames.wheel(chapter, frame);
    const canPlay = frame.play !== undefined && this.frames.game !== undefined;
    storyPart("play").hidden = !canPlay;
    if (canPlay) storyPart("play").href = this.frames.game(frame.play);
    const story = chapter.frames.filter(({ name }) => /^\d+\.\d+$/.test(name));
    const here = story.findIndex(({ name }) => name === frame.name.replace(/[a-h].*/, ""));
    const bars = titles.map((_, index) => {
      const bar = domNode("span", {});
      const done = index + 1 < chapter.number ? 1 : index + 1 === chapter.number ? (here + 1) / story.length : 0;
      bar.style.setProperty("--done", `${100 * done}%`);
      return bar;
    });
    storyPart("progress").replaceChildren(...bars);
    storyPart("progress").ariaLabel = `Chapter ${chapter.number} of ${titles.length}, picture ${here + 1} of ${story.length}`;
  }

  before() {
    const { chapter, frame } = this;
    return frame.back ?? (chapter.number > 1 ? `${chapter.number - 1}.last` : null);
  }

  after() {
    const { chapter, frame, titles } = this;
    return frame.next ?? (chapter.number < titles.length ? `${chapter.number + 1}.1` : null);
  }

  async go(name) {
    if (name === null) return;
    if (name.endsWith(".last")) {
      const { frames } = await this.frames.chapter(parseInt(name, 10));
      location.hash = frames.findLast((frame) => frame.next === undefined).name;
    } else {
      location.hash = name;
    }
  }

  fail(error) {
    storyPart("words").replaceChildren(domNode("p", { class: "words", text: error.message }));
  }
}

function storyStart() {
  const lab = pagesAddresses().Lab;
  // Links to runs once led here, and still do.
  if (shareLinkRead() !== null) return location.replace(`${lab}${location.search}${location.hash}`);
  const story = new Story(lab);
  const forward = () => story.frame && story.go(story.after());
  const back = () => story.frame && story.go(story.before());
  storyPart("next").addEventListener("click", forward);
  storyPart("back").addEventListener("click", back);
  createStoryKeys({ forward, back });
  createStoryChapters(storyPart("chapter"), storyPart("chapters"), story);
  addEventListener("hashchange", () => story.open());
  addEventListener("resize", () => story.frame && story.draw());
  return story.open().then(wheelFetch);
}

storyStart();
