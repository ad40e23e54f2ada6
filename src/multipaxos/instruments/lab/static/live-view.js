// A running cluster of real processes: what it does, a moment later, and what can be done to it.

import { controlButton, controlSelect, controlSwitch } from "./controls.js";
import { domCut, domNode, domSay, domSeconds } from "./dom.js";
import { LIVE_BACKGROUND, createLiveEvents } from "./live-events.js";
import { createLiveNetwork } from "./live-network.js";
import { shareLinkRead } from "./share-link.js";

const LIVE_LOOK_MILLISECONDS = 250;
const LIVE_EVENTS_MAX = 4000; // kept for the picture; the server keeps many more
const LIVE_BRANCH = "live";
const LIVE_FOLLOW_SECONDS = 3;
const LIVE_SETTLE_SECONDS = 1; // the picture ends this long after the last event that is no background
const LIVE_FOLLOW_LOOKS = 3; // polls of the cluster per picture
const LIVE_FREEZE_SECONDS = [1, 5, 30];
const LIVE_STORY = "The picture shows another run, not this cluster, until “follow” is ticked.";
const LIVE_NO_MASTER = "No server is master now. The servers elect one if you start them with `multipaxos cluster --lab --elect-master`.";
const LIVE_ACTIONS = [["kill", "kill -9"], ["restart", "start"], ["pause", "pause"], ["resume", "go on"]];
const LIVE_POSSIBLE = { up: ["kill", "pause"], paused: ["kill", "resume"], down: ["restart"], unknown: [] };
const LIVE_DECISIONS = new Set(["resolved", "learned"]);

/** Make the panel in *element*; its tab shows only if the page belongs to a running cluster. */
export function createLiveView(element, store, actions) {
  const { api } = actions;
  const askedPanel = history.state?.panel ?? shareLinkRead()?.panel;
  const start = async () => {
    if (!(await api.ask("catalogue")).live) return;
    const live = new LivePanel(element, store, actions, await api.ask("live", { since: 0 }));
    if (!askedPanel) actions.setPanel("live");
    live.look();
    setInterval(() => live.look(), LIVE_LOOK_MILLISECONDS);
  };
  if (!api.offline) start().catch((error) => actions.notice(error.message));
}

/**
 * The view of a live cluster. `events` holds the newest events, and `next` is the number of the next one.
 * `followed` says up to which event the viewer has followed them, and `shown` is the run that it got for them.
 * `firstActivity` is the newest event, apart from the background, at the time when following began.
 */
class LivePanel {
  /** Fill *element* with what the cluster has *told* first. */
  constructor(element, store, actions, told) {
    Object.assign(this, { element, store, actions, events: [], followed: null, shown: null, firstActivity: null, looks: 0, isAsking: false });
    const names = Object.keys(told.servers);
    const send = (request) => this.send(request);
    const follow = controlSwitch("follow", "Show the newest seconds in the viewer, as they come", () => (this.followed = null), { "data-live": "follow" });
    const link = shareLinkRead();
    this.follows = follow.querySelector("input");
    this.follows.checked = link?.script == null && link?.scenario == null;
    const freeze = (seconds) => controlButton(domSeconds(seconds), () => this.freeze(seconds), { "data-freeze": seconds });
    this.cards = names.map((name) => liveCard(name, send));
    this.network = createLiveNetwork(names, send);
    this.said = domNode("p", { class: "live-said", role: "status", "data-live": "said" });
    this.story = domNode("p", { class: "dim", "data-live": "story", text: LIVE_STORY });
    this.noMaster = domNode("p", { class: "dim", "data-live": "no-master", text: LIVE_NO_MASTER });
    this.list = createLiveEvents();
    element.append(
      domNode("div", { class: "bar is-spread" }, domNode("h2", { text: "A running cluster" }), follow),
      this.story,
      domNode("div", { class: "live-servers", "data-live": "servers" }, ...this.cards),
      this.noMaster,
      livePropose(names, send),
      this.said,
      this.list.element,
      this.network.form,
      domNode("div", { class: "live-row bar" }, "Freeze the last", ...LIVE_FREEZE_SECONDS.map(freeze)),
    );
    this.take(told);
    // Following would take the picture away from somebody who steps back, or opens another run.
    store.watch(({ run, at }) => {
      if (this.followed !== null && (run?.payload !== this.shown || at < run.events.length)) this.follows.checked = false;
    });
  }

  /** Do *work*, and say what it returns, if anything, or why it failed. */
  async report(work) {
    const words = await work().catch((error) => error.message);
    if (words) this.said.textContent = words;
  }

  async look() {
    if (this.isAsking || document.hidden || (this.element.hidden && !this.follows.checked)) return;
    this.isAsking = true;
    await this.report(async () => {
      this.take(await this.actions.api.ask("live", { since: this.next }).catch((error) => this.loseContact(error)));
      this.looks += 1;
      if (this.follows.checked && (this.followed === null || this.looks % LIVE_FOLLOW_LOOKS === 0)) await this.follow();
    });
    this.isAsking = false;
  }

