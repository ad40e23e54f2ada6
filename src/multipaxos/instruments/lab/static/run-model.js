// A run for the views: its state after any number of events, and the messages in flight.

import { runEvidence } from "./run-evidence.js";
import { runBlankPicture, runFold, runSilenced } from "./run-fold.js";

const RUN_CHECKPOINT_EVENTS = 32;
/** Real servers cannot see the network, so a message that is never mentioned again counts as lost. */
const RUN_UNSEEN_SECONDS = 2;

/** The run of a *payload*. Everything that it answers depends on the payload and the position only. */
export class RunModel {
  constructor(payload) {
    this.payload = payload;
    this.events = payload.events;
    this.engine = String(this.events[0]?.engine ?? "");
    this.evidence = runEvidence(payload);
    this.checkpoints = [runBlankPicture(payload.servers, this.evidence.unseen)];
  }

  /** The picture after the first *at* events. */
  state(at) {
    const nearest = Math.min(Math.floor(at / RUN_CHECKPOINT_EVENTS), this.checkpoints.length - 1);
    let picture = this.checkpoints[nearest];
    for (let count = nearest * RUN_CHECKPOINT_EVENTS + 1; count <= at; count += 1) {
      picture = this.#after(picture, count - 1);
      if (count % RUN_CHECKPOINT_EVENTS === 0) this.checkpoints.push(picture);
    }
    return picture;
  }

  /** The messages that have left and not ended after *at* events, as indexes of payload.messages. */
  inFlight(at) {
    const isUnseen = this.#unseen(at);
    const found = [];
    this.payload.messages.forEach((message, index) => {
      if (message.sent === null || message.sent >= at) return;
      if (message.ended === null ? !isUnseen(message) : message.ended >= at) found.push(index);
    });
    return found;
  }

  #after(picture, place) {
    const isSimulated = this.engine !== "server";
    const event = { ...this.events[place], words: this.payload.values[place] };
    const folded = runFold(picture, event, isSimulated);
    const next = this.evidence.ends.has(place) ? runSilenced(folded, event.server) : folded;
    this.payload.violations.forEach(({ name, event }, index) => {
      if (event === place && !Object.hasOwn(next.broken, name)) next.broken = { ...next.broken, [name]: index };
    });
    return next;
  }

  #unseen(at) {
    if (this.payload.source === "script" || this.engine !== "server") return () => false;
    const now = this.state(at).time;
    return (message) => now - this.events[message.sent].time > RUN_UNSEEN_SECONDS;
  }
}
