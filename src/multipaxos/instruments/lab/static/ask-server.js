// Asks the lab's own server, over HTTP.

import { storageKeep, storageRead } from "./storage.js";

const ASK_TOKEN_KEY = "multipaxos-lab-token";

/** Return a function that asks the server for *name* with a *body*, and gives its answer. *command* starts that server. */
export function createAskServer(command = "multipaxos lab") {
  const token = askToken();
  return async (name, body) => {
    const answer = await askOverHttp(name, body, token, command);
    if (name === "catalogue" && answer.live) command = "multipaxos cluster --lab";
    return answer;
  };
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

async function askOverHttp(name, body, token, command) {
  let reply;
  try {
    reply = await fetch(`/api/${name}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Lab-Token": token },
      body: JSON.stringify(body),
    });
  } catch {
    throw new Error(
      `The lab's server does not answer: it has ended. Start \`${command}\` again.`,
    );
  }
  let answer;
  try {
    answer = await reply.json();
  } catch {
    throw new Error(
      `What answers here is not the lab, or it ended meanwhile. Start \`${command}\` again.`,
    );
  }
  if (!reply.ok) throw new Error(String(answer?.error ?? `The lab answers with ${reply.status}.`));
  return answer;
}
