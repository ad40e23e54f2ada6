// Limits on memory, files and time for the solutions that Python runs. They stop accidents, not attackers.

const PAGE_BYTES = 2 ** 16;
const MEMORY_BYTES_MAX = 2 ** 29;
const WRITTEN_BYTES_MAX = 2 ** 21; // per request
const POLLS_PER_SIGNAL = 200_000;
const SIGALRM = 14;

/** Limit *python*. Call `renew(name)` before each request; `exceeded()` explains a failure by lack of memory. */
export function limit(python) {
  let isFull = false;
  // Python raises MemoryError when this throws.
  const { grow } = WebAssembly.Memory.prototype;
  WebAssembly.Memory.prototype.grow = function growWithin(pages) {
    isFull = this.buffer.byteLength + pages * PAGE_BYTES > MEMORY_BYTES_MAX;
    if (isFull) throw new RangeError("out of memory");
    return grow.call(this, pages);
  };

  // Files are kept in memory too, outside Python's own.
  const { FS, ERRNO_CODES } = python;
  const { write } = FS;
  let written = 0;
  FS.write = (stream, buffer, offset, length, ...rest) => {
    written += length;
    if (written > WRITTEN_BYTES_MAX) throw new FS.ErrnoError(ERRNO_CODES.ENOSPC);
    return write.call(FS, stream, buffer, offset, length, ...rest);
  };

  // While Python computes, it polls element 0 for a signal. Counting polls instead of seconds gives the same
  // verdict on a slow or busy machine.
  let polls = 0;
  const alarm = {
    get 0() {
      polls += 1;
      return polls % POLLS_PER_SIGNAL === 0 ? SIGALRM : 0;
    },
    set 0(_) {},
  };

  return {
    renew(name) {
      [isFull, written, polls] = [false, 0, 0];
      python.setInterruptBuffer(name === "check" ? alarm : undefined);
    },
    exceeded: () => (isFull ? `This takes too much memory, and was stopped at ${MEMORY_BYTES_MAX / 2 ** 20} MiB.` : null),
  };
}
