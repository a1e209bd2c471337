// Links to prefixes: the path to one, and those that a user may read.

import { fromBase64, prefixEnd, same, show, toUrl } from "../bytes.js";
import { h, name } from "../dom.js";
import { address } from "../navigation.js";
import { keyLink } from "./leases.js";

/** Links to each folder that contains the prefix, in `view`. */
export function crumbs(view, prefix) {
  const parts = [];
  for (let at = 0; at < prefix.length; at += 1) if (prefix[at] === 47 || at === prefix.length - 1) parts.push(prefix.subarray(0, at + 1));
  const link = (bytes, text, here) => h("a", { class: "name", href: address(view, { prefix: toUrl(bytes) }), "aria-current": here ? "location" : null }, text);
  const steps = parts.map((part, at) => link(part, show(part.subarray(parts[at - 1]?.length ?? 0)), at === parts.length - 1));
  return h("nav", { class: "crumbs", "aria-label": "Prefix" }, link(new Uint8Array(), "all keys", !parts.length), parts.length ? " › " : "", steps);
}

/** A text that changes with the user's permissions. */
export const permissionsOf = (session) => JSON.stringify([session.reads_all, session.readable]);

const isPrefix = (range) => same(prefixEnd(fromBase64(range.key)), fromBase64(range.range_end));

/** Returns the widest prefix of the user that contains a key, or null. */
export function prefixWith(session, key) {
  const prefixes = session.readable.filter(isPrefix).map((range) => fromBase64(range.key));
  return prefixes.find((prefix) => same(prefix, key.subarray(0, prefix.length))) ?? null;
}

/** What the user may read, with links into `view`. Nothing for a user who may read all keys. */
export function ownPrefixes(view, session) {
  if (session.reads_all) return [];
  if (!session.readable.length) return [h("p", { class: "muted" }, `${session.user} may read no keys. An administrator can change that with raftkv role grant-permission.`)];
  return [h("p", { class: "muted" }, `${session.user} may read:`), h("ul", {}, session.readable.map((range) => h("li", {}, rangeLink(view, range))))];
}

function rangeLink(view, range) {
  const [first, end] = [fromBase64(range.key), fromBase64(range.range_end)];
  if (!end.length) return keyLink(range.key);
  if (isPrefix(range)) return h("a", { class: "mono name", href: address(view, { prefix: toUrl(first) }) }, `${show(first)}…`);
  return ["from ", name(show(first), "mono"), same(end, [0]) ? " on" : [" to before ", name(show(end), "mono")]];
}
