"use strict";
// Polls GET /state twice a second. Each button sends one control API request. Data is never inserted as HTML.

const ACTIONS = [["kill", "Kill"], ["pause", "Pause"], ["isolate", "Isolate"], ["cut-clients", "Disconnect clients"],
  ["slow-disk", "Slow disk"], ["disk-full", "Fill disk"], ["clock-skew", "Skew clock", { offset_ms: 60000 }],
  ["request-error", "Fail a produce"], ["drop-response", "Drop a response"], ["drop-request", "Drop a commit"], ["rebalance", "Rebalance"]];
const SQL_TEXTS = { "request-error": "Fail a commit" };
const SVG = ["g", "line", "circle", "text", "svg", "rect", "path", "title"];
const $ = (id) => document.getElementById(id);
let chosen = null; // the selected link, such as "1-2"
let at = null; // the time that is shown, in ns, or null for the latest
let playing = null; // during playback: when it started, and at which time of the run
let last = null; // the last response of GET /state

function element(name, attributes = {}, ...children) {
  const made = SVG.includes(name) ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) made.addEventListener(key.slice(2), value);
    else if (value !== false && value !== null) made.setAttribute(key, value);
  }
  made.append(...children);
  return made;
}

// Replaces an element's children without losing the keyboard focus.
function replace(place, children) {
  const focused = place.contains(document.activeElement) ? document.activeElement.id : null;
  place.replaceChildren(...children);
  if (focused) $(focused)?.focus();
}

// If the server requires a token, it is in the fragment of the page's URL: #TOKEN.
async function ask(method, path, body) {
  const headers = location.hash ? { Authorization: `Bearer ${decodeURIComponent(location.hash.slice(1))}` } : {};
  const answer = await fetch(path, { method, headers, body: body && JSON.stringify(body) });
  const content = await answer.json();
  if (!answer.ok) throw new Error(content.error);
  return content;
}

async function act(method, path, body) {
  $("problem").hidden = true;
  try {
    await ask(method, path, body);
    await show();
  } catch (error) {
    $("problem").textContent = error.message;
    $("problem").hidden = false;
  }
}

const begin = (fault, more) => act("POST", "faults", { fault, ...more });
const seconds = (ns) => `${(ns / 1e9).toFixed(1)} s`;
const isStored = (snapshot) => snapshot.end_ns !== undefined; // a stored run, which accepts no faults

function button(id, text, onclick, kind = "") {
  return element("button", { id, class: kind, onclick }, text);
}

const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

// A running node is isolated if every link between it and another node is cut.
function stateOf(one, snapshot) {
  const isCut = (other) => snapshot.faults.some((fault) => !fault.slows && onLink(`${one.node}-${other.node}`, [fault]));
  const others = snapshot.nodes.filter((other) => other !== one);
  return one.state === "running" && others.length > 0 && others.every(isCut) ? "isolated" : one.state;
}

function leadership(one, committed) {
  const groups = Object.keys(committed).length;
  if (one.leads.length === 0) return "";
  return groups > 1 ? `, leads ${one.leads.length.toLocaleString("en")} of ${count(groups, "group")}` : ", leader";
}

