// The frame of the page: user, navigation, connection to the node.

import { REQUIRE_LEADER, call, endSession, onLoginRequired, query, subscribe, token } from "./api.js";
import { announcements, confirmed, h, icon, setText } from "./dom.js";
import { BROKEN_LINK, explain, notice } from "./errors.js";
import { freshness } from "./freshness.js";
import { currentView, go, onNavigation } from "./navigation.js";
import { clients } from "./views/clients.js";
import { cluster } from "./views/cluster.js";
import { events } from "./views/events.js";
import { job, jobs, machines } from "./views/jobs.js";
import { keys } from "./views/keys.js";
import { lease, leases } from "./views/leases.js";
import { lock, locks } from "./views/locks.js";
import { quorum, quorums } from "./views/quorums.js";
import { space } from "./views/space.js";

// A view's open(content, parameters, context) returns:
//
//   topic, parameters    of its query; the topic is by default the name of the view
//   update(response)     shows a response of that query
//   freshness(state)     optional: the state of freshness.js has changed
//   move(parameters)     optional: shows another address of this view, and returns false if it must be opened anew for that
//   draft()              optional: the user's unsaved edit, or null. After signing in again, it is in the context
//   close()              optional
const VIEWS = { cluster, keys, space, leases, lease, locks, lock, jobs, job, machines, quorums, quorum, clients, events };
const MENU = ["cluster", "keys", "space", "leases", "locks", "jobs", "quorums", "clients", "events"];

let session = null;
let running = null;
let interrupted = null;
let closeFrame = () => {};

// --- signing in ---------------------------------------------------------------------------------------------------------

function showLogin(message = "") {
  closeFrame();
  const user = h("input", { type: "text", id: "user", autocomplete: "username", required: true, spellcheck: "false", autocapitalize: "none" });
  const password = h("input", { type: "password", id: "password", autocomplete: "current-password", required: true });
  const problem = h("p", { class: "notice bad", role: "alert", hidden: !message }, message);
  const button = h("button", { class: "button first", type: "submit" }, "Sign in");

  async function submit(event) {
    event.preventDefault();
    button.disabled = true;
    try {
      const response = await call("/v3/auth/authenticate", { name: user.value, password: password.value }, REQUIRE_LEADER);
      token.set(response.token);
      await begin();
    } catch (error) {
      problem.hidden = false;
      setText(problem, explain(error));
      password.value = "";
      password.focus();
    } finally {
      button.disabled = false;
    }
  }

  document.title = "Sign in · raftkv";
  const form = h(
    "form",
    { class: "gate-card", onsubmit: submit },
    h("div", { class: "brand" }, h("img", { src: "icon.svg", alt: "" }), "raftkv"),
    h("h1", {}, "Sign in"),
    problem,
    h("div", { class: "field" }, h("label", { for: "user" }, "User"), user),
    h("div", { class: "field" }, h("label", { for: "password" }, "Password"), password),
    button,
  );
  document.body.replaceChildren(h("main", { class: "gate" }, form));
  user.focus();
}

async function signOut() {
  if (!(await mayLeave())) return;
  closeFrame();
  document.body.replaceChildren();
  const ended = await endSession();
  const reason = ended === null ? "The member does not respond" : "The cluster uses signed tokens";
  showLogin(ended ? "" : `You are signed out of this page. ${reason}, so your token stays valid until it expires.`);
}

// --- the frame ----------------------------------------------------------------------------------------------------------

function themeSwitch() {
  const theme = globalThis.raftkvTheme;
  const choices = [["auto", "System"], ["light", "Light"], ["dark", "Dark"]];
  const buttons = choices.map(([value, title]) =>
    h("button", { type: "button", role: "radio", title, "aria-label": title, onclick: () => choose(value), onkeydown: (event) => move(event, value) }, icon(value)),
  );
  function choose(value, focus = false) {
    theme.set(value);
    choices.forEach(([one], at) => {
      buttons[at].setAttribute("aria-checked", String(one === value));
      buttons[at].tabIndex = one === value ? 0 : -1;
      if (one === value && focus) buttons[at].focus();
    });
  }
  function move(event, value) {
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const at = choices.findIndex(([one]) => one === value);
    choose(choices[(at + step + choices.length) % choices.length][0], true);
  }
  choose(theme.get());
  return h("div", { class: "switch", role: "radiogroup", "aria-label": "Colours" }, buttons);
}

function frame() {
  const links = MENU.map((view) => h("a", { href: `#/${view}` }, icon(view), VIEWS[view].title));
  const node = h("dd", { class: "name" });
  const version = h("dd");
  const title = h("h1", { tabindex: "-1" });
  const refusal = h("div", { role: "alert" });
  const content = h("div", { class: "view" });
  const fresh = freshness(content, session);
  const user = session.auth && h("div", {}, h("dt", { class: "unseen" }, "User"), h("dd", { class: "name" }, `${session.user} `, h("button", { class: "button quiet", type: "button", onclick: signOut }, "Sign out")));
  const side = h(
    "div",
    { class: "side" },
    h("a", { class: "brand", href: "#/cluster" }, h("img", { src: "icon.svg", alt: "" }), "raftkv"),
    h("nav", { class: "nav", "aria-label": "Views" }, h("ul", {}, links.map((link) => h("li", {}, link)))),
    h("footer", { class: "side-foot" }, h("dl", {}, h("dt", {}, "Member"), node, h("dt", {}, "Version"), version), user && h("dl", { class: "who" }, user), themeSwitch()),
  );
  const main = h("main", { class: "main", id: "main", tabindex: "-1" }, h("header", { class: "head" }, title, fresh.line), fresh.element, refusal, content);
  const skip = h("a", { class: "skip", href: "#main", onclick: (event) => (event.preventDefault(), title.focus()) }, "Skip to the content");
  document.body.replaceChildren(skip, h("div", { class: "app" }, side, main), announcements());
  setText(node, session.name);
  setText(version, session.version);
  return { links, title, fresh, refusal, content };
}

