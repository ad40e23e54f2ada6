// What the browser remembers between visits. Its storage may be disabled, as for a page from a disk.

/** Return the text that is kept under *key*, or null. */
export function storageRead(key) {
  try {
    return localStorage.getItem(key);
  } catch {
    return null;
  }
}

/** Keep *text* under *key*; return whether that worked. */
export function storageKeep(key, text) {
  try {
    localStorage.setItem(key, text);
    return true;
  } catch {
    return false;
  }
}
