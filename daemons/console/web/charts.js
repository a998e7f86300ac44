// Charts on a canvas. Each is a custom element with a `model` property. All charts over time share one cursor.

import { h, render } from "./dom.js";
import { clock, count, dateTime, day, duration, number, size, speed } from "./format.js";
import { changed, go } from "./state.js";

const MARGIN = { left: 68, right: 8, top: 8, bottom: 24 };
const TICK_SECONDS = [5, 15, 30, 60, 120, 300, 900, 1800, 3600, 10800, 21600, 43200, 86400, 172800, 604800, 2592000, 7776000];
const shown = new Set();
let cursor = null;

function moveCursor(time) {
  cursor = time;
  shown.forEach((chart) => chart.paint());
}

/** A round distance between grid lines, of which four reach `max`. */
function gridStep(max, isBytes) {
  const unit = isBytes ? 1024 ** Math.floor(Math.log2(Math.max(max, 1)) / 10) : 1;
  const power = unit * 10 ** Math.floor(Math.log10(max / 4 / unit));
  return power * [1, 2, 5, 10].find((factor) => factor * power * 4.001 >= max);
}

class Drawing extends HTMLElement {
  #model;
  #observer = new ResizeObserver(([{ contentRect }]) => {
    this.width = contentRect.width;
    this.height = contentRect.height;
    this.paint();
  });

  connectedCallback() {
    render(this, [h("canvas"), h(".tip")]);
    this.#observer.observe(this);
    shown.add(this);
    this.onpointermove = (event) => this.point(event.offsetX, event.offsetY);
    this.onpointerleave = this.onblur = () => this.point(null);
  }

  disconnectedCallback() {
    this.#observer.disconnect();
    shown.delete(this);
  }

  get model() {
    return this.#model;
  }

  set model(model) {
    this.#model = model;
    queueMicrotask(() => this.paint());
  }

  /** Takes a colour of the style sheet. */
  ink(name, alpha = 1) {
    this.pen.fillStyle = this.pen.strokeStyle = this.colors[name] ??= getComputedStyle(this).getPropertyValue(`--${name}`);
    this.pen.globalAlpha = alpha;
  }

  paint() {
    if (!this.width || !this.isConnected) return;
    const [canvas, box] = this.children;
    canvas.width = this.width * devicePixelRatio;
    canvas.height = this.height * devicePixelRatio;
    this.colors = {};
    this.pen = canvas.getContext("2d");
    this.pen.scale(devicePixelRatio, devicePixelRatio);
    this.pen.font = `11px ${getComputedStyle(this).fontFamily}`;
    const tip = this.draw();
    render(box, tip?.lines);
    if (tip) box.style.cssText = tip.x > this.width / 2 ? `right:${this.width - tip.x + 12}px` : `left:${tip.x + 12}px`;
  }
}

/** The model has `from`, `to`, `step`, `points` and `events`. Dragging zooms, unless it is `fixed`. */
class TimeDrawing extends Drawing {
  connectedCallback() {
    super.connectedCallback();
    this.onpointerdown = (event) => {
      this.setPointerCapture(event.pointerId);
      this.dragStart = this.model.fixed || event.button ? null : this.timeAt(event.offsetX);
    };
    this.onpointercancel = () => (this.dragStart = null);
    this.onpointerup = (event) => {
      const end = this.timeAt(event.offsetX);
      const [from, to] = [this.dragStart ?? end, end].sort((one, other) => one - other);
      this.dragStart = null;
      if (this.x(to) - this.x(from) > 8) go(changed({ from: Math.floor(from), to: Math.ceil(Math.max(to, from + 10)) }));
    };
    this.onkeydown = (event) => {
      const direction = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (direction) this.point(this.x((cursor ?? this.model.to) + direction * this.model.step));
    };
  }

  get bottom() {
    return this.height - MARGIN.bottom;
  }

  get plotWidth() {
    return this.width - MARGIN.left - MARGIN.right;
  }

