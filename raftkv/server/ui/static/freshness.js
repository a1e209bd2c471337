// Says whether what the page shows is current, for all views alike.
//
//   current       a quorum has just confirmed the member's state
//   unconfirmed   the member responds, but no quorum confirms its state
//   lost          nothing arrives from the member
//
// Unless it is current, the view is grey, below a notice with the reason and the age of the data.

import { announce, h, setText, tag } from "./dom.js";
import { ApiError, explain, notice } from "./errors.js";
import { count, plural, span } from "./format.js";

/** Creates the status line and the notice of the frame, and greys `content`. `known`: the member's last status. */
export function freshness(content, known) {
  const line = h("div", { class: "node-status" });
  const element = h("div", { class: "freshness", role: "alert" });
  const age = h("span", { "aria-live": "off" });
  let state = "current";
  let confirmedAt = Date.now();
  let shown = "";

  /** Replaces the notice only if its text changes, because screen readers then repeat it. */
  function draw(to, reason = null) {
    state = to;
    content.classList.toggle("stale", state !== "current");
    setText(age, "");
    const fresh = reason ? [notice("bad", reason)] : [];
    const text = fresh[0]?.textContent ?? "";
    if (text !== shown) element.replaceChildren(...fresh);
    shown = text;
    element.querySelector(".grow")?.append(age);
    drawAge();
  }

  function drawAge() {
    if (state === "current") return;
    const seconds = Math.max(1, Math.floor((Date.now() - confirmedAt) / 1000));
    setText(age, content.hasAttribute("aria-busy") ? "What this view would show is unknown." : `The grey data is at least ${span(seconds)} old.`);
  }

  /** The member has sent its status. */
  function status(now) {
    if (state === "lost") announce(`${now.name} responds again.`);
    else if (known.leader !== now.leader) announce(now.leader ? `${now.leader_name} is the leader now.` : "There is no leader.");
    known = now;
    confirmedAt = Date.now() - 1000 * (now.stale_s ?? 0);
    line.replaceChildren(...statusLine(now));
    if (now.stale_s === null) draw("current");
    else draw("unconfirmed", unconfirmedReason(now));
  }

  /** The stream has ended, or could not begin. */
  function lost(error) {
    line.replaceChildren(h("span", {}, "Leader unknown"));
    const reason = error instanceof ApiError ? explain(error) : `${known.name || "The member"} does not respond.`;
    draw("lost", [h("b", {}, reason), " Reconnecting.", otherMembers(known.peers)]);
  }

  const timer = setInterval(drawAge, 1000);
  return { line, element, status, lost, drawAge, close: () => clearInterval(timer), get state() { return state; } };
}

function statusLine(now) {
  return [
    now.alarms > 0 && tag(plural(now.alarms, "alarm"), "bad"),
    now.lost.length > 0 && tag(`${now.lost.join(", ")} disconnected`, "bad"),
    now.leader ? h("span", {}, now.stale_s === null ? "Leader " : "Last known leader ", h("b", { class: "name" }, now.leader_name || now.leader)) : tag("No leader", "bad"),
    h("span", {}, "Revision ", h("b", {}, count(now.revision))),
  ].filter(Boolean);
}

function unconfirmedReason(now) {
  if (now.leader && now.behind) return [h("b", {}, `${now.name} is catching up.`), " It has not applied all changes yet."];
  const advice = now.lost.length ? `Start ${now.lost.join(", ")}, or check the network.` : "Check the members and their network.";
  return [h("b", {}, "No quorum."), ` ${now.name} gets no confirmation from a majority of the members, so changes fail. ${advice}`];
}

/** Links to this view on the members that were connected last. */
function otherMembers(urls) {
  const links = urls.filter((url) => URL.canParse(url)).map((url) => h("a", { href: `${new URL(url).origin}/ui/${location.hash}` }, new URL(url).host));
  return links.length ? [" Other members: ", links.map((link, at) => (at ? [", ", link] : link)), "."] : null;
}
