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
  let lineEnd = "\n";

  /** Sets the value from the cluster. */
  function set(value) {
    bytes = value;
    text.disabled = !isEditableText(bytes);
    shown = bytes.length > LARGE_BYTES ? "hex" : text.disabled ? (shown === "hex" ? "hex" : "base64") : shown === "base64" ? "text" : shown;
    mode.value = shown;
    draw();
  }

  function draw() {
    setText(problem, "");
    lineEnd = shown === "text" && textOf(bytes).includes("\r\n") ? "\r\n" : "\n";
    const edits = shown !== "hex";
    field.hidden = !edits;
    large.hidden = true;
    pre.hidden = shown === "text";
    if (edits) area.value = shown === "text" ? textOf(bytes) : toBase64(bytes);
    area.rows = Math.min(24, Math.max(5, area.value.split("\n").length + 1, Math.ceil(area.value.length / 76)));
    if (!pre.hidden) setText(pre, bytes.length ? dump(bytes) : "no bytes");
    drawLabel();
  }

  function drawLabel() {
    setText(label, `Value, ${size(bytes.length)}${lineEnd === "\n" ? "" : ", saved with CRLF line ends"}`);
  }

  function turn() {
    shown = mode.value;
    draw();
    changed();
  }

  function typed() {
    try {
      bytes = shown === "text" ? utf8(area.value.replaceAll("\n", lineEnd)) : fromBase64(area.value.replace(/\s/g, ""));
      text.disabled = shown !== "text" && !isEditableText(bytes);
      setText(problem, "");
      drawLabel();
      if (!pre.hidden) setText(pre, dump(bytes));
    } catch {
      setText(problem, "This is not base64.");
    }
    changed();
  }

  return { element, set, get: () => bytes, get valid() { return !problem.textContent; } };
}

/** A text area has only LF, so it can stand for one kind of line end. */
function isEditableText(bytes) {
  return isPlain(bytes) && !(textOf(bytes).includes("\r\n") && /(?<!\r)\n/.test(textOf(bytes)));
}