  x(time) {
    return MARGIN.left + ((time - this.model.from) / (this.model.to - this.model.from)) * this.plotWidth;
  }

  timeAt(x) {
    return this.model.from + Math.min(Math.max((x - MARGIN.left) / this.plotWidth, 0), 1) * (this.model.to - this.model.from);
  }

  point(x) {
    moveCursor(x == null ? null : this.timeAt(x));
  }

  label(text, x, y, align) {
    this.ink("muted");
    this.pen.textAlign = align;
    this.pen.fillText(text, x, y + 4);
  }

  gridLine(text, y) {
    this.label(text, MARGIN.left - 8, y, "right");
    this.ink("border", 0.7);
    this.pen.fillRect(MARGIN.left, Math.round(y), this.plotWidth, 1);
  }

  drawTimes() {
    const { from, to } = this.model;
    const least = ((to - from) * 72) / Math.max(this.plotWidth, 72);
    const tick = TICK_SECONDS.find((seconds) => seconds >= least) ?? least;
    const zone = new Date().getTimezoneOffset() * 60;
    for (let time = Math.ceil((from - zone) / tick) * tick + zone; time < to; time += tick) {
      const text = tick >= 86400 ? day(time * 1000) : clock(time * 1000).slice(0, tick < 60 ? 8 : 5);
      if (this.x(time) < this.width - 24) this.label(text, this.x(time), this.height - 8, "center");
    }
  }

  draw() {
    const { points, step, events = [], empty } = this.model;
    this.drawTimes();
    const hasValues = this.drawScale();
    if (!hasValues) this.label(empty, MARGIN.left + this.plotWidth / 2, this.bottom / 2, "center");
    this.pen.clip(new Path2D(`M${MARGIN.left} 0H${this.width}V${this.height}H${MARGIN.left}`));
    if (hasValues) this.drawValues();
    for (const { level, time } of events) {
      this.ink(level === "info" ? "faint" : `${level}-mark`);
      this.pen.fill(new Path2D(`M${this.x(time)} ${this.bottom + 2}l4 6h-8`));
    }
    if (cursor == null) return null;
    const x = this.x(cursor);
    this.ink("muted");
    this.pen.fillRect(x, MARGIN.top, 1, this.bottom - MARGIN.top);
    this.ink("accent", 0.15);
    if (this.dragStart) this.pen.fillRect(x, MARGIN.top, this.x(this.dragStart) - x, this.bottom - MARGIN.top);
    const point = points.find(({ time }) => Math.abs(time - cursor) <= step / 2);
    const near = this.matches(":hover, :focus") ? events.filter(({ time }) => Math.abs(this.x(time) - x) < 5) : [];
    const notes = near.slice(-2).map(({ message }) => h("p", message));
    return { x, lines: [h(".muted", dateTime(cursor * 1000)), point && this.describe(point), notes] };
  }
}

/** The model also has `lines`, each with a `name`, a `field` of the points and a `color`, and their `format`. */
class LineChart extends TimeDrawing {
  drawScale() {
    const { lines, points, format } = this.model;
    const values = lines.flatMap(({ field }) => points.map((point) => point[field])).filter((value) => value != null);
    const isBytes = [size, speed].includes(format);
    const max = Math.max(...values, isBytes ? 4096 : format === duration ? 1e-5 : format === number ? 4 : 0.04);
    const step = gridStep(max, isBytes);
    const steps = Math.ceil(max / step);
    this.y = (value) => this.bottom - (value / step / steps) * (this.bottom - MARGIN.top);
    for (let line = 0; line <= (values.length && steps); line++) this.gridLine(line ? format(line * step) : "0", this.y(line * step));
    return values.length > 0;
  }

  /** The stretches without a gap, as coordinates. */
  runs({ field, dashed }) {
    const runs = [];
    let last = -Infinity;
    for (const point of this.model.points.filter((point) => point[field] != null)) {
      if (!runs.length || (!dashed && point.time - last > this.model.step * 1.5 + 1)) runs.push([]);
      runs.at(-1).push([this.x(point.time), this.y(point[field])]);
      last = point.time;
    }
    return runs;
  }

