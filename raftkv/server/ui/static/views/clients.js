// The connections of all members.

import { empty, name } from "../dom.js";
import { NOTHING, count, plural, span } from "../format.js";
import { list } from "../list.js";

export const clients = list({
  name: "clients",
  title: "Clients",
  heading: "Connected clients",
  search: "Find a user or address",
  tableOptions: () => ({
    caption: "Connections by member, the oldest first",
    key: (one) => `${one.member} ${one.address}`,
    empty: empty("clients", "No clients", "No connection has such a member, user or address."),
    columns: [
      { title: "Address", head: true, kind: "wrap", cell: (one) => one.address },
      { title: "Member", kind: "wrap", cell: (one) => one.member },
      { title: "User", kind: "wrap", sign: (one) => one.user, cell: (one) => name(one.user || NOTHING) },
      { title: "Protocol", cell: (one) => one.protocol },
      { title: "Age", kind: "number", cell: (one) => span(one.age) },
      { title: "Watches", kind: "number", cell: (one) => count(one.watches) },
      { title: "Leases", kind: "number", hint: "Leases that it has renewed and that still exist", cell: (one) => count(one.leases) },
      { title: "Requests", kind: "number", cell: (one) => count(one.requests) },
    ],
  }),
  items: (response) => response.clients,
  note({ clients: rows, found, missing }) {
    if (rows === null) return "unknown: listing them needs a quorum and a voting member";
    return plural(found, "connection") + (missing.length ? `, without those of ${missing.join(", ")} (no response, or raftkv 0.9)` : "");
  },
});
