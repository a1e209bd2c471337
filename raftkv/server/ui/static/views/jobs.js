// Training jobs: rounds, ranks, progress of the workers, barriers and checkpoints.

import { announce, card, empty, facts, figures, h, icon, name, setText, tag } from "../dom.js";
import { rankGrid, timeline } from "../draw.js";
import { notice } from "../errors.js";
import { NOTHING, count, moment, plural, span } from "../format.js";
import { list } from "../list.js";
import { pager, table } from "../table.js";
import { quorumLink } from "./quorums.js";

const RANKS = 50;

const TONES = { waiting: "warn", training: "good", standstill: "bad", paused: "accent", abandoned: "bad", succeeded: "good", failed: "bad" };

const phase = (job) => tag(job.state, TONES[job.state] ?? "");

const reported = (number) => (number === null ? h("span", { class: "muted small" }, "not reported") : count(number));

function nodes(job) {
  const range = job.min_nodes === job.max_nodes ? `${job.max_nodes}` : `${job.min_nodes}–${job.max_nodes}`;
  const there = job.phase === "gathering" ? job.ready : job.world_size;
  return [count(there), h("span", { class: "muted small" }, ` of ${range}`)];
}

const jobLink = (job) => h("a", { class: "name", href: `#/job?${new URLSearchParams({ name: job })}` }, job);

const STATE_COLUMNS = [
  { title: "Job", head: true, kind: "wrap", sign: (job) => job.name, cell: (job) => jobLink(job.name) },
  { title: "State", sign: (job) => job.state, cell: phase },
  { title: "Since", cell: (job) => moment(job.since) },
];

/** The jobs that need attention, for the front page. It is hidden while there are none. */
export function urgentCard() {
  const title = "Jobs that need attention";
  const note = h("span", { class: "note" });
  const rows = table({ caption: title, key: (job) => job.name, columns: [...STATE_COLUMNS, { title: "Cause", kind: "wrap", cell: (job) => job.cause || NOTHING }] });
  const element = card(title, { note }, rows.element);
  element.hidden = true;
  return {
    element,
    update(urgent = { found: 0, jobs: [] }) {
      element.hidden = !urgent.found;
      setText(note, urgent.found > urgent.jobs.length ? `${urgent.jobs.length} of ${count(urgent.found)}` : "");
      rows.update(urgent.jobs);
    },
  };
}

export const machines = {
  menu: "jobs",
  ...list({
    name: "machines",
    title: "Machines",
    heading: "Machines that have failed",
    search: "Find a name",
    tableOptions: () => ({
      caption: "Machines that have failed",
      key: (one) => one.machine,
      empty: empty("good", "No failures", "A machine appears here when a round has counted for it, or when one of its nodes has died."),
      columns: [
        { title: "Machine", head: true, kind: "wrap", sign: (one) => one.machine, cell: (one) => name(one.machine) },
        { title: "Jobs", kind: "number", hint: "Different jobs in which it has failed", cell: (one) => count(one.jobs) },
        { title: "Rounds", kind: "number", hint: "Failed rounds that have counted for it", cell: (one) => count(one.rounds ?? 0) },
        { title: "Deaths", kind: "number", cell: (one) => count(one.deaths ?? 0) },
        { title: "Signals", kind: "number", hint: "Rounds in which a signal has killed its worker", cell: (one) => count(one.signals ?? 0) },
        { title: "Last time", cell: (one) => moment(one.last_ms && one.last_ms / 1000) },
        { title: "Last job", kind: "wrap", sign: (one) => one.last_job, cell: (one) => jobLink(one.last_job) },
        { title: "Last cause", kind: "wrap", cell: (one) => one.last_cause },
      ],
    }),
    items: (response) => response.machines,
    note: () => "in the last 16 rounds of each kept job",
  }),
};