function node(one, snapshot, committed) {
  const own = snapshot.faults.filter((fault) => fault.targets?.includes(one.node) && (fault.id === undefined || fault.links.length === 0 || fault.fault === "isolate"));
  const where = Object.entries(one).filter(([name]) => !["node", "state", "pid", "leads", "groups"].includes(name));
  const behind = Object.entries(one.groups).reduce((sum, [name, group]) => sum + Math.max(0, committed[name] - (group.last_applied ?? committed[name])), 0);
  const log = Object.values(one.groups).reduce((sum, group) => sum + (group.last_applied ?? 0), 0);
  const buttons = own.filter((fault) => fault.id !== undefined).map((fault) =>
    button(`undo-${fault.id}`, `Heal: ${fault.fault}`, () => act("DELETE", `faults/${fault.id}`), "undo"));
  if (one.state === "running" && !isStored(snapshot)) {
    for (const [fault, text, settings = {}] of ACTIONS) {
      if (snapshot.actions.includes(fault) && own.every((other) => other.fault !== fault)) {
        buttons.push(button(`${fault}-${one.node}`, (snapshot.is_sql && SQL_TEXTS[fault]) || text, () => begin(fault, { target: [one.node], settings })));
      }
    }
    buttons.push(button(`restart-${one.node}`, "Restart", () => begin("restart", { target: [one.node], duration_s: 0 })));
  }
  const lines = [where.map(([name, address]) => (address.startsWith("http") ? address : `${name} ${address}`)).join(" · ")];
  const applied = hasEntries([one]) ? `${log.toLocaleString("en")} entries applied` : `applied up to position ${log.toLocaleString("en")}`;
  if (one.state === "running" && log) lines.push(`${applied}${behind ? `, ${behind.toLocaleString("en")} behind` : ""}`);
  lines.push(own.filter((fault) => fault.id === undefined).map((fault) => fault.description).join(" · "));
  return element("article", { class: `card node ${stateOf(one, snapshot)}` },
    element("h3", {}, `Node ${one.node}`, element("span", {}, stateOf(one, snapshot) + leadership(one, committed))),
    ...lines.map((line) => element("p", {}, line)),
    element("div", { class: "buttons" }, ...buttons));
}

function network(snapshot) {
  const { nodes, faults } = snapshot;
  const places = new Map(nodes.map((one, place) => {
    const angle = (place / nodes.length) * 2 * Math.PI - Math.PI / 2;
    return [one.node, [120 * Math.cos(angle), 105 * Math.sin(angle)]];
  }));
  const low = Math.max(...[...places.values()].map(([, y]) => y));
  $("network").setAttribute("viewBox", `-180 -142 360 ${low + 180}`);
  const drawn = [];
  nodes.forEach((a, place) => nodes.slice(place + 1).forEach((b) => {
    const name = `${a.node}-${b.node}`, fault = onLink(name, faults);
    const silent = [a, b].some((one) => one.state !== "running");
    const state = fault ? (fault.slows ? "slow" : "cut") : silent ? "silent" : "healthy";
    const [[x1, y1], [x2, y2]] = [places.get(a.node), places.get(b.node)];
    const choose = () => { chosen = chosen === name ? null : name; show(); };
    const usable = isStored(snapshot) ? { role: "img" } : {
      role: "button", tabindex: 0, onclick: choose,
      onkeydown: (event) => { if (event.key === "Enter" || event.key === " ") { event.preventDefault(); choose(); } },
    };
    drawn.push(element("g", {
      id: `link-${name}`, class: `${state} ${chosen === name ? "chosen" : ""}`,
      "aria-label": `Link between node ${a.node} and node ${b.node}: ${state}`, ...usable,
    }, element("line", { x1, y1, x2, y2, class: "line" }), element("line", { x1, y1, x2, y2, class: "touch" })));
  }));
  for (const one of nodes) {
    const [x, y] = places.get(one.node);
    const state = stateOf(one, snapshot), leads = state === "running" && one.leads.length > 0;
    drawn.push(element("g", { class: `${state} ${leads ? "leads" : ""}` },
      element("circle", { cx: x, cy: y, r: 30, class: "dot" }), element("text", { x, y: y + 1 }, `node ${one.node}`),
      element("text", { x, y: y + 14, class: "word" }, leads ? "leader" : state === "running" && Object.keys(one.groups).length ? "follower" : state)));
  }
  return drawn;
}

const onLink = (name, faults) => faults.find((fault) => fault.links?.some(([a, b]) => `${a}-${b}` === name || `${b}-${a}` === name));

