// Draws the rows of a timeline on a canvas. Colors are the names of CSS variables.
import { printable } from "../lib/format.js";

/**
 * @typedef {object} Bar
 * @property {number} a start, in milliseconds
 * @property {number} b end
 * @property {string} color
 * @property {"band" | "gap" | "overlap" | "run" | "failure"} [style] a band is translucent and a gap is hatched; a run is half as high as a failure, and both show however short they are
 * @property {string} [label]
 * @property {string} [owner] the ID of its entry in the legend
 * @property {number} [alpha]
 * @property {number} [level] the line that it takes in its row
 * @property {() => string[]} [tip] the lines of its tooltip
 *
 * @typedef {object} Row
 * @property {string} label
 * @property {string} [href]
 * @property {string} [color] of the label
 * @property {number} barHeight
 * @property {number} [space] above the row
 * @property {boolean} [isKey] the row is shaded, and appears in the overview
 * @property {Bar[]} bars
 * @property {(p: Painter, row: PlacedRow) => void} [paint] draws anything but bars
 * @property {(at: number) => string[] | null} [tip] the tooltip where there is no bar
 *
 * @typedef {Row & {y: number, height: number}} PlacedRow
 * @typedef {{a: number, b: number}} Interval
 */

export const axisHeight = 22;

export class Painter {
  /**
   * Resizes and clears the canvas.
   * @param {HTMLCanvasElement} canvas
   * @param {number} height
   * @param {Interval} view
   */
  constructor(canvas, height, view) {
    const ratio = window.devicePixelRatio || 1;
    this.canvas = canvas;
    this.view = view;
    this.width = canvas.getBoundingClientRect().width;
    this.fontFamily = getComputedStyle(canvas).fontFamily;
    canvas.style.height = height + "px";
    canvas.width = Math.round(this.width * ratio);
    canvas.height = Math.round(height * ratio);
    this.g = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
    this.g.scale(ratio, ratio);
    this.g.textBaseline = "middle";
    /** @type {Record<string, string>} */
    this.colors = {};
  }

  /**
   * Resolves a color for the current theme.
   * @param {string} name
   */
  color(name) {
    if (!this.colors[name]) {
      this.canvas.style.color = `var(--${name})`;
      this.colors[name] = getComputedStyle(this.canvas).color;
    }
    return this.colors[name];
  }

  /** @param {number} at */
  x(at) {
    return ((at - this.view.a) / (this.view.b - this.view.a)) * this.width;
  }

  /**
   * Returns the left edge and width of an interval, or null if it is out of view.
   * @param {Interval} i
   */
  span({ a, b }) {
    if (b < this.view.a || a > this.view.b) return null;
    const left = Math.max(this.x(a), 0);
    return { left, width: Math.min(this.x(b), this.width) - left };
  }

  /**
   * @param {string} color
   * @param {number} x
   * @param {number} y
   * @param {number} width
   * @param {number} height
   */
  rect(color, x, y, width, height, alpha = 1) {
    this.g.globalAlpha = alpha;
    this.g.fillStyle = this.color(color);
    this.g.fillRect(x, y, Math.max(width, 1), height);
    this.g.globalAlpha = 1;
  }

  /**
   * Draws text, shortened to fit into room.
   * @param {string} text
   * @param {string} color
   * @param {number} x
   * @param {number} y
   * @param {number} room
   */
  text(text, color, x, y, room) {
    this.g.font = "11px " + this.fontFamily;
    let shown = printable(text);
    for (let n = Math.min(shown.length, 120); this.g.measureText(shown).width > room; n--) {
      if (n < 3) return;
      shown = shown.slice(0, n - 1) + "…";
    }
    this.g.fillStyle = this.color(color);
    this.g.fillText(shown, x, y);
  }
}

/**
 * Gives each bar the first level on which it overlaps no earlier one.
 * @param {Bar[]} bars sorted by start
 * @param {number} [minLength] the time that a short bar occupies
 */
export function stack(bars, minLength = 0, maxLevels = Infinity) {
  /** @type {number[]} */
  const ends = [];
  return bars.map((bar) => {
    let level = ends.findIndex((end) => end <= bar.a);
    if (level < 0) level = ends.length < maxLevels ? ends.length : ends.indexOf(Math.min(...ends));
    ends[level] = Math.max(bar.b, bar.a + minLength);
    return { ...bar, level };
  });
}

