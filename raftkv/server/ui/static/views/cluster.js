// The cluster: findings, leader, progress and disks of the members.

import { announce, card, empty, figures as figuresOf, h, icon, name, setText, tag } from "../dom.js";
import { barChart, sparkline } from "../draw.js";
import { notice } from "../errors.js";
import { NOTHING, count, milliseconds, plural, rate, size, span } from "../format.js";
import { table } from "../table.js";
import { urgentCard } from "./jobs.js";

function role(member, snapshot) {
  if (!member.started) return tag("not started", "warn");
  if (!member.responds) return tag("silent", "bad");
  if (member.id === snapshot.leader) return tag("leader", "accent");
  return member.learner ? tag("learner") : tag("follower");
}

function verdict(findings, urgentJobs, freshness) {
  if (freshness === "lost" || (freshness !== "current" && !findings.length)) return notice("info", "The state of the cluster is unknown.");
  if (!findings.length && urgentJobs) {
    const words = `${plural(urgentJobs, "job")} ${urgentJobs === 1 ? "needs" : "need"} attention.`;
    return h("div", { class: "notice warn" }, icon("warn"), h("div", { class: "grow" }, h("b", {}, words), h("div", { class: "muted" }, "The members report no problems.")));
  }
  if (!findings.length) return h("div", { class: "notice good" }, icon("good"), h("div", { class: "grow" }, h("b", {}, "No problems found."), h("div", { class: "muted" }, "raftkv doctor also compares the data of the members.")));
  const worst = findings[0].severity;
  const byAdvice = new Map();
  for (const one of findings) byAdvice.set(one.advice, [...(byAdvice.get(one.advice) ?? []), one]);
  const problem = (one) => h("div", {}, h("b", { class: "name" }, one.subject), `: ${one.text}`);
  const lines = [...byAdvice].map(([advice, same]) => h("li", {}, same.map(problem), h("div", { class: "muted" }, advice)));
  return h("div", { class: `notice ${worst}` }, icon(worst), h("ul", { class: "grow findings" }, lines));
}

function lag(member, snapshot) {
  const ahead = Math.max(...snapshot.members.map((one) => one.committed ?? 0));
  return member.responds ? Math.max(0, ahead - member.applied) : null;
}

/** Values of the whole cluster: the leader's, or without a leader those of this node. */
function figures(snapshot, lost) {
  const leader = snapshot.members.find((member) => member.id === snapshot.leader && member.responds);
  const one = leader ?? snapshot.members.find((member) => member.id === snapshot.node) ?? {};
  const reads = snapshot.members.reduce((sum, member) => sum + (member.now.reads_per_s ?? 0), 0);
  const responding = snapshot.members.filter((member) => member.responds).length;
  const leading = snapshot.members.find((member) => member.id === snapshot.leader);
  return [
    ["Leader", lost ? "unknown" : leading ? name(leading.name || leading.id) : "none"],
    ["Members", lost ? "unknown" : [`${responding}`, h("span", { class: "small" }, ` of ${snapshot.members.length} respond`)]],
    ["Term", count(snapshot.term)],
    ["Revision", count(snapshot.revision)],
    ["Entries/s", rate(one.now?.writes_per_s)],
    ["Reads/s", rate(reads)],
    ["Keys", count(one.keys)],
    ["Leases", count(one.leases)],
    ["Jobs", count(one.jobs)],
    ["Data", [size(one.in_use), one.quota ? h("span", { class: "small" }, ` of ${size(one.quota)}`) : null, one.quota ? meter(one.in_use / one.quota) : null]],
  ];
}

function meter(share) {
  const bar = h("i", {});
  bar.style.setProperty("width", `${Math.min(100, share * 100)}%`);
  return h("span", { class: `meter wide ${share > 0.8 ? "low" : ""}`, "aria-hidden": "true" }, bar);
}

/** The last minutes, as the nodes have recorded them. */
function charts({ step_s: step, requests_per_s: requests, p99_ms: latencies, leader_changes: changes }) {
  function chart(title, values, summary) {
    const known = values.filter((value) => value !== null);
    const top = Math.max(0, ...known);
    const axis = h("div", { class: "chart-axis muted small" }, h("span", {}, `${span(step * values.length)} ago`), h("span", {}, "now"));
    return card(title, { note: h("span", { class: "note" }, known.length ? summary(top, known) : "no values yet") }, h("div", { class: "card-body" }, h("div", {}, barChart(values, top), axis)));
  }
  return [
    chart("Requests per second", requests, (top) => `peak ${rate(top)}`),
    chart("Latency p99", latencies, (top) => (top <= 5 ? "below 5 ms" : `peak ${milliseconds(top)}`)), // the first bucket ends at 5 ms
    chart("Leader changes", changes, (_, known) => plural(known.reduce((sum, one) => sum + one), "change")),
  ];
}

