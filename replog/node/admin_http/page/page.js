// The cluster at a glance. The page queries only the node that served it, and renders data as text, never as markup.

import { Chart, SPAN_MS, element, spanOf } from "./charts.js";

const EVERY_MS = 2_000;
const STALE_MS = 6_000;
const $ = (id) => document.getElementById(id);

const WORDS = { healthy: "Healthy:", degraded: "Degraded:", contradicted: "Contradicted:", no_quorum: "No quorum:", hidden: "Hidden:", refused: "Refused:" };
const PARTS = [
  ["queue_ms", "queueing"],
  ["log_write_ms", "the leader's disk"],
  ["quorum_ms", "waiting for a quorum"],
  ["apply_ms", "the state machine"],
];

// --- number formatting ---

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const number = (value) => whole.format(value);

function milliseconds(value) {
  if (value >= 1000) return `${(value / 1000).toFixed(value < 10_000 ? 1 : 0)} s`;
  return `${value.toFixed(value >= 10 || !value ? 0 : value >= 1 ? 1 : 2)} ms`;
}

function bytes(count) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  for (; count >= 999.5 && unit < 4; unit += 1) count /= 1000;
  return `${count >= 10 || !unit ? count.toFixed(0) : count.toFixed(1)} ${units[unit]}`;
}

function span(ms) {
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 1) return `${Math.max(0, Math.round(ms / 1000))} s`;
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} days`;
}

const clock = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const day = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

function moment(at) {
  const date = new Date(at);
  const isToday = date.toDateString() === new Date().toDateString();
  return element("time", { datetime: date.toISOString() }, isToday ? clock.format(date) : day.format(date));
}

// --- activity history, one point every two seconds ---

const points = new Map(); // by time: the whole cluster's commands, and the leader's times

function note(activity) {
  if (!activity?.at_ms || !activity.seconds) return;
  const at = Math.round(activity.at_ms / EVERY_MS) * EVERY_MS;
  const point = points.get(at) ?? { at, commands: 0, slots: 0 };
  point.commands = Math.max(point.commands, activity.commands / activity.seconds); // each node counts all of them
  if (activity.slots > point.slots) Object.assign(point, { ...activity, at, commands: point.commands });
  points.set(at, point);
}

async function learnHistory() {
  const told = await asked("/history.json");
  for (const { columns, rows } of Object.values(told.nodes)) {
    for (const row of rows ?? []) note(Object.fromEntries(columns.map((name, place) => [name, row[place]])));
  }
}

async function asked(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(5_000) });
  if (!answer.ok) throw new Error(`${path}: ${answer.status}`);
  return answer.json();
}

// --- charts ---

const led = (name) => (point) => (point.slots ? point[name] : undefined);
const small = (text) => element("small", {}, text);

const charts = [
  new Chart({
    title: "Commands per second",
    lines: [(point) => point.commands],
    top: number,
    say: (point) => [point ? number(point.commands) : "–"],
  }),
  new Chart({
    title: "Command latency",
    lines: [led("p99_ms"), led("p50_ms")],
    top: milliseconds,
    say: (point) => (point?.slots ? [milliseconds(point.p50_ms), small(` p50, ${milliseconds(point.p99_ms)} p99`)] : [small("no commands")]),
  }),
  new Chart({
    title: "Latency by stage",
    lines: PARTS.map(([name]) => led(name)),
    isStacked: true,
    top: milliseconds,
    say: (point) => {
      if (!point?.slots) return [small("no commands")];
      const total = PARTS.reduce((sum, [name]) => sum + point[name], 0);
      const [name, words] = PARTS.reduce((most, part) => (point[part[0]] > point[most[0]] ? part : most));
      return [`${total ? Math.round((100 * point[name]) / total) : 0} %`, small(` ${words}`)];
    },
    legend: (point) =>
      PARTS.map(([name, words], place) =>
        element("li", {}, element("span", { class: `key part-${place + 1}` }), words, element("b", {}, point?.slots ? milliseconds(point[name]) : "–")),
      ),
  }),
];
$("charts").append(...charts.map((chart) => chart.figure));

let cursor;
let marks = [];
let shownSpan = [0, 1];

function draw() {
  const end = Math.max(Date.now() - EVERY_MS, ...points.keys());
  for (const at of points.keys()) if (at < end - SPAN_MS) points.delete(at);
  const ordered = [...points.values()].sort((one, other) => one.at - other.at);
  shownSpan = spanOf(ordered, end);
  for (const chart of charts) chart.draw(ordered, marks, shownSpan, cursor);
}

for (const { plot } of charts) {
  plot.addEventListener("pointermove", (event) => {
    const box = plot.getBoundingClientRect();
    const [begin, end] = shownSpan;
    cursor = begin + ((end - begin) * (event.clientX - box.left)) / box.width;
    draw();
  });
  plot.addEventListener("pointerleave", () => {
    cursor = undefined;
    draw();
  });
}

// --- the rest of the page ---

const drawn = new Map();

// Rebuild a section only if its data has changed, so that a text selection or the focus survives.
function fill(id, shown, build) {
  const text = JSON.stringify(shown);
  if (drawn.get(id) === text) return;
  drawn.set(id, text);
  $(id).replaceChildren(...[build(shown)].flat());
}

function showVerdict({ report, nodes }) {
  document.body.className = report.verdict;
  document.title = `${WORDS[report.verdict].slice(0, -1)} · replog`;
  fill("word", WORDS[report.verdict], (word) => [word]);
  fill("summary", report.summary, (summary) => [`${summary}.`]);
  const leader = nodes[report.leader];
  const since = leader?.leader_since_ms && leader.activity.at_ms ? leader.activity.at_ms - leader.leader_since_ms : 0;
  fill("leader", leader ? `${report.leader} has led for ${span(since)}.` : "There is no leader.", (text) => [text]);
  $("steps").hidden = !report.next_steps.length;
  fill("steps", report.next_steps, (steps) => steps.map(written));
}

// Render a sentence, with the text between backticks as code.
function written(sentence) {
  const parts = (sentence.charAt(0).toUpperCase() + sentence.slice(1)).split("`");
  return element("p", {}, parts.map((part, place) => (place % 2 ? element("code", {}, part) : part)));
}

