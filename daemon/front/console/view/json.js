// JSON with exact 64-bit integers, and escaping of invisible characters in strings.

const exactJson = /** @type {any} */ (JSON);
/** Control characters and bidirectional formatting characters. */
const HIDDEN = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/**
 * Parses JSON, preserving integers that are too large for a number.
 * @param {string} text
 * @param {boolean} [keepsFloats] Also preserves `1.0`, for values that may be written back.
 * @returns {any}
 */
export function parse(text, keepsFloats = false) {
  if (!exactJson.rawJSON || !(keepsFloats ? /\d{16}|\d\.0\b|\de\+?\d\d\b/ : /\d{16}/).test(text))
    return JSON.parse(text);
  /** @param {string} _ @param {unknown} value @param {{source: string}} context */
  const reviver = (_, value, context) =>
    Number.isInteger(value) &&
    (!Number.isSafeInteger(value) || (keepsFloats && context.source.includes(".")))
      ? exactJson.rawJSON(context.source)
      : value;
  return exactJson.parse(text, reviver);
}

/** @param {unknown} value @returns {value is Record<string, any>} */
export const isMap = (value) =>
  typeof value === "object" &&
  value !== null &&
  !Array.isArray(value) &&
  !exactJson.isRawJSON?.(value);

/**
 * Whether a value is the placeholder for a secret. `{secret: NAME}` is plain data.
 * @param {unknown} value
 */
export const isSecret = (value) =>
  isMap(value) &&
  Object.keys(value).join() === "secret" &&
  /^(sha256:|withheld$)/.test(String(value.secret));

/** A map's key as a segment of a path. @param {string} key */
export const escapeKey = (key) => key.replaceAll("~", "~0").replaceAll("/", "~1");

/** Strings that the daemon might parse as YAML, a number or a keyword. */
const NEEDS_QUOTES = /^([[{"']|([-+.~\d]\S*|true|false|yes|no|on|off|null)?$)|\r/i;

/** Strings that a form would trim: whitespace around a single word or before a bracket. */
const PADDED = /^(\s+\S*\s*$|\S+\s+$|\s+[[{])/;

/** Returns the input that `console_value` parses as this value. @param {unknown} value */
export function toInputText(value) {
  if (typeof value === "string" && !NEEDS_QUOTES.test(value) && !PADDED.test(value)) return value;
  return JSON.stringify(value);
}

/** Replaces invisible characters with visible symbols. @param {string} text */
export const escapeInvisible = (text) =>
  text.replaceAll("\r\n", "\n").replace(HIDDEN, (character) => {
    const code = character.charCodeAt(0);
    return code < 32
      ? String.fromCharCode(0x2400 + code)
      : `<U+${code.toString(16).toUpperCase().padStart(4, "0")}>`;
  });

/**
 * The text of a text area, with the line ends of the text that it has opened with. A text area
 * turns every line end into a line feed.
 * @param {string} typed @param {string} [opened]
 */
export function withLineEnds(typed, opened = "") {
  if (opened.replace(/\r\n?/g, "\n") === typed) return opened;
  return opened.includes("\r\n") ? typed.replace(/\r?\n/g, "\r\n") : typed;
}

/** Stands for a map of the configuration that has not been read. */
export const UNREAD = Object.freeze({});
