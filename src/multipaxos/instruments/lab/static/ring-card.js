// A server's card in the ring: who it is, what it has in memory and on its disk, what it waits for.

import { proposalColour } from "./colour.js";
import { domCut, domFit, domSvg } from "./dom.js";
import { ringArc } from "./ring-places.js";
import { runStanding } from "./run-members.js";
import { RUN_NO_NUMBER, RUN_STATUS_WORDS, runBareWords } from "./run-words.js";

const RING_TIMERS_MAX = 3;
const RING_COLUMNS = [90, 166]; // where a card says what is promised, and what is accepted
const RING_VOTE_MAX = 9; // characters of a value with its number
const RING_EARLY_LETTER = 8.6; // width of a letter in the tab of early votes
const RING_STANDING_WORDS = { member: [], expected: ["expected"], outside: ["no member"] };

/** Draw the card of *uid* at its *place*. */
export function ringCard(run, picture, uid, place, isLit) {
  const server = { ...picture.servers[uid], standing: runStanding(picture.members, uid, picture.servers[uid].isUnnamed) };
  const { width, height, scale, isSmall } = place;
  const group = domSvg("g", {
    class: `ring-server is-${server.status} is-${server.standing}${isLit ? " is-lit" : ""}`, transform: `translate(${place.x - width / 2} ${place.y - height / 2}) scale(${scale})`,
    tabindex: "0", role: "button", "data-server": uid, "aria-label": ringSaid(uid, server),
  });
  const colourOf = (number) => proposalColour(run, server.link ?? server.disk.link, number);
  const [w, h] = [width / scale, height / scale];
  group.append(
    domSvg("rect", { class: "ring-box", width: w, height: h, rx: 12 }),
    ...ringBadge(picture.time, uid, server),
    domSvg("text", { class: "ring-link", x: 78, y: 32, text: server.link === null ? "" : `link ${server.link}` }),
    ...(isSmall ? ringSmall(colourOf, server) : ringWhole(colourOf, server, w)),
    ...ringEarly(server, w),
    domSvg("title", { text: ringSaid(uid, server) }),
  );
  return group;
}

function ringWhole(colourOf, server, width) {
  return [
    domSvg("text", { class: `ring-status is-${ringTone(server)}`, x: width - 12, y: 32, "text-anchor": "end", text: ringStatus(server) }),
    domSvg("text", { class: "ring-value", x: 78, y: 54, text: ringResolved(server) }),
    ...ringVotes(colourOf, server),
  ];
}

/** One row of votes: of the memory, or what the disk keeps of them where that is gone. */
function ringSmall(colourOf, server) {
  const words = domSvg("text", { class: `ring-status is-${ringTone(server)}`, x: 78, y: 54, text: domCut(ringStatus(server), 13) });
  if (server.status === "unknown") return [words];
  const votes = ringIsGone(server) ? server.disk : server.memory;
  if (votes.file === false) return [words, domSvg("text", { class: "ring-none", x: 14, y: 94, text: "no file" })];
  return [words, ...ringHeads(14, 90, 91), ...ringRow(colourOf, server, votes, [14, 90], 111)];
}

function ringIsGone({ status }) {
  return status === "down" || status === "halted";
}

/** Write *votes* in two columns. What differs between memory and disk is lit, for a crash would lose it. */
function ringRow(colourOf, server, votes, [first, second], y) {
  const { memory, disk } = server;
  const differs = (part) => !ringIsGone(server) && server.link === disk.link && memory[part] !== disk[part];
  return [
    ringVote(colourOf, first, y, votes.promised, "", differs("promised")),
    ringVote(colourOf, second, y, votes.accepted, votes.value, differs("accepted")),
  ];
}

/** The votes on links that the server has not reached yet. */
function ringEarlyVotes({ early, link, disk }) {
  return early.filter((vote) => vote.link > (link ?? disk.link));
}

/** A tab on the card's upper edge: each early vote with its link, or their links alone if there are many. */
function ringEarly(server, width) {
  const votes = ringEarlyVotes(server);
  if (!votes.length) return [];
  const [first, last] = [votes[0], votes.at(-1)];
  const each = votes.map(({ link, value }) => `${link}: ${runBareWords(value)}`).join(", ");
  const links = first === last ? `link ${first.link}` : `links ${first.link}–${last.link}`;
  const words = domFit([`early ${each}`, `early ${links}`, `${votes.length} early`], Math.floor((width - 90) / RING_EARLY_LETTER));
  const wide = words.length * RING_EARLY_LETTER + 16;
  const x = width - wide - 10;
  return [
    domSvg("rect", { class: "ring-early-tab", x, y: -8, width: wide, height: 22, rx: 8 }),
    domSvg("text", { class: "ring-early", x: x + wide / 2, y: 8, "text-anchor": "middle", text: words }),
  ];
}