function linkButtons(faults) {
  if (!chosen) return [];
  const [a, b] = chosen.split("-").map(Number), links = [[a, b], [b, a]], fault = onLink(chosen, faults);
  const name = element("strong", {}, `Node ${a} and node ${b}:`);
  if (fault && fault.id === undefined) return [name, ` ${fault.description}`];
  if (fault) return [name, button("heal-link", "Heal", () => act("DELETE", `faults/${fault.id}`), "undo")];
  return [name, button("cut-link", "Cut", () => begin("cut", { links })),
    button("slow-link", "Add latency", () => begin("latency", { links, settings: { latency_ms: 200 } }))];
}

// Without a commit index, a position is in the system's own unit, such as bytes of its log.
const hasEntries = (nodes) => nodes.some((one) => Object.values(one.groups).some((group) => group.commit_index != null));

function committedBy(nodes) {
  const committed = {};
  for (const one of nodes) {
    for (const [name, group] of Object.entries(one.groups)) committed[name] = Math.max(committed[name] ?? 0, group.commit_index ?? group.last_applied ?? 0);
  }
  return committed;
}

function groups(nodes, committed) {
  const head = ["Group", "Leader", "Term", hasEntries(nodes) ? "Commit index" : "Position", "Largest lag"];
  const rows = Object.keys(committed).sort().map((name) => {
    const replicas = nodes.map((one) => [one.node, one.groups[name]]).filter(([, group]) => group);
    const [leader, group] = replicas.find(([, one]) => one.role === "leader") ?? [];
    const behind = Math.max(0, ...replicas.map(([, one]) => committed[name] - (one.last_applied ?? committed[name])));
    return [name, leader ? `node ${leader}` : "none", group?.term ?? "", committed[name] ? committed[name].toLocaleString("en") : "", behind ? behind.toLocaleString("en") : ""];
  });
  const applies = (_, place) => place === 4 || rows.some((cells) => cells[place] !== "");
  return [head, ...rows].map((cells) => element("tr", {}, ...cells.filter(applies).map((text) => element(cells === head ? "th" : "td", {}, String(text)))));
}

// Labels each shaded fault with as much of its description as fits before the next fault.
function faultLabels(faults, x, width, top) {
  return faults.flatMap(([from, , what], place) => {
    const fits = Math.floor(((place + 1 < faults.length ? x(faults[place + 1][0]) : width) - x(from) - 6) / 6);
    return fits < 4 ? [] : [element("text", { x: x(from) + 3, y: top + 12, class: "label" }, what.length > fits ? `${what.slice(0, fits - 1)}…` : what)];
  });
}