  drawValues() {
    for (const line of this.model.lines) {
      this.pen.setLineDash(line.dashed ? [4, 5] : []);
      for (const run of this.runs(line)) {
        const path = `M${run.join("L")}h0.1`;
        Object.assign(this.pen, { lineWidth: run.length > 1 ? 1.6 : 4, lineJoin: "round", lineCap: "round" });
        this.ink(line.color, line.dashed ? 0 : 0.09);
        this.pen.fill(new Path2D(`${path}V${this.bottom}H${run[0][0]}`));
        this.ink(line.color);
        this.pen.stroke(new Path2D(path));
      }
    }
  }

  describe(point) {
    const { lines, format } = this.model;
    return lines.map(({ name, field, color }) => point[field] != null && h("div", key(color, name), " ", h("b", format(point[field]))));
  }
}

/** How many operations took how long. The model also has the `bands` of the points' `latencies`. */
class LatencyMap extends TimeDrawing {
  drawScale() {
    const { bands = [], points } = this.model;
    const isUsed = (_, band) => points.some((point) => point.latencies[band] > 0);
    const [low, high] = [bands.findIndex(isUsed) - 2, bands.findLastIndex(isUsed) + 1];
    this.y = (band) => this.bottom - ((band - low) / (high - low)) * (this.bottom - MARGIN.top);
    if (high === 0) return false;
    bands.forEach((bound, band) => band % 4 === 0 && band >= low && band <= high && this.gridLine(duration(bound), this.y(band)));
    return true;
  }

  drawValues() {
    const { points, step } = this.model;
    const most = Math.max(...points.map((point) => Math.max(...point.latencies)));
    for (const { time, latencies } of points) {
      const [left, right] = [-0.5, 0.5].map((side) => Math.round(this.x(time + side * step)));
      latencies.forEach((operations, band) => {
        if (!operations) return;
        const [top, bottom] = [band, band - 1].map((edge) => Math.round(this.y(edge)));
        this.ink("accent", 0.1 + 0.9 * Math.sqrt(operations / most));
        this.pen.fillRect(left, top, right - left, bottom - top);
      });
    }
  }

  describe({ latencies }) {
    const band = latencies.findLastIndex((operations) => operations > 0);
    return band >= 0 && h("div", `${count(latencies[band], "operation")} took up to `, h("b", duration(this.model.bands[band])));
  }
}

/** The model is the load of each slot. */
class SlotMap extends Drawing {
  point(x, y) {
    const cell = (position) => Math.min(Math.max(Math.floor((position / this.width) * 64), 0), 63);
    this.pointed = x == null ? null : { x, slot: cell(y) * 64 + cell(x) };
    this.paint();
  }

  draw() {
    const most = Math.max(...this.model);
    const edge = (index) => Math.round((index * this.width) / 64);
    this.model.forEach((load, slot) => {
      const [column, row] = [slot % 64, slot >> 6];
      this.ink(load ? "accent" : "border", load ? 0.25 + 0.75 * Math.sqrt(load / most) : 0.5);
      this.pen.fillRect(edge(column), edge(row), edge(column + 1) - edge(column) - 1, edge(row + 1) - edge(row) - 1);
    });
    const { x, slot } = this.pointed ?? {};
    return this.pointed && { x, lines: [`Slot ${slot}: `, h("b", `${number(this.model[slot])} requests/s`)] };
  }
}

customElements.define("line-chart", LineChart);
customElements.define("latency-map", LatencyMap);
customElements.define("slot-map", SlotMap);

/** An entry of a legend. */
export const key = (color, name) => h("span.key", { style: `--color:var(--${color})` }, name);
export const drawing = (tag, label, model) => h(`${tag}.drawing`, { role: "img", "aria-label": label, tabindex: 0, model });