/** The newest link that this server knows, as far as the trace tells. */
function ringResolved({ log }) {
  return log.length ? domCut(`${log.at(-1).link}: ${log.at(-1).value}`, 23) : "";
}

function ringTone({ status, standing }) {
  if (status === "up" && standing !== "member") return "quiet";
  return { paused: "warn", unknown: "quiet", silent: "quiet" }[status] ?? "bad";
}

function ringStatus(server) {
  const words = [...(server.status === "up" ? [] : [RUN_STATUS_WORDS[server.status]]), ...RING_STANDING_WORDS[server.standing]];
  const rate = Number(server.clock).toFixed(3);
  if (rate !== "1.000") words.push(`clock ${rate}`);
  if (server.diskFault) words.push(`disk ${server.diskFault}`);
  return domCut(words.join(", "), 22);
}

/** Memory above, disk below. */
function ringVotes(colourOf, server) {
  const { memory, disk } = server;
  const label = (text, y) => domSvg("text", { class: "ring-label", x: 12, y, text });
  const none = (text, y) => domSvg("text", { class: "ring-none", x: 94, y, text });
  if (server.status === "unknown") return [label("memory", 94), none("unknown", 94), label("disk", 119), none("unknown", 119)];
  const row = (votes, y) => ringRow(colourOf, server, votes, RING_COLUMNS, y);
  return [
    ...ringHeads(...RING_COLUMNS, 76),
    label("memory", 94),
    ...(ringIsGone(server) ? [none("gone", 94)] : row(memory, 94)),
    label("disk", 119),
    ...(disk.file === false ? [none("no file", 119)] : row(disk, 119)),
  ];
}

function ringHeads(promised, accepted, y) {
  return [["promised", promised], ["accepted", accepted]].map(([text, x]) => domSvg("text", { class: "ring-head", x, y, text }));
}

/** Write a vote: its *number*, and the *value* that was accepted under it. */
function ringVote(colourOf, x, y, number, value, isAhead) {
  const isNothing = number === RUN_NO_NUMBER;
  const name = ["ring-vote", isAhead ? "is-ahead" : "", isNothing ? "is-nothing" : ""].filter(Boolean).join(" ");
  const bare = runBareWords(value);
  const words = isNothing ? "–" : bare ? domFit([`${bare} (${number})`, bare], RING_VOTE_MAX) : domCut(number ?? "?", 9);
  const text = domSvg("text", { class: name, x, y }, domSvg("tspan", { text: words }));
  if (!isNothing && number) text.lastChild.style.fill = colourOf(number);
  return text;
}

/** The name in a disc, with arcs around it that run down: leases by this server's own belief, and timers. */
function ringBadge(now, uid, server) {
  const [x, y] = [40, 40];
  const parts = [
    domSvg("circle", { class: "ring-disc", cx: x, cy: y, r: 19 }),
    domSvg("text", { class: "ring-name", x, y: y + 7, "text-anchor": "middle", text: domCut(uid, 3) }),
  ];
  const { own, foreign } = server;
  if (own) parts.push(ringCountdown("ring-own", x, y, 25, own, now, "trusts its own lease"));
  else if (foreign && foreign.until > now) parts.push(ringCountdown("ring-foreign", x, y, 25, foreign, now, `respects the lease of ${foreign.master}`));
  Object.entries(server.timers)
    .sort(([, one], [, other]) => one.until - other.until)
    .slice(0, RING_TIMERS_MAX)
    .forEach(([name, timer], place) => parts.push(ringCountdown("ring-timer", x, y, 30 + 3.4 * place, timer, now, name)));
  return parts;
}

function ringCountdown(kind, x, y, radius, { from, until }, now, words) {
  const share = until > from ? (until - now) / (until - from) : 0;
  return domSvg("path", { class: kind, d: ringArc(x, y, radius, share) },
    domSvg("title", { text: `${domCut(words, 60)}: ${Math.max(0, until - now).toFixed(3)} s left` }));
}

function ringSaid(uid, server) {
  const { memory, disk } = server;
  const votes = (held) => `promised ${held.promised ?? "unknown"}, accepted ${held.accepted ?? "unknown"}${held.value ? ` ${held.value}` : ""}`;
  const words = [`Server ${uid}, ${RUN_STATUS_WORDS[server.status]}`];
  if (server.status === "unknown") return domCut(`${words[0]}: whether it was up, and what it had, nobody tells`, 400);
  words.push(...RING_STANDING_WORDS[server.standing], server.link === null ? "" : `at link ${server.link}`);
  if (server.status !== "down") words.push(`in memory ${votes(memory)}`);
  words.push(disk.file === false ? "no state file" : `on its disk ${votes(disk)}`);
  words.push(...ringEarlyVotes(server).map(({ link, number, value }) => `accepted ${number} ${value} early, for link ${link}`));
  if (server.own) words.push("trusts its own lease");
  if (server.foreign) words.push(`respects the lease of ${server.foreign.master}`);
  return domCut(words.filter(Boolean).join("; "), 400);
}