// Draws rates and latency over time at the available width, so that the text is not stretched.
function charts(snapshot) {
  const rates = snapshot.rates, width = Math.max($("rates").clientWidth, 200), height = 130, top = 16, span = rates.end_ns - rates.begin_ns;
  const x = (ns) => ((ns - rates.begin_ns) / span) * width, low = height - 16;
  const frame = (name, highest, ...drawn) => element("svg", { viewBox: `0 0 ${width} ${height}`, role: "img", "aria-label": name },
    ...rates.faults.map(([from, to, what]) => element("rect", { x: x(from), y: top, width: Math.max(1, x(to) - x(from)), height: low - top, class: "lasted" }, element("title", {}, what))),
    element("line", { x1: 0, x2: width, y1: top, y2: top, class: "grid" }), element("line", { x1: 0, x2: width, y1: low, y2: low, class: "grid" }),
    ...drawn,
    ...faultLabels(rates.faults, x, width, top),
    element("line", { x1: x(snapshot.now_ns), x2: x(snapshot.now_ns), y1: top, y2: low, class: "now" }),
    element("text", { x: 0, y: 11 }, highest),
    element("text", { x: 0, y: height - 3 }, seconds(rates.begin_ns)),
    element("text", { x: width / 2, y: height - 3, class: "middle" }, "time since start"),
    element("text", { x: width, y: height - 3, class: "end" }, seconds(rates.end_ns)));
  const highest = Math.max(1, ...rates.ok.map((ok, place) => ok + rates.fail[place] + rates.info[place]));
  const bar = (width * rates.bin_ns) / span, bars = [];
  rates.ok.forEach((_, place) => {
    let from = low;
    for (const kind of ["ok", "info", "fail"]) {
      const tall = (rates[kind][place] / highest) * (low - top);
      if (tall > 0) bars.push(element("rect", { x: place * bar, y: (from -= tall), width: Math.max(bar - 0.5, 0.5), height: tall, class: kind }));
    }
  });
  const made = [frame(rates.what, `${highest.toLocaleString("en", { maximumFractionDigits: 0 })} per second`, ...bars)];
  const known = rates.p99.filter((ms) => ms !== null);
  if (known.length) {
    // Logarithmic: a healthy cluster answers in milliseconds, one without a leader in seconds.
    const most = Math.max(...known), least = Math.min(...rates.p50.filter((ms) => ms !== null), most / 10);
    const y = (ms) => low - (Math.log(ms / least) / Math.log(most / least)) * (low - top);
    const line = (name) => {
      let pen = "M";
      const d = rates[name].map((ms, place) => {
        if (ms === null) { pen = "M"; return ""; }
        const point = `${pen}${((place + 0.5) * bar).toFixed(1)} ${y(ms).toFixed(1)}`;
        pen = "L";
        return point;
      }).join("");
      return element("path", { d, class: name });
    };
    made.push(frame("Latency", `${most.toLocaleString("en", { maximumSignificantDigits: 2 })} ms latency (log scale)`, line("p99"), line("p50")));
  }
  const words = known.length
    ? [["completed", "ok"], ["unknown", "info"], ["failed", "fail"], ["median latency", "p50"], ["99th percentile", "p99"], ["active fault", "network"]]
    : [["committed", "ok"], ["active fault", "network"]];
  replace($("key"), words.map(([word, colour]) => element("span", { style: `--c: var(--${colour})` }, word)));
  $("rates-title").textContent = rates.what;
  return made;
}

// Drawn by the server, as in a report (report/spacetime.py).
function messages(drawn) {
  const svg = element("svg", { class: "spacetime", viewBox: `0 0 1000 ${drawn.height}`, preserveAspectRatio: "none", role: "img", "aria-label": "Messages between nodes over time", style: `height: ${drawn.height}px` },
    ...drawn.rows.map(([, y]) => element("line", { x1: 0, x2: 1000, y1: y, y2: y, class: "row" })),
    ...["ontime", "late", "lost", "arrived"].map((kind) => element("path", { d: drawn[kind], class: kind })));
  return [element("div", { class: "names" }, ...drawn.rows.map(([node]) => element("span", {}, `node ${node}`))), svg];
}

// Shows the result of the last POST /verdict.
function application(judged) {
  const total = (name) => (judged.stats[name] ?? 0).toLocaleString("en");
  const counts = judged.stats.requests
    ? `${total("lost")} lost, ${total("duplicated")} applied twice, ${total("rejected-but-applied")} rejected but applied`
    : `${total("inputs")} records went in, ${total("outputs")} came out; ${total("lost")} lost, ${total("reordered")} reordered, ${total("repeated")} repeated`;
  const still = Object.entries(judged.stood_still_ms).map(([fault, ms]) => `${ms.toLocaleString("en")} ms after ${fault}`).join(", ");
  return [
    element("p", {}, element("span", { class: `badge ${judged.validity.toLowerCase()}` }, judged.validity),
      ` ${judged.input} → ${judged.output} at ${seconds(judged.time_ns)}: ${counts}. ${judged.reason}`),
    still && !judged.stats.requests && element("p", {}, `Its output stalled for ${still}.`),
    element("ul", {}, ...judged.anomalies.map((anomaly) => element("li", {}, `${anomaly.name}: ${anomaly.message}`))),
  ].filter(Boolean);
}

