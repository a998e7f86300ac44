// Numbers, sizes and times as text. An unknown value is a dash.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const known = (format) => (value) => (value == null ? "–" : format(value));
const dated = (options) => new Intl.DateTimeFormat("en-GB", options).format;

export const number = known((value) => (Math.abs(value) >= 100 ? WHOLE.format(value) : `${+value.toFixed(value < 1 ? 2 : 1)}`));
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const percent = known((share) => `${number(share * 100)} %`);

export const size = known((bytes) => {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), UNITS.length - 1);
  return `${number(power ? bytes / 1024 ** power : Math.round(bytes))} ${UNITS[power]}`;
});
export const speed = known((bytes) => `${size(bytes)}/s`);

export const duration = known((seconds) => {
  if (seconds === 0) return "0";
  const long = [[86400, "day"], [3600, "hour"], [60, "minute"]].find(([unit]) => seconds >= 2 * unit);
  if (long) return count(Math.round(seconds / long[0]), long[1]);
  const [unit, name] = [[1, "s"], [1e-3, "ms"]].find(([unit]) => seconds >= 0.9995 * unit) ?? [1e-6, "µs"];
  return `${number(seconds / unit)} ${name}`;
});

// These take milliseconds since 1970, and use the browser's time zone.
export const clock = dated({ timeStyle: "medium" });
export const day = dated({ day: "numeric", month: "short" });
export const date = dated({ dateStyle: "medium" });
export const dateTime = (ms) => `${day(ms)} ${clock(ms)}`;

// The API has RFC 3339. Charts and URLs have seconds since 1970.
export const toSeconds = (time) => Date.parse(time) / 1000;
export const toTime = (seconds) => (seconds > 0 && seconds < 2 ** 32 ? new Date(seconds * 1000).toISOString() : null);
export const inSeconds = (records) => records.map((record) => ({ ...record, time: toSeconds(record.time) }));

export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const sum = (items, value) => items.reduce((total, item) => total + value(item), 0);

export const SIZE_PATTERN = String.raw`(?:(\d+)x)?(\d+(?:\.\d+)?) ?(?:([KMGTP])(?:iB)?|B)?`;

/** Reads `500GiB` or `2x16TiB`. Anything else gives null. */
export function parseSize(text) {
  const [, times = 1, amount, unit = "B"] = new RegExp(`^${SIZE_PATTERN}$`).exec(text ?? "") ?? [];
  return amount ? Math.floor(times * amount * 1024 ** "BKMGTP".indexOf(unit)) : null;
}

/** The shortest text from which `parseSize` gets the same size. */
export function exactSize(bytes) {
  if (!bytes) return `${bytes ?? ""}`;
  const power = [5, 4, 3, 2, 1, 0].find((power) => bytes % 1024 ** power === 0);
  return `${bytes / 1024 ** power}${UNITS[power]}`;
}

const TIME_UNITS = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]];
const inLargestUnit = (format) => (seconds) => {
  const [unit, name] = TIME_UNITS.find(([unit]) => seconds % unit === 0);
  return seconds ? format(seconds / unit, name) : "0";
};

// Seconds as commands take them, such as `7d`.
export const TIME_PATTERN = String.raw`0|\d+[smhd]`;
export const parseTime = (text) => parseInt(text) * (TIME_UNITS.find(([, name]) => text.endsWith(name[0]))?.[0] ?? 1);
export const exactTime = inLargestUnit((amount, name) => `${amount}${name[0]}`);
export const timeInWords = inLargestUnit(count);

export const child = (directory, name) => `${directory.replace(/\/$/, "")}/${name}`;

/** Quotes a word for bash, which reads `\xNN` as the API does. */
export const quoted = (word) => (/^[\w/.=+,@:-]+$/.test(word) ? word : `$'${word.replace(/\\(?!x)|'/g, "\\$&")}'`);
