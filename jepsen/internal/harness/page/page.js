// This file is appended to the dashboard's timeline module, which has Timeline, stack and duration.
(() => {
  const data = JSON.parse(document.getElementById("data").textContent);
  const list = (x) => x || [];
  const whole = { a: 0, b: Math.max(data.length, 1) };
  const nodeColor = (i) => (i < 0 ? "own" : "n" + (i % 10));

  function clock(ms, digits) {
    const s = ms / 1000, m = Math.floor(s / 60), rest = s - 60 * m;
    return m + ":" + (rest < 10 ? "0" : "") + rest.toFixed(digits || 0);
  }
  const period = (a, b) => clock(a, 3) + " to " + clock(b, 3) + ", " + duration(b - a);

  function rateRow(r) {
    const most = Math.max(1, ...r.done.map((d, i) => d + r.refused[i] + r.uncertain[i]));
    function paint(p, row) {
      r.done.forEach((done, i) => {
        const span = p.span({ a: i * r.step, b: (i + 1) * r.step });
        if (!span) return;
        let y = row.y + row.height;
        for (const [n, color] of [[done, "good"], [r.refused[i], "dim"], [r.uncertain[i], "bad"]]) {
          const d = (n / most) * (row.height - 4);
          y -= d;
          p.rect(color, span.left, y, span.width - 0.5, d, 0.75);
        }
      });
    }
    function tip(at) {
      const i = Math.floor(at / r.step);
      if (i < 0 || i >= r.done.length) return null;
      return ["calls from " + clock(i * r.step) + " to " + clock((i + 1) * r.step), r.done[i] + " done, " + r.refused[i] + " refused, " + r.uncertain[i] + " uncertain"];
    }
    return { label: Math.round(most / (r.step / 1000)) + " calls/s", barHeight: 38, bars: [], paint, tip };
  }

  const leaderRow = (all) => ({
    label: "leader", space: 6, barHeight: 12,
    bars: all.map((l, i) => ({
      a: l.a, b: i + 1 < all.length ? all[i + 1].a : data.length, color: nodeColor(l.n), owner: String(l.n),
      tip: () => ["leader " + (data.nodes[l.n] || "?"), "since " + clock(l.a, 3)],
    })),
  });

  const faultRow = (label, color, faults) => ({
    label, color, barHeight: 13,
    bars: stack(faults.map((f) => ({
      a: f.a, b: f.b, color: "fault", style: "band", alpha: f.order ? 0.2 : 0.4, label: f.name,
      tip: () => [f.name + " " + f.nodes.map((n) => data.nodes[n]).join(" "), period(f.a, f.b), f.text],
    }))),
  });

  function keyRow(key, i) {
    const runs = key.runs, bars = [], overlaps = [];
    let until = NaN; // the end of all earlier runs
    for (const r of runs) {
      const gap = r.a - until;
      bars.push({
        a: r.a, b: r.b, color: nodeColor(r.n), owner: String(r.n), label: (r.n < 0 ? r.p : data.nodes[r.n]) + " #" + (r.t % 1000000),
        tip: () => [key.name + " in " + r.p, "token " + r.t, period(r.a, r.b), "ended: " + r.e, gap >= 0 ? "preceded by a gap of " + duration(gap) : gap < 0 ? "overlaps the previous run by " + duration(-gap) : ""],
      });
      if (gap < 0) overlaps.push({ a: r.a, b: Math.min(r.b, until), color: "bad", style: "overlap" }); // two owners at once
      until = Math.max(until || 0, r.b);
    }
    function tip(at) {
      const next = runs.find((r) => r.a > at), last = runs.filter((r) => r.b < at).pop();
      return key.wanted && (next || last) ? [key.name + ": not running", period(last ? last.b : 0, next ? next.a : data.length)] : null;
    }
    const violated = list(data.marks).some((m) => m.key === key.name);
    return { label: key.name, color: violated ? "bad" : "", isKey: true, barHeight: 16, space: i === 0 || data.keys[i - 1].wanted !== key.wanted ? 10 : 0, bars: [...bars, ...overlaps], tip };
  }

  const faults = list(data.faults), clusterFaults = faults.filter((f) => f.nodes.length === 0), keys = list(data.keys);
  const legend = data.nodes.map((n, i) => ({ owner: String(i), label: n, color: nodeColor(i) }));
  if (keys.some((k) => k.runs.some((r) => r.n < 0))) legend.push({ owner: "-1", label: "clients over HTTP", color: "own" });
  const timeline = new Timeline("Timeline of owners and faults");
  document.getElementById("chart").append(timeline.element);
  timeline.update({
    whole, clock, legend,
    rows: [
      rateRow(data.rate), leaderRow(list(data.leaders)),
      ...data.nodes.map((n, i) => faultRow(n, nodeColor(i), faults.filter((f) => f.nodes.includes(i)))),
      ...(clusterFaults.length ? [faultRow("cluster", "", clusterFaults)] : []),
      ...keys.map(keyRow),
    ],
    shades: faults.filter((f) => !f.order).map((f) => ({ a: f.a, b: f.b, alpha: f.nodes.length >= data.nodes.length / 2 ? 0.2 : 0.11 })),
    marks: list(data.marks).map((m) => ({ at: m.a, color: "bad", width: 2 })),
  });
  for (const a of document.querySelectorAll("[data-at]")) {
    a.addEventListener("click", () => { const at = Number(a.dataset.at); timeline.show(at - 6000, at + 6000); });
  }

  const svgNS = "http://www.w3.org/2000/svg";
  function svg(name, attributes, text) {
    const el = document.createElementNS(svgNS, name);
    for (const k in attributes) el.setAttribute(k, attributes[k]);
    if (text !== undefined) el.textContent = text;
    return el;
  }

  // Strip charts: one dot per measured duration, on a logarithmic axis.
  for (const td of document.querySelectorAll("td.strip")) {
    const values = (td.dataset.values || "").replace(/[[\]]/g, "").split(/\s+/).filter(Boolean).map(Number);
    const marks = td.dataset.marks.split(" ").map(Number), bound = Number(td.dataset.bound);
    const low = Math.log10(0.1), high = Math.log10(60000), w = 400;
    const x = (v) => ((Math.log10(Math.min(Math.max(v, 0.1), 60000)) - low) / (high - low)) * w;
    const t = svg("svg", { viewBox: "0 0 400 40" });
    for (const [v, text] of [[1, "1 ms"], [10, "10"], [100, "100"], [1000, "1 s"], [10000, "10 s"]]) {
      t.append(svg("line", { x1: x(v), x2: x(v), y1: 4, y2: 26, stroke: "var(--line)" }), svg("text", { x: x(v), y: 37, "text-anchor": "middle" }, text));
    }
    t.append(svg("line", { x1: 0, x2: w, y1: 15, y2: 15, stroke: "var(--line)" }));
    for (const v of values) t.append(svg("circle", { cx: x(v), cy: 15, r: 3.2, fill: "var(--n0)", "fill-opacity": Math.max(0.06, Math.min(0.7, 12 / values.length)) }));
    t.append(svg("line", { x1: x(marks[0]), x2: x(marks[0]), y1: 7, y2: 23, stroke: "var(--text)", "stroke-width": 2 }));
    t.append(svg("line", { x1: x(marks[1]), x2: x(marks[1]), y1: 9, y2: 21, stroke: "var(--text)", "stroke-width": 1.5, "stroke-dasharray": "3 2" }));
    if (bound > 0) t.append(svg("line", { x1: x(bound), x2: x(bound), y1: 3, y2: 27, stroke: "var(--bad)", "stroke-width": 2 }));
    td.append(t);
  }

  // Small charts of the nodes' resource use.
  const gauges = document.getElementById("gauges");
  if (gauges) {
    for (const [field, title] of [["m", "memory, MiB"], ["g", "goroutines"], ["h", "open files and sockets"]]) {
      const points = data.gauges.filter((p) => p[field] >= 0);
      if (!points.length) continue;
      const top = Math.max(...points.map((p) => p[field])) * 1.08, w = 400, h = 120, l = 34;
      const x = (t) => l + (t / whole.b) * (w - l - 4), y = (v) => h - 16 - (v / top) * (h - 24);
      const s = svg("svg", { viewBox: `0 0 ${w} ${h}` });
      for (const part of [0, 0.5, 1]) {
        const v = (top / 1.08) * part;
        s.append(svg("line", { x1: l, x2: w - 4, y1: y(v), y2: y(v), stroke: "var(--line)" }), svg("text", { x: l - 6, y: y(v) + 3, "text-anchor": "end" }, Math.round(v)));
      }
      for (const t of [0, whole.b / 2, whole.b]) s.append(svg("text", { x: x(t), y: h - 2, "text-anchor": t ? (t === whole.b ? "end" : "middle") : "start" }, clock(t)));
      data.nodes.forEach((_, i) => {
        const mine = points.filter((p) => p.n === i).sort((p, q) => p.a - q.a);
        if (mine.length) s.append(svg("polyline", { points: mine.map((p) => x(p.a).toFixed(1) + "," + y(p[field]).toFixed(1)).join(" "), fill: "none", stroke: `var(--n${i % 10})`, "stroke-width": 1.6, "stroke-linejoin": "round" }));
      });
      const f = document.createElement("figure"), c = document.createElement("figcaption");
      c.textContent = title;
      f.append(c, s);
      gauges.append(f);
    }
  }
})();
