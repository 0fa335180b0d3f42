// The output of one command, fetched by byte offset so that no line is lost or duplicated. It is
// rendered as plain blocks, so the browser's search and selection and screen readers all work.

import { pageUrl } from "../address.js";
import { call } from "../api.js";
import { TerminalText } from "./terminal.js";

const BLOCK_LINES = 1000;
const BLOCK_CHARS = 256 << 10;
/** Number of characters shown at each end of a long output. */
const END_CHARS = 16 << 20;

/** @param {string} text @returns {Uint8Array} */
function fromBase64(text) {
  const native = Reflect.get(Uint8Array, "fromBase64");
  if (native) return native(text);
  const raw = atob(text);
  const bytes = new Uint8Array(raw.length);
  for (let index = 0; index < raw.length; index++) bytes[index] = raw.charCodeAt(index);
  return bytes;
}

export class Output {
  element = Object.assign(document.createElement("div"), {
    className: "output terminal",
    tabIndex: 0,
    role: "region",
  });
  isComplete = false;
  #from = 0;
  #wasLive = false;
  #decoder = new TextDecoder();
  #terminal = new TerminalText();
  #block = document.createElement("pre");
  #lines = 0;
  #chars = 0;
  #headChars = 0;
  #tailChars = 0;
  /** @type {[Element, number][]} */
  #tail = [];
  #gap = Object.assign(document.createElement("p"), {
    className: "notice doubtful",
    textContent: "The middle is left out here. Save downloads the full output.",
  });

  /** @param {string} job @param {string} command */
  constructor(job, command) {
    this.name = [job, command];
    this.element.ariaLabel = `Output of ${command}`;
    this.element.addEventListener("keydown", (event) => {
      // Smooth scrolling would lay out every block on its way.
      if (event.key !== "End" && event.key !== "Home") return;
      event.preventDefault();
      this.element.scrollTop = event.key === "End" ? this.element.scrollHeight : 0;
    });
  }

  /** Fetches new output while the element is on the page. */
  async read() {
    const box = this.element;
    const fetchChunk = () => call("job_output", [...this.name, this.#from]);
    /** @type {ReturnType<typeof fetchChunk> | undefined} */
    let prefetched;
    while (!this.isComplete && box.isConnected) {
      const answer = await (prefetched ?? fetchChunk());
      const { piece, next, running } = answer;
      const bytes = fromBase64(piece.base64);
      this.#wasLive ||= Boolean(running);
      // Reading a height forces a layout, so do it only for live output.
      const isAtBottom = this.#wasLive && box.scrollHeight - box.scrollTop - box.clientHeight < 40;
      this.#from += bytes.length;
      // Prefetch the next chunk while this one is rendered.
      if (next !== null) prefetched = fetchChunk();
      this.isComplete = next === null && !running;
      this.#append(this.#decoder.decode(bytes, { stream: !this.isComplete }));
      if (this.isComplete && this.#from < answer.output_bytes) {
        const size = this.#from.toLocaleString("en");
        const textContent = `The node kept only the first ${size} bytes (exec.output_bytes_max).`;
        box.after(Object.assign(this.#gap.cloneNode(), { textContent }));
      }
      if (isAtBottom) box.scrollTop = box.scrollHeight;
      if (next === null) return;
    }
  }

  /** @param {string} text */
  #append(text) {
    for (let start = 0, end = 0; start < text.length; start = end) {
      if (this.#lines >= BLOCK_LINES || this.#chars >= BLOCK_CHARS) this.#closeBlock();
      while (end < text.length && this.#lines < BLOCK_LINES) {
        end = text.indexOf("\n", end) + 1 || text.length;
        if (text[end - 1] === "\n") this.#lines++;
      }
      this.#terminal.append(this.#block, text.slice(start, end), this.isComplete);
      this.#chars += end - start;
      if (!this.#block.isConnected) this.element.append(this.#block);
    }
  }

  #closeBlock() {
    this.#block.className = "full";
    if (this.#headChars < END_CHARS) {
      this.#headChars += this.#chars;
    } else {
      this.#tail.push([this.#block, this.#chars]);
      this.#tailChars += this.#chars;
    }
    while (this.#tailChars > END_CHARS) {
      const [[block, chars]] = this.#tail.splice(0, 1);
      block.replaceWith(this.#gap);
      this.#tailChars -= chars;
    }
    [this.#block, this.#lines, this.#chars] = [document.createElement("pre"), 0, 0];
  }

  /** Downloads the output with a one-time code, because a link cannot send the session key. */
  async save() {
    const { code } = await call("console_code", this.name);
    Object.assign(document.createElement("a"), {
      href: pageUrl(`save/${code}`),
      download: `${this.name.join("-")}.txt`,
    }).click();
  }
}