export const jobs = list({
  link: { text: "Machines that have failed", href: "#/machines" },
  name: "jobs",
  title: "Jobs",
  heading: "Training jobs",
  search: "Find a name",
  tableOptions: () => ({
    caption: "Training jobs",
    key: (job) => job.name,
    faded: (job) => job.phase === "closed",
    empty: empty("jobs", "No jobs", "A job begins when its first node joins: with torchrun and raftkv's rendezvous, or client.rendezvous(\"name\")."),
    columns: [
      ...STATE_COLUMNS,
      { title: "Round", kind: "number", cell: (job) => count(job.round) },
      { title: "Nodes", kind: "number", sign: (job) => `${job.phase}${job.ready}/${job.world_size}/${job.max_nodes}`, cell: nodes },
      { title: "Step", kind: "number", hint: "Highest reported step", sign: (job) => String(job.step), cell: (job) => reported(job.step) },
      { title: "Checkpoint", kind: "number", hint: "Step of the latest complete checkpoint", cell: (job) => count(job.last_checkpoint) },
      { title: "Restarts", kind: "number", cell: (job) => count(job.restarts) },
      { title: "Open barriers", kind: "number", cell: (job) => count(job.open_barriers) },
      { title: "Reason", kind: "wrap", cell: (job) => job.cause || NOTHING },
    ],
  }),
  items: (response) => response.jobs,
  note: (response) => (response.found ? `${count(response.open)} open, ${count(response.found - response.open)} closed` : ""),
});

// --- one job ------------------------------------------------------------------------------------------------------------

const STATES = { w: ["running", "accent"], d: ["done", "good"], g: ["lost", ""] };

export const job = {
  title: "Job",
  menu: "jobs",
  heading: (parameters) => parameters.name ?? "Job",

  open(content, parameters) {
    const head = h("div", { class: "stack" });
    const goodput = goodputCard();
    const rounds = roundsCard();
    const ranks = ranksCard(parameters.name, (offset) => running.restart({ name: parameters.name, offset, limit: RANKS }));
    const steps = stepsCard();
    const barriers = barriersCard();
    const checkpoints = checkpointsCard();
    const rest = h("div", { class: "columns" });
    content.append(head, goodput.element, rounds.element, ranks.element, steps.element, h("div", { class: "columns" }, barriers.element, checkpoints.element), rest);
    let before = null;

    const running = {
      parameters: { name: parameters.name, offset: 0, limit: RANKS },
      update({ job: found }) {
        if (found === null) {
          content.replaceChildren(card("Job", {}, empty("jobs", "There is no such job", "It was removed or has not started yet. It appears here when it starts.")));
          return;
        }
        if (!head.isConnected) content.replaceChildren(head, goodput.element, rounds.element, ranks.element, steps.element, h("div", { class: "columns" }, barriers.element, checkpoints.element), rest);
        head.replaceChildren(...summaryOf(found));
        for (const part of [goodput, rounds, ranks, steps, barriers, checkpoints]) part.update(found);
        rest.replaceChildren(settings(found), withoutRank(found));
        if (before && before.state !== found.state) announce(`${found.name}: ${found.state}, round ${found.round}.`);
        before = found;
      },
    };
    return running;
  },
};

function summaryOf(found) {
  const shown = figures(
    [
      ["State", phase(found)],
      ["Since", moment(found.since)],
      ["Round", count(found.round)],
      ["Nodes", nodes(found)],
      ["Ranks", found.token ? reported(found.workers) : NOTHING, "The workers of all nodes"],
      ["Step", reported(found.step)],
      ["Restarts", count(found.restarts)],
      ["Last checkpoint", reported(found.last_checkpoint)],
      ["Fencing token", found.token ? count(found.token) : NOTHING],
      found.quorum !== null && ["Quorum", quorumLink(found.name, count(found.quorum)), "Of torchft's lighthouse"],
    ],
  );
  const kind = found.outcome === "failed" ? "bad" : "warn";
  const account = found.account.map((line) => notice(kind, name(line)));
  return [shown, preemption(found), why(found), ...account].filter(Boolean);
}

function preemption({ preemption: notice }) {
  if (!notice) return null;
  const who = notice.node ? `${notice.node} will be preempted` : "The job will be preempted";
  const what = notice.agreed ? `all stop after step ${count(notice.stop_step)}` : `${plural(notice.acknowledged, "node has", "nodes have")} acknowledged`;
  return h("p", { class: "notice warn" }, icon("warn"), `${who}${notice.reason ? ` (${notice.reason})` : ""}: ${what}.`);
}

function why(found) {
  if (!found.reason || found.outcome === "failed") return null; // the account has that reason
  const warns = found.phase !== "closed" && found.end_kind !== "growth" && !found.newcomer;
  const kind = warns ? "warn" : found.outcome === "succeeded" ? "good" : "info";
  const words = found.phase === "closed" ? "The job ended" : "The last round ended";
  return notice(kind, `${words}: `, name(found.reason));
}

const ACTIVITIES = {
  working: ["new steps", "var(--accent)"],
  gathering: ["gathering", "var(--amber)"],
  startup: ["start-up", "var(--line-strong)"],
  restoring: ["restoring", "var(--good)"],
  repeating: ["repeated steps", "var(--text)"],
  hanging: ["hangs", "var(--bad)"],
  paused: ["paused", "var(--line)"],
};

