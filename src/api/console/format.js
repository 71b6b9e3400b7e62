// Formats numbers, sizes and times for display.

/** @param {number} value */
export const number = (value) => value.toLocaleString("en");

/** @type {(value: number, noun: string) => string} */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @type {(first: number, last: number) => string} */
export const statementsWere = (first, last) =>
  first === last ? `Statement ${first} was` : `Statements ${first} to ${last} were`;

/** @param {number} value */
export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log10(value) / 3));
  return power < 1
    ? count(value, "byte")
    : `${(value / 1000 ** power).toFixed(1)}\u00a0${"kMGT"[power - 1]}B`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 0.0001) return "< 0.1 ms";
  if (seconds < 1) return `${(seconds * 1000).toFixed(1)} ms`;
  if (seconds < 60) return `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (minutes <= 60) return `${minutes} min`;
  return hours < 24
    ? `${hours} h ${minutes % 60} min`
    : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** @param {number | string} time */
export const day = (time) => new Date(time).toLocaleDateString("en-GB", { dateStyle: "long" });

/** @param {number | string} time */
export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");

/** @param {number | string} time */
export const moment = (time) => `${day(time)}, ${clock(time)}`;

/** Like `moment`, with milliseconds. @param {number | string} time */
export const instant = (time) =>
  `${moment(time)}.${String(new Date(time).getMilliseconds()).padStart(3, "0")}`;

/** Converts the times in a server's message to the browser's time zone. @param {string} text */
export const withLocalTimes = (text) =>
  text.replace(/\d{4}-\d\d-\d\d [\d:.]+[+-]\d\d:\d\d/g, (time) => instant(time.replace(" ", "T")));

/** Matches a state that the leader's error suggests instead of an unavailable one. */
export const OFFER = /: get it with before=(\d+)/g;

/**
 * Adapts a server's message about the history, which is worded for the command-line client.
 * @param {string} text
 */
export const forTimeline = (text) =>
  withLocalTimes(text)
    .replaceAll("quorlite history", "the timeline")
    .replace(/with (?:--before |before=)(\d+)/g, "before entry $1");

const letters = new Intl.Segmenter();

/**
 * Cuts between two letters, of which an emoji with all its parts is one.
 * @type {(text: string, max: number) => string}
 */
export function shorten(text, max) {
  if (text.length <= max) return text;
  const end = letters.segment(text.slice(0, max + 2)).containing(max)?.index;
  return `${text.slice(0, end)}\u2026`;
}

/**
 * Formats a server error, which begins in lower case and has no full stop, as a sentence. A file
 * name at its start keeps its case.
 * @param {string} text
 */
export const sentence = (text) =>
  text
    .trim()
    .replace(/^(?!\S*[./]\S)./, (it) => it.toUpperCase())
    .replace(/\.?$/, ".");
