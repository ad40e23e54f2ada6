// Python in a worker. It posts a message when it has started, or failed to. Each request { name, body } comes with a
// port for the answer { text, status }.

import { limit } from "./limits.js";
import createPyodideModule from "./pyodide.asm.js";
import { loadPyodide } from "./pyodide.js";

const here = new URL(".", import.meta.url);

/** Fetch the memory of a Python that has imported the lab. */
async function fetchMemory() {
  const { body } = await fetch(new URL("memory.bin", here));
  const unpacked = body.pipeThrough(new DecompressionStream("gzip"));
  return new Uint8Array(await new Response(unpacked).arrayBuffer());
}

async function begin() {
  const memory = fetchMemory();
  const python = await loadPyodide({
    indexURL: here.href,
    _loadSnapshot: memory,
    async createPyodideModule(settings) {
      const module = await createPyodideModule(settings);
      // Grow the memory so that the snapshot fits.
      module._free(module._malloc((await memory).length));
      return module;
    },
  });
  return { answer: python.runPython("entry.answer"), limits: limit(python) };
}

const begun = begin();
begun.then(() => postMessage({}), (error) => postMessage({ failed: String(error) }));

addEventListener("message", async ({ data: { name, body }, ports: [port] }) => {
  const { answer, limits } = await begun;
  const fail = (error) => port.postMessage({ text: JSON.stringify({ error }), status: 500 });
  try {
    limits.renew(name);
    const answered = answer(name, body);
    const [text, status] = answered;
    answered.destroy();
    // Python may have had too little memory left to write a verdict.
    if (status === 500 && limits.exceeded()) fail(limits.exceeded());
    else port.postMessage({ text, status });
  } catch (cause) {
    fail(limits.exceeded() ?? `Python crashed, and was restarted: ${cause.type ?? cause.message}`);
  }
});