  /** Stop claiming to know how the servers are, and pass *error* on. */
  loseContact(error) {
    for (const card of this.cards) liveShowCard(card, "unknown", { link: null, value: "" });
    this.noMaster.hidden = true;
    throw error;
  }

  async send(request) {
    this.said.textContent = "...";
    await this.report(async () => (await this.actions.api.ask("live/fault", request)).text);
    this.look();
  }

  /** Draw what the cluster has told. */
  take({ first, next, events, said, servers, cards, faults }) {
    const news = events.map((event, place) => ({ number: first + place, event, said: said[place] }));
    this.next = next;
    this.events = [...this.events, ...news].slice(-LIVE_EVENTS_MAX);
    Object.entries(servers).forEach(([name, state], place) => liveShowCard(this.cards[place], state, cards[name]));
    this.network.show(faults);
    this.story.hidden = this.follows.checked || this.store.state.run?.payload.source === "live";
    this.noMaster.hidden = Object.values(cards).some((card) => card.is_master);
    this.list.add(news);
  }

  /** Ask for a run that ends with the event *last*, and begins *seconds* before the event *anchor*. */
  stretch(seconds, last = this.events.at(-1), anchor = last) {
    const first = this.events.find(({ event }) => event.time >= anchor.event.time - seconds);
    return this.actions.api.ask("live/freeze", { since: first?.number ?? 0, until: last ? last.number + 1 : this.next });
  }

  freeze(seconds) {
    return this.report(async () => {
      const run = await this.stretch(seconds);
      this.actions.openRun(run, run.title, { beside: true });
      return "It is in the viewer now, as a branch of its own.";
    });
  }

  /** Put the newest stretch in place of the one before: in one branch, which is shown to its end. */
  async follow() {
    // The diagram hides what an idle cluster does, so it would soon be empty. Stay at the last activity instead.
    const activity = this.events.findLast(({ event }) => !LIVE_BACKGROUND.has(event.kind));
    if (activity === undefined && this.followed !== null) return;
    const last = this.events.findLast(({ event }) => !activity || event.time <= activity.event.time + LIVE_SETTLE_SECONDS);
    if (last === undefined || last.number === this.followed) return;
    // The picture reaches back to the newest link, whatever has happened since, until there is new activity.
    if (this.followed === null) this.firstActivity = activity;
    const decision = activity === this.firstActivity ? liveNewestDecision(this.events) : undefined;
    const run = await this.stretch(LIVE_FOLLOW_SECONDS, last, decision);
    if (!this.follows.checked) return;
    Object.assign(this, { followed: last.number, shown: run });
    const known = this.store.state.branches.findIndex((branch) => branch.name === LIVE_BRANCH);
    if (known < 0) this.actions.openRun(run, LIVE_BRANCH, { beside: true });
    else this.actions.replaceRun(known, run);
  }
}

/** Return the first of *events* in which a server learns the newest link. Others may learn it long after the votes. */
function liveNewestDecision(events) {
  const decisions = events.filter(({ event }) => LIVE_DECISIONS.has(event.kind));
  const newestLink = Math.max(...decisions.map(({ event }) => event.instance));
  return decisions.find(({ event }) => event.instance === newestLink);
}

function livePropose(names, send) {
  const server = controlSelect(names, null, { "aria-label": "Server to be asked", "data-live": "ask" });
  const value = domNode("input", { type: "text", maxlength: "1000", placeholder: "value", "aria-label": "Value to set", "data-live": "value" });
  const onsubmit = (event) => {
    event.preventDefault();
    send({ action: "propose", server: server.value, value: value.value });
  };
  return domNode("form", { class: "live-row bar", onsubmit }, "Ask", server, "to set", value, controlButton("set", null, { type: "submit" }));
}

function liveCard(name, send) {
  const button = ([action, words]) => controlButton(words, () => send({ action, server: name }), { "data-action": action });
  return domNode("section", { class: "live-card box", "data-server": name, "aria-label": `Server ${name}` },
    domNode("div", { class: "bar is-spread" }, domNode("h3", { text: domCut(name, 24) }), domNode("span", { "data-live": "state" })),
    domNode("p", { class: "live-held one-line", "data-live": "held" }),
    domNode("p", { class: "dim", "data-live": "about" }),
    domNode("div", { class: "bar" }, ...LIVE_ACTIONS.map(button)));
}

function liveShowCard(card, state, about) {
  card.dataset.state = state;
  domSay(card.querySelector("[data-live=state]"), state);
  domSay(card.querySelector("[data-live=about]"), liveAbout(about, state));
  const held = card.querySelector("[data-live=held]");
  domSay(held, about.value);
  if (held.title !== about.value) held.title = about.value;
  for (const button of card.querySelectorAll("button")) button.disabled = !LIVE_POSSIBLE[state].includes(button.dataset.action);
}

function liveAbout(about, state) {
  if (state === "down") return "its disk stays";
  const link = about.link === null ? "" : `knows link ${about.link}`;
  return about.is_master ? `master, ${link}` : link;
}
