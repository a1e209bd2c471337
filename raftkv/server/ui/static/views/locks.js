// The recipes that are in use, with their clients and items.

import { fromBase64, preview, show, toUrl } from "../bytes.js";
import { card, empty, figures, h, name, setText, tag } from "../dom.js";
import { NOTHING, count, plural, span } from "../format.js";
import { list } from "../list.js";
import { table } from "../table.js";
import { leaseLink } from "./leases.js";

function title(encoded) {
  return show(fromBase64(encoded)).replace(/\/$/, "");
}

function valueOf(entry) {
  if (entry.value === null) return h("span", { class: "muted" }, "(not read)");
  const bytes = fromBase64(entry.value);
  return bytes.length ? name(preview(bytes, Infinity, entry.size)) : h("span", { class: "muted" }, NOTHING);
}

function processOf(entry) {
  const found = entry?.process;
  return found ? [name(found.host), h("span", { class: "muted" }, ` ${found.program}, pid ${found.pid}`)] : h("span", { class: "muted" }, NOTHING);
}

function ageOf(entry) {
  return typeof entry?.age === "number" ? span(entry.age) : NOTHING;
}

export const locks = list({
  name: "locks",
  title: "Locks",
  heading: "Locks, elections, parties and queues",
  search: "Find a name",
  tableOptions: () => ({
    caption: "Locks and elections by name",
    key: (one) => `${one.name} ${one.family}`,
    empty: empty("locks", "No locks", "Locks, elections, semaphores, parties and queues appear here while they are in use, including those of etcd's clients."),
    columns: [
      { title: "Name", head: true, kind: "wrap", sign: (one) => one.name, cell: (one) => h("a", { class: "mono name", dir: "auto", href: `#/lock?${new URLSearchParams({ name: toUrl(fromBase64(one.name)), family: one.family })}` }, title(one.title)) },
      { title: "Kind", sign: (one) => one.kind, cell: (one) => h("span", { class: "tag plain" }, one.kind) },
      { title: "Held by", kind: "wrap", sign: (one) => JSON.stringify([{ ...one.holder, age: 0 }, one.held, one.items, one.claims, one.dead, one.slots]), cell: holder },
      { title: "Process", kind: "wrap", sign: (one) => JSON.stringify(one.holder?.process ?? null), cell: (one) => processOf(one.holder) },
      { title: "Held for", kind: "number", cell: (one) => ageOf(one.holder) },
      { title: "Fencing token", kind: "number", cell: (one) => count(one.holder?.token) },
      { title: "Lease", sign: (one) => one.holder?.lease ?? "", cell: (one) => leaseLink(one.holder?.lease) },
      { title: "Waiting", kind: "number", cell: (one) => count(one.waiting) },
    ],
  }),
  items: (response) => response.locks,
  note: (response) => (response.hidden ? `${count(response.found)} that you may read` : `${count(response.found)} in use`),
});

function holder(one) {
  if (one.kind === "queue") return `${plural(one.items, "item")}, ${count(one.claims)} claimed${one.dead ? `, ${plural(one.dead, "dead letter")}` : ""}`;
  if (one.kind === "semaphore") return `${plural(one.held, "client")}, slots: ${one.slots}`;
  if (one.kind === "party") return plural(one.held, "member");
  if (one.kind === "double barrier") return `${count(one.held)} inside`;
  if (!one.holder) return h("span", { class: "muted" }, "none");
  const more = one.held > 1 ? h("span", { class: "muted" }, ` and ${count(one.held - 1)} more`) : null;
  return one.kind === "election" ? [valueOf(one.holder), more] : [h("span", { class: "mono" }, title(one.holder.key).split("/").at(-1)), more];
}

function keyLink(encoded, text = show(fromBase64(encoded))) {
  return h("a", { class: "mono name", href: `#/keys?${new URLSearchParams({ key: toUrl(fromBase64(encoded)) })}` }, text);
}

// For each kind: the heading of its clients, the title of their values, whether their tokens fence, and its figures.
const LOCK = { clients: "Clients", fences: true, figures: (one) => [["Held by", plural(one.held, "client")], ["Fencing token", count(one.holder?.token)], ["Waiting", count(one.waiting)]] };
const KINDS = {
  election: { ...LOCK, clients: "Candidates", value: "Proposal" },
  semaphore: { ...LOCK, value: "Label", slots: true, figures: (one) => [["Held by", plural(one.held, "client")], ["Slots", one.slots], ["Waiting", count(one.waiting)]] },
  party: { clients: "Members", value: "Data", figures: (one) => [["Members", count(one.held)]] },
  "double barrier": { clients: "Clients", figures: (one) => [["Inside", count(one.held)], ["Waiting", count(one.waiting)]] },
  queue: { clients: "Workers", figures: (one) => [["Items", count(one.items)], ["Claimed", count(one.claims)], ["Dead letters", count(one.dead)], ["Idle workers", count(one.waiting)], ["Oldest item", span(one.oldest)]] },
};