/** Only clusters that serve torchft have quorums. */
function showQuorumsLink(parts, nodeStatus) {
  const link = parts.links[MENU.indexOf("quorums")];
  link.parentElement.hidden = !nodeStatus.has_quorums && !link.hasAttribute("aria-current");
}

// --- views --------------------------------------------------------------------------------------------------------------

async function mayLeave() {
  return !running?.draft?.() || confirmed("Discard your changes?", "The key that you are editing is not saved.", "Discard");
}

function closeView() {
  running?.unsubscribe();
  running?.close?.();
  running = null;
}

/** Shows the view of the current address. Returns false if that is the same as before, with other parameters. */
function show(parts) {
  const { view, parameters } = currentView();
  try {
    if (running?.view === view && running.move?.(parameters)) return false;
    closeView();
    const shown = Object.hasOwn(VIEWS, view) ? VIEWS[view] : null;
    const listed = shown?.menu ?? view;
    parts.links.forEach((link, at) => (MENU[at] === listed ? link.setAttribute("aria-current", "page") : link.removeAttribute("aria-current")));
    showQuorumsLink(parts, session);
    setText(parts.title, shown?.title ?? "Not found");
    if (shown?.heading) setText(parts.title, shown.heading(parameters));
    if (shown === null) refuse(parts, BROKEN_LINK);
    else open(parts, view, parameters);
  } catch (error) {
    if (error.name !== "InvalidCharacterError") throw error; // a key in the address is not base64
    refuse(parts, BROKEN_LINK);
  }
  document.title = `${parts.title.textContent} · raftkv`;
  return true;
}

function open(parts, view, parameters) {
  parts.refusal.replaceChildren();
  parts.content.replaceChildren();
  parts.content.setAttribute("aria-busy", "true");
  const draft = interrupted?.user === session.user && interrupted.address === location.hash ? interrupted.draft : null;
  interrupted = null;
  run(parts, Object.assign(VIEWS[view].open(parts.content, parameters, { session, go, mayLeave, draft }), { view }));
}

/** Shows a message in place of the view. The state of the member is still followed. */
function refuse(parts, message) {
  closeView();
  parts.content.replaceChildren();
  parts.refusal.replaceChildren(notice("info", message));
  run(parts, { topic: "session", update() {} });
}

function run(parts, opened) {
  running = opened;
  opened.restart = (parameters = {}) => {
    opened.unsubscribe?.();
    opened.unsubscribe = follow(parts, opened, parameters);
  };
  opened.restart(opened.parameters);
  opened.freshness?.(parts.fresh.state);
  parts.fresh.drawAge();
}

function follow(parts, opened, parameters) {
  function changeFreshness(change) {
    const before = parts.fresh.state;
    change();
    if (parts.fresh.state !== before) opened.freshness?.(parts.fresh.state);
  }
  return subscribe(opened.topic ?? opened.view, parameters, {
    response(response) {
      parts.content.removeAttribute("aria-busy");
      parts.fresh.drawAge();
      opened.update(response);
    },
    nodeStatus(nodeStatus) {
      session = { ...session, ...nodeStatus };
      showQuorumsLink(parts, session);
      changeFreshness(() => parts.fresh.status(nodeStatus));
    },
    lost: (error) => changeFreshness(() => parts.fresh.lost(error)),
    error(error) {
      if (opened.topic === "session") changeFreshness(() => parts.fresh.lost(error));
      else refuse(parts, error.denied ? `${session.user} has no permission for this.` : error.code === 3 ? BROKEN_LINK : explain(error));
    },
  });
}

async function begin() {
  session = await query("session");
  const parts = frame();
  const endNavigation = onNavigation(mayLeave, () => {
    if (!show(parts)) return;
    parts.title.focus({ preventScroll: true });
    scrollTo(0, 0);
  });
  closeFrame = () => {
    endNavigation();
    closeView();
    parts.fresh.close();
    closeFrame = () => {};
  };
  show(parts);
}

onLoginRequired(() => {
  const had = token.get() !== null;
  token.forget();
  if (document.querySelector("form.gate-card")) return;
  const draft = running?.draft?.();
  if (draft) interrupted = { user: session.user, address: location.hash, draft };
  showLogin(had ? "Your session has ended. Sign in again." : "");
});

addEventListener("beforeunload", (event) => {
  if (interrupted || running?.draft?.()) event.preventDefault();
});

async function start() {
  try {
    await begin();
  } catch (error) {
    if (error.needsLogin) return;
    document.body.replaceChildren(h("main", { class: "gate" }, h("p", { class: "notice bad", role: "alert" }, `${explain(error)} Reconnecting.`)));
    setTimeout(start, 2000);
  }
}

start();
