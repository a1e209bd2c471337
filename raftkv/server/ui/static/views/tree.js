// Keys as a tree of folders, loaded in pages. Open folders stay open when the user returns to the view.

import { query } from "../api.js";
import { fromBase64, same, show, toUrl } from "../bytes.js";
import { h, icon, name, setText } from "../dom.js";
import { count, size } from "../format.js";

const PAGE = 100;
const opened = new Set();

/**
 * Creates a tree below a prefix. It is empty until `reveal` or `refresh`.
 *
 * hooks: chosen() returns the selected key or null, addressOf(bytes) that of a key, choose(bytes) selects one. After a refresh, it
 * calls loaded(response) for the prefix, or failed(error).
 */
export function tree(prefix, hooks) {
  const root = folder(prefix, hooks);

  async function refresh() {
    await root.refresh().then(hooks.loaded, hooks.failed);
  }

  /** Opens all folders that contain the selected key, and scrolls to it. */
  async function reveal() {
    const key = hooks.chosen() ?? [];
    for (let at = prefix.length; at < key.length; at += 1) if (key[at] === 47) opened.add(toUrl(key.subarray(0, at + 1)));
    root.list.querySelector("[aria-current]")?.removeAttribute("aria-current");
    await refresh();
    const [row, box] = [root.list.querySelector("[aria-current]"), root.list.parentElement];
    if (!row || !box) return;
    const above = row.getBoundingClientRect().top - box.getBoundingClientRect().top;
    if (above < 0 || above + row.offsetHeight > box.clientHeight) box.scrollTop += above - box.clientHeight / 2;
  }

  return { element: root.list, refresh, reveal };
}

function folder(prefix, hooks) {
  const list = h("ul", {});
  const more = h("li", {}, h("button", { class: "button quiet", type: "button", onclick: showMore }, "Show more"));
  const known = new Map();
  let wanted = PAGE;
  let last = Promise.resolve();

  function showMore() {
    wanted += PAGE;
    refresh().catch(hooks.failed);
  }

  /** Loads as many rows as the user has asked for, and the open folders among them. Returns the first response. */
  function refresh() {
    last = last.then(load, load);
    return last;
  }

  async function load() {
    const reveal = toUrl(hooks.chosen() ?? new Uint8Array());
    const page = (rows) => query("keys", { prefix: toUrl(prefix), after: toUrl(fromBase64(rows.at(-1)?.key)), limit: wanted - rows.length, reveal });
    const first = await page([]);
    let { rows, more: left } = first;
    while (left && rows.length < wanted) {
      const response = await page(rows);
      [rows, left] = [[...rows, ...response.rows], response.more];
    }
    const far = left && first.revealed && !rows.some((row) => row.key === first.revealed.key);
    take([...rows, left && more, far && first.revealed].filter(Boolean));
    for (const child of [...known.values()]) await child.refresh?.();
    return first;
  }

  function take(rows) {
    const present = new Set(rows.map((row) => row.key));
    for (const [key, child] of known) {
      if (present.has(key)) continue;
      child.element.remove();
      known.delete(key);
    }
    if (!rows.includes(more)) more.remove();
    rows.forEach((row, at) => {
      const element = row === more ? more : (known.get(row.key) ?? add(row)).show(row);
      if (list.children[at] !== element) list.insertBefore(element, list.children[at] ?? null);
    });
  }

  function add(row) {
    const bytes = fromBase64(row.key);
    const child = row.folder ? branch(bytes, prefix, hooks) : leaf(bytes, prefix, hooks);
    known.set(row.key, child);
    return child;
  }

  return { list, refresh };
}

function label(bytes, prefix) {
  return name(show(bytes.subarray(prefix.length)) || "(the prefix itself)");
}

function branch(bytes, prefix, hooks) {
  const id = toUrl(bytes);
  const aside = h("span", { class: "aside" });
  const inside = h("div", { id: `in-${id}`, hidden: true });
  const button = h("button", { class: "row", type: "button", "aria-expanded": "false", "aria-controls": `in-${id}`, onclick: turn, onkeydown: step }, icon("turn", "turn"), label(bytes, prefix), aside);
  const element = h("li", {}, button, inside);
  let inner = null;

  function turn() {
    set(button.getAttribute("aria-expanded") !== "true");
  }

  function step(event) {
    if (event.key === "ArrowRight") set(true);
    else if (event.key === "ArrowLeft") set(false);
    else return;
    event.preventDefault();
  }

  function set(open) {
    if (open) opened.add(id);
    else opened.delete(id);
    refresh().catch(hooks.failed);
  }

  /** A closed folder keeps no rows, because nothing would update them. */
  async function refresh() {
    const open = opened.has(id);
    button.setAttribute("aria-expanded", String(open));
    inside.hidden = !open;
    if (open !== (inner !== null)) {
      inner = open ? folder(bytes, hooks) : null;
      inside.replaceChildren(inner?.list ?? "");
    }
    await inner?.refresh();
  }

  function showRow(row) {
    setText(aside, count(row.count));
    return element;
  }

  return { element, show: showRow, refresh };
}

function leaf(bytes, prefix, hooks) {
  const aside = h("span", { class: "aside" });
  const link = h("a", { class: "row", href: hooks.addressOf(bytes), onclick: open }, h("span", { class: "turn" }), label(bytes, prefix), aside);
  const element = h("li", {}, link);

  function open(event) {
    if (event.ctrlKey || event.metaKey || event.shiftKey || event.button) return;
    event.preventDefault();
    hooks.choose(bytes);
  }

  function showRow(row) {
    setText(aside, size(row.size));
    link.ariaCurrent = same(bytes, hooks.chosen() ?? []) ? "true" : null;
    return element;
  }

  return { element, show: showRow };
}
