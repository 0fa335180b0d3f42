// The sentences of `what_happened`, with local times, and links to the jobs and things in them.

import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";
import { exactTime } from "./time.js";
import { jobLink, pageLink } from "./widgets.js";
import { isNodeName, realPaths } from "./words.js";

const KINDS_WITH_PAGES = ["database", "device", "schedule", "template"];
const OTHER_KINDS = [
  "bucket",
  "credential",
  "feed",
  "group",
  "permit",
  "plugin",
  "profile",
  "program",
  "token",
  "user",
];

/** @param {string} text */
export function linked(text) {
  const pieces = escapeInvisible(realPaths(text)).split(/("[^"]*"|`[^`]*`|\w(?:[\w./:@~-]*\w)?)/);
  return pieces.map((word, at) => {
    if (at % 2 === 0 || word.startsWith('"')) return word;
    if (word.startsWith("`")) return html`<code>${word.slice(1, -1)}</code>`;
    const before = pieces[at - 1] === " " ? pieces[at - 2]?.toLowerCase() : "";
    const kind = pieces[at - 4]?.toLowerCase() === "the" ? before : "";
    if (/^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(word) && Date.parse(word)) return exactTime(word);
    if (["job", "run", "plan"].includes(before) && /^\d+\.\d+$/.test(word)) return jobLink(word);
    if (KINDS_WITH_PAGES.includes(kind)) return pageLink(`${kind}s/${word}`, word);
    if (OTHER_KINDS.includes(kind)) return pageLink("history", word, { about: `${kind}:${word}` });
    if (word.startsWith("app/") && !pieces[at - 1].endsWith("/"))
      return pageLink(`config/${word}`, word);
    return isNodeName(word) ? pageLink(`nodes/${word}`, word) : word;
  });
}

/** @param {string[]} answers */
export const sentences = (answers) => answers.map((text) => html`<p>${linked(text)}</p>`);