function goodputCard() {
  const note = h("span", { class: "note" });
  const body = h("div", { class: "card-body stack" });
  const element = card("Goodput", { note }, body);

  function piece(one) {
    const [words, background] = ACTIVITIES[one.activity];
    const title = `Round ${one.round}, ${moment(one.at)}: ${words} for ${span(one.seconds)}`;
    return h("span", { title, style: { background, flex: `${1000 * one.seconds} 0 2px` } });
  }

  return {
    element,
    update({ goodput: { seconds, spans }, has_steps: hasSteps }) {
      element.hidden = !spans.length || !hasSteps;
      if (element.hidden) return;
      const running = Object.values(seconds).reduce((sum, one) => sum + one) - seconds.paused;
      setText(note, running > 0 ? `${((100 * seconds.working) / running).toFixed(1)} % of the time on new steps` : "");
      const label = `Time line since ${moment(spans[0].at)}`;
      const sums = Object.entries(ACTIVITIES).filter(([activity]) => seconds[activity]);
      body.replaceChildren(
        h("div", { role: "img", "aria-label": label, style: { display: "flex", height: "24px" } }, spans.map(piece)),
        h("div", { class: "legend" }, sums.map(([activity, [words, background]]) => h("span", {}, h("i", { style: { background } }), `${words} ${span(seconds[activity])}`)), h("span", {}, label)),
      );
    },
  };
}

function roundsCard() {
  const picture = h("div", { class: "card-body" });
  const rows = table({
    caption: "Rounds of the job, the newest first",
    key: (round) => round.round,
    columns: [
      { title: "Round", head: true, kind: "number", cell: (round) => count(round.round) },
      { title: "Opened", cell: (round) => moment(round.opened_at) },
      { title: "Gathered for", kind: "number", cell: (round) => gathered(round) },
      { title: "Ran for", kind: "number", cell: (round) => worked(round) },
      { title: "Nodes", kind: "number", cell: (round) => (round.world_size ? count(round.world_size) : NOTHING) },
      { title: "Token", kind: "number", cell: (round) => (round.token ? count(round.token) : NOTHING) },
      { title: "Last step", kind: "number", cell: (round) => count(round.step) },
      { title: "Ended because", kind: "wrap", cell: (round) => round.reason || (round.ended_at ? NOTHING : round.current ? "in progress" : NOTHING) },
    ],
  });
  let now = 0;
  const legend = h("div", { class: "legend" }, [["open", "gathering"], ["work", "formed"], ["over", "ended"], ["good", "succeeded"]].map(([kind, words]) => h("span", {}, h("i", { class: kind }), words)));
  const element = card("Rounds", { right: legend }, picture, rows.element);

  function gathered(round) {
    const from = round.opened_at;
    if (!from) return NOTHING;
    const until = round.formed_at ?? round.ended_at ?? now;
    return span(until - from);
  }

  function worked(round) {
    return round.formed_at ? span((round.ended_at ?? now) - round.formed_at) : NOTHING;
  }

  return {
    element,
    update(found) {
      now = Date.now() / 1000;
      const last = found.rounds.at(-1)?.round;
      const rounds = found.rounds.map((round) => ({ ...round, current: round.round === last && found.phase !== "closed", won: round.round === last && found.outcome === "succeeded" }));
      const drawn = timeline(rounds, now, found.phase === "closed", picture.clientWidth - 32);
      picture.replaceChildren(drawn ?? h("p", { class: "muted" }, "No round has begun or ended since this member was started. Earlier rounds have no times."));
      legend.hidden = !drawn;
      rows.update(rounds.toReversed());
    },
  };
}

function awaitedOn(found, node) {
  const awaited = found.awaited_ranks.filter((one) => one.node === node);
  return awaited.map((one) => `rank ${one.rank} is ${one.suspect ? "a suspect" : "awaited"}`).join(", ");
}