/**
 * @param {Row[]} rows
 * @returns {PlacedRow[]}
 */
export function placeRows(rows) {
  let bottom = axisHeight;
  return rows.map((row) => {
    const levels = row.bars.reduce((most, bar) => Math.max(most, (bar.level ?? 0) + 1), 1);
    const placed = { ...row, y: bottom + (row.space ?? 0), height: levels * (row.barHeight + 2) + 4 };
    bottom = placed.y + placed.height;
    return placed;
  });
}

/**
 * @param {PlacedRow} row
 * @param {Bar} bar
 */
export const barTop = (row, bar) => row.y + 3 + (bar.level ?? 0) * (row.barHeight + 2);

const tickSteps = [
  ...[10, 20, 50, 100, 200, 500],
  ...[1, 2, 5, 10, 15, 30].flatMap((n) => [n * 1e3, n * 60e3]),
  ...[1, 2, 6, 12, 24, 48, 168, 720, 2160].map((n) => n * 3600e3),
].sort((p, q) => p - q);

/**
 * @param {Painter} p
 * @param {number} height
 * @param {(at: number, decimals: number) => string} clock
 * @param {number} origin a time that has a tick
 */
export function paintAxis(p, height, clock, origin) {
  const wanted = (p.view.b - p.view.a) / Math.max(2, p.width / 100);
  const step = tickSteps.find((s) => s >= wanted) ?? wanted;
  for (let at = origin + Math.ceil((p.view.a - origin) / step) * step; at <= p.view.b; at += step) {
    const x = Math.round(p.x(at)), label = clock(at, step < 100 ? 2 : step < 1000 ? 1 : 0);
    p.rect("line", x, 4, 1, height - 4);
    if (p.width - x > 7 * label.length) p.text(label, "dim", x + 4, 10, Infinity);
  }
}

/**
 * @param {Painter} p
 * @param {PlacedRow} row
 * @param {string | null} only the owner to highlight
 */
export function paintRow(p, row, only) {
  p.rect("line", 0, row.isKey ? row.y + 3 + row.barHeight / 2 : row.y + row.height - 1, p.width, 1);
  row.paint?.(p, row);
  row.bars.forEach((bar, i) => {
    const span = p.span(bar);
    if (!span) return;
    const { left, width } = span, top = barTop(row, bar), height = row.barHeight, middle = top + height / 2 + 0.5;
    if (bar.style === "gap") {
      if (width >= 1) paintGap(p, bar.color, left, top, width, height);
    } else if (bar.style === "overlap") {
      for (const y of [top - 2, top + height - 2]) p.rect(bar.color, left - 2, y, width + 4, 4);
    } else if (bar.style === "run" || bar.style === "failure") {
      p.rect(bar.color, Math.min(left, p.width - 3), top, Math.max(width - 1, 3), bar.style === "run" ? height / 2 : height - 2);
    } else if (bar.style === "band") { // its label may extend to the next band
      const next = row.bars.find((other, j) => j > i && other.level === bar.level);
      p.rect(bar.color, left, top, width, height, bar.alpha ?? 0.4);
      p.rect(bar.color, left, top, 2, height);
      const x = left + 5 + (width < 24 ? width : 0);
      p.text(bar.label ?? "", "text", x, middle, Math.min(next ? p.x(next.a) : Infinity, p.width) - x - 2);
    } else {
      const faded = only !== null && bar.owner !== only;
      p.rect(bar.color, left, top, width > 4 ? width - 1 : width, height, faded ? 0.14 : bar.alpha);
      if (bar.label && !faded && width > 24) p.text(bar.label, "on", left + 6, middle, width - 10);
    }
  });
}

/**
 * @param {Painter} p
 * @param {string} color
 * @param {number} x
 * @param {number} y
 * @param {number} width
 * @param {number} height
 */
function paintGap(p, color, x, y, width, height) {
  const { g } = p;
  p.rect("bad-bg", x, y, width, height);
  g.save();
  g.beginPath();
  g.rect(x, y, width, height);
  g.clip();
  g.beginPath();
  for (let at = x - height; at < x + width; at += 5) {
    g.moveTo(at, y + height);
    g.lineTo(at + height, y);
  }
  g.strokeStyle = p.color(color);
  g.stroke();
  g.restore();
}