const MEANINGS = [
  "",
  "",
  "Committed slots that this node has not applied yet",
  "Heartbeat round-trip time from the leader",
  "99 of 100 writes to its log are durable within this time",
  "Disk space used by the log and the state",
  "Free space on the data directory's disk",
  "The fraction of the time that the event loop is busy",
];
const headings = ["Node", "State", "Behind", "Answers in", "Disk sync", "Disk used", "Free", "Busy"];

function tableRow({ name, address, state, kind, cells }, labels) {
  const numbers = cells.map((text, place) =>
    element("td", { role: "cell", class: "number", "data-label": labels[place + 2] }, text),
  );
  return element(
    "tr",
    { role: "row", class: kind, title: address },
    element("td", { role: "cell", class: "name" }, name),
    element("td", { role: "cell", class: "state" }, state),
    ...numbers,
  );
}

function table(labels, meanings, rows) {
  const head = labels.map((text, place) => element("th", { role: "columnheader", scope: "col", class: place > 1 ? "number" : undefined, title: meanings[place] || undefined }, text));
  return element("table", { role: "table" }, element("thead", { role: "rowgroup" }, element("tr", { role: "row" }, head)), element("tbody", { role: "rowgroup" }, rows));
}

function showNodes({ report, nodes }) {
  const leader = nodes[report.leader];
  const rows = report.members.map((member) => {
    const status = nodes[member.node];
    const isTroubled = member.problem || !member.is_voting || member.is_storage_full || member.is_stuck;
    const kinds = [member.node === report.leader && "is-leader", !member.up ? "is-down" : isTroubled && "is-troubled"];
    const answers = leader?.answers_ms[member.node];
    return {
      name: member.node,
      address: member.address,
      kind: kinds.filter(Boolean).join(" "),
      state: member.up ? member.problem || (member.is_stuck ? "behind, and does not move" : member.is_voter ? "well" : "well, without a vote") : `${member.is_refusing ? "refused" : "down"}: ${member.problem}`,
      cells: status
        ? [
            member.lag_slots ? `${number(member.lag_slots)} ${member.lag_slots > 1 ? "slots" : "slot"}` : "0",
            answers === undefined ? "–" : milliseconds(answers),
            status.activity.commits ? milliseconds(status.activity.sync_p99_ms) : "–",
            bytes(status.log_bytes + status.state_bytes),
            status.disk_size_bytes ? bytes(status.disk_free_bytes) : "–",
            `${Math.round(100 * status.activity.busy)} %`,
          ]
        : headings.slice(2).map(() => "–"),
    };
  });
  fill("nodes", rows, (shown) => table(headings, MEANINGS, shown.map((row) => tableRow(row, headings))));
}

