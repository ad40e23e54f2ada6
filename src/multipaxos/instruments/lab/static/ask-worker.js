// Asks Python in a worker, on a site without a server: it answers as the lab's server would.

/** Return the element that says where the worker is; null if this page has no Python. */
export function workerPlace() {
  // Browsers start no worker for a page from a disk.
  return location.protocol === "file:" ? null : document.querySelector("meta[name=worker]");
}

function workerStart(address) {
  const worker = new Worker(address, { type: "module" });
  const python = { worker, isLoading: true };
  python.begun = new Promise((resolve, reject) => {
    worker.onerror = () => reject(new Error("Python cannot be loaded."));
    worker.onmessage = ({ data: { failed } }) =>
      failed ? reject(new Error(`Python does not start in this browser: ${failed}`)) : resolve();
  });
  // The error is reported to each request instead.
  python.begun.catch(() => {}).finally(() => (python.isLoading = false));
  return python;
}

/** Ask *worker* and wait for its answer, for at most *seconds* if they are given. */
function workerAnswer(worker, question, seconds) {
  const { port1, port2 } = new MessageChannel();
  return new Promise((resolve) => {
    const late = { status: 500, answer: { error: `This took more than ${seconds} s, and was stopped.` } };
    if (seconds) setTimeout(resolve, seconds * 1000, late);
    port1.onmessage = ({ data: { status, text } }) => resolve({ status, answer: JSON.parse(text) });
    worker.postMessage(question, [port2]);
  }).finally(() => port1.close());
}

/**
 * Return a function that sends Python the request *name* with a *body*, and waits up to *seconds* for the answer.
 * Python loads at the first request, or when `start` is called.
 */
export function createAskWorker(address) {
  let python = null;
  const start = () => (python ??= workerStart(address));
  const askNow = async (name, body, seconds) => {
    await start().begun;
    const { status, answer } = await workerAnswer(python.worker, { name, body: JSON.stringify(body) }, seconds);
    // A solution that failed may hold all the memory, or have changed the lab's modules.
    if (status === 500 || answer.outcome === "failed") {
      python.worker.terminate();
      python = workerStart(address);
    }
    if (status !== 200) throw new Error(answer.error);
    return answer;
  };
  // Requests queue here and not in the worker, so that a restart loses none.
  let last = Promise.resolve();
  const ask = (...request) => (last = last.catch(() => {}).then(() => askNow(...request)));
  return Object.assign(ask, { start, isLoading: () => python?.isLoading ?? true });
}
