// Servers, values and messages in the few words that a picture has room for.

/** How a server is, as the pictures and panels say it. */
export const RUN_STATUS_WORDS = {
  up: "up", down: "down", paused: "paused", halted: "halted", unknown: "not in this trace", silent: "trace ended",
};

/** How a trace writes that nothing was promised, or accepted. */
export const RUN_NO_NUMBER = "0.";

/** Return the *words* of a value as short as a label needs them: `x` for `"x"`. */
export function runBareWords(words) {
  return (words ?? "").replace(/^"([^"]*)"$/, "$1");
}

/** Say an acceptance in a label, the longest form first: `x (2.A)`. */
export function runAcceptanceForms(proposal, words) {
  const value = runBareWords(words);
  return [`${value} (${proposal})`, value];
}

/** Say what *message* of the run in *payload* carries, the longest form first: its value is in the last one, too. */
export function runMessageForms({ events, values }, message) {
  const place = message.sent ?? message.ended;
  const [said, value] = [events[place].message, runBareWords(values[place])];
  if (message.kind === "Accept") return [message.text, `Accept ${value}`, value];
  if (message.kind === "AcceptEarly") return [`Accept ${value} early, for link ${said.link}`, `Accept ${value} early`, value];
  if (message.kind !== "Promise") return [message.text, message.kind];
  if (said.accepted_id === RUN_NO_NUMBER) return ["Promise: had nothing", "had nothing", "Promise"];
  const [whole] = runAcceptanceForms(said.accepted_id, values[place]);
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