const METHODS_SHOWN = 20;
const METHOD_HEADINGS = ["Method", "Kind", "Calls", "Rejected", "Failed", "Mean", "Longest", "Failed since start"];

function showMethods({ methods }) {
  $("methods-section").hidden = !methods.length;
  fill("methods", methods, (all) => {
    const rows = all.slice(0, METHODS_SHOWN).map((one) => {
      const times = [one.total_ms / one.calls, one.longest_ms].map((ms) => (one.calls ? milliseconds(ms) : "–"));
      const cells = [...[one.calls, one.rejections, one.failures].map(number), ...times, number(one.failures_since_start)];
      return tableRow({ name: one.method, state: one.kind, kind: one.failures ? "is-failing" : undefined, cells }, METHOD_HEADINGS);
    });
    const more = all.length - rows.length;
    return [table(METHOD_HEADINGS, [], rows), more ? element("p", { class: "quiet" }, `And ${more} more, in the full status.`) : ""];
  });
}

// Describe the values that the nodes report: "a", or "a on n1, n2 and b on n3".
function byNode(statuses, valueOf) {
  const groups = new Map();
  for (const status of statuses) {
    const value = valueOf(status);
    if (value) groups.set(value, [...(groups.get(value) ?? []), status.node]);
  }
  return [...groups].map(([value, names]) => (groups.size > 1 ? `${value} on ${names.join(", ")}` : value)).join(" and ");
}

// Return a sentence for each step of a deploy that is in progress or pending. `current` has the versions in force.
function deploySteps(statuses, current) {
  const machines = statuses.map((status) => status.versions).filter((versions) => versions.machine);
  const newest = machines.length ? Math.min(...machines.map((versions) => versions.machine_max)) : 0;
  const steps = [];
  if (new Set(statuses.map((status) => status.version)).size > 1) steps.push("the nodes run different releases of replog.");
  if (machines.some((versions) => versions.has_other_code)) steps.push("the nodes run code with different tables or commands.");
  if (current.migrating_from !== null || current.activating_version !== null) {
    const work = current.activating_version === null ? `migration to version ${current.machine_version}` : `preparation of version ${current.activating_version}`;
    steps.push(current.migration_error ? `the ${work} is paused; \`replog upgrade status\` says why.` : `the ${work} is running, at step ${number(current.migration_steps)}.`);
  } else if (newest > current.machine_version) {
    steps.push(`version ${newest} is deployed but not active; see \`replog upgrade status\`.`);
  }
  return steps;
}