export const cluster = {
  title: "Cluster",

  open(content) {
    let snapshot = { members: [] };
    let shownFindings = null;
    let freshness = "current";
    const lines = new Map();
    const line = (member) => lines.get(member.id) ?? lines.set(member.id, sparkline()).get(member.id);
    const known = (member, text) => (member.responds || member.term ? text : NOTHING);

    const state = h("div", { role: "status", "aria-label": "State of the cluster" });
    const numbers = h("dl", { class: "figures ten" });
    const recent = h("div", { class: "columns charts" });
    const members = table({
      caption: "Members of the cluster",
      key: (member) => member.id,
      faded: (member) => !member.responds,
      columns: [
        { title: "Member", head: true, kind: "wrap", sign: (one) => `${one.name}${one.id}${one.id === snapshot.node}`, cell: (one) => [name(one.name || "unnamed"), one.id === snapshot.node ? h("span", { class: "muted small" }, " (this member)") : null] },
        { title: "Role", sign: (one) => `${one.started}${one.responds}${one.id === snapshot.leader}${one.learner}`, cell: (one) => role(one, snapshot) },
        { title: "Term", kind: "number", cell: (one) => known(one, count(one.term)) },
        { title: "Applied", kind: "number", hint: "Index of the last log entry that the member has applied", cell: (one) => known(one, count(one.applied)) },
        { title: "Lag", kind: "number", hint: "Committed entries that the member has not applied", cell: (one) => count(lag(one, snapshot)) },
        { title: "fsync p50", kind: "number", hint: "Median fsync latency in the last ten seconds, or since the member started if it has not written in that time", cell: (one) => milliseconds(one.responds ? one.now.sync_p50_ms : null) },
        { title: "fsync p99", kind: "number", hint: "p99 fsync latency. The line shows the values since this page was opened", sign: () => null, cell: (one) => [line(one).element, milliseconds(one.responds ? one.now.sync_p99_ms : null)] },
        { title: "Loop p99", kind: "number", hint: "p99 event loop lag", cell: (one) => milliseconds(one.responds ? one.now.lag_p99_ms : null) },
        { title: "Watches", kind: "number", cell: (one) => known(one, count(one.watches)) },
        { title: "On disk", kind: "number", cell: (one) => known(one, size(one.size)) },
        { title: "Memory", kind: "number", cell: (one) => known(one, size(one.memory)) },
        { title: "Up", kind: "number", cell: (one) => (one.responds ? span(Math.floor(one.uptime_s)) : one.silent_s ? `silent ${span(one.silent_s)}` : NOTHING) },
      ],
    });
    const alarms = table({
      caption: "Alarms",
      key: (alarm) => alarm.member + alarm.alarm,
      empty: empty("good", "No alarms", "An alarm is raised when the space quota is exceeded, or when the data of members differs."),
      columns: [
        { title: "Alarm", head: true, sign: (alarm) => alarm.alarm, cell: (alarm) => tag(alarm.alarm, "bad") },
        { title: "Member", cell: (alarm) => snapshot.members.find((one) => one.id === alarm.member)?.name ?? alarm.member },
      ],
    });
    const where = table({
      caption: "Addresses of the members",
      key: (member) => member.id,
      columns: [
        { title: "Member", head: true, cell: (one) => one.name || "unnamed" },
        { title: "Id", cell: (one) => one.id, kind: "mono" },
        { title: "Clients", kind: "wrap", cell: (one) => one.client_urls.join(", ") || NOTHING },
        { title: "Peers", kind: "wrap", cell: (one) => one.peer_urls.join(", ") },
        { title: "Version", cell: (one) => one.version ?? NOTHING },
        { title: "Clock", kind: "number", hint: "How far it is ahead of the clock of this member", cell: (one) => clock(one, snapshot) },
      ],
    });
    const membersNote = h("span", { class: "note" });
    const urgent = urgentCard();
    content.append(
      state,
      urgent.element,
      numbers,
      recent,
      card("Members", { note: membersNote }, members.element),
      card("Addresses", {}, where.element),
      card("Alarms", {}, alarms.element),
    );

    function summarize() {
      const now = JSON.stringify([snapshot.findings, snapshot.urgent?.found, freshness]);
      if (now !== shownFindings) {
        state.replaceChildren(verdict(snapshot.findings, snapshot.urgent?.found, freshness));
        if (shownFindings !== null && snapshot.findings.length && freshness !== "lost") announce(`${snapshot.findings[0].subject}: ${snapshot.findings[0].text}`);
        shownFindings = now;
      }
      numbers.replaceChildren(...figuresOf(figures(snapshot, freshness === "lost")).children);
    }

    return {
      freshness(to) {
        freshness = to;
        if (snapshot.findings) summarize();
      },
      update(response) {
        snapshot = { ...response, members: response.members.toSorted((one, other) => one.name.localeCompare(other.name, "en", { numeric: true })) };
        for (const member of snapshot.members) if (member.responds && member.now.sync_p99_ms !== null) line(member).add(member.now.sync_p99_ms);
        summarize();
        recent.replaceChildren(...charts(snapshot.charts));
        setText(membersNote, `${plural(snapshot.members.filter((one) => !one.learner).length, "voter")}, cluster ${snapshot.cluster}`);
        urgent.update(snapshot.urgent);
        members.update(snapshot.members);
        where.update(snapshot.members);
        alarms.update(snapshot.alarms);
      },
    };
  },
};

function clock(member, snapshot) {
  if (member.id === snapshot.node) return NOTHING;
  const node = snapshot.members.find((one) => one.id === snapshot.node);
  const ahead = node?.clocks?.[member.id];
  return ahead === undefined ? NOTHING : `${ahead < 0 ? "−" : "+"}${milliseconds(Math.abs(ahead) * 1000)}`;
}
