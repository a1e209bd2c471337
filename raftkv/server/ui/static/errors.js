// Errors of requests, and what they mean for the user. No view shows a message of the server as it is.

import { h, icon } from "./dom.js";

/** An error response. `code` is gRPC's. */
export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
    /** Whether a write has certainly had no effect. */
    this.rejected = ![1, 2, 4, 13, 14].includes(code) || /no leader|not supported for learner/.test(message);
  }

  /** Whether signing in again helps. */
  get needsLogin() {
    return this.code === 16 || /user name is empty|revision of auth store is old/.test(this.message);
  }

  get denied() {
    return this.code === 7;
  }

  /** Whether the same request may succeed later. */
  get temporary() {
    return this.code === 14 || this.code === 8;
  }
}

export const BROKEN_LINK = "This link is incomplete or wrong. Copy all of it again, or choose a view from the menu.";

const EXPLANATIONS = [
  [/no leader/, "There is no quorum. Try again when a majority of the members runs."],
  [/timed out|leader changed|outcome/, "There is no quorum, or it responds too slowly. Check the members in the Cluster view."],
  [/authentication failed/, "Wrong user name or password."],
  [/authentication is not enabled/, "Authentication has been disabled. Reload the page."],
  [/permission denied/, "You have no permission for this."],
  [/database space exceeded/, "The store is full. Run raftkv doctor to see how to free space."],
  [/too large|larger than max/, "The value is too large. Shorten it, or raise --max-request-bytes."],
  [/key is not provided/, "Enter a name for the key."],
  [/too many requests/, "The member is busy, or has too many open pages. Close some, or try again later."],
  [/learner|has not received/, "This member is new and not ready yet. Open the page of another member."],
  [/server stopped/, "The member is stopping. Open the page of another member."],
];

/** Returns sentences about an error of a request. */
export function explain(error) {
  if (error.name === "TimeoutError") return "The member has not responded in time. If it is open in several tabs, close some: a browser has only six connections to it.";
  if (!(error instanceof ApiError)) return "The member does not respond.";
  const known = EXPLANATIONS.find(([pattern]) => pattern.test(error.message));
  return known?.[1] ?? `The member has rejected the request: ${error.message.replace(/^(etcdserver|raftkv): /, "")}.`;
}

/** A coloured box with an icon. `kind`: "good", "info", "warn" or "bad". */
export function notice(kind, ...content) {
  return h("div", { class: `notice ${kind}` }, icon(kind), h("div", { class: "grow" }, h("span", {}, content)));
}
