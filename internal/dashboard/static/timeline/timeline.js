// An interactive timeline with a legend, tooltips and an overview strip. The dashboard and the
// report of miwnode torture both use it.
import { h, render } from "../lib/dom.js";
import { axisHeight, barTop, paintAxis, Painter, paintRow, placeRows } from "./paint.js";

/**
 * @typedef {import("./paint.js").Interval} Interval
 *
 * @typedef {object} Chart
 * @property {Interval} whole
 * @property {import("./paint.js").Row[]} rows
 * @property {{owner: string, label: string, color: string}[]} legend
 * @property {(Interval & {alpha: number})[]} shades periods that are shaded across the key rows
 * @property {{at: number, color: string, width: number}[]} marks instants that are marked across all rows
 * @property {(at: number, decimals: number) => string} clock formats a time
 * @property {number} [origin] a round time, from which the ticks are counted
 */

const shortestView = 20; // milliseconds

export class Timeline {
  /**
   * A timeline listens for changes of the theme, so it lives as long as the page.
   * @param {string} label describes the timeline to screen readers
   */
  constructor(label) {
    this.element = Object.assign(document.createElement("div"), { className: "timeline" });
    this.lanes = Object.assign(document.createElement("canvas"), { className: "lanes", tabIndex: 0 });
    this.overview = Object.assign(document.createElement("canvas"), { className: "overview" });
    this.tip = Object.assign(document.createElement("div"), { className: "tip", hidden: true });
    /** @type {Chart} */
    this.chart = { whole: { a: 0, b: 1 }, rows: [], legend: [], shades: [], marks: [], clock: String };
    /** @type {import("./paint.js").PlacedRow[]} */
    this.rows = [];
    /**
     * The selected interval, or null for the whole.
     * @type {Interval | null}
     */
    this.selected = null;
    /**
     * The owner to highlight.
     * @type {string | null}
     */
    this.only = null;
    this.lanes.setAttribute("role", "img");
    this.lanes.setAttribute("aria-label", label + ". Arrow keys pan, plus and minus zoom, Home shows all.");
    this.overview.setAttribute("aria-hidden", "true");
    this.listenToLanes();
    this.listenToOverview();
    new ResizeObserver(() => requestAnimationFrame(() => this.draw())).observe(this.element);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => this.draw());
  }

  /** Forgets the selection and the highlighted owner. */
  reset() {
    this.selected = this.only = null;
    this.tip.hidden = true;
  }

  get view() {
    return this.selected ?? this.chart.whole;
  }

  /**
   * Replaces the chart. A selection that reaches the end follows it.
   * @param {Chart} chart
   */
  update(chart) {
    const { selected } = this, shift = selected && selected.b >= this.chart.whole.b ? chart.whole.b - selected.b : 0;
    this.chart = chart;
    this.rows = placeRows(chart.rows);
    if (!chart.legend.some((entry) => entry.owner === this.only)) this.only = null;
    if (selected) this.show(selected.a + shift, selected.b + shift);
    else this.draw();
  }

  /**
   * Selects an interval.
   * @param {number} a
   * @param {number} b
   */
  show(a, b) {
    const { whole } = this.chart, length = Math.max(b - a, shortestView);
    const end = Math.min(Math.max(a, whole.a) + length, whole.b);
    this.selected = length < whole.b - whole.a ? { a: end - length, b: end } : null;
    this.draw();
  }

  /**
   * @param {number} factor
   * @param {number} [at] the time that stays in place
   */
  zoom(factor, at = (this.view.a + this.view.b) / 2) {
    this.show(at - (at - this.view.a) * factor, at + (this.view.b - at) * factor);
  }

  draw() {
    const button = (/** @type {string} */ text, /** @type {string} */ name, /** @type {() => void} */ onclick) =>
      h("button", { type: "button", "aria-label": name, title: name, onclick }, text);
    render(this.element,
      h("div", { class: "tools" },
        h("div", { class: "legend" }, this.chart.legend.map(({ owner, label, color }) => h("button", {
          key: owner, type: "button", "aria-pressed": String(owner === this.only),
          onclick: () => {
            this.only = this.only === owner ? null : owner;
            this.draw();
          },
        }, h("i", { class: "swatch", style: { background: `var(--${color})` } }), label))),
        h("div", { class: "zoom" },
          button("+", "Zoom in", () => this.zoom(0.5)), button("−", "Zoom out", () => this.zoom(2)),
          button("All", "Show all", () => this.show(0, Infinity)))),
      h("div", { class: "labels", style: { paddingTop: axisHeight + "px" } }, this.rows.map((row) => h(row.href ? "a" : "span", {
        key: row.href, href: row.href, title: row.label,
        style: { height: row.height + "px", marginTop: (row.space ?? 0) + "px", color: row.color ? `var(--${row.color})` : "" },
      }, row.label))),
      h("div", { class: "plot" }, this.lanes, this.tip, this.overview));
    this.paintLanes();
    this.paintOverview();
  }

  paintLanes() {
    const { chart, rows } = this, last = rows[rows.length - 1];
    const height = (last ? last.y + last.height : axisHeight) + 4, keysTop = rows.find((row) => row.isKey)?.y ?? height;
    const p = new Painter(this.lanes, height, this.view);
    paintAxis(p, height, chart.clock, chart.origin ?? 0);
    for (const shade of chart.shades) {
      const span = p.span(shade);
      if (span) p.rect("fault", span.left, keysTop - 3, span.width, height - keysTop + 3, shade.alpha);
    }
    for (const row of rows) paintRow(p, row, this.only);
    for (const mark of chart.marks) p.rect(mark.color, Math.round(p.x(mark.at)), axisHeight, mark.width, height - axisHeight);
  }

  paintOverview() {
    const p = new Painter(this.overview, 32, this.chart.whole);
    const keys = this.rows.filter((row) => row.isKey), height = Math.min(28 / keys.length, 7), margin = (32 - height * keys.length) / 2;
    p.rect("soft", 0, 0, p.width, 32);
    keys.forEach((row, i) => {
      for (const bar of row.bars) {
        const span = p.span(bar), top = Math.round(margin + i * height), bottom = Math.round(margin + (i + 1) * height);
        if (span && !bar.level && (bar.style !== "gap" || span.width >= 1)) {
          p.rect(bar.style === "gap" ? "soft" : bar.color, span.left, top, span.width, bottom - top - (height >= 3 ? 1 : 0), bar.alpha);
        }
      }
    });
    for (const mark of this.chart.marks) p.rect(mark.color, Math.round(p.x(mark.at)), 0, mark.width, 32);
    if (!this.selected) return;
    const left = p.x(this.selected.a), right = p.x(this.selected.b);
    p.rect("card", 0, 0, left, 32, 0.72);
    p.rect("card", right, 0, p.width - right, 32, 0.72);
    p.g.strokeStyle = p.color("text");
    p.g.strokeRect(left + 0.5, 0.5, Math.max(right - left - 1, 2), 31);
  }

  /**
   * Shows the tooltip of the shortest bar near the pointer.
   * @param {PointerEvent} e
   */
  point(e) {
    const at = timeAt(e, this.lanes, this.view), near = (3 * (this.view.b - this.view.a)) / this.lanes.clientWidth;
    const row = this.rows.find((r) => e.offsetY >= r.y && e.offsetY < r.y + r.height);
    const offset = (/** @type {import("./paint.js").Bar} */ bar) => (row ? Math.abs(barTop(row, bar) + row.barHeight / 2 - e.offsetY) : 0);
    const [bar] = (row?.bars ?? []).filter((b) => b.tip && at >= b.a - near && at <= b.b + near)
      .sort((p, q) => offset(p) - offset(q) || (p.b - p.a) - (q.b - q.a));
    const lines = bar ? bar.tip?.() : row?.tip?.(at);
    this.tip.hidden = !lines;
    if (!lines) return;
    render(this.tip, lines.filter(Boolean).map((line, i) => h(i ? "span" : "b", null, line)));
    const below = e.offsetY + 18, fits = below + this.tip.offsetHeight < this.lanes.clientHeight + 40;
    this.tip.style.left = Math.max(0, Math.min(e.offsetX + 14, this.lanes.clientWidth - this.tip.offsetWidth)) + "px";
    this.tip.style.top = (fits ? below : e.offsetY - this.tip.offsetHeight - 10) + "px";
  }

  listenToLanes() {
    const { lanes } = this;
    /**
     * The time that is held under the pointer.
     * @type {number | null}
     */
    let grabbed = null;
    const pan = (/** @type {number} */ by) => this.show(this.view.a + by, this.view.b + by);
    lanes.addEventListener("pointerdown", (e) => {
      grabbed = timeAt(e, lanes, this.view);
      lanes.setPointerCapture(e.pointerId);
      this.point(e); // a touch screen has no hover
    });
    lanes.addEventListener("pointermove", (e) => {
      if (grabbed === null) this.point(e);
      else pan(grabbed - timeAt(e, lanes, this.view));
    });
    lanes.addEventListener("lostpointercapture", () => (grabbed = null));
    lanes.addEventListener("pointerleave", (e) => (this.tip.hidden = e.pointerType !== "touch"));
    lanes.addEventListener("blur", () => (this.tip.hidden = true));
    lanes.addEventListener("dblclick", (e) => this.zoom(0.4, timeAt(e, lanes, this.view)));
    lanes.addEventListener("wheel", (e) => {
      if (!e.ctrlKey && !e.metaKey) return;
      e.preventDefault();
      this.zoom(e.deltaY > 0 ? 1.25 : 0.8, timeAt(e, lanes, this.view));
    }, { passive: false });
    lanes.addEventListener("keydown", (e) => {
      const step = (this.view.b - this.view.a) / 5;
      const action = {
        ArrowLeft: () => pan(-step), ArrowRight: () => pan(step),
        "+": () => this.zoom(0.6), "-": () => this.zoom(1.6), Home: () => this.show(0, Infinity),
      }[e.key];
      if (!action || e.ctrlKey || e.metaKey || e.altKey) return;
      e.preventDefault();
      action();
    });
  }

  /** Dragging in the overview selects an interval, and a click moves the selection. */
  listenToOverview() {
    const { overview } = this;
    /** @type {{x: number, at: number} | null} */
    let start = null;
    const dragged = (/** @type {PointerEvent} */ e) => start !== null && Math.abs(e.clientX - start.x) > 3;
    overview.addEventListener("pointerdown", (e) => {
      start = { x: e.clientX, at: timeAt(e, overview, this.chart.whole) };
      overview.setPointerCapture(e.pointerId);
    });
    overview.addEventListener("pointermove", (e) => {
      const at = timeAt(e, overview, this.chart.whole);
      if (start && dragged(e)) this.show(Math.min(at, start.at), Math.max(at, start.at));
    });
    overview.addEventListener("pointerup", (e) => {
      const half = (this.view.b - this.view.a) / 2;
      if (start && !dragged(e)) this.show(start.at - half, start.at + half);
    });
    overview.addEventListener("lostpointercapture", () => (start = null));
  }
}

/**
 * Returns the time under the pointer.
 * @param {MouseEvent} e
 * @param {Element} canvas
 * @param {Interval} shown
 */
function timeAt(e, canvas, shown) {
  const box = canvas.getBoundingClientRect();
  return shown.a + ((e.clientX - box.left) / box.width) * (shown.b - shown.a);
}
