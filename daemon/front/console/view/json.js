// JSON whose integers have 64 bits, and texts that cannot disguise themselves.

const exact = /** @type {any} */ (JSON);
/** Control characters, and the marks that turn the direction of writing. */
const HIDDEN = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/** An integer that a number cannot hold keeps its digits. @param {string} text @returns {any} */
export function parse(text) {
  if (!exact.rawJSON || !/\d{16}/.test(text)) return JSON.parse(text);
  /** @param {string} _ @param {unknown} value @param {{source: string}} at */
  const keep = (_, value, at) =>
    Number.isInteger(value) && !Number.isSafeInteger(value) ? exact.rawJSON(at.source) : value;
  return exact.parse(text, keep);
}

/** @param {unknown} value @returns {value is Record<string, any>} */
export const isMap = (value) => value instanceof Object && !Array.isArray(value);

/** The mark that stands for a secret. `{secret: NAME}` is plain data. @param {unknown} value */
export const isSecret = (value) =>
  isMap(value) &&
  Object.keys(value).join() === "secret" &&
  /^(sha256:|withheld$)/.test(String(value.secret));

/** Texts that the daemon might read as YAML, as a number or as a keyword. */
const NEEDS_QUOTES = /^([[{"']|([-+.~\d]\S*|true|false|yes|no|on|off|null)?$)|\r/i;

/** A form drops the blanks around a single word, and before a bracket. */
const PADDED = /^(\s+\S*\s*$|\S+\s+$|\s+[[{])/;

/** The text that `console_value` reads as this value. @param {unknown} value */
export function toTyped(value) {
  if (typeof value === "string" && !NEEDS_QUOTES.test(value) && !PADDED.test(value)) return value;
  // YAML takes an exponent for a number only behind a decimal point.
  if (typeof value === "number") return String(value).replace(/^(-?\d+)e/, "$1.0e");
  return JSON.stringify(value);
}

/** A text with signs in the place of what is invisible. @param {string} text */
export const visible = (text) =>
  text.replaceAll("\r\n", "\n").replace(HIDDEN, (sign) => {
    const code = sign.charCodeAt(0);
    return code < 32
      ? String.fromCharCode(0x2400 + code)
      : `<U+${code.toString(16).toUpperCase().padStart(4, "0")}>`;
  });
