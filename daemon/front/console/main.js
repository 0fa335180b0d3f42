// Opens the page of the address, and keeps that page fresh.

import { ROOT, go, pathOf } from "./address.js";
import { Refusal, pause } from "./api.js";
import { html, render } from "./lib/lit-html.js";
import { followNews } from "./news.js";
import { config } from "./pages/config.js";
import { devices } from "./pages/devices.js";
import { job } from "./pages/job.js";
import { jobs } from "./pages/jobs.js";
import { catalogue } from "./pages/catalogue.js";
import { overview } from "./pages/overview.js";
import { permits } from "./pages/permits.js";
import { start } from "./pages/start.js";
import { timeline } from "./pages/timeline.js";
import { begin, session } from "./session.js";
import { frame } from "./view/frame.js";

/** @import { Page, Place } from "./address.js" */

/** @type {Map<string, (place: Place) => Page>} */
const PAGES = new Map(
  Object.entries({
    "": overview,
    devices,
    jobs,
    "jobs/": job,
    start: catalogue,
    "start/": start,
    config,
    "config/": config,
    history: timeline,
    permits,
  }),
);
/** A busy cluster has thousands of events a second. */
const LOAD_GAP_MS = 400;
const RETRY_MS = 2000;

/** @returns {Page} */
const missing = () => ({
  title: "No such page",
  load: async () => 60_000,
  view: () => html`<h1>No such page</h1>`,
});

/** One stay at one address. */
class Visit {
  /** Each visit has its own element, so no field keeps what was typed on another page. */
  content = document.createElement("div");
  /** @type {Error | undefined} */
  error;
  loaded = 0;
  wake = () => {};

  constructor() {
    const [section, ...rest] = location.pathname.slice(ROOT.length).split("/").filter(Boolean);
    this.section = section ?? "";
    const open = PAGES.get(this.section + (rest.length ? "/" : "")) ?? missing;
    this.page = open({
      rest: pathOf(rest),
      query: Object.fromEntries(new URLSearchParams(location.search)),
      draw: () => this.draw(),
      refresh: () => this.wake(),
    });
  }

  draw() {
    if (visit !== this) return;
    document.title = [this.page.title, session()?.cluster, "Tiebeam"].filter(Boolean).join(" · ");
    render(this.page.view(), this.content);
    const isCutOff = Boolean(this.error) && !(this.error instanceof Refusal);
    this.content.classList.toggle("stale", isCutOff);
    render(frame({ ...this, isCutOff }), document.body);
  }

  async stay() {
    this.draw();
    while (visit === this) {
      /** @type {Promise<void>} */
      const woken = new Promise((wake) => (this.wake = wake));
      let next = RETRY_MS;
      try {
        if (!document.hidden)
          [next, this.loaded, this.error] = [await this.page.load(), Date.now(), undefined];
      } catch (error) {
        this.error = /** @type {Error} */ (error);
        if (error instanceof Refusal) next *= 5;
      }
      this.draw();
      await Promise.race([Promise.all([woken, pause(LOAD_GAP_MS)]), pause(next)]);
    }
  }
}

let visit = new Visit();

addEventListener("popstate", () => {
  visit = new Visit();
  visit.stay();
  document.querySelector("main")?.focus();
  scrollTo(0, 0);
});

addEventListener("click", (event) => {
  const link = /** @type {Element} */ (event.target).closest("a");
  const isPlain = !(
    event.ctrlKey ||
    event.metaKey ||
    event.shiftKey ||
    event.altKey ||
    event.defaultPrevented
  );
  if (isPlain && link?.href.startsWith(location.origin + ROOT) && !link.download) {
    event.preventDefault();
    go(link.href);
  }
});

addEventListener("keydown", (event) => {
  const filter = /** @type {HTMLElement | null} */ (document.querySelector("[role=search] input"));
  if (
    event.key === "/" &&
    filter &&
    !(/** @type {Element} */ (event.target).matches("input, textarea, select"))
  ) {
    event.preventDefault();
    filter.focus();
  }
});

visit.draw();
await begin();
visit.stay();
followNews(() => visit.page.ignoresNews || visit.wake());
