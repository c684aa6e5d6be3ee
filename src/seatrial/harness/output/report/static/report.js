"use strict";
// Adds zooming and tooltips to the timeline. The report is fully readable without this script.
(() => {
  const byId = (id) => document.getElementById(id);
  const data = JSON.parse(byId("run-data").textContent);
  const timeline = byId("timeline"), axis = byId("axis"), cross = byId("cross"), selection = byId("selection"), tip = byId("tip");
  const charts = [...timeline.querySelectorAll("svg.zoomable")].map((svg) => [svg, svg.viewBox.baseVal.height]);
  const NARROWEST = 1e-4, LABEL_ROWS_MAX = 6, LABEL_GAP = 4;
  let from = 0, to = 1;

  const secondsOf = (fraction) => (fraction * data.end) / 1e9;
  const text = (seconds, digits = 3) => `${seconds.toFixed(digits)} s`;

  function show(newFrom, newTo) {
    const span = Math.min(Math.max(newTo - newFrom, NARROWEST), 1);
    from = Math.min(Math.max(newFrom, 0), 1 - span);
    to = from + span;
    timeline.style.setProperty("--from", from);
    timeline.style.setProperty("--to", to);
    for (const [svg, height] of charts) svg.setAttribute("viewBox", `${from * 1000} 0 ${(to - from) * 1000} ${height}`);
    if (byId("focus-note")) byId("focus-note").hidden = true;
    drawAxis();
    placeLabels();
  }

  // Returns the visible bars from left to right, with their positions in pixels. The other bars lose their labels.
  function measure(elements) {
    const width = axis.clientWidth;
    const pixels = (bar, name) => ((bar.style.getPropertyValue(name) || bar.style.getPropertyValue("--b")) - from) / (to - from) * width;
    const bars = [...elements].map((bar) => ({ bar, label: bar.firstElementChild, begin: pixels(bar, "--b"), end: pixels(bar, "--e") }));
    for (const { label, begin, end } of bars) {
      label.hidden = end < 0 || begin > width;
      label.textContent = label.dataset.full ??= label.textContent;
    }
    const visible = bars.filter(({ label }) => !label.hidden).sort((a, b) => a.begin - b.begin);
    for (const one of visible) {
      if (one.label.offsetWidth > width) one.label.textContent = one.label.dataset.short ?? one.label.textContent;
      one.size = one.label.offsetWidth + 1;
      one.border = one.bar.clientLeft;
      one.left = Math.max(0, Math.min(Math.max(one.begin, 0) + one.border + LABEL_GAP, width - one.size));
    }
    return visible;
  }

  // Shows each label whole or not at all. A label that would cover another moves to a further row with its bar.
  function placeLabels() {
    timeline.classList.add("placed");
    const move = ({ label, left, begin, border }) => { label.style.left = `${left - begin - border}px`; };
    for (const plot of timeline.querySelectorAll("[data-row-height]")) {
      const rows = [], height = plot.dataset.rowHeight;
      for (const one of measure(plot.children)) {
        let row = rows.findIndex(({ barEnd, labelEnd }) => barEnd <= one.begin && labelEnd <= Math.min(one.begin, one.left));
        if (row < 0 && rows.length >= LABEL_ROWS_MAX) {
          row = rows.findIndex(({ barEnd }) => barEnd <= one.begin);
          one.label.hidden = row >= 0;
        }
        if (row < 0) row = rows.length;
        rows[row] = { barEnd: one.end, labelEnd: one.label.hidden ? rows[row].labelEnd : one.left + one.size + LABEL_GAP };
        one.bar.style.top = `${row * height}px`;
        move(one);
      }
      plot.style.height = `${Math.max(rows.length, 1) * height}px`;
    }
    measure(timeline.querySelectorAll(".pin")).forEach(move);
    for (const one of measure(timeline.querySelectorAll(".reign"))) {
      const left = Math.max(one.begin, 0), room = Math.min(one.end, axis.clientWidth) - left;
      one.label.hidden = room < one.size;
      move({ ...one, left: left + (room - one.size) / 2 });
    }
    for (const first of timeline.querySelectorAll(".first")) {
      const at = first.style.getPropertyValue("--b");
      first.hidden = at < from || at > to;
    }
  }

  function drawAxis() {
    const span = secondsOf(to - from), power = 10 ** Math.floor(Math.log10(span / 4));
    const step = [1, 2, 5, 10].map((s) => s * power).find((s) => span / s <= 9);
    const digits = Math.max(0, -Math.floor(Math.log10(step) + 1e-9));
    const ticks = [];
    for (let k = Math.ceil(secondsOf(from) / step); k * step <= secondsOf(to) + 1e-12; k++) {
      const tick = document.createElement("span");
      tick.className = "xtick";
      tick.style.setProperty("--b", (k * step * 1e9) / data.end);
      tick.textContent = `${(k * step).toFixed(digits)} s`;
      ticks.push(tick);
    }
    byId("axis-top")?.replaceChildren(...ticks.map((tick) => tick.cloneNode(true)));
    axis.replaceChildren(...ticks);
  }

  function fractionAt(event) {
    const box = axis.getBoundingClientRect();
    return from + (Math.min(Math.max((event.clientX - box.left) / box.width, 0), 1)) * (to - from);
  }

  function place(element, begin, end) {
    const percent = (fraction) => `${((fraction - from) / (to - from)) * 100}%`;
    element.style.left = percent(begin);
    if (end !== undefined) element.style.width = `${((end - begin) / (to - from)) * 100}%`;
    element.hidden = false;
  }

  function line(tag, content) {
    const element = document.createElement(tag);
    element.textContent = content;
    return element;
  }

  function describe(fraction) {
    const ns = fraction * data.end, bin = Math.min(Math.floor(ns / data.bin), data.ok.length - 1), perSecond = 1e9 / data.bin;
    const rate = (column) => Math.round(column[bin] * perSecond).toLocaleString("en");
    const lines = [line("b", text(ns / 1e9))];
    for (const [begin, end, kind, description] of data.faults) if (begin <= ns && ns <= end) lines.push(line("span", `${kind}: ${description}`));
    for (const { node, groups } of data.nodes) {
      const now = groups.map(([group, segments]) => [group, segments.find(([b, e]) => b <= ns && ns < e)]).filter(([, s]) => s);
      const leads = now.filter(([, s]) => s[2] === "leader").map(([group, s]) => (s[3] === null ? group : `${group} (term ${s[3]})`));
      const roles = [...new Set(now.map(([, s]) => (s[2] === "down" ? "no response" : s[2])))];
      if (now.length) lines.push(line("span", `node ${node}: ${leads.length ? `leads ${leads.join(", ")}` : roles.join(", ")}`));
    }
    lines.push(line("span", `${rate(data.ok)} ok, ${rate(data.info)} info, ${rate(data.fail)} fail per second`));
    if (data.p50[bin] !== null && data.p50[bin] !== undefined) lines.push(line("span", `median ${data.p50[bin]} ms, 99th percentile ${data.p99[bin]} ms`));
    return lines;
  }

  let dragFrom = null;
  timeline.addEventListener("pointerdown", (event) => {
    if (event.button !== 0 || event.clientX < axis.getBoundingClientRect().left) return;
    dragFrom = fractionAt(event);
  });
  timeline.addEventListener("pointermove", (event) => {
    if (event.clientX < axis.getBoundingClientRect().left) { cross.hidden = tip.hidden = true; return; }
    const here = fractionAt(event);
    place(cross, here);
    if (dragFrom !== null && event.pointerType === "mouse") place(selection, Math.min(dragFrom, here), Math.max(dragFrom, here));
    tip.replaceChildren(...describe(here));
    tip.hidden = false;
    const left = event.clientX + 18 + tip.offsetWidth > innerWidth ? event.clientX - 18 - tip.offsetWidth : event.clientX + 18;
    tip.style.left = `${Math.max(left, 4)}px`;
    tip.style.top = `${Math.min(event.clientY + 14, innerHeight - tip.offsetHeight - 4)}px`;
  });
  addEventListener("pointerup", (event) => {
    if (dragFrom !== null && !selection.hidden) {
      const here = fractionAt(event), [a, b] = [Math.min(dragFrom, here), Math.max(dragFrom, here)];
      if (b - a > (to - from) * 0.005) show(a, b);
    }
    dragFrom = null;
    selection.hidden = true;
  });
  timeline.addEventListener("pointerleave", () => { cross.hidden = tip.hidden = true; });
  timeline.addEventListener("dblclick", () => show(0, 1));

  const scale = (factor) => { const middle = (from + to) / 2, half = ((to - from) / 2) * factor; show(middle - half, middle + half); };
  const pan = (share) => show(from + (to - from) * share, to + (to - from) * share);
  byId("zoom-in").addEventListener("click", () => scale(0.5));
  byId("zoom-out").addEventListener("click", () => scale(2));
  byId("pan-left").addEventListener("click", () => pan(-0.5));
  byId("pan-right").addEventListener("click", () => pan(0.5));
  byId("zoom-all").addEventListener("click", () => show(0, 1));
  for (const button of document.querySelectorAll("[data-zoom]")) {
    button.addEventListener("click", () => {
      const [begin, end] = button.dataset.zoom.split(",").map((ns) => Number(ns) / data.end), margin = Math.max((end - begin) * 0.25, 0.01);
      show(begin - margin, end + margin);
      byId("timeline-card").scrollIntoView({ behavior: "smooth" });
    });
  }

  for (const mark of document.querySelectorAll(".log mark:first-of-type")) {
    const log = mark.parentNode;
    log.closest("details").addEventListener("toggle", () => { log.scrollTop = mark.offsetTop - log.offsetTop - log.clientHeight * 0.75; });
  }
  addEventListener("resize", placeLabels);
  const [focusFrom, focusTo] = (timeline.dataset.focus ?? `0,${data.end}`).split(",");
  show(focusFrom / data.end, focusTo / data.end);
  if (byId("focus-note")) byId("focus-note").hidden = false;
})();