function systemName(snapshot) {
  return snapshot.system === "own" ? "builtin" : snapshot.system;
}

function summary(snapshot) {
  const running = snapshot.nodes.filter((one) => one.state === "running").length;
  const hurt = snapshot.faults.length ? count(snapshot.faults.length, "active fault") : "no active faults";
  return `${systemName(snapshot)}: ${running} of ${count(snapshot.nodes.length, "node")} running, ${hurt}${snapshot.verdict ? `. The run was ${snapshot.verdict}: ${snapshot.sentence}` : ""}`;
}

async function show() {
  let snapshot;
  try {
    snapshot = await ask("GET", at === null ? "state" : `state?at=${Math.round(at)}`);
  } catch (error) {
    stopPlaying();
    $("summary").textContent = last && isStored(last) && error instanceof TypeError
      ? `The run has ended. To replay it: seatrial view ${last.directory}` : `No response: ${error.message}`;
    return;
  }
  if (!last && snapshot.verdict && snapshot.rates.faults.length) at = (snapshot.rates.faults[0][0] + snapshot.rates.faults[0][1]) / 2; // start in the middle of the first fault
  last = snapshot;
  if (snapshot.nodes.length === 0) {
    $("summary").textContent = `${systemName(snapshot)}: the cluster is starting …`;
    return;
  }
  $("summary").textContent = summary(snapshot);
  $("player").hidden = !isStored(snapshot);
  $("heal").hidden = isStored(snapshot);
  if (isStored(snapshot)) {
    $("moment").max = snapshot.end_ns / 1e6;
    $("moment").value = (at ?? snapshot.end_ns) / 1e6;
    $("clock").textContent = `${seconds(snapshot.now_ns)} of ${seconds(snapshot.end_ns)}`;
  } else $("how").textContent = "Each line is a network link. Select one to cut, delay or heal it.";
  const committed = committedBy(snapshot.nodes);
  replace($("network"), network(snapshot));
  replace($("nodes"), snapshot.nodes.map((one) => node(one, snapshot, committed)));
  $("link").hidden = !chosen;
  replace($("link"), linkButtons(snapshot.faults));
  replace($("groups"), groups(snapshot.nodes, committed));
  $("connect").hidden = !Object.keys(snapshot.variables ?? {}).length;
  const variables = Object.entries(snapshot.variables ?? {}).map(([name, value]) => `${name}=${value}`).join("\n");
  if ($("connect").textContent !== variables) $("connect").textContent = variables; // keeps a selection
  if (hasEntries(snapshot.nodes) || isStored(snapshot)) $("rates").parentElement.hidden = false;
  if (!$("rates").parentElement.hidden) replace($("rates"), charts(snapshot));
  $("application").hidden = !snapshot.application;
  if (snapshot.application) replace($("judged"), application(snapshot.application));
  $("spacetime").hidden = !snapshot.messages;
  if (snapshot.messages) replace($("messages"), messages(snapshot.messages));
  replace($("events"), snapshot.events.reverse().map((event) =>
    element("li", {}, element("time", {}, seconds(event.time_ns)), `${event.type === "heal" ? "healed: " : ""}${event.description}`)));
}

function stopPlaying() {
  playing = null;
  $("play").textContent = "Play";
}

$("moment").addEventListener("input", () => {
  stopPlaying();
  at = Number($("moment").value) >= Number($("moment").max) - 100 ? null : Number($("moment").value) * 1e6;
  show();
});
$("play").addEventListener("click", () => {
  if (playing) return stopPlaying();
  playing = { since: performance.now(), from: at ?? 0 };
  $("play").textContent = "Pause";
});
$("heal").addEventListener("click", () => act("DELETE", "faults"));

async function follow() {
  if (playing) {
    at = playing.from + (performance.now() - playing.since) * 1e6;
    if (at >= last.end_ns) { at = null; stopPlaying(); }
  }
  await show().finally(() => setTimeout(follow, playing ? 100 : 500));
}
follow();
