// How one event of a trace changes the picture. Pictures never change: each event makes a new one,
// which shares with the one before all that the event left alone.

import { runIsUnnamed, runMembersOf } from "./run-members.js";
import { RUN_NO_NUMBER } from "./run-words.js";

/** Kinds that only a running process tells: a trace may begin in the middle of its life. A client may call a server that is down. */
const RUN_SIGNS_OF_LIFE = new Set([
  "delivered", "sent", "saved", "timer set", "timer fired", "timer cancelled", "answered",
  "promised", "accepted", "accepted early", "refused", "resolved", "learned", "caught up", "lease began", "foreign lease",
]);

export const RUN_LOG_LINKS = 6; // how many of each server's newest links are shown
const RUN_UNKNOWN = Object.freeze({ promised: null, accepted: null, value: null });
const RUN_BLANK = Object.freeze({ promised: RUN_NO_NUMBER, accepted: RUN_NO_NUMBER, value: null });
const RUN_NO_FILE = Object.freeze({ ...RUN_BLANK, link: null, file: false });
const RUN_PROCESS_GONE = Object.freeze({ memory: RUN_UNKNOWN, link: null, timers: Object.freeze({}), own: null, foreign: null });

/** Order two proposal numbers as the protocol does: `2.A` before `2.B` before `10.A`. */
function runCompareNumbers(one, other) {
  const [first, second] = [one ?? RUN_NO_NUMBER, other ?? RUN_NO_NUMBER].map(String);
  const difference = parseInt(first, 10) - parseInt(second, 10);
  if (difference) return difference;
  const [a, b] = [first.slice(first.indexOf(".")), second.slice(second.indexOf("."))];
  return a < b ? -1 : a > b ? 1 : 0;
}

function runNewServer(status) {
  return {
    ...RUN_PROCESS_GONE, status, disk: { ...RUN_UNKNOWN, link: null, file: true },
    clock: 1, diskFault: "", log: [], master: null, isUnnamed: false, early: [],
  };
}

/** Make the picture in which nothing has happened; of the *unseen* servers nobody tells how they are. */
export function runBlankPicture(servers, unseen) {
  const cards = Object.fromEntries(servers.map((uid) => [uid, runNewServer(unseen.has(uid) ? "unknown" : "down")]));
  return { time: 0, servers: cards, blocked: [], broken: {}, members: null };
}

function runStarted(server, event, isSimulated) {
  if (event.memory === false) return { ...RUN_PROCESS_GONE, status: "up", memory: RUN_BLANK, disk: RUN_NO_FILE, early: [] };
  const begins = server.disk.file && server.disk.promised === null && isSimulated;
  const disk = begins ? { ...server.disk, ...RUN_BLANK } : server.disk;
  const { promised, accepted, value, link } = disk;
  return { ...RUN_PROCESS_GONE, status: "up", disk, memory: { promised, accepted, value }, link };
}

/** Whatever is on disk was in memory first; a save may show a change before the event that explains it. */
function runSaved(server, event) {
  const disk = {
    link: event.instance, promised: event.promised, accepted: event.accepted, value: event.words, file: true,
  };
  const { promised, accepted, value } = disk;
  if (server.link === null || disk.link > server.link) return { disk, link: disk.link, memory: { promised, accepted, value } };
  if (disk.link < server.link) return { disk };
  const memory = { ...server.memory };
  if (runCompareNumbers(promised, memory.promised) > 0 || memory.promised === null) memory.promised = promised;
  if (runCompareNumbers(accepted, memory.accepted) > 0 || memory.accepted === null) Object.assign(memory, { accepted, value });
  return { disk, memory };
}

function runVoted(server, event, patch) {
  const before = event.instance === server.link ? server.memory : RUN_BLANK;
  return { link: event.instance, memory: { ...before, ...patch } };
}

function runAccepted(server, event) {
  const known = event.instance === server.link ? server.memory.promised : RUN_NO_NUMBER;
  const promised = runCompareNumbers(event.proposal_id, known) > 0 ? event.proposal_id : known;
  return runVoted(server, event, { promised, accepted: event.proposal_id, value: event.words });
}

/** An early vote is saved before its event is told, and stays on the disk until a save reaches its link. */
function runAcceptedEarly(server, event) {
  const kept = server.early.filter(({ link }) => link > server.disk.link);
  const vote = { link: event.instance, number: event.proposal_id, value: event.words };
  return { early: [...kept, vote].sort((one, other) => one.link - other.link) };
}

