// Shows what the server sends. Names and values come from other clients of etcd: they are only ever set as text.
"use strict";

const PAGE = 500; // rows of a table, in the overview before "Show more"
const BUCKET = 5; // seconds of hand-offs in one point of the line
const POINTS = 60;
const SILENCE = 5; // seconds without news until the page is cut off: the server sends some twice a second

const names = new Map(); // name -> what the server says of it, with its line of hand-offs
const leases = new Map(); // lease -> the seconds that remained when etcd last answered, and those granted
const cells = new Map(); // name -> the table row that shows it
const asked = new URLSearchParams(location.search);
const group = asked.get("group");
const opened = group || asked.get("name");
const $ = (selector) => document.querySelector(selector);
let [sort, direction, shown, skew] = ["name", 1, PAGE, 0];
let events; // the stream of news
let silence; // the timer that gives that stream up
let isCutOff = false;

const now = () => Date.now() / 1000 - skew;
const duration = (seconds) => {
  seconds = Math.max(0, Math.round(seconds));
  const [days, hours, minutes] = [86400, 3600, 60].map((unit, at) => Math.floor((seconds % [Infinity, 86400, 3600][at]) / unit));
  if (days) return `${days}d ${hours}h`;
  if (hours) return `${hours}h ${minutes}m`;
  return minutes ? `${minutes}m ${seconds % 60}s` : `${seconds}s`;
};

const remaining = (lease) => {
  const known = leases.get(lease);
  return known && `${duration(known[0])} of ${duration(known[1])}`;
};

const heldFor = (name) => name.held && (name.held.at_least ? "≥ " : "") + duration(now() - name.held.since);

const keys = {
  name: (name) => name.name,
  kind: (name) => name.kind,
  holder: (name) => name.holders.join(" "),
  held: (name) => (name.held ? name.held.since - now() : 0),
  lease: (name) => (leases.get(name.lease) || [Infinity])[0],
  waiting: (name) => -name.waiting,
  handoffs: (name) => -name.line.reduce((sum, count) => sum + count, 0),
};

function text(cell, value) {
  value = value === undefined || value === null ? "" : String(value);
  if (cell.textContent !== value) cell.textContent = value;
}

function cell(row, label) {
  const added = row.insertCell();
  added.dataset.label = label;
  return added;
}

function link(name, words = name) {
  const anchor = document.createElement("a");
  const of = names.has(name) && names.get(name).group;
  anchor.href = of ? "/?group=" + encodeURIComponent(of) : "/?name=" + encodeURIComponent(name);
  anchor.textContent = words;
  return anchor;
}

// Of the last minute, as in the metrics.
function rate(counts) {
  const last = counts.slice(-60 / BUCKET);
  return `${(last.reduce((sum, count) => sum + count, 0) / (last.length * BUCKET)).toFixed(1)}/s`;
}

