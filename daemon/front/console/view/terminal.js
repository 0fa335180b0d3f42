// Draws a program's output as a terminal would: colours stay, a carriage return starts the line
// again, and other escape sequences (ECMA-48) are dropped. The text never becomes HTML.

import { escapeInvisible } from "./json.js";

const CONTROL =
  /\x1b\[([0-?]*)[ -/]*([@-~])|\x1b[\]PX^_][^\x07\x1b\n]*(?:\x07|\x1b\\)|\x1b[ -/]*[0-~]|\r+\n?/g;
/** The start of a sequence whose end may be in the next chunk. */
const UNFINISHED = /(\x1b(\[[0-?]*[ -/]*|[\]PX^_][^\x07\x1b\n]*\x1b?|[ -/]*)|\r)$/;
const SEQUENCE_CHARS_MAX = 2000;
/** Output beyond this many coloured pieces is plain, because each piece is an element. */
const SPANS_MAX = 100_000;
/** Plain pieces are joined into text nodes of about this length. */
const TEXT_NODE_CHARS = 4096;
const COLOURS = ["grey", "red", "green", "yellow", "blue", "magenta", "cyan", "grey"];

/** The nearest of the eight basic colours. @param {number[]} channels red, green and blue */
function nearestColour(channels) {
  const threshold = Math.max(...channels) * 0.6;
  return COLOURS[channels.reduce((sum, one, at) => sum + (one > threshold ? 1 << at : 0), 0)];
}

/** The nearest basic colour to one of xterm's 256. @param {number} index */
function paletteColour(index) {
  if (index < 16) return COLOURS[index % 8];
  if (index >= 232) return "grey";
  return nearestColour([36, 6, 1].map((weight) => Math.floor((index - 16) / weight) % 6));
}

export class TerminalText {
  #colour = "";
  #isBold = false;
  #unfinished = "";
  #spanCount = 0;
  /** Whether the next text replaces the last line. */
  #hasReturned = false;

  /**
   * Appends the next chunk of the output to an element.
   * @param {Element} element @param {string} chunk @param {boolean} isLast
   */
  append(element, chunk, isLast) {
    let text = this.#unfinished + chunk;
    this.#unfinished = isLast ? "" : (UNFINISHED.exec(text.slice(-SEQUENCE_CHARS_MAX))?.[0] ?? "");
    text = text.slice(0, text.length - this.#unfinished.length);
    let start = 0;
    for (const control of text.matchAll(CONTROL)) {
      this.#write(element, text.slice(start, control.index));
      start = control.index + control[0].length;
      if (control[0].endsWith("\n")) this.#write(element, "\n");
      else if (control[0].startsWith("\r")) this.#hasReturned = true;
      else if (control[2] === "m") this.#setStyle(control[1].split(/[;:]+/).map(Number));
    }
    this.#write(element, text.slice(start));
  }

  /** @param {Element} element @param {string} text */
  #write(element, text) {
    if (!text) return;
    if (this.#hasReturned && !text.startsWith("\n")) removeLastLine(element);
    this.#hasReturned = false;
    const textContent = escapeInvisible(text);
    const className = [this.#colour, this.#isBold ? "bold" : ""].join(" ").trim();
    const last = element.lastChild;
    if (className && this.#spanCount++ < SPANS_MAX)
      element.append(Object.assign(document.createElement("span"), { className, textContent }));
    else if (last instanceof Text && last.length < TEXT_NODE_CHARS) last.appendData(textContent);
    else element.append(textContent);
  }

  /** Applies "Select Graphic Rendition", without backgrounds. @param {number[]} codes */
  #setStyle(codes) {
    while (codes.length) {
      const [code] = codes.splice(0, 1);
      if (code === 38 || code === 48 || code === 58) {
        const [form, ...values] = codes.splice(0, codes[0] === 5 ? 2 : 4);
        if (code === 38)
          this.#colour = form === 5 ? paletteColour(values[0]) : nearestColour(values);
      }
      if (code === 0 || code === 39) this.#colour = "";
      if (code === 0 || code === 1 || code === 22) this.#isBold = code === 1;
      if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97))
        this.#colour = COLOURS[code % 10];
    }
  }
}

/** @param {Element} element */
function removeLastLine(element) {
  for (let node = element.lastChild; node; node = element.lastChild) {
    const text = node.textContent ?? "";
    const end = text.lastIndexOf("\n") + 1;
    if (end) return void (node.textContent = text.slice(0, end));
    node.remove();
  }
}

/** An element with a whole output. @param {string} text */
export function terminalText(text) {
  const element = Object.assign(document.createElement("code"), { className: "terminal" });
  new TerminalText().append(element, text, true);
  return element;
}
