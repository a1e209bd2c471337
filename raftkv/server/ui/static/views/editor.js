// Shows and edits a value: as text if possible, else as base64 beside its bytes.

import { dump, fromBase64, isPlain, textOf, toBase64, utf8 } from "../bytes.js";
import { h, setText } from "../dom.js";
import { size } from "../format.js";

const LARGE_BYTES = 256 * 1024;

/** Creates an editor. It calls `changed()` when the user edits. */
export function editor(changed) {
  const area = h("textarea", { class: "mono", id: "value", spellcheck: "false", autocomplete: "off", rows: "10", oninput: typed });
  const problem = h("p", { class: "small", role: "alert" });
  const pre = h("pre", { class: "value bytes", tabindex: "0", "aria-label": "Bytes of the value" });
  const text = h("option", { value: "text" }, "Text");
  const mode = h("select", { id: "shown-as", onchange: turn }, text, h("option", { value: "base64" }, "Base64"), h("option", { value: "hex" }, "Bytes (read only)"));
  const label = h("label", { for: "value" }, "Value");
  const field = h("div", { class: "field" }, label, area, problem);
  const large = h("button", { class: "button", type: "button", onclick: () => (area.hidden = large.hidden = false, draw()) }, "Load all of it for editing");
  const element = h("div", { class: "card-body" }, h("div", { class: "buttons" }, h("label", { for: "shown-as", class: "muted small" }, "Shown as"), mode), field, large, pre);
  let bytes = new Uint8Array();
  let shown = "text";

  /** Sets the value from the cluster. */
  function set(value) {
    bytes = value;
    text.disabled = !isPlain(bytes);
    shown = bytes.length > LARGE_BYTES ? "hex" : text.disabled ? (shown === "hex" ? "hex" : "base64") : shown === "base64" ? "text" : shown;
    mode.value = shown;
    draw();
  }

  function draw() {
    setText(problem, "");
    const edits = shown !== "hex";
    field.hidden = !edits;
    large.hidden = true;
    pre.hidden = shown === "text";
    if (edits) area.value = shown === "text" ? textOf(bytes) : toBase64(bytes);
    area.rows = Math.min(24, Math.max(5, area.value.split("\n").length + 1, Math.ceil(area.value.length / 76)));
    if (!pre.hidden) setText(pre, bytes.length ? dump(bytes) : "no bytes");
    setText(label, `Value, ${size(bytes.length)}`);
  }

  function turn() {
    shown = mode.value;
    draw();
    changed();
  }

  function typed() {
    try {
      bytes = shown === "text" ? utf8(withLineEnds(area.value, textOf(bytes))) : fromBase64(area.value.replace(/\s/g, ""));
      text.disabled = shown !== "text" && !isPlain(bytes);
      setText(problem, "");
      setText(label, `Value, ${size(bytes.length)}`);
      if (!pre.hidden) setText(pre, dump(bytes));
    } catch {
      setText(problem, "This is not base64.");
    }
    changed();
  }

  return { element, set, get: () => bytes, get valid() { return !problem.textContent; } };
}

/** A text area turns CRLF into LF. Restores the line ends of `before` around the edit, and uses CRLF within it. */
function withLineEnds(edited, before) {
  if (!before.includes("\r\n")) return edited;
  const units = before.match(/\r\n|[^]/g);
  const shortest = Math.min(units.length, edited.length);
  let head = 0;
  let tail = 0;
  while (head < shortest && units[head].at(-1) === edited[head]) head += 1;
  while (head + tail < shortest && units.at(-1 - tail).at(-1) === edited.at(-1 - tail)) tail += 1;
  return units.slice(0, head).join("") + edited.slice(head, edited.length - tail).replaceAll("\n", "\r\n") + units.slice(units.length - tail).join("");
}
