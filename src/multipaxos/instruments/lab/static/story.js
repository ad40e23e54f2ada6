// The story: one sentence, one picture, one button.

import { createApi } from "./api.js";
import { domPart, domSay } from "./dom.js";
import { pagesAddresses, pagesKeepStoryPlace, pagesLinks } from "./pages.js";
import { shareLinkRead } from "./share-link.js";
import { createStoryChapters } from "./story-chapters.js";
import { storyMajorities, storySlider } from "./story-drag.js";
import { createStoryFrames } from "./story-frames.js";
import { createStoryKeys } from "./story-keys.js";
import { createStoryMenu } from "./story-menu.js";
import { StoryMoves } from "./story-moves.js";
import { StoryScreen } from "./story-screen.js";
import { storyAnswers, storyControls, storySay, storySayFrame, storyShowRules } from "./story-text.js";

const STORY_MAIN = /^\d+\.\d+$/; // the name of a frame that does not play out a wrong answer

/** If the control that was *focused* is gone, move the focus to where the story goes on. */
function storyKeepFocus(focused) {
  const isUsable = (element) => element.isConnected && !element.hidden && !element.disabled;
  // The group of answers, not the first of them: one Enter too many must not answer the question.
  const order = domPart("next").hidden ? ["answers", "to-lab"] : ["next"];
  if (!isUsable(focused)) order.map(domPart).find(isUsable).focus({ preventScroll: true });
}

class Story {
  constructor() {
    this.api = createApi();
    this.frames = createStoryFrames(this.api);
    this.screen = new StoryScreen();
    this.moves = new StoryMoves(this);
    this.frame = null;
    this.chapter = null;
    this.answered = null;
  }

  /** Go to what the address names; else to the beginning. */
  async open() {
    const asked = location.hash.slice(1);
    try {
      const chapter = await this.frames.chapter(parseInt(asked, 10) || 1).catch(() => this.frames.chapter(1));
      const frame = chapter.frames.find(({ name, formerly }) => [name, ...formerly].includes(asked)) ?? chapter.frames[0];
      this.show(chapter, frame);
      if (frame.next) this.frames.chapter(parseInt(frame.next, 10)).catch(() => {});
    } catch (error) {
      storySay({ words: error.message });
    }
  }

  show(chapter = this.chapter, frame = this.frame) {
    const isOn = this.frame !== null && frame.back === this.frame.name;
    const answered = isOn || this.answered?.to === frame.name ? this.answered : null;
    const focused = document.activeElement;
    Object.assign(this, { chapter, frame, answered: null });
    this.moves.reset();
    document.title = `${chapter.title} · The secret life of Paxos`;
    domSay(domPart("title"), `${chapter.number} · ${chapter.title}${frame.is_trip ? " · side trip" : ""}`);
    storySayFrame(frame, answered);
    this.showParts(isOn);
    this.lead();
    storyKeepFocus(focused);
    pagesKeepStoryPlace(frame.name);
    document.body.dataset.frame = frame.name;
  }

  /** Draw the picture, in motion if *isAnimated* is true, and what can be pressed or dragged below it. */
  showParts(isAnimated) {
    const { chapter, frame, screen, moves } = this;
    storyShowRules(frame);
    if (frame.rules) {
      screen.use(() => screen.svg.replaceChildren());
      return storyControls([]);
    }
    if (frame.drag === "majorities") return storyControls(storyMajorities(screen));
    if (frame.slider) return storyControls(storySlider(frame.slider, (stop, place) => this.showStop(stop, place)));
    const answer = (one) => {
      this.answered = one;
      this.go(one.to);
    };
    storyControls(frame.dare ? moves.controls() : storyAnswers(frame, answer));
    const since = chapter.frames.find(({ name }) => name === frame.since)?.beats.at(-1).scene;
    const kin = frame.dare ? [] : chapter.frames.filter(({ run }) => run === frame.run);
    return screen.show({ ...frame, since, kin, look: { ...frame.look, isTouched: Boolean(frame.dare) } }, isAnimated);
  }

  /** Show the run at one *stop* of the frame's slider. */
  showStop(stop, place) {
    this.moves.stop = place;
    this.screen.show({ ...stop, kin: this.frame.slider.stops, look: this.frame.look });
    this.linkLab(stop.script);
  }

  /** Let the link to the lab open this picture: the frame, or the end of *script*. */
  linkLab(script) {
    domPart("to-lab").href = this.frames.lab(this.chapter, this.frame, script);
  }

  /** Set the buttons, and how far the story is. */
  lead() {
    const { frame, moves } = this;
    const isAway = moves.isPlaying && !frame.dare;
    const isWrong = !STORY_MAIN.test(frame.name) && STORY_MAIN.test(frame.next);
    const isTripOver = frame.is_trip && frame.place[0] === frame.place[1];
    const [back, next] = [domPart("back"), domPart("next")];
    back.disabled = !moves.isPlaying && !frame.back;
    domSay(back, moves.isPlaying ? "Undo" : "←");
    back.ariaLabel = moves.isPlaying ? null : "Back";
    next.hidden = !isAway && (frame.question !== undefined || !frame.next);
    domSay(next, isAway ? "Back to the story" : isWrong ? "Take it back" : isTripOver ? "To the main road" : "Next");
    document.body.classList.toggle("is-away", isAway);
    domSay(domPart("hint"), frame.rules ? "" : moves.hint());
    if (!frame.slider && !moves.isPlaying) this.linkLab();
    const [here, all] = frame.place;
    domPart("progress").style.setProperty("--done", `${100 * here / all}%`);
    domPart("progress").ariaLabel = `${frame.is_trip ? "Side trip" : "Main road"}, picture ${here} of ${all}`;
  }

  forward() {
    if (this.moves.isPlaying && !this.frame.dare) this.show();
    else this.go(this.frame.next);
  }

  back() {
    if (this.moves.isPlaying) this.moves.undo();
    else this.go(this.frame.back);
  }

  go(name) {
    if (name) location.hash = name;
  }
}

function storyStart() {
  // Links to runs once led here, and still do.
  if (shareLinkRead() !== null) return location.replace(`${pagesAddresses().Lab}${location.search}${location.hash}`);
  domPart("pages").append(...pagesLinks("Story"));
  document.querySelector("[data-page=Lab]").id = "to-lab";
  const story = new Story();
  const ways = {
    forward: () => story.frame && story.forward(),
    back: () => story.frame && story.back(),
    leave: () => story.moves.isPlaying && story.show(),
  };
  domPart("next").addEventListener("click", ways.forward);
  domPart("back").addEventListener("click", ways.back);
  createStoryKeys(ways);
  createStoryChapters(domPart("chapter"), domPart("chapters"), story);
  createStoryMenu(story.screen, (move) => story.moves.make(move));
  addEventListener("hashchange", () => story.open());
  // The first picture does not wait for Python, which loads while the reader reads.
  return story.open().then(() => navigator.connection?.saveData || story.api.start());
}

storyStart();
