// A key: its value, edited with compare-and-swap, its history, and live changes.

import { query, call, write } from "../api.js";
import { fromBase64, parse, preview, same, show, toBase64, toUrl } from "../bytes.js";
import { announce, card, confirmed, empty, facts, h, icon, name, setText } from "../dom.js";
import { explain, notice } from "../errors.js";
import { NOTHING, count, size } from "../format.js";
import { table, tabs } from "../table.js";
import { editor } from "./editor.js";
import { leaseLink } from "./leases.js";

const NONE = { mod_revision: "0", version: "0", value: "" };
const POLL_MS = 1000;

/**
 * Creates the panel of a key, or of a new one if `bytes` is null.
 *
 * newName: the suggestion for a new key. tab: the one to open. draft: an edit to continue. Calls `written(bytes)` after a change, and
 * `turned(tab)` when a tab opens.
 */
export function keyPanel(bytes, { newName = "", tab, draft, written, turned }) {
  const encoded = bytes === null ? null : toBase64(bytes);
  let base = NONE;
  let newest = NONE;
  let refused = NONE; // the version that the last conflict shows
  let known = bytes === null;
  let writing = false;
  let closed = false;

  // --- present value ------------------------------------------------------------------------------------------------

  const about = h("dl", { class: "facts" });
  const unconfirmed = h("div", { role: "alert" });
  const conflict = h("div", { role: "alert" });
  const problem = h("div", { role: "alert" });
  const keyField = h("input", { type: "text", class: "mono", id: "new-key", spellcheck: "false", autocomplete: "off", "aria-describedby": "key-hint", value: draft?.name ?? newName, oninput: () => conflict.replaceChildren() });
  const edit = editor(() => refreshButtons());
  const save = h("button", { class: "button first", type: "button", onclick: () => put(base.mod_revision) }, bytes === null ? "Create" : "Save");
  const discard = h("button", { class: "button", type: "button", onclick: () => take(newest) }, "Discard changes");
  const remove = h("button", { class: "button danger", type: "button", onclick: erase }, "Delete");
  const overwrite = h("button", { class: "button danger", type: "button", onclick: () => put(refused.mod_revision) }, "Overwrite it");
  const form = h("div", { hidden: !known }, edit.element, h("div", { class: "card-body" }, conflict, problem, h("div", { class: "buttons" }, save, bytes !== null && discard, bytes !== null && remove)));
  const value = h("div", {}, form);
  const past = history(encoded, async (revision, old) => {
    if (dirty() && !(await confirmed("Discard your changes?", `The value of revision ${count(revision)} replaces them.`, "Discard"))) return;
    edit.set(old);
    refreshButtons();
    choose.select("value");
    announce(`The value of revision ${revision} is in the editor and not saved.`);
  });
  const choose = tabs("About the key", [{ id: "value", title: "Value", element: value }, { id: "history", title: "History", element: past.element }], tab === "history" ? tab : "value", (opened) => {
    if (opened === "history") past.load();
    if (bytes !== null) turned(opened);
  });
  const title = bytes === null ? "New key" : show(bytes);
  const naming = h("div", { class: "card-body" }, h("div", { class: "field" }, h("label", { for: "new-key" }, "Key"), keyField, h("p", { class: "muted small", id: "key-hint" }, "\\x00 stands for a byte, \\\\ for a backslash.")));
  const element = card(title, {}, bytes === null ? naming : h("div", { class: "card-body" }, unconfirmed, about), bytes === null ? value : [choose.element, value, past.element]);

  const dirty = () => !edit.valid || !same(edit.get(), fromBase64(base.value));

  function refreshButtons() {
    save.disabled = writing || !edit.valid || (bytes !== null && !dirty());
    overwrite.disabled = writing || !edit.valid;
    keyField.readOnly = writing;
    discard.disabled = !dirty();
    remove.disabled = writing || base.mod_revision === "0";
  }

  function describe(kv) {
    about.replaceChildren(
      ...facts([
        ["Changed at revision", !known ? "unknown" : kv.mod_revision === "0" ? "not there" : count(Number(kv.mod_revision))],
        ["Created at revision", kv.create_revision ? count(Number(kv.create_revision)) : NOTHING],
        ["Version", kv.version === "0" ? NOTHING : count(Number(kv.version))],
        ["Lease", leaseLink(kv.lease ? BigInt.asUintN(64, BigInt(kv.lease)).toString(16) : "")],
      ]).children,
    );
  }

  /** Shows this version in the editor. Changes are based on it. */
  function take(kv) {
    base = newest = kv;
    edit.set(fromBase64(kv.value));
    conflict.replaceChildren();
    problem.replaceChildren();
    describe(kv);
    refreshButtons();
  }

  // --- following ----------------------------------------------------------------------------------------------------

  /** Polls, because a watch would take one of the browser's six connections, and could go silent unnoticed. */
  async function followKey() {
    let loaded = null; // the check that preceded the last read: a revision alone may recur after a reset of the cluster
    while (!closed) {
      try {
        const before = newest;
        const [last] = (await query("history", { key: toUrl(bytes), limit: 1 })).versions; // unlike a range, it uses no rate quota
        const check = JSON.stringify([last]);
        if (check !== loaded) {
          const present = (await call("/v3/kv/range", { key: encoded, serializable: true }, {}, 2 * (last?.size ?? 0))).kvs?.[0] ?? NONE;
          loaded = newest === before ? check : null; // otherwise a write of this panel has overtaken the read
          if (loaded) arrived(present);
        }
        unconfirmed.replaceChildren();
      } catch (error) {
        if (closed) return;
        loaded = null;
        const doubt = notice("bad", `The key may have changed. ${explain(error)}`);
        if (doubt.textContent !== unconfirmed.textContent) unconfirmed.replaceChildren(doubt);
        if (error.denied) {
          element.replaceChildren(element.firstChild, h("div", { class: "card-body", role: "alert" }, notice("info", "You may not read this key.")));
          base = { ...NONE, value: toBase64(edit.get()) };
          return;
        }
      }
      await new Promise((resume) => setTimeout(resume, POLL_MS));
    }
  }

  /** Handles a new version in the cluster. */
  function arrived(kv) {
    const changed = newest !== kv && newest.mod_revision !== kv.mod_revision;
    const edited = dirty();
    const unchanged = known && base.mod_revision === kv.mod_revision && (base.value ?? "") === (kv.value ?? "");
    known = true;
    form.hidden = false;
    newest = { value: "", version: "0", ...kv };
    describe(newest);
    if (!edited && !unchanged) take(newest);
    else if (changed && base.mod_revision !== newest.mod_revision && !writing) warn();
    if (changed) past.changed();
  }

  function warn() {
    const happened = newest.mod_revision === "0" ? "deleted" : `changed at revision ${count(Number(newest.mod_revision))}`;
    conflict.replaceChildren(
      h("div", { class: "notice warn" }, icon("warn"), h("div", { class: "grow" }, `The key was ${happened}. You are editing the value of revision ${count(Number(base.mod_revision))}.`), h("button", { class: "button", type: "button", onclick: () => take(newest) }, "Use the new value")),
    );
  }

  // --- changing -----------------------------------------------------------------------------------------------------

  /** Writes what the form shows now. */
  async function put(expected) {
    const key = encoded ?? toBase64(parse(keyField.value));
    const there = expected !== "0";
    const set = { key, value: toBase64(edit.get()), ...(there ? { ignore_lease: true } : {}) };
    await swap(key, expected, { request_put: set }, (revision) => {
      announce(`Saved at revision ${revision}.`);
      base = { ...newest, value: set.value, mod_revision: String(revision), version: String(there ? Number(newest.version) + 1 : 1), create_revision: there ? newest.create_revision : String(revision) };
      if (Number(newest.mod_revision) < revision) newest = base;
      newName = keyField.value;
      if (!dirty()) take(newest);
      written(fromBase64(key));
    });
  }

  async function erase() {
    const expected = base.mod_revision;
    if (await confirmed(`Delete ${show(bytes)}?`, `It is deleted only if it has not changed since revision ${count(Number(expected))}.`, "Delete")) await eraseAt(expected);
  }

  async function eraseAt(expected) {
    await swap(encoded, expected, { request_delete_range: { key: encoded } }, (revision) => {
      announce(`Deleted at revision ${revision}.`);
      take(NONE);
      written(bytes);
    });
  }

  /** Applies a change if the key still has the expected revision. Otherwise shows the present value. */
  async function swap(key, expected, operation, done) {
    problem.replaceChildren();
    writing = true;
    refreshButtons();
    const compare = [{ key, target: "MOD", result: "EQUAL", mod_revision: expected }];
    const response = await write("/v3/kv/txn", { compare, success: [operation], failure: [{ request_range: { key } }] }).catch(failed);
    writing = false;
    refreshButtons();
    if (closed || !response) return;
    conflict.replaceChildren();
    if (response.succeeded) done(Number(response.header.revision));
    else clash(expected, operation, response.responses?.[0]?.response_range?.kvs?.[0] ?? NONE);
    refreshButtons();
  }

  function failed(error) {
    const outcome = error.rejected ? "Nothing was written." : "The change may or may not have been applied.";
    problem.replaceChildren(notice("bad", `${outcome} ${error.denied ? "You may not write this key." : explain(error)}`));
  }

  function clash(expected, operation, theirs) {
    const gone = theirs.mod_revision === "0";
    const happened = expected === "0" ? "exists already, since" : "was changed at";
    const words = gone ? `Nothing was written. The key was deleted after revision ${count(Number(expected))}.` : `Nothing was written. The key ${happened} revision ${count(Number(theirs.mod_revision))}${expected === "0" ? "" : `, and you have edited revision ${count(Number(expected))}`}.`;
    newest = refused = { value: "", version: "0", ...theirs };
    const again = operation.request_put ? overwrite : h("button", { class: "button danger", type: "button", onclick: () => eraseAt(theirs.mod_revision) }, "Delete it anyway");
    conflict.replaceChildren(
      h(
        "div",
        { class: "notice bad conflict" },
        icon("bad"),
        h("div", { class: "grow" }, h("b", {}, "Conflict"), h("span", {}, words), !gone && h("pre", { class: "value", tabindex: "0", "aria-label": "The value now" }, preview(fromBase64(theirs.value), 4096))),
        h("div", { class: "buttons" }, bytes !== null && h("button", { class: "button", type: "button", onclick: () => take(newest) }, gone ? "Accept" : "Use this value"), again),
      ),
    );
    (bytes === null ? keyField : conflict.querySelector("button")).focus();
  }

  describe(NONE);
  base = newest = draft?.base ?? NONE;
  edit.set(draft?.value ?? new Uint8Array());
  refreshButtons();
  if (bytes !== null) followKey();
  return {
    element,
    focus: () => (bytes === null ? keyField.focus() : null),
    draft: () => (dirty() || keyField.value !== newName ? { isNew: bytes === null, name: keyField.value, base, value: edit.get() } : null),
    close() {
      closed = true;
    },
  };
}

