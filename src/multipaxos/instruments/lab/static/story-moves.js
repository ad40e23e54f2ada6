// The reader's moves in a picture. Python plays them from the frame on; the page only keeps their names.

import { domNode } from "./dom.js";
import { storyControls, storyPart, storySay } from "./story-text.js";

const STORY_WAIT_MS = 400; // an answer that takes longer is announced
const STORY_GOALS = {
  twice: "sell one ticket twice",
  double: "two tickets for one order",
  duel: "number 5, and nothing chosen",
};

/** State: the `moves` so far, the `stop` of the frame's slider, and whether the protocol waits after each move. */
export class StoryMoves {
  constructor(story) {
    this.story = story;
    this.hasMoved = false;
    this.reset();
  }

  reset() {
    Object.assign(this, { moves: [], stop: undefined, isSlow: Boolean(this.story.frame?.dare), asking: null });
    document.body.classList.remove("is-busy");
  }

  get isPlaying() {
    return this.moves.length > 0;
  }

  make(move) {
    const goesOn = !this.isSlow && move !== "run";
    return this.play([...this.moves, goesOn ? `${move}, run` : move], true);
  }

  undo() {
    return this.moves.length > 1 ? this.play(this.moves.slice(0, -1), false) : this.story.show();
  }

  /** Show where *moves* lead. If the reader moves on meanwhile, the answer is dropped. */
  async play(moves, inMotion) {
    const { api, frame, screen } = this.story;
    const asking = api.touch({ frame: frame.name, stop: this.stop, moves });
    Object.assign(this, { asking, moves, hasMoved: true });
    const wait = () => this.asking === asking && storySay({ said: "Your move is waiting.", words: api.whyWaiting() || "One moment." });
    const timer = setTimeout(wait, api.whyWaiting() ? 0 : STORY_WAIT_MS);
    document.body.classList.add("is-busy");
    screen.offers = {};
    this.story.lead();
    const answer = await asking.catch((error) => ({ error }));
    clearTimeout(timer);
    if (this.asking !== asking) return;
    document.body.classList.remove("is-busy");
    // A move that failed stays on the list, so that "Undo" and the way back to the story work as usual.
    if (answer.error) storySay({ words: answer.error.message });
    else this.show(answer, inMotion);
  }

  show(answer, inMotion) {
    const { frame, screen } = this.story;
    const isWon = answer.is_won && !this.moves.includes("solve");
    storySay({ said: isWon ? "You did it!" : answer.caption, verdict: isWon ? "is-right" : "", words: answer.words });
    const hadFocus = storyPart("answers").contains(document.activeElement);
    storyControls(this.controls());
    if (hadFocus) storyPart("answers").focus();
    screen.show({ ...answer, look: { ...frame.look, around: [], labels: [], lit: [], hasClocks: true, isTouched: true } }, inMotion);
    this.story.lead();
    this.story.linkLab(answer.script);
  }

  /** Remind the reader of a dare's goal, or say that the picture can be touched, until it has been. */
  hint() {
    const { dare, drag, question } = this.story.frame;
    if (dare) return this.isPlaying ? `Goal: ${STORY_GOALS[dare]}` : "";
    return this.hasMoved || drag || question ? "" : "Tap a server or a message, in any picture";
  }

  /** Return the buttons that go with the reader's moves. */
  controls() {
    const { dare, is_solved: isSolved } = this.story.frame;
    const button = (name, text, onclick) => domNode("button", { type: "button", "data-hand": name, text, onclick });
    const run = button("run", "Let it run", () => {
      this.isSlow = Boolean(dare);
      this.make("run");
    });
    const slow = button("slow", "Go step by step", () => {
      this.isSlow = true;
      storyControls(this.controls());
      storyPart("answers").firstChild.focus();
    });
    return [
      this.isSlow ? run : slow,
      dare && this.isPlaying ? button("again", "Start over", () => this.story.show()) : null,
      isSolved ? button("solve", "Show me", () => this.play(["solve"], true)) : null,
    ].filter(Boolean);
  }
}
