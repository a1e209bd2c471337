// Keys: a tree, a panel for one key, and a log of changes below a prefix.

import { query, stream } from "../api.js";
import { fromBase64, parse, prefixEnd, preview, same, show, toBase64, toUrl } from "../bytes.js";
import { card, empty, h, setText } from "../dom.js";
import { ApiError, explain, notice } from "../errors.js";
import { count, moment, plural } from "../format.js";
import { address } from "../navigation.js";
import { table } from "../table.js";
import { keyPanel } from "./key.js";
import { keyLink } from "./leases.js";
import { crumbs, ownPrefixes, permissionsOf, prefixWith } from "./prefixes.js";
import { tree } from "./tree.js";

const KEPT = 200;

export const keys = {
  title: "Keys",

  open(content, parameters, { go, mayLeave, draft }) {
    const prefix = fromBase64(parameters.prefix);
    const keyOf = (given) => (given.key ? fromBase64(given.key) : null);
    const addressOf = (bytes) => address("keys", { prefix: parameters.prefix, key: toUrl(bytes) });
    let key = keyOf(parameters);
    let panel = null;
    let session = null;
    let root = null; // of the tree; null: the user must choose one of their prefixes
    let branches = null;
    let revision = 0; // that the tree shows; Infinity: it is loading, or denied

    const path = h("div", {}, crumbs("keys", prefix));
    const own = h("div", {});
    const refusal = h("div", { role: "alert" });
    const region = h("div", { class: "tree", role: "region", "aria-label": "Tree of keys", tabindex: "0", hidden: true });
    const nothing = empty("keys", "No keys here", "There are no keys with this prefix.");
    const total = h("span", { class: "note" });
    const fresh = h("button", { class: "button", type: "button", onclick: async () => (await mayLeave()) && showPanel(null, true) }, "New key");
    const place = h("div", {});
    const log = changes(() => root ?? prefix);
    content.append(h("div", { class: "browser" }, card("Tree", { note: total, right: fresh }, h("div", { class: "card-body" }, path, search(go), own, refusal), region), place), log.element);
    showPanel(draft?.isNew ? null : key, draft?.isNew, draft);

    function showPanel(bytes, isNew = false, continued = null) {
      panel?.close();
      panel = null;
      if (bytes === null && !isNew) {
        place.replaceChildren(card("Key", {}, empty("keys", "No key selected", "Select a key in the tree to see its value, history and changes.")));
        return;
      }
      const turned = (tab) => go("keys", { ...parameters, tab: tab === "value" ? "" : tab }, true);
      panel = keyPanel(bytes, { newName: isNew ? show(root ?? prefix) : "", tab: parameters.tab, draft: continued, written: isNew ? created : refresh, turned });
      place.replaceChildren(panel.element);
      if (session) scrollToPanel();
      panel.focus();
    }

    /** On a narrow screen, the panel is below the tree. */
    function scrollToPanel() {
      const below = panel !== null && place.offsetTop > region.offsetTop;
      place.classList.toggle("scrolled-to", below);
      if (below) place.scrollIntoView();
    }

    function choose(bytes) {
      go("keys", { prefix: parameters.prefix, key: toUrl(bytes) });
    }

    async function reopen(bytes) {
      if (key === null || !same(key, bytes)) choose(bytes);
      else if (await mayLeave()) showPanel(key);
    }

    function created(bytes) {
      refresh();
      reopen(bytes);
    }

    function rootNow() {
      if (prefix.length || session.reads_all) return prefix;
      return key && prefixWith(session, key);
    }

    function showTree() {
      root = rootNow();
      path.replaceChildren(crumbs("keys", root ?? prefix));
      refusal.replaceChildren();
      setText(total, "");
      region.hidden = nothing.hidden = true;
      log.element.hidden = root === null;
      const planted = (branches = root && tree(root, { addressOf, choose: reopen, chosen: () => key, loaded: (response) => planted === branches && loaded(response), failed: (error) => planted === branches && failed(error) }));
      region.replaceChildren(...(branches ? [branches.element, nothing] : []));
      reveal();
    }

    async function reveal() {
      const first = region.hidden;
      revision = Infinity;
      await branches?.reveal();
      if (first) scrollToPanel();
    }

    function refresh() {
      revision = Infinity;
      branches?.refresh();
    }

    function loaded(response) {
      revision = response.revision;
      refusal.replaceChildren();
      setText(total, plural(response.count, "key"));
      region.hidden = false;
      nothing.hidden = response.count > 0;
    }

    function failed(error) {
      revision = error.denied ? Infinity : 0;
      setText(total, "");
      region.hidden ||= Boolean(error.denied);
      if (error.denied) refusal.replaceChildren(notice("info", `${session.user} may not read all keys here.`));
      else if (error instanceof ApiError || error.name === "TimeoutError") refusal.replaceChildren(notice("bad", explain(error)));
    }

    return {
      topic: "session",
      update(response) {
        const before = session && permissionsOf(session);
        session = response;
        if (before !== permissionsOf(session)) {
          own.replaceChildren(...ownPrefixes("keys", session));
          showTree();
        } else if (session.revision > revision) {
          refresh();
        }
      },
      move(to) {
        if (session === null || to.prefix !== parameters.prefix) return false;
        key = keyOf(to);
        parameters = to;
        const wanted = rootNow();
        if (root && wanted && same(root, wanted)) reveal();
        else showTree();
        showPanel(key);
        return true;
      },
      freshness(state) {
        if (state === "lost") log.interrupt();
      },
      draft: () => panel?.draft(),
      close() {
        panel?.close();
        log.close();
      },
    };
  },
};