function ranksCard(job, turn) {
  const grid = h("div", {});
  const words = h("p", { class: "muted small" });
  let drawn = "";
  const rows = table({
    caption: "Nodes of the job by node rank",
    key: (rank) => rank.rank,
    faded: (rank) => rank.state === "g",
    empty: empty("jobs", "No nodes yet", "Nodes get their ranks when a round forms its world."),
    columns: [
      { title: "Node rank", head: true, kind: "number", cell: (rank) => count(rank.rank) },
      { title: "Node", sign: (rank) => rank.node, cell: (rank) => name(rank.node) },
      { title: "State", sign: (rank) => rank.state + rank.awaited, cell: (rank) => (rank.awaited ? tag(rank.awaited, "bad") : tag(...STATES[rank.state])) },
      { title: "Ranks", kind: "number", hint: "The number of its workers", cell: (rank) => count(rank.workers) },
      { title: "Address", cell: (rank) => rank.address || NOTHING },
      { title: "Topology", kind: "wrap", cell: (rank) => rank.segments.join(" › ") || NOTHING },
      { title: "Failures", kind: "number", cell: (rank) => count(rank.failures) },
    ],
  });
  const pages = pager("nodes", RANKS, turn);
  const legend = h("div", { class: "legend" }, [["work", "running"], ["good", "done"], ["over", "lost"], ["open", "slow"], ["bad", "hangs"]].map(([kind, text]) => h("span", {}, h("i", { class: kind }), text)));
  const element = card("Nodes", { right: legend }, h("div", { class: "card-body" }, grid, words), rows.element, pages.element);

  return {
    element,
    update(found) {
      const states = shaded(found);
      const wide = grid.clientWidth;
      if (states + wide !== drawn) grid.replaceChildren(rankGrid(states, wide));
      drawn = states + wide;
      legend.hidden = !states;
      setText(words, states ? tally(found) : "");
      words.parentElement.hidden = !states;
      rows.update(found.ranks.map((rank) => ({ ...rank, awaited: awaitedOn(found, rank.node) })));
      pages.update(found.offset, found.states.length);
    },
  };
}

/** The states of the ranks, with slow and hanging workers marked. */
function shaded(found) {
  const letters = [...found.states];
  for (const worker of found.steps?.each ?? []) {
    const rank = worker.node_rank;
    if (letters[rank] !== "w" && letters[rank] !== "s") continue;
    if (worker.hung) letters[rank] = "h";
    else if (worker.straggler) letters[rank] = "s";
  }
  for (const one of found.awaited_ranks) if (!one.suspect && one.node_rank !== null) letters[one.node_rank] = "h";
  return letters.join("");
}

function tally({ states, steps }) {
  const counts = Object.entries(STATES).map(([letter, [words]]) => [[...states].filter((one) => one === letter).length, words]);
  const ranks = counts.filter(([number]) => number).map(([number, words]) => `${plural(number, "node")} ${words}`);
  const workers = [[steps?.stragglers, "slow"], [steps?.hung, "hung"]].filter(([number]) => number).map(([number, words]) => `${plural(number, "worker")} ${words}`);
  return [...ranks, ...workers].join(", ");
}

function stepsCard() {
  const note = h("span", { class: "note" });
  const rows = table({
    caption: "Workers and their steps, the slowest first",
    key: (worker) => `${worker.node}/${worker.worker ?? 0}`,
    empty: empty("jobs", "No heartbeats", "Workers that report their steps appear here, with those that are slow or hang."),
    columns: [
      { title: "Worker", head: true, sign: (worker) => worker.node, cell: (worker) => [name(worker.node), worker.worker ? ` · ${worker.worker}` : null] },
      { title: "State", sign: (worker) => `${worker.hung}${worker.straggler}`, cell: (worker) => (worker.hung ? tag("hangs", "bad") : worker.straggler ? tag("slow", "warn") : tag("normal", "good")) },
      { title: "Step", kind: "number", cell: (worker) => count(Number(worker.step ?? 0)) },
      { title: "A step takes", kind: "number", cell: (worker) => span(worker.step_seconds) },
      { title: "Own work", kind: "number", cell: (worker) => span(worker.work_seconds) },
      { title: "Relative to others", kind: "number", hint: "1: as fast as the median", cell: (worker) => score(worker.relative_score) },
      { title: "Relative to before", kind: "number", hint: "1: as fast as before", cell: (worker) => score(worker.individual_score) },
      { title: "No progress for", kind: "number", hint: "Time since its last step", cell: (worker) => span(worker.still_seconds ?? 0) },
    ],
  });
  const element = card("Steps", { note }, rows.element);
  return {
    element,
    update({ steps }) {
      const workers = [...(steps?.each ?? [])].sort((one, other) => Number(other.hung ?? 0) - Number(one.hung ?? 0) || (one.score ?? 0) - (other.score ?? 0));
      rows.update(workers.slice(0, 100));
      rows.element.hidden = steps === null;
      setText(note, steps === null ? "unknown: only the leader knows them" : steps.workers ? `steps ${count(Number(steps.lowest_step ?? 0))} to ${count(Number(steps.highest_step ?? 0))}, ${plural(steps.workers ?? 0, "worker")}, ${count(steps.stragglers ?? 0)} slow, ${count(steps.hung ?? 0)} hung` : "");
    },
  };
}

