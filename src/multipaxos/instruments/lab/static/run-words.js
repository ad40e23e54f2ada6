// Values of a trace in a few words, as the panels and the console write them.

/** How a server is, as the pictures and panels say it. */
export const RUN_STATUS_WORDS = {
  up: "up", down: "down", paused: "paused", halted: "halted", unknown: "not in this trace", silent: "trace ended",
};

const RUN_WORDS_MAX = 40;
const RUN_NO_NUMBER = "0.";

function runQuoted(value) {
  if (value === null || value === undefined) return "no value";
  const text = String(value);
  return text.length <= RUN_WORDS_MAX ? `"${text}"` : `"${text.slice(0, RUN_WORDS_MAX)}"… (${text.length} characters)`;
}

/** Say how *command* changes the members or rules of a chain: `add D`; null if it does not. */
export function runChangeWords([name, what, ...words]) {
  if (String(name).toUpperCase() !== "MULTIPAXOS") return null;
  const [action, , one, other] = words;
  if (what === "NAME") return `${action} is a member${one ? " anew" : ""}`;
  if (what === "RULES") return `the rule ${one} is ${other}`;
  if (what !== "MEMBERS") return "the members and rules";
  return action === "REPLACE" ? `replace ${one} by ${other}` : `${String(action).toLowerCase()} ${one}`;
}

function runCommandWords(command) {
  if (!Array.isArray(command) || command.length === 0) return "something";
  const change = runChangeWords(command);
  if (change !== null) return change.slice(0, 2 * RUN_WORDS_MAX);
  const [name, ...rest] = command;
  if (name === "SET" && rest.length === 1) return runQuoted(rest[0]);
  if (name === "GET" && rest.length === 0) return "a read";
  if (name === "PIPELINE" || name === "READS") return `${String(name).toLowerCase()} of several commands`;
  const shown = rest.slice(0, 4).map(runQuoted).join(" ");
  return `${String(name)} ${shown}${rest.length > 4 ? " …" : ""}`.trim();
}

/** Say what a plain link holds: `"x"`, `A is master for 2 s`; null for no link. */
export function runLinkWords(link) {
  if (link === null || link === undefined) return null;
  if (typeof link !== "object") return runQuoted(link);
  switch (link.type) {
    case "Updates":
      return (link.updates ?? []).slice(0, 4).map((update) => runCommandWords(update?.command)).join(", ");
    case "NewMaster":
      return `${String(link.uid).slice(0, RUN_WORDS_MAX)} is master for ${Number(link.lease_seconds)} s`;
    case "Founding":
      return "a new chain";
    case "Nothing":
      return "nothing";
    default:
      return String(link.type ?? "a link").slice(0, RUN_WORDS_MAX);
  }
}

/** Say what a plain link holds as short as a label needs it: `x`. */
export function runBareWords(link) {
  const words = runLinkWords(link) ?? "";
  return /^"[^"]*"$/.test(words) ? words.slice(1, -1) : words;
}

/** Say an acceptance in a label, the longest form first: `x (2.A)`. */
export function runAcceptanceForms(proposal, link) {
  const value = runBareWords(link);
  return [`${value} (${proposal})`, value];
}

/** Say what *message* of the run in *payload* carries, the longest form first: its value is in the last one, too. */
export function runMessageForms({ events }, message) {
  const said = events[message.sent ?? message.ended]?.message ?? {};
  if (message.kind === "Accept") {
    const value = runBareWords(said.value);
    return [message.text, `Accept ${value}`, value];
  }
  if (message.kind === "AcceptEarly") {
    const value = runBareWords(said.value);
    return [`Accept ${value} early, for link ${said.link}`, `Accept ${value} early`, value];
  }
  if (message.kind !== "Promise") return [message.text, message.kind];
  if (said.accepted_id === RUN_NO_NUMBER) return ["Promise: had nothing", "had nothing", "Promise"];
  const [whole, value] = runAcceptanceForms(said.accepted_id, said.accepted_value);
  return [`Promise: had ${whole}`, `had ${whole}`, `had ${value}`];
}

/** Say *commands* as a person would, with the messages of the run in *payload* for their numbers. */
export function runCommandsCaption({ messages }, commands) {
  const named = (whole, id) => {
    const message = messages.find((one) => one.id === Number(id));
    return message ? `${message.kind} ${message.sender}→${message.receiver}` : whole;
  };
  return commands.map((command) => command.replace(/^drop\b/, "lose").replace(/#(\d+)/g, named)).join(", ");
}

/** Say what a plain state of a state machine is: `"x"`, `a "1", b "2"`. */
export function runStateWords(value) {
  if (value === null || typeof value !== "object") return runQuoted(value);
  const keys = Object.keys(value).sort();
  const shown = keys.slice(0, 4).map((key) => `${key.slice(0, RUN_WORDS_MAX)} ${runQuoted(value[key])}`);
  return `${shown.join(", ")}${keys.length > 4 ? " …" : ""}` || "no key";
}
