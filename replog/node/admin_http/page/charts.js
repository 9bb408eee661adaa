// Small charts of the last ten minutes: one time axis, one cursor for all of them, and words for who can't see them.

export const SPAN_MS = 600_000;
const SPAN_MIN_MS = 60_000;
const SVG = "http://www.w3.org/2000/svg";
const WIDTH = 600, HEIGHT = 100;
const GAP_MS = 7_000; // a longer silence is a hole in the line

export function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) made.setAttribute(name, value);
  }
  made.append(...children.flat().filter((child) => child !== undefined && child !== ""));
  return made;
}

function shape(tag, attributes) {
  const made = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  return made;
}

// The next "round" number above, so that the scale does not jump with every value.
function ceiling(value) {
  if (!(value > 0)) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  return [1, 1.5, 2, 3, 5, 7.5, 10].map((step) => step * unit).find((step) => step >= value * 1.02) ?? 10 * unit;
}

// Points as stretches without a hole.
function stretches(points, value) {
  const found = [];
  let before = -Infinity;
  for (const point of points) {
    if (value(point) === undefined) continue;
    if (point.at - before > GAP_MS) found.push([]);
    found.at(-1).push(point);
    before = point.at;
  }
  return found;
}

export class Chart {
  // lines: functions from a point to a number; isStacked: they lie on one another, as areas.
  constructor({ title, lines, isStacked = false, say, top, legend }) {
    Object.assign(this, { title, lines, isStacked, say, top, legend });
    this.now = element("p", { class: "now" });
    this.svg = shape("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" });
    this.scale = element("span", { class: "top", "aria-hidden": "true" });
    this.plot = element("div", { class: "plot" }, this.svg, this.scale);
    const axis = element("div", { class: "axis", "aria-hidden": "true" }, (this.begin = element("span")), element("span", {}, "now"));
    this.keys = element("ul", { class: "legend", hidden: legend ? undefined : "" });
    this.figure = element("figure", {}, element("figcaption", {}, title), this.now, this.plot, axis, this.keys);
  }

  // All charts show the same span: [begin, end].
  draw(shown, marks, [begin, end], cursor) {
    const x = (at) => (WIDTH * (at - begin)) / (end - begin);
    const minutes = Math.round((end - begin) / 60_000);
    this.begin.textContent = `${minutes} min ago`;
    const heights = shown.map((point) => {
      const values = this.lines.map((line) => line(point) ?? 0);
      return this.isStacked ? values.reduce((sum, one) => sum + one, 0) : Math.max(...values);
    });
    const highest = ceiling(Math.max(0, ...heights));
    const y = (value) => HEIGHT - (HEIGHT * value) / highest;
    const drawn = [HEIGHT, 0].map((at) => shape("line", { class: "grid", x1: 0, x2: WIDTH, y1: at, y2: at }));
    drawn.push(...(this.isStacked ? this.#areas(shown, x, y) : this.#lines(shown, x, y)));
    for (const at of marks) if (at > begin && at <= end) drawn.push(this.#upright("mark", x(at)));
    if (cursor !== undefined) drawn.push(this.#upright("cursor", x(cursor)));
    this.svg.replaceChildren(...drawn);
    this.scale.textContent = highest > 0 && shown.length ? this.top(highest) : "";
    const latest = shown.findLast((point) => this.lines[0](point) !== undefined); // nodes tell of a moment one after the other
    const point = cursor !== undefined ? nearest(shown, cursor) : latest?.at > end - GAP_MS ? latest : undefined;
    this.now.replaceChildren(...this.say(point));
    if (this.legend) this.keys.replaceChildren(...this.legend(point));
    this.svg.setAttribute("aria-label", `${this.title}, the last ${minutes} min: ${this.now.textContent} now, at most ${this.top(Math.max(0, ...heights))}`);
  }

  #upright(kind, at) {
    return shape("line", { class: kind, x1: at, x2: at, y1: 0, y2: HEIGHT });
  }

  #lines(points, x, y) {
    return this.lines.flatMap((line, number) =>
      stretches(points, line).flatMap((stretch) => {
        const path = stretch.map((point) => `${x(point.at).toFixed(1)},${y(line(point)).toFixed(1)}`).join("L");
        const ends = [stretch.at(-1), stretch[0]].map((point) => `${x(point.at).toFixed(1)},${HEIGHT}`).join("L");
        const drawn = [shape("path", { class: number ? "line second" : "line", d: `M${path}` })];
        if (!number) drawn.unshift(shape("path", { class: "area", d: `M${path}L${ends}Z` }));
        return drawn;
      }),
    );
  }

  #areas(points, x, y) {
    return stretches(points, this.lines[0]).flatMap((stretch) => {
      let floor = stretch.map(() => 0);
      return this.lines.map((line, number) => {
        const roof = stretch.map((point, position) => floor[position] + line(point));
        const edge = (heights) => heights.map((height, position) => `${x(stretch[position].at).toFixed(1)},${y(height).toFixed(1)}`);
        const d = `M${[...edge(roof), ...edge(floor).reverse()].join("L")}Z`;
        floor = roof;
        return shape("path", { class: `part-${number + 1}`, d });
      });
    });
  }
}

// From the first point on, but never less than a minute and never more than ten.
export function spanOf(points, end) {
  const begin = points.length ? points[0].at : end;
  return [Math.min(end - SPAN_MIN_MS, Math.max(end - SPAN_MS, begin)), end];
}

export function nearest(points, at) {
  return points.reduce((best, point) => (!best || Math.abs(point.at - at) < Math.abs(best.at - at) ? point : best), undefined);
}
