// What the browser remembers: for all tabs and visits, or with `inTab` for this tab until it closes.
// Its storage may be disabled, as for a page from a disk.

const storageArea = (inTab) => (inTab ? sessionStorage : localStorage);

/** Return the text that is kept under *key*, or null. */
export function storageRead(key, { inTab = false } = {}) {
  try {
    return storageArea(inTab).getItem(key);
  } catch {
    return null;
  }
}

/** Keep *text* under *key*; return whether that worked. */
export function storageKeep(key, text, { inTab = false } = {}) {
  try {
    storageArea(inTab).setItem(key, text);
    return true;
  } catch {
    return false;
  }
}