function line(counts) {
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  const drawn = document.createElementNS(svg.namespaceURI, "polyline");
  const most = Math.max(...counts);
  svg.setAttribute("viewBox", `0 0 ${POINTS - 1} 12`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  drawn.setAttribute("fill", "none");
  drawn.setAttribute("vector-effect", "non-scaling-stroke");
  const from = POINTS - counts.length;
  drawn.setAttribute("points", counts.map((count, at) => `${from + at},${11 - (10 * count) / most}`).join(" "));
  svg.append(drawn);
  return svg;
}

function draw(name) {
  let row = cells.get(name.name);
  if (!row) {
    row = document.createElement("tr");
    for (const head of document.querySelectorAll("#overview th")) cell(row, head.textContent);
    row.cells[0].append(link(name.name));
    cells.set(name.name, row);
  }
  const [, kind, holder, , , waiting, handoffs] = row.cells;
  text(kind, name.kind);
  const holders = name.holders.join(" ") + (name.more_holders ? ` and ${name.more_holders} more` : "");
  text(holder, [name.job?.[0][1], name.occupancy, holders].filter(Boolean).join(": "));
  text(waiting, name.waiting || "");
  handoffs.replaceChildren(...(name.line.some((count) => count > 0) ? [rate(name.line), line(name.line)] : []));
  age(row, name);
  return row;
}

function age(row, name) {
  text(row.cells[3], heldFor(name));
  text(row.cells[4], remaining(name.lease));
}

function table() {
  const wanted = $("#search").value.toLowerCase();
  const found = [...names.values()].filter((name) =>
    [name.name, name.kind, ...name.holders].some((part) => part.toLowerCase().includes(wanted)));
  const [key, order] = [keys[sort], direction];
  found.sort((one, other) => {
    const [a, b] = [key(one), key(other)];
    return a < b ? -order : a > b ? order : one.name < other.name ? -1 : 1;
  });
  const rows = found.slice(0, shown).map(draw);
  const body = $("#overview tbody");
  if (rows.length !== body.rows.length || rows.some((row, at) => body.rows[at] !== row)) body.replaceChildren(...rows);
  $("#empty").hidden = names.size > 0;
  $("#overview").hidden = names.size === 0;
  $("#more").hidden = found.length <= shown;
  $("#count").textContent = `${found.length} of ${names.size} names`;
}

// Fills a table with the first entries of a list. `cells` returns the texts and links of one entry.
function fill(table, entries, cells) {
  const heads = [...table.querySelectorAll("thead th")].map((head) => head.textContent);
  table.tBodies[0].replaceChildren(...entries.slice(0, PAGE).map((entry) => {
    const row = document.createElement("tr");
    cells(entry).forEach((value, at) => {
      const added = cell(row, heads[at]);
      if (value instanceof Node) added.append(value);
      else text(added, value);
    });
    return row;
  }));
  table.deleteTFoot();
  if (entries.length > PAGE) {
    const rest = table.createTFoot().insertRow().insertCell();
    rest.colSpan = heads.length;
    rest.textContent = `and ${entries.length - PAGE} more`;
  }
  table.hidden = entries.length === 0;
}

// What an entry of a queue asks for, in the words of `tenure show`.
function lockRequest({ kind, numbers, number, priority }) {
  if (numbers) return number === undefined ? "any number" : `number ${number}`;
  return priority ? `${kind}, priority ${priority}` : kind;
}

// Shows what became of a job: each fact with its label.
function job(facts) {
  const element = (tag, textContent) => Object.assign(document.createElement(tag), { textContent });
  const list = $("#job");
  // The text of an error stays selected while nothing changes.
  if (list.textContent !== facts.flat().join("")) {
    list.replaceChildren(...facts.flatMap(([label, fact]) => [element("dt", label), element("dd", fact)]));
  }
  list.hidden = facts.length === 0;
}

async function details() {
  if (isCutOff) return; // requests that hang would use up the browser's connections
  const reply = await fetch((group ? "/api/groups/" : "/api/queues/") + encodeURIComponent(opened));
  if (!reply.ok) return;
  const found = await reply.json();
  const facts = names.get(opened)?.job ?? [];
  job(facts);
  $("#nobody").hidden = facts.length > 0 || (group ? found.members : found).length > 0;
  text($("#occupancy"), names.get(opened)?.occupancy);
  $("#occupancy").hidden = !$("#occupancy").textContent;
  if (group) {
    fill($("#members"), found.members, (member) => [member.identity, member.value, member.lease]);
    fill($("#partitions"), found.partitions, ({ partition, holder, next, token }) =>
      [link(`${group}/${partition}`, partition), holder ?? (token && "(no member)"), next, token]);
    return;
  }
  fill($("#queue"), found, (entry) => {
    const since = entry.since && `${duration(now() - entry.since)} ago`;
    const lease = entry.remove ? `none; to remove the key: ${entry.remove}` : entry.lease.replace(/^0$/, "none");
    const who = entry.lease === "0" ? "(key without a lease)" : entry.identity;
    const left = entry.ttl && `${duration(entry.remaining)} of ${duration(entry.ttl)}`;
    return [entry.holds ? "★" : "", who, lockRequest(entry), entry.token, since, lease, left, entry.value];
  });
}

// Whether a row of the overview is about what is opened. `NAME/*` is about all partitions of NAME.
const concerns = (name) =>
  name === opened || (name.endsWith("/*") && `${opened}/`.startsWith(name.slice(0, -1)));

function attention(found) {
  const items = found.map(({ name, what }) => {
    const item = document.createElement("li");
    item.append(link(name), `: ${what}`);
    return item;
  });
  const list = $("#attention ul");
  if (list.textContent !== items.map((item) => item.textContent).join("")) list.replaceChildren(...items);
  $("#attention").hidden = items.length === 0;
}

// A screen reader reads each change aloud.
function state(words, away) {
  text($("#state"), words);
  $("#state").classList.toggle("away", away);
}

function take(news) {
  skew = Date.now() / 1000 - news.time;
  if (news.first) {
    names.clear();
    cells.clear();
  }
  for (const name of news.names) {
    const known = names.get(name.name);
    name.line = name.history || (known ? known.line : []);
    name.counted = known ? known.counted : name.handoffs;
    names.set(name.name, name);
  }
  for (const name of news.gone) {
    names.delete(name);
    cells.delete(name);
  }
  for (const [lease, remaining, granted] of news.leases) leases.set(lease, [remaining, granted]);
  // The server does not say when a lease is gone.
  const used = new Set([...names.values()].map((name) => name.lease));
  for (const lease of leases.keys()) if (!used.has(lease)) leases.delete(lease);
  attention(news.attention);
  state(news.away ? `etcd does not answer: ${news.away}` : "Live", Boolean(news.away));
  text($("#revision"), `revision ${news.revision}`);
  text($("#prefix"), news.prefix ? `prefix ${news.prefix}` : "no prefix");
  text($("#empty code"), `tenure lock ${news.demo ?? "NAME"}`);
  if (!opened) table();
  else if (news.first || news.gone.some(concerns) || news.names.some((name) => concerns(name.name))) details();
}

// One more point of every line of hand-offs.
setInterval(() => {
  for (const name of names.values()) {
    // Of partitions it is a sum, which is smaller when one of them is gone.
    name.line = [...name.line, Math.max(0, name.handoffs - name.counted)].slice(-POINTS);
    name.counted = name.handoffs;
  }
}, BUCKET * 1000);

// Ages grow although nothing changes.
setInterval(() => {
  if (opened) return;
  for (const row of $("#overview tbody").rows) {
    const name = names.get(row.cells[0].textContent);
    if (name) age(row, name);
  }
}, 1000);

$("#search").addEventListener("input", () => { shown = PAGE; table(); });
$("form").addEventListener("submit", (event) => event.preventDefault());
$("#more").addEventListener("click", () => { shown += PAGE; table(); });
for (const head of document.querySelectorAll("#overview th")) {
  head.addEventListener("click", () => {
    direction = sort === head.dataset.sort ? -direction : 1;
    sort = head.dataset.sort;
    for (const other of document.querySelectorAll("#overview th")) other.removeAttribute("aria-sort");
    head.setAttribute("aria-sort", direction > 0 ? "ascending" : "descending");
    table();
  });
}
if (opened) {
  $("#overview").hidden = true;
  $("#opened").hidden = false;
  $("#opened h2").textContent = opened;
  document.title = `${opened} · tenure`;
  setInterval(details, 5000);
}

// The browser reports no error if the server is frozen, or a tunnel is dead.
function expectNews(seconds) {
  clearTimeout(silence);
  silence = setTimeout(() => {
    isCutOff = true;
    state("Cut off: `tenure serve` does not answer; trying again …", true);
    events.close();
    listen();
  }, seconds * 1000);
}

function listen() {
  events = new EventSource("/events");
  events.onmessage = (event) => {
    isCutOff = false;
    take(JSON.parse(event.data));
    expectNews(SILENCE);
  };
  events.onerror = () => state("The connection to `tenure serve` is lost; trying again …", true);
  // The first news has all names, which takes long on a slow link.
  expectNews(12 * SILENCE);
}

listen();