function showVersions({ report, nodes }) {
  const statuses = Object.values(nodes);
  const furthest = nodes[report.leader] ?? statuses.reduce((best, one) => (one.applied_through > best.applied_through ? one : best), statuses[0]);
  if (!furthest) return;
  const current = furthest.versions;
  const release = byNode(statuses, (status) => status.version);
  const backup = Math.max(...statuses.map((status) => status.backup_time_ms));
  const now = Math.max(...statuses.map((status) => status.activity.at_ms)) || Date.now(); // the nodes' clock, not the browser's
  const facts = [
    ["State machine", `${current.machine ? `${current.machine}, ` : ""}version ${current.machine_version}`],
    ["replog", `${release}, cluster version ${current.cluster_version}`],
    ["Last backup", backup ? `${span(now - backup)} ago` : "none reported"],
  ];
  fill("facts", facts, (shown) => shown.map(([name, text]) => element("div", {}, element("dt", {}, name), element("dd", {}, text))));
  const steps = deploySteps(statuses, current);
  $("deploy").hidden = !steps.length;
  fill("deploy", steps, (shown) => [element("b", {}, "Deploy in progress"), ...shown.map(written)]);
}

function showSlow({ nodes }) {
  const slots = Object.values(nodes)
    .flatMap((status) => status.slow)
    .sort((one, other) => other.total_ms - one.total_ms)
    .slice(0, 8);
  fill("slow", slots, (shown) => {
    if (!shown.length) return element("p", { class: "quiet" }, "The reachable nodes report no recent commands.");
    const rows = shown.map((slot) => {
      const parts = PARTS.map(([name, words], place) => {
        const part = element("span", { class: `part-${place + 1}`, title: `${words}: ${milliseconds(slot[name])}` });
        part.style.flexGrow = slot[name];
        return part;
      });
      const words = PARTS.map(([name, part]) => `${part} ${milliseconds(slot[name])}`).join(", ");
      return element(
        "tr",
        { title: [`Slot ${slot.slot}`, slot.decisive && `last vote: ${slot.decisive}`, slot.trace && `trace ${slot.trace}`].filter(Boolean).join(", ") },
        element("td", {}, moment(slot.at_ms)),
        element("td", { class: "number" }, milliseconds(slot.total_ms)),
        element("td", {}, element("div", { class: "bar", role: "img", "aria-label": words }, parts), slot.methods.length ? element("div", { class: "methods" }, slot.methods.join(", ")) : ""),
        element("td", { class: "number" }, number(slot.commands)),
      );
    });
    const head = ["When", "Took", "Where the time went", "Commands"].map((text, place) => element("th", { scope: "col", class: place % 2 ? "number" : undefined }, text));
    return element("table", {}, element("thead", {}, element("tr", {}, head)), element("tbody", {}, rows));
  });
}

const SENTENCES = {
  became_leader: () => "became leader",
  stepped_down: ({ reason }) => `stepped down: ${reason}`,
  peer_connected: ({ peer }) => `connected to ${peer}`,
  peer_disconnected: ({ peer }) => `lost its connection to ${peer}`,
  peer_silent: ({ peer }) => `receives nothing from ${peer}`,
  peer_unreachable: ({ peer, reason }) => `can't reach ${peer}${reason ? `: ${reason}` : ""}`,
  link_dial: ({ other, reason }) => `can't reach ${other}: ${reason}`,
  disk_stalled: ({ seconds }) => `has waited for its disk for ${Number(seconds).toFixed(1)} s`,
  storage_full: () => "is out of space and refuses commands",
  storage_has_room: () => "has free space again",
  state_transfer_began: ({ peer }) => `is fetching a snapshot from n${peer}`,
  state_installed: () => "installed a snapshot",
  membership_changed: ({ version }) => `adopted membership version ${version}`,
  process_paused: ({ seconds }) => `was paused for ${seconds} s`,
  turn_took_long: ({ seconds }) => `blocked its event loop for ${seconds} s`,
  slot_damaged: () => "found a corrupt record and is fetching it from its peers",
  damage_repaired: () => "repaired a corrupt record",
  stopped: () => "was stopped",
};
const UNTOLD = new Set(["leader_changed", "leader_lost", "became_candidate", "admin_listening", "link_greeting"]);