/** A field that opens a folder or a key, or lists the keys whose names contain its text. */
function search(go) {
  const field = h("input", { type: "text", class: "mono", id: "go-to", placeholder: "jobs/", spellcheck: "false", autocomplete: "off", oninput: () => results.replaceChildren() });
  const results = h("div", { class: "found", "aria-live": "polite" });

  async function submit(event) {
    event.preventDefault();
    const text = field.value;
    const part = parse(text);
    if (!part.length) return go("keys");
    try {
      const { keys: names, more } = await query("find", { part: toUrl(part) }, {}, null);
      if (field.value !== text || !field.isConnected) return;
      const begins = names.some((one) => same(fromBase64(one).subarray(0, part.length), part));
      results.replaceChildren();
      if (part.at(-1) === 47 && (begins || more || !names.length)) return go("keys", { prefix: toUrl(part) });
      if (names[0] === toBase64(part)) return go("keys", { key: toUrl(part) });
      const found = more ? `The first ${names.length} keys whose names contain this.` : `${plural(names.length, "key name contains", "key names contain")} this.`;
      const browse = begins && h("a", { href: address("keys", { prefix: toUrl(part) }) }, "Open it as a prefix");
      results.append(h("p", { class: "muted" }, `${found} `, browse), h("ul", {}, names.map((one) => h("li", {}, keyLink(one)))));
    } catch (error) {
      results.replaceChildren(notice("bad", explain(error)));
    }
  }

  return h("form", { class: "field", onsubmit: submit }, h("label", { for: "go-to" }, "Go to a prefix or a key"), h("div", { class: "go" }, field, h("button", { class: "button", type: "submit" }, "Go")), results);
}

// --- live changes -----------------------------------------------------------------------------------------------------

function changes(prefixNow) {
  let running = null;
  let rows = [];
  let seen = 0;
  let drawing = 0;
  const list = table({
    caption: "Changes, the newest first",
    key: (row) => row.number,
    empty: empty("events", "Not watching", "Start to see changes below this prefix live."),
    columns: [
      { title: "Time", head: true, cell: (row) => moment(row.at) },
      { title: "Revision", kind: "number", cell: (row) => count(row.revision) },
      { title: "Change", sign: (row) => row.number, cell: (row) => h("span", { class: `tag ${row.kind === "deleted" ? "warn" : row.kind === "created" ? "good" : "accent"}` }, row.kind) },
      { title: "Key", kind: "wrap", sign: (row) => row.number, cell: (row) => keyLink(row.key) },
      { title: "Value", kind: "wrap", sign: (row) => row.number, cell: (row) => h("span", { class: "mono name" }, row.value) },
    ],
  });
  const note = h("span", { class: "note" });
  const button = h("button", { class: "button", type: "button", "aria-pressed": "false", onclick: turn }, "Watch live");
  const problem = h("div", { role: "alert" });
  list.update([]);
  const element = card("Changes", { note, right: button }, problem, h("div", { class: "log", role: "log", "aria-live": "off" }, list.element));

  function turn() {
    if (running) close();
    else watch();
    button.setAttribute("aria-pressed", String(running !== null));
    setText(button, running ? "Stop" : "Watch live");
  }

  function close() {
    running?.abort();
    running = null;
    setText(note, seen ? `stopped after ${plural(seen, "change")}` : "");
  }

  /** The connection of the watch may have gone silent, too. */
  function interrupt() {
    if (!running) return;
    problem.replaceChildren(notice("bad", "The watch has ended, because the member did not respond."));
    turn();
  }

  async function watch() {
    const here = new AbortController();
    const prefix = prefixNow();
    running = here;
    seen = 0;
    rows = [];
    problem.replaceChildren();
    setText(note, `below ${show(prefix) || "all keys"}`);
    try {
      const create = { key: toBase64(prefix.length ? prefix : Uint8Array.of(0)), range_end: toBase64(prefixEnd(prefix)) };
      for await (const response of stream("/v3/watch", { create_request: create }, here.signal)) {
        if (response.canceled) throw new ApiError(2, response.cancel_reason || "the watch was cancelled");
        take(response.events ?? []);
      }
    } catch (error) {
      if (here.signal.aborted) return;
      problem.replaceChildren(notice("bad", `The watch has ended. ${explain(error)}`));
    }
    if (running === here) turn();
  }

  /** Updates rows at most four times a second and keeps only the last ones, because a prefix may have many changes. */
  function take(events) {
    const at = Date.now() / 1000;
    seen += Math.max(0, events.length - KEPT);
    for (const event of events.slice(-KEPT)) {
      const kind = event.type === "DELETE" ? "deleted" : event.kv.version === "1" ? "created" : "changed";
      seen += 1;
      rows.unshift({ number: seen, at, revision: Number(event.kv.mod_revision), kind, key: event.kv.key, value: preview(fromBase64(event.kv.value), 120) });
    }
    rows = rows.slice(0, KEPT);
    drawing ||= setTimeout(() => {
      drawing = 0;
      list.update(rows);
      setText(note, plural(seen, "change"));
    }, 250);
  }

  return { element, close, interrupt };
}
