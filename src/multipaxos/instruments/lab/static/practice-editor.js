// A field for Python: Tab indents, Enter keeps the indentation, Ctrl+Enter checks. Escape, then Tab, leaves it.
// Its text is transparent, and lies exactly over a highlighted copy, which also gives it its height.

import { domNode } from "./dom.js";
import { highlightPython } from "./highlight.js";

const EDITOR_INDENT = "    ";

/** Write *text* in place of what is selected, so that the browser can undo it. */
function editorInsert(field, text) {
  field.focus();
  // The only way into the browser's own list of what can be undone.
  if (document.execCommand("insertText", false, text)) return;
  field.setRangeText(text, field.selectionStart, field.selectionEnd, "end");
  field.dispatchEvent(new Event("input"));
}

function editorLine(field) {
  const before = field.value.slice(0, field.selectionStart);
  return before.slice(before.lastIndexOf("\n") + 1);
}

function editorUnindent(field) {
  const line = editorLine(field);
  const blanks = line.length - line.trimEnd().length;
  if (line.trim() !== "" || blanks === 0) return;
  const end = field.selectionStart;
  field.setSelectionRange(end - Math.min(blanks, EDITOR_INDENT.length), end);
  editorInsert(field, "");
}

/** Make the field: *changed* gets what is written in it, *check* is called on Ctrl+Enter. */
export function createPracticeEditor(changed, check) {
  const field = domNode("textarea", {
    class: "practice-code", spellcheck: "false", autocapitalize: "off", autocomplete: "off",
    "aria-label": "Your code", title: "Tab indents; Escape, then Tab, leaves the field",
  });
  let leaves = false;
  const copy = domNode("div", { class: "practice-highlighted", "aria-hidden": "true" });
  const draw = () => copy.replaceChildren(...highlightPython(field.value));
  field.addEventListener("input", () => {
    draw();
    changed(field.value);
  });
  field.addEventListener("keydown", (event) => {
    event.stopPropagation(); // The lab's own keys are letters.
    const isTab = event.key === "Tab" && !leaves;
    leaves = event.key === "Escape";
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) check();
    else if (event.key === "Enter") {
      const line = editorLine(field);
      editorInsert(field, `\n${/^ */.exec(line)[0]}${line.trimEnd().endsWith(":") ? EDITOR_INDENT : ""}`);
    } else if (isTab && event.shiftKey) editorUnindent(field);
    else if (isTab) editorInsert(field, EDITOR_INDENT);
    else return;
    event.preventDefault();
  });
  return {
    element: domNode("div", { class: "practice-editor" }, copy, field),
    get value() {
      return field.value;
    },
    set value(text) {
      field.value = text;
      draw();
    },
    /** Mark the lines with these *numbers*, and no others, until the next edit. */
    mark(numbers) {
      [...copy.children].forEach((line, place) => line.classList.toggle("is-marked", numbers.includes(place + 1)));
    },
    /** Return the element of the first marked line, else of the first line with the *stub*, else of the last line. */
    lineToEdit(stub) {
      const lines = [...copy.children];
      return copy.querySelector(".is-marked") ?? lines.find((line) => line.textContent.includes(stub)) ?? lines.at(-1);
    },
    /** Put the caret at the end of line *number*, and scroll there. */
    goTo(number) {
      const end = field.value.split("\n").slice(0, number).join("\n").length;
      field.focus({ preventScroll: true });
      field.setSelectionRange(end, end);
      copy.children[number - 1]?.scrollIntoView({ block: "center" });
    },
    write(text) {
      field.select();
      editorInsert(field, text);
    },
  };
}