// An event without its own sentence gives its name, the other node that it is about, and its reason.
function sentence(name, { event, facts }) {
  const other = facts.peer ?? facts.to ?? facts.target ?? facts.other;
  const what = event.replaceAll("_", " ") + (other ? ` (${other})` : "");
  const words = SENTENCES[event]?.(facts) ?? [what, facts.reason].filter(Boolean).join(": ");
  return `${name} ${words}`;
}

function showEvents({ nodes }) {
  const told = Object.entries(nodes).flatMap(([name, status]) => status.events.map((event) => ({ name, ...event })));
  told.sort((one, other) => other.at_ms - one.at_ms);
  marks = told.filter(({ event }) => event === "became_leader").map(({ at_ms }) => at_ms);
  const pairs = new Map(); // both ends report each connection event
  const shown = told.filter(({ name, event, facts, at_ms }) => {
    if (UNTOLD.has(event)) return false;
    if (!facts.peer || !event.startsWith("peer_")) return true;
    const pair = [event, ...[name, facts.peer].sort()].join();
    const isNews = !(Math.abs((pairs.get(pair) ?? 0) - at_ms) < 5_000);
    pairs.set(pair, at_ms);
    return isNews;
  });
  fill("events", shown.slice(0, 12), (events) =>
    events.length
      ? events.map((event) => element("li", {}, moment(event.at_ms), element("span", { class: event.level }, sentence(event.name, event))))
      : element("li", { class: "quiet" }, "No events since the nodes started."),
  );
}

const pageLink = ([name, address]) => element("a", { href: `http://${address}/` }, name);

function showFoot({ asked: own, report, nodes }) {
  const here = location.hostname;
  others = Object.entries(nodes)
    .map(([name, status]) => [name, status.admin_address])
    .filter(([name, address]) => {
      const host = address.replace(/:\d+$/, "");
      return name !== own && host && (host === here || !/^(127\.|\[::1\]|0\.0\.0\.0|\[::\])/.test(host));
    });
  fill("foot", [own, report.cluster_id, others], ([node, cluster, pages]) => [
    element("span", {}, `Seen from ${node}`),
    ...pages.map((page) => element("span", {}, "from ", pageLink(page))),
    element("span", {}, `Cluster ${cluster.slice(0, 4)}..${cluster.slice(-2)}`),
    element("a", { href: "/metrics" }, "Metrics"),
    element("a", { href: "/status.json" }, "Full status as JSON"),
  ]);
}

// --- live ---

let heardAt = 0;
let others = []; // the other nodes' status pages, as last reported

// If the node cannot be reached, the last verdict is stale and must not be shown as current.
function showAge() {
  if (Date.now() - heardAt <= STALE_MS) return;
  document.body.className = "unknown";
  document.title = "Unknown · replog";
  fill("word", "Unknown:", (word) => [word]);
  fill("summary", "the node that serves this page does not answer.", (text) => [text]);
  $("steps").hidden = $("deploy").hidden = true;
  fill("leader", [heardAt, others], ([at, pages]) => [
    at ? `The data below is from ${clock.format(at)}. ` : "",
    ...(pages.length ? ["Try ", ...pages.flatMap((page, place) => [place ? ", " : "", pageLink(page)]), "."] : []),
  ]);
}

async function look() {
  if (!document.hidden) {
    try {
      if (Date.now() - heardAt > 2 * STALE_MS) await learnHistory();
      const told = await asked("/status.json");
      heardAt = Date.now();
      for (const status of Object.values(told.nodes)) note(status.activity);
      for (const show of [showVerdict, showVersions, showNodes, showMethods, showSlow, showEvents, showFoot]) show(told);
      draw();
    } catch (error) {
      console.warn(error.message);
    }
  }
  showAge();
  setTimeout(look, EVERY_MS);
}

document.addEventListener("visibilitychange", showAge);
look();
