// Locks, elections and semaphores: owners, fencing tokens and queues.

import { fromBase64, isPlain, show, textOf, toUrl } from "../bytes.js";
import { card, empty, figures, h, name, setText, tag } from "../dom.js";
import { NOTHING, count, plural, span } from "../format.js";
import { list } from "../list.js";
import { table } from "../table.js";
import { leaseLink } from "./leases.js";

function title(encoded) {
  return show(fromBase64(encoded)).replace(/\/$/, "");
}

function valueOf(entry) {
  const bytes = fromBase64(entry.value);
  return bytes.length ? name(isPlain(bytes) ? textOf(bytes) : show(bytes)) : h("span", { class: "muted" }, NOTHING);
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
  heading: "Locks, elections and queues",
  search: "Find a name",
  tableOptions: () => ({
    caption: "Locks and elections by name",
    key: (one) => one.name,
    empty: empty("locks", "No locks", "Locks, elections, semaphores and queues appear here while clients hold or wait for them, including those of etcd's clients."),
    columns: [
      { title: "Name", head: true, kind: "wrap", sign: (one) => one.name, cell: (one) => h("a", { class: "mono name", dir: "auto", href: `#/lock?${new URLSearchParams({ name: toUrl(fromBase64(one.name)) })}` }, title(one.name)) },
      { title: "Kind", sign: (one) => one.kind, cell: (one) => h("span", { class: "tag plain" }, one.kind) },
      { title: "Held by", kind: "wrap", sign: (one) => JSON.stringify([{ ...one.holder, age: 0 }, one.held, one.items, one.claims, one.dead]), cell: holder },
      { title: "Process", kind: "wrap", sign: (one) => JSON.stringify(one.holder?.process ?? null), cell: (one) => processOf(one.holder) },
      { title: "Held for", kind: "number", cell: (one) => ageOf(one.holder) },
      { title: "Fencing token", kind: "number", cell: (one) => count(one.holder?.token) },
      { title: "Lease", sign: (one) => one.holder?.lease ?? "", cell: (one) => leaseLink(one.holder?.lease) },
      { title: "Waiting", kind: "number", cell: (one) => count(one.waiting) },
    ],
  }),
  items: (response) => response.locks,
  note: (response) => (response.hidden ? `${count(response.found)} that you may read` : plural(response.found, "lock")),
});

function holder(one) {
  if (one.kind === "queue") return `${plural(one.items, "item")}, ${count(one.claims)} claimed${one.dead ? `, ${plural(one.dead, "dead letter")}` : ""}`;
  if (!one.holder) return h("span", { class: "muted" }, "none");
  const more = one.held > 1 ? h("span", { class: "muted" }, ` and ${count(one.held - 1)} more`) : null;
  return one.kind === "election" ? [valueOf(one.holder), more] : [h("span", { class: "mono" }, title(one.holder.key).split("/").at(-1)), more];
}

export const lock = {
  title: "Lock",
  menu: "locks",
  heading: (parameters) => title(parameters.name ?? ""),

  open(content, parameters) {
    const about = h("div", {});
    const note = h("span", { class: "note" });
    const rows = table({
      caption: "Queue, in the order of arrival",
      key: (entry) => entry.key,
      empty: empty("locks", "No client waits", "Clients appear here in the order of their arrival."),
      columns: [
        { title: "Place", kind: "number", cell: (entry) => count(entry.at) },
        { title: "State", sign: (entry) => String(entry.holds), cell: (entry) => (entry.holds ? tag("holds", "good") : tag("waits")) },
        { title: "Key", head: true, kind: "wrap", sign: (entry) => entry.key, cell: (entry) => h("a", { class: "mono name", href: `#/keys?${new URLSearchParams({ key: toUrl(fromBase64(entry.key)) })}` }, show(fromBase64(entry.key))) },
        { title: "Fencing token", kind: "number", cell: (entry) => count(entry.token) },
        { title: "Process", kind: "wrap", sign: (entry) => JSON.stringify(entry.process), cell: processOf },
        { title: "For", kind: "number", cell: ageOf },
        { title: "Value", kind: "wrap", sign: (entry) => entry.value, cell: valueOf },
        { title: "Lease", sign: (entry) => entry.lease, cell: (entry) => leaseLink(entry.lease) },
        { title: "Lease expires in", kind: "number", cell: (entry) => (entry.left === null ? NOTHING : span(Math.max(0, entry.left))) },
      ],
    });
    content.append(about, card("Clients", { note }, rows.element));

    return {
      parameters: { name: parameters.name },
      update({ lock: found }) {
        const entries = (found?.entries ?? []).map((entry, at) => ({ ...entry, at: at + 1 }));
        rows.update(entries);
        if (found === null) {
          about.replaceChildren(h("p", { class: "notice info" }, "It is free, and no client waits."));
          return;
        }
        const ofQueue = [["Items", count(found.items)], ["Claimed", count(found.claims)], ["Dead letters", count(found.dead)]];
        const ofLock = [["Held by", plural(found.held, "client")], ["Fencing token", count(found.holder?.token)]];
        const shown = figures([["Kind", found.kind], ...(found.kind === "queue" ? ofQueue : ofLock), ["Waiting", count(found.waiting)]]);
        about.replaceChildren(shown);
        setText(note, found.size > entries.length ? `the first ${count(entries.length)} of ${count(found.size)}` : plural(found.size, "client"));
      },
    };
  },
};
