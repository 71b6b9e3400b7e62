// Turns a filter into a condition on the table `t`.
//
// A column may hold values of any type, and SQLite orders every text after every number. A filter
// therefore compares its value only with stored values of a type that it can represent.

import { json } from "./api.js";
import { quote } from "./sql.js";

/**
 * @import { Column } from "./browse.js"
 * @typedef {{ column?: Column, test: string, value: string }} Filter Without a column, any may match.
 * @typedef {string[]} Condition The SQL, followed by its parameters.
 */

export const TESTS = ["contains", "=", "!=", "<", "<=", ">", ">=", "is NULL", "is not NULL"];

const NUMBER = /^[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i;

/** A year, a month, a day, or a day with a part of a time. It stands for that whole period. */
const PERIOD = /^\d{4}(-\d\d(-\d\d([ T]\d\d(:\d\d(:\d\d(\.\d+)?)?)?)?)?)?$/;

/** The node would parse a parameter like x'00' as a blob, so each has a prefix that SQL strips. */
const TEXT = "substr(?, 2)";
export const bound = (text = "") => `:${text}`;

/** Qualified with the alias, so that SQLite cannot read a dropped column's name as a string. */
export const cell = (name = "") => `t.${quote(name)}`;

/**
 * Returns a GLOB pattern that finds a text in either case.
 * @param {string} text
 */
function anyCase(text) {
  const classes = [...text].map((letter) => {
    const upper = letter.toUpperCase();
    // After another letter, the Greek sigma gets its second lower-case form.
    const lower = [letter.toLowerCase(), upper.toLowerCase(), `A${upper}`.toLowerCase().slice(1)];
    const all = new Set([letter, upper, ...lower].filter((form) => [...form].length === 1));
    return all.size > 1 || "*?[".includes(letter) ? `[${[...all].join("")}]` : letter;
  });
  return `*${classes.join("")}*`;
}

/** @type {(value: string, searched: Column[]) => Condition} */
function contains(value, searched) {
  // lower() knows only ASCII, whereas GLOB reads a value only up to its first zero byte.
  const isAscii = /^\p{ASCII}*$/u.test(value);
  const finds = searched.map(({ name }) =>
    isAscii
      ? `instr(lower(${cell(name)}), lower(${TEXT})) > 0`
      : `lower(${cell(name)}) GLOB ${TEXT}`,
  );
  const wanted = bound(isAscii ? value : anyCase(value));
  return [`1 IN (${finds.join(", ")})`, ...searched.map(() => wanted)];
}

/**
 * Compares the start of each date with a period. In a column of dates, a number is a year, a Julian
 * day, or Unix time in seconds or milliseconds.
 * @type {(own: string, test: string, period: string, hasNumbers: boolean) => Condition}
 */
function comparesDates(own, test, period, hasNumbers) {
  const ofNumber = `WHEN typeof(${own}) NOT IN ('integer', 'real') THEN NULL
    WHEN ${own} BETWEEN 1000 AND 9999 THEN CAST(${own} AS TEXT)
    ELSE datetime(iif(abs(${own} + 0.0) > 1e11, ${own} / 1000.0, ${own}), 'auto', 'subsec')`;
  const date = `CASE WHEN typeof(${own}) = 'text' AND ${own} GLOB '[0-9][0-9][0-9][0-9]-[0-9][0-9]*'
    THEN replace(${own}, 'T', ' ') ${hasNumbers ? ofNumber : ""} END`;
  // A date without a time is the start of its day.
  const whole = `${date} || substr('0000-01-01 00:00:00.000000000', length(${date}) + 1)`;
  return [`substr(${whole}, 1, ${period.length}) ${test} ${TEXT}`, bound(period.replace("T", " "))];
}

/**
 * Returns one comparison for each type of value that the typed text can represent.
 * @type {(own: string, test: string, value: string, kind: string) => Condition[]}
 */
function comparisons(own, test, value, kind) {
  if (kind === "date" && PERIOD.test(value)) return [comparesDates(own, test, value, true)];
  const hex = /^x'((?:[\da-f]{2})*)'$/i.exec(value)?.[1];
  const isNumber = kind !== "text" && NUMBER.test(value);
  const isText = test === "=" || kind === "textual" || (!isNumber && hex === undefined);
  const isPeriod = kind === "any" && test !== "=" && PERIOD.test(value);
  /** @type {(types: string, sql: string, parameter: string) => Condition} */
  const typed = (types, sql, parameter) => [
    `typeof(${own}) IN (${types}) AND ${sql}`,
    bound(parameter),
  ];
  const all = [];
  if (hex !== undefined) all.push(typed("'blob'", `${own} ${test} unhex(${TEXT})`, hex));
  if (isNumber)
    all.push(typed("'integer', 'real'", `${own} ${test} CAST(${TEXT} AS NUMERIC)`, value));
  if (isPeriod) all.push(comparesDates(own, test, value, false));
  // The plus sign keeps a numeric column from converting the text, but also from using its index.
  else if (isText)
    all.push(
      typed("'text'", `${isNumber && test !== "=" ? "+" : ""}${own} ${test} ${TEXT}`, value),
    );
  return all;
}

/** @type {(filter: Filter, columns: Column[]) => Promise<Condition>} */
export async function condition({ column, test, value }, columns) {
  if (!column || test === "contains") return contains(value, column ? [column] : columns);
  const own = cell(column.name);
  if (test.startsWith("is")) return [`${own} ${test}`];
  const kind = await json(
    `console/column-kind?${new URLSearchParams({ q: column.type || "ANY" })}`,
  );
  const all = comparisons(own, test === "!=" ? "=" : test, value, kind);
  const any = all.map(([sql]) => `(${sql})`).join(" OR ");
  return [test === "!=" ? `(${any}) IS NOT 1` : any, ...all.map(([, parameter]) => parameter)];
}
