// The fields for a code of the second factor, and the dialog that asks for a fresh one.

import { html, render, svg } from "./lib/lit-html.js";

/** @typedef {{secret: string, qr: string[]}} Enrolment */

/** A scanner needs this many light modules around the code. */
const QUIET_ZONE = 4;

/** @param {string[]} rows Each has a `1` for a dark module. */
function qrCode(rows) {
  const side = rows.length + 2 * QUIET_ZONE;
  const modules = rows.flatMap((row, y) =>
    [...row].map((bit, x) => (bit === "1" ? `M${x + QUIET_ZONE} ${y + QUIET_ZONE}h1v1h-1z` : "")),
  );
  return html`<svg role="img" aria-label="QR code" width="220" viewBox="0 0 ${side} ${side}">
    ${svg`<rect width=${side} height=${side} fill="white" />
      <path d=${modules.join("")} fill="black" shape-rendering="crispEdges" />`}
  </svg>`;
}

/** @param {string} id @param {Enrolment} [enrolment] */
export const codeFields = (id, enrolment) =>
  html`${
      enrolment
        ? html`<p>Your group needs a second factor. Scan this, or type the key.</p>
            ${qrCode(enrolment.qr)}
            <p><code>${enrolment.secret}</code></p>`
        : null
    }
    <div class="field">
      <label for=${id}>Code</label>
      <input id=${id} name="totp" inputmode="numeric" autocomplete="one-time-code" required />
    </div>`;

/**
 * Resolves with the code, or with an empty string if the user gives up.
 * @param {string} reason @returns {Promise<string>}
 */
export function askForCode(reason) {
  const dialog = document.createElement("dialog");
  dialog.setAttribute("aria-labelledby", "fresh-title");
  render(
    html`<form method="dialog">
      <h2 id="fresh-title">Second factor</h2>
      <p role="status">${reason}</p>
      ${codeFields("fresh-code")}
      <div class="row">
        <button class="primary" value="given">Go on</button>
        <button formnovalidate>Cancel</button>
      </div>
    </form>`,
    dialog,
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) =>
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve((dialog.returnValue && dialog.querySelector("input")?.value) || "");
    }),
  );
}
