// The space that keys and their old versions use, by folder. A measurement reads all of them, so only the user repeats it.

import { REQUIRE_LEADER, query } from "../api.js";
import { fromBase64, show, toUrl } from "../bytes.js";
import { card, empty, h, setText } from "../dom.js";
import { explain, notice } from "../errors.js";
import { count, moment, size } from "../format.js";
import { address } from "../navigation.js";
import { table } from "../table.js";
import { keyLink } from "./leases.js";
import { crumbs, ownPrefixes, permissionsOf } from "./prefixes.js";

export const space = {
  title: "Space",

  open(content, parameters) {
    const prefix = fromBase64(parameters.prefix);
    const rows = table({
      caption: "Folders and keys, the largest first",
      key: (row) => row.name ?? row.sum,
      empty: empty("space", "No keys here", "There are no keys with this prefix, and no old versions."),
      columns: [
        { title: "Name", head: true, kind: "wrap", sign: (row) => row.name ?? row.sum, cell: (row) => row.sum ?? entryLink(row.name, prefix) },
        { title: "Size", kind: "number", hint: "The bytes that count towards the space quota", cell: (row) => size(row.live_bytes + row.old_bytes) },
        { title: "Keys", kind: "number", cell: (row) => count(row.keys) },
        { title: "Live", kind: "number", cell: (row) => size(row.live_bytes) },
        { title: "Old", kind: "number", hint: "Compaction frees this", cell: (row) => size(row.old_bytes) },
        { title: "Old versions", kind: "number", cell: (row) => count(row.old_versions) },
      ],
    });
    const note = h("span", { class: "note" });
    const again = h("button", { class: "button", type: "button", onclick: measure, hidden: true }, "Measure again");
    const own = h("div", {});
    const problem = h("div", { role: "alert" });
    content.append(card("Space by prefix", { note, right: again }, h("div", { class: "card-body" }, crumbs("space", prefix), own, problem), rows.element));
    let permissions = null;
    let measuring = new AbortController();
    let failed = false;

    async function measure() {
      measuring.abort();
      const { signal } = (measuring = new AbortController());
      problem.replaceChildren();
      setText(note, "measuring…");
      try {
        const { entries, others, total } = await query("space", { prefix: toUrl(prefix) }, REQUIRE_LEADER, signal);
        const sums = [others.entries > 0 && { ...others, sum: `${count(others.entries)} more` }, entries.length > 0 && { ...total, sum: "Total" }];
        rows.update([...entries, ...sums.filter(Boolean)]);
        setText(note, `measured at ${moment(Date.now() / 1000)}`);
        failed = false;
      } catch (error) {
        if (signal.aborted) return;
        setText(note, "");
        problem.replaceChildren(error.denied ? notice("info", "You may not read all keys here.") : notice("bad", `The space cannot be measured. ${explain(error)}`));
        failed = true;
      }
      rows.element.hidden = failed;
    }

    return {
      topic: "session",
      update(session) {
        if (permissions === permissionsOf(session)) return;
        permissions = permissionsOf(session);
        own.replaceChildren(...ownPrefixes("space", session));
        rows.element.hidden = again.hidden = !session.reads_all && !prefix.length;
        if (!again.hidden) measure();
      },
      freshness(state) {
        if (state === "current" && failed) measure();
      },
      close: () => measuring.abort(),
    };
  },
};

function entryLink(encoded, prefix) {
  const bytes = fromBase64(encoded);
  if (bytes.at(-1) !== 47 || bytes.length === prefix.length) return keyLink(encoded);
  return h("a", { class: "mono name", dir: "auto", href: address("space", { prefix: toUrl(bytes) }) }, show(bytes));
}