const score = (number) => (number === undefined ? NOTHING : number.toFixed(2));

function barriersCard() {
  const kinds = { open: "accent", passed: "good", timed_out: "bad", canceled: "warn" };
  const rows = table({
    caption: "Barriers of the world",
    key: (barrier) => barrier.name,
    empty: empty("locks", "No barriers", "Barriers of this round appear here with their missing nodes."),
    columns: [
      { title: "Barrier", head: true, kind: "wrap", sign: (barrier) => barrier.name, cell: (barrier) => name(barrier.name) },
      { title: "State", sign: (barrier) => barrier.outcome, cell: (barrier) => tag(barrier.outcome.replace("_", " "), kinds[barrier.outcome]) },
      { title: "Arrived", kind: "number", cell: (barrier) => `${count(barrier.arrived)} of ${count(barrier.expected)}` },
      { title: "Missing nodes", kind: "wrap", cell: (barrier) => missing(barrier.missing.map((one) => `${one.rank ?? "?"} (${one.node})`), barrier.expected - barrier.arrived) },
    ],
  });
  return { element: card("Barriers", {}, rows.element), update: (found) => rows.update(found.barriers) };
}

function missing(shown, total) {
  if (!total) return NOTHING;
  const first = shown.slice(0, 12);
  const rest = total - first.length;
  return first.join(", ") + (rest > 0 ? ` and ${count(rest)} more` : "");
}

function checkpointsCard() {
  const rows = table({
    caption: "Checkpoints of the job, the newest first",
    key: (checkpoint) => `${checkpoint.step}${checkpoint.whole}`,
    empty: empty("leases", "No checkpoints", "A checkpoint appears here when the first rank has announced its shard."),
    columns: [
      { title: "Step", head: true, kind: "number", cell: (checkpoint) => count(checkpoint.step) },
      { title: "State", sign: (checkpoint) => String(checkpoint.whole), cell: (checkpoint) => (checkpoint.whole ? tag("complete", "good") : tag("being written", "accent")) },
      { title: "Shards", kind: "number", cell: (checkpoint) => `${count(checkpoint.parts)} of ${count(checkpoint.world_size)}` },
      { title: "Round", kind: "number", cell: (checkpoint) => count(checkpoint.round) },
      { title: "Path or missing nodes", kind: "wrap", hint: "The path is that of the first shard", cell: (checkpoint) => (checkpoint.whole ? checkpoint.path || NOTHING : missing(checkpoint.missing, checkpoint.world_size - checkpoint.parts)) },
    ],
  });
  return {
    element: card("Checkpoints", {}, rows.element),
    update(found) {
      const written = found.writing.map((one) => ({ ...one, whole: false, round: found.round }));
      rows.update([...written, ...found.checkpoints.map((one) => ({ ...one, whole: true, parts: one.world_size }))]);
    },
  };
}

function settings(found) {
  const rows = Object.entries(found.settings).map(([key, value]) => [key.replace(/_ms$/, "").replaceAll("_", " "), key.endsWith("_ms") ? span(Number(value) / 1000) : String(value)]);
  return card("Settings", {}, h("div", { class: "card-body" }, facts(rows)));
}

function withoutRank(found) {
  const out = [...found.excluded.map((one) => [one.node, tag("excluded", "bad"), one.reason || NOTHING]), ...found.without_rank.awaited.map((node) => [node, tag("awaited", "warn"), "was in the last world and has not joined again"]), ...found.without_rank.ready.map((node) => [node, tag(found.without_rank.role, "accent"), WORDS[found.without_rank.role]])];
  const rows = table({
    caption: "Nodes without a rank",
    key: ([node]) => node,
    empty: empty("jobs", "No other nodes", "Spare, waiting and excluded nodes appear here."),
    columns: [
      { title: "Node", head: true, sign: ([node]) => node, cell: ([node]) => name(node) },
      { title: "Role", sign: ([, role]) => role.textContent, cell: ([, role]) => role },
      { title: "Reason", kind: "wrap", cell: ([, , words]) => words },
    ],
  });
  rows.update(out);
  return card("Nodes without a rank", {}, rows.element);
}

const WORDS = { ready: "has joined the open round", spare: "replaces a node that fails", waiting: "joins the next round" };
