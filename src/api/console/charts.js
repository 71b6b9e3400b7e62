// Draws charts of the last hour. A line has a gap where no member has data.

import { card, drawing, el, fill } from "./dom.js";
import { bytes, duration, number } from "./format.js";

/** @typedef {(number | null)[]} Series */

/** The minimum span, so that the few samples of a new cluster are not stretched too far. */
const STEPS_MIN = 20;

/** @type {(title: string, values: Series, step: number, write: (value: number) => string) => HTMLElement} */
function chart(title, values, step, write) {
  const steps = Math.max(STEPS_MIN, values.length);
  const known = values.filter((it) => it !== null);
  const top = Math.max(0, ...known);
  let [line, area] = ["", ""];
  for (const [at, value] of values.entries()) {
    if (value === null) continue;
    const x = steps - values.length + at;
    const y = (98 - (92 * value) / (top || 1)).toFixed(1);
    const [begins, ends] = [at - 1, at + 1].map((it) => (values[it] ?? null) === null);
    const part = `${begins ? `${x} ${y}` : ""} ${ends ? x + 1 : x + 0.5} ${y}`;
    line += `${begins ? "M" : ""}${part}`;
    area += `${begins ? `M${x} 100 ` : ""}${part}${ends ? "V100z" : ""}`;
  }
  const picture = drawing(`0 0 ${steps} 100`, area, line);
  picture.setAttribute("preserveAspectRatio", "none");
  const figure = el("b");
  const show = (age = 0) => {
    const value = values.at(-1 - age) ?? null;
    const when = age > 0 && el("span", "quiet", ` ${duration(age * step)} ago`);
    fill(figure, value === null ? "\u2013" : write(value), when);
  };
  picture.onpointermove = ({ clientX }) => {
    const { right, width } = picture.getBoundingClientRect();
    show(Math.max(0, Math.floor(((right - clientX) / width) * steps)));
  };
  picture.onpointerleave = () => show();
  show();
  const peak = known.length > 0 ? `peak ${write(top)}` : "no figures";
  return card(
    el("div", "ends", el("h2", {}, title), figure),
    picture,
    el("div", "ends", el("small", {}, `last ${duration(steps * step)}`), el("small", {}, peak)),
  );
}

/** @param {{ step_seconds: number, writes: Series, mean_write_us: Series, database_bytes: Series }} hour */
export function charts({ step_seconds: step, writes, mean_write_us, database_bytes }) {
  /** @param {number} total */
  const rate = (total) => `${number(Number((total / step).toFixed(total < 10 * step ? 1 : 0)))}/s`;
  return [
    chart("Writes", writes, step, rate),
    chart("Write latency", mean_write_us, step, (micros) => duration(micros / 1e6)),
    chart("Database size", database_bytes, step, bytes),
  ];
}
