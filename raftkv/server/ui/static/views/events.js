// Events that this node has recorded.

import { card, empty, h, name, setText, tag } from "../dom.js";
import { explain } from "../errors.js";
import { moment } from "../format.js";
import { table } from "../table.js";
import { query } from "../api.js";

const KINDS = [["", "All"], ["leader", "Leaders"], ["member", "Members"], ["alarm", "Alarms"], ["job", "Jobs"], ["node", "This node"]];
const WORDS = { good: "good", info: "info", warn: "warning", bad: "error" };

export const events = {
  title: "Events",

  open(content, parameters, { go, session }) {
    let older = [];
    let newest = [];
    let more = false;
    let since = null;
    const kind = parameters.kind ?? "";
    const rows = table({
      caption: "Events, the newest first",
      key: (event) => `${event.at} ${event.number}`,
      empty: empty("events", "No events", "Changes of leaders and members, alarms and rounds of jobs appear here."),
      columns: [
        { title: "Time", head: true, cell: (event) => moment(event.at) },
        { title: "", sign: (event) => event.number, cell: (event) => h("span", { class: `tag ${event.severity}` }, WORDS[event.severity] ?? event.severity) },
        { title: "Kind", cell: (event) => event.kind },
        { title: "Subject", sign: (event) => event.number, cell: (event) => (event.kind === "job" ? h("a", { class: "name", href: `#/job?${new URLSearchParams({ name: event.subject })}` }, event.subject) : name(event.subject)) },
        { title: "Event", kind: "wrap", cell: (event) => event.text },
      ],
    });
    const choice = h("select", { "aria-label": "Kind of events", onchange: () => go("events", { kind: choice.value }) }, KINDS.map(([value, title]) => h("option", { value, selected: value === kind }, title)));
    const note = h("span", { class: "note" });
    const further = h("button", { class: "button", type: "button", onclick: load }, "Show older events");
    const foot = h("div", { class: "pager", hidden: true }, further);
    content.append(card("Events", { note, right: choice }, rows.element, foot));

    async function load() {
      const last = [...newest, ...older].at(-1);
      const response = await query("events", { kind, before: last.number, limit: 100 }).catch((error) => setText(note, explain(error)));
      if (response?.since !== since) return;
      older = [...older, ...response.events];
      more = response.more;
      show();
    }

    function show() {
      const fresh = new Set(newest.map((event) => event.number));
      rows.update([...newest, ...older.filter((event) => !fresh.has(event.number))]);
      foot.hidden = !more;
    }

    return {
      topic: "events",
      parameters: { kind, limit: 100 },
      update(response) {
        if (response.since !== since) [since, older, newest] = [response.since, [], []]; // a restarted member numbers its events anew
        const floor = response.events.at(-1)?.number ?? 0;
        older = [...newest.filter((event) => event.number < floor), ...older];
        newest = response.events;
        if (!older.length) more = response.more;
        setText(note, `recorded by ${session.name} since ${moment(response.since)}`);
        show();
      },
    };
  },
};