/** Log the *entry* of a decided link, and go on to the next link unless the server is there already. */
function runClosed(server, entry) {
  const closed = { log: [...server.log.filter(({ isRenewal }) => !isRenewal).slice(-RUN_LOG_LINKS), entry] };
  const next = entry.link + 1;
  return server.link !== null && server.link >= next ? closed : { ...closed, link: next, memory: RUN_BLANK };
}

/** A link that names the same master again only renews its lease. It stays in the log until the next link comes. */
function runLearned(server, { instance, link, words }) {
  const entry = { link: instance, value: words };
  if (link?.type !== "NewMaster") return runClosed(server, entry);
  return { ...runClosed(server, { ...entry, isRenewal: link.uid === server.master }), master: link.uid };
}

function runTimers(server, event) {
  const timers = { ...server.timers };
  if (event.kind === "timer set") {
    timers[event.timer] = { from: event.time, until: event.time + event.after / (server.clock || 1) };
  } else {
    delete timers[event.timer];
  }
  return { timers };
}

/** Rescale the remaining time of each lease timer when the clock's rate changes. */
function runClockRate(server, event) {
  const turn = (timer) =>
    timer && { ...timer, until: event.time + ((timer.until - event.time) * server.clock) / (event.rate || 1) };
  const timers = Object.fromEntries(Object.entries(server.timers).map(([name, timer]) => [name, turn(timer)]));
  return { clock: event.rate, timers, own: turn(server.own), foreign: turn(server.foreign) };
}

/** Return what *event* changes of the *server* that tells it. */
function runServerPatch(server, event, isSimulated) {
  switch (event.kind) {
    case "trace":
      return server.status === "down" ? {} : { ...RUN_PROCESS_GONE, status: "down" };
    case "started":
      return runStarted(server, event, isSimulated);
    case "crashed":
    case "stopped":
      return { ...RUN_PROCESS_GONE, status: "down" };
    case "halted":
      return { ...RUN_PROCESS_GONE, status: "halted" };
    case "wiped":
      return { disk: RUN_NO_FILE, log: [], early: [] };
    case "forgot":
      return { early: [] };
    case "paused":
      return { status: "paused" };
    case "resumed":
      return { status: "up" };
    case "clock rate":
      return runClockRate(server, event);
    case "disk":
      return { diskFault: event.fault === "mended" ? "" : String(event.fault) };
    case "saved":
      return runSaved(server, event);
    case "sent":
      return server.link === null ? { link: event.instance } : {};
    case "promised":
      return runVoted(server, event, { promised: event.proposal_id });
    case "accepted":
      return runAccepted(server, event);
    case "accepted early":
      return runAcceptedEarly(server, event);
    case "resolved":
    case "learned":
      return runLearned(server, event);
    case "caught up":
      return runClosed(server, { link: event.instance - 1, value: event.words, isState: true });
    case "timer set":
    case "timer fired":
    case "timer cancelled":
      return runTimers(server, event);
    case "lease began":
      return { own: { lease: event.lease, from: event.from, until: event.until } };
    case "lease ended":
      // The one before it may end after a renewal has begun another.
      return server.own && server.own.lease !== undefined && server.own.lease !== event.lease ? {} : { own: null };
    case "foreign lease":
      return { foreign: { master: event.master, from: event.from, until: event.until } };
    default:
      return {};
  }
}

function runServerAfter(server, event, isSimulated) {
  const wakes = server.status === "down" && RUN_SIGNS_OF_LIFE.has(event.kind) ? { status: "up" } : {};
  const after = { ...server, ...wakes, ...runServerPatch(server, event, isSimulated), isUnnamed: runIsUnnamed(server.isUnnamed, event) };
  const isWhole = after.disk.file && after.disk.link === null && after.link !== null && isSimulated;
  return isWhole ? { ...after, disk: { ...after.disk, link: after.link } } : after;
}

/** Return the *picture* in which the server *uid* tells nothing more: what it was then is all that is known. */
export function runSilenced(picture, uid) {
  return { ...picture, servers: { ...picture.servers, [uid]: { ...picture.servers[uid], status: "silent" } } };
}

/** Return the picture after *event*, which has its value in `words`: *isSimulated* where the engine knew what was on each disk. */
export function runFold(picture, event, isSimulated) {
  const next = { ...picture, time: typeof event.time === "number" ? event.time : picture.time };
  const server = Object.hasOwn(picture.servers, event.server) ? picture.servers[event.server] : null;
  if (server) {
    const after = runServerAfter(server, event, isSimulated);
    next.servers = { ...picture.servers, [event.server]: after };
  }
  if (event.kind === "wires") next.blocked = event.blocked;
  if (event.kind === "members" && event.charter.since >= (picture.members?.from ?? 0)) next.members = runMembersOf(event);
  return next;
}