// --- history ----------------------------------------------------------------------------------------------------------

function history(encoded, use) {
  let versions = [];
  let loaded = false;
  const rows = table({
    caption: "Versions of the key, the newest first",
    key: (one) => one.revision,
    empty: empty("keys", "No versions", "There are no stored versions: the key never existed, or its history has been compacted."),
    columns: [
      { title: "Revision", head: true, kind: "number", cell: (one) => count(one.revision) },
      { title: "Version", kind: "number", cell: (one) => (one.deleted ? NOTHING : count(one.version)) },
      { title: "Size", kind: "number", cell: (one) => (one.deleted ? NOTHING : size(one.size)) },
      { title: "Value", kind: "wrap", sign: (one) => one.revision, cell: shown },
      { title: "Lease", sign: (one) => one.lease ?? "", cell: (one) => leaseLink(one.lease) },
      { title: "", sign: (one) => one.revision, cell: again },
    ],
  });
  const further = h("button", { class: "button", type: "button", hidden: true, onclick: () => load(versions.at(-1)?.revision) }, "Show older versions");
  const end = h("p", { class: "muted small" });
  const element = h("div", {}, rows.element, h("div", { class: "card-body" }, further, end));

  function again(one) {
    if (one.deleted || fromBase64(one.value).length < one.size) return NOTHING;
    return h("button", { class: "button quiet", type: "button", onclick: () => use(one.revision, fromBase64(one.value)), "aria-label": `Edit the value of revision ${one.revision}` }, "Edit");
  }

  async function load(before = "") {
    if (encoded === null) return;
    loaded = true;
    const response = await query("history", { key: toUrl(fromBase64(encoded)), before, limit: 50 }).catch((error) => setText(end, `The history is unknown. ${explain(error)}`));
    if (!response) return;
    versions = before ? [...versions, ...response.versions] : response.versions;
    rows.update(versions);
    further.hidden = !response.more;
    setText(end, response.more ? "" : response.compacted ? `The history before revision ${count(response.compacted)} has been compacted.` : "These are all versions: nothing has been compacted.");
  }

  return { element, load: () => load(), changed: () => loaded && load() };
}

function shown(one) {
  if (one.deleted) return h("span", { class: "tag warn" }, "deleted");
  const bytes = fromBase64(one.value);
  if (one.size <= 80) return name(preview(bytes, 80) || "empty", one.size ? "mono" : "muted");
  return h("details", {}, h("summary", { class: "mono" }, preview(bytes, 80, one.size)), h("pre", { class: "value" }, preview(bytes, Infinity, one.size)));
}
