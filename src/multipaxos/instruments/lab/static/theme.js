// Light or dark: what the system says, unless the person has said otherwise.

import { storageKeep, storageRead } from "./storage.js";

const THEME_KEY = "multipaxos-lab-theme";

function themeIsDark() {
  const set = document.documentElement.dataset.theme;
  return set ? set === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
}

/** Change from light to dark or back, and remember it. */
export function themeToggle() {
  const theme = themeIsDark() ? "light" : "dark";
  document.documentElement.dataset.theme = theme;
  storageKeep(THEME_KEY, theme);
}

/** Take over the theme of the last visit, and let *button* change it. */
export function createTheme(button) {
  const stored = storageRead(THEME_KEY);
  if (stored === "light" || stored === "dark") document.documentElement.dataset.theme = stored;
  button.addEventListener("click", themeToggle);
}