/** A card with a table of the first rows of something. */
function section(heading, options, right = null) {
  const note = h("span", { class: "note" });
  const rows = table({ key: (row) => row.key, ...options, columns: options.columns.filter(Boolean) });
  const element = card(heading, { note, right }, rows.element);
  function update(shown, total) {
    rows.update(shown);
    element.hidden = !shown.length;
    setText(note, total > shown.length ? `the first ${count(shown.length)} of ${count(total)}` : count(shown.length));
  }
  return { element, update };
}

function clientSection(kind) {
  return section(kind.clients, {
    caption: `${kind.fences ? "Queue" : kind.clients}, in the order of arrival`,
    columns: [
      kind.fences && { title: "Place", kind: "number", cell: (entry) => count(entry.at) },
      { title: "State", sign: (entry) => entry.state, cell: (entry) => tag(entry.state, entry.holds ? "good" : "") },
      kind.slots && { title: "Slots", kind: "wrap", cell: (entry) => entry.slots },
      kind.value && { title: kind.value, kind: "wrap", sign: (entry) => entry.value, cell: valueOf },
      { title: "Key", head: true, kind: "wrap", sign: (entry) => entry.key, cell: (entry) => keyLink(entry.key) },
      kind.fences && { title: "Fencing token", kind: "number", cell: (entry) => count(entry.token) },
      { title: "Process", kind: "wrap", sign: (entry) => JSON.stringify(entry.process), cell: processOf },
      { title: "For", kind: "number", cell: ageOf },
      { title: "Lease", sign: (entry) => entry.lease, cell: (entry) => leaseLink(entry.lease) },
      { title: "Lease expires in", kind: "number", cell: (entry) => (entry.left === null ? NOTHING : span(Math.max(0, entry.left))) },
    ],
  });
}

function itemSection(heading, { dead }) {
  const columns = [
    { title: "Item", head: true, kind: "wrap", sign: (item) => item.name, cell: (item) => keyLink(item.key, item.name) },
    { title: "Id", kind: "wrap", cell: (item) => item.id ?? NOTHING },
    { title: "Value", kind: "wrap", sign: (item) => String(item.value), cell: valueOf },
    { title: "Priority", kind: "number", cell: (item) => count(item.priority) },
    { title: "Age", kind: "number", cell: (item) => span(item.age) },
    { title: "Attempts", kind: "number", cell: (item) => count(item.attempts) },
    dead && { title: "Failed", kind: "number", cell: (item) => (item.failed === null ? NOTHING : `${span(item.failed)} ago`) },
    dead && { title: "Worker", kind: "wrap", cell: (item) => item.worker ?? NOTHING },
    dead && { title: "Last error", kind: "wrap", sign: (item) => String(item.error), cell: (item) => (item.error ? name(item.error) : NOTHING) },
    !dead && { title: "State", sign: (item) => item.state, cell: (item) => tag(item.state, { claimed: "good", "retry later": "warn" }[item.state]) },
    !dead && { title: "Claimed by", kind: "wrap", sign: (item) => JSON.stringify(item.process ?? null), cell: processOf },
  ];
  const advice = dead ? h("span", { class: "muted" }, h("span", { class: "mono" }, "raftkv requeue"), " puts them back") : null;
  return section(heading, { caption: `${heading}, in the order of the queue`, columns }, advice);
}

export const lock = {
  title: "Lock",
  menu: "locks",
  heading: (parameters) => title(parameters.name ?? ""),

  open(content, parameters) {
    const about = h("div", {});
    const items = itemSection("Items", { dead: false });
    const dead = itemSection("Dead letters", { dead: true });
    let kind = LOCK;
    let clients = clientSection(kind);
    const clear = () => [clients, items, dead].forEach((part) => part.update([], 0));
    clear();
    content.append(about, clients.element, items.element, dead.element);

    return {
      parameters: { name: parameters.name, family: parameters.family ?? "" },
      update({ lock: found }) {
        if (found === null) {
          clear();
          about.replaceChildren(h("p", { class: "notice info" }, "It has no clients and no items."));
          return;
        }
        if (kind !== (KINDS[found.kind] ?? LOCK)) {
          const before = clients.element;
          kind = KINDS[found.kind] ?? LOCK;
          clients = clientSection(kind);
          before.replaceWith(clients.element);
        }
        about.replaceChildren(figures([["Kind", found.kind], ...kind.figures(found)]));
        clients.update(found.entries.map((entry, at) => ({ ...entry, at: at + 1 })), found.size);
        const workers = new Map(found.entries.map((entry) => [show(fromBase64(entry.value)), entry.process]));
        const queue = found.queue.map((item) => ({ ...item, process: workers.get(item.name) }));
        items.update(queue.filter((item) => item.state !== "dead"), found.items);
        dead.update(queue.filter((item) => item.state === "dead"), found.dead);
      },
    };
  },
};
