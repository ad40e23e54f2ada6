// Asks the lab's own server, over HTTP.

import { storageKeep, storageRead } from "./storage.js";

const ASK_TOKEN_KEY = "multipaxos-lab-token";

/** Return a function that asks the server for *name* with a *body*, and gives its answer. */
export function createAskServer() {
  const token = askToken();
  return (name, body) => askOverHttp(name, body, token);
}

// The token is for one start of one lab. The browser remembers the last one, so that links to runs
// need none; and the address loses it, so that nobody copies it from there.
function askToken() {
  const address = new URL(location.href);
  const given = address.searchParams.get("token");
  if (given === null) return storageRead(ASK_TOKEN_KEY) ?? "";
  address.searchParams.delete("token");
  if (storageKeep(ASK_TOKEN_KEY, given)) history.replaceState(null, "", address);
  return given;
}

async function askOverHttp(name, body, token) {
  let reply;
  try {
    reply = await fetch(`/api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Lab-Token": token },
      body: JSON.stringify(body),
    });
  } catch {
    throw new Error(
      "The lab's server does not answer: it has ended. Start `multipaxos lab` again.",
    );
  }
  let answer;
  try {
    answer = await reply.json();
  } catch {
    throw new Error(
      "What answers here is not the lab, or it ended meanwhile. Start `multipaxos lab` again.",
    );
  }
  if (!reply.ok) throw new Error(String(answer?.error ?? `The lab answers with ${reply.status}.`));
  return answer;
}
