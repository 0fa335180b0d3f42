// The router: opens the page for the current URL and reloads its data periodically.

import { ROOT, navigate, decodePath } from "./address.js";
import { Refusal, pause } from "./api.js";
import { html, render } from "./lib/lit-html.js";
import { watchEvents } from "./news.js";
import { config } from "./pages/config.js";
import { database, databases } from "./pages/databases.js";
import { device } from "./pages/device.js";
import { devices } from "./pages/devices.js";
import { feeds } from "./pages/feeds.js";
import { firmware } from "./pages/firmware.js";
import { job } from "./pages/job.js";
import { jobs } from "./pages/jobs.js";
import { catalogue } from "./pages/catalogue.js";
import { overview } from "./pages/overview.js";
import { access } from "./pages/access.js";
import { nodes } from "./pages/nodes.js";
import { files, plugins } from "./pages/files.js";
import { node } from "./pages/node.js";
import { approvals } from "./pages/approvals.js";
import { schedule, schedules } from "./pages/schedules.js";
import { template, templates } from "./pages/templates.js";
import { search } from "./pages/search.js";
import { start } from "./pages/start.js";
import { timeline } from "./pages/timeline.js";
import { takeOidcAnswer } from "./oidc.js";
import { initSession, session } from "./session.js";
import { frame } from "./view/frame.js";
import { refreshProblemCounts } from "./view/health.js";
import { loadNodeNames } from "./view/words.js";
import { refreshUnconfirmed, watchUnconfirmed } from "./view/unconfirmed.js";

// Browsers resolve a relative icon again after each `pushState`, against the new page's path.
document.querySelector("link[rel=icon]")?.setAttribute("href", `${ROOT}files/icon.svg`);

/** @import { Page, Route } from "./address.js" */

/** @type {Map<string, (route: Route) => Page>} */
const PAGES = new Map(
  Object.entries({
    "": overview,
    databases,
    "databases/": database,
    devices,
    "devices/": device,
    feeds,
    firmware,
    jobs,
    "jobs/": job,
    start: catalogue,
    "start/": start,
    config,
    "config/": config,
    history: timeline,
    access,
    approvals,
    permits: access,
    files,
    plugins,
    nodes,
    "nodes/": node,
    "schedules/": schedule,
    "templates/": template,
    schedules,
    search,
    templates,
  }),
);
/** Minimum time between loads. A busy cluster has thousands of events a second. */
const LOAD_GAP_MS = 400;
const RETRY_MS = 2000;
/** Charts and the sidebar's counts must not delay the page's first paint. */
const EXTRAS_DELAY_MS = 300;

/** @returns {Page} */
const notFoundPage = () => ({
  title: "No such page",
  load: async () => 60_000,
  view: () => html`<h1>No such page</h1>`,
});

/** The state of the open page, from one navigation to the next. */
class Visit {
  /** Each visit has its own element, so that input does not carry over to another page. */
  content = Object.assign(document.createElement("div"), { className: "page" });
  url = location.href;
  /** @type {Error | undefined} */
  error;
  loadedAt = 0;
  wake = () => {};

  constructor() {
    const [section, ...rest] = location.pathname.slice(ROOT.length).split("/").filter(Boolean);
    this.section = section ?? "";
    this.rest = decodePath(rest);
    const createPage = PAGES.get(this.section + (rest.length ? "/" : "")) ?? notFoundPage;
    this.page = createPage({
      rest: this.rest,
      query: Object.fromEntries(new URLSearchParams(location.search)),
      draw: () => this.draw(),
      refresh: () => this.wake(),
    });
  }

  draw() {
    if (visit !== this) return;
    document.title = [this.page.title, session()?.cluster, "Tiebeam"].filter(Boolean).join(" · ");
    render(this.page.view(), this.content);
    const isDisconnected = Boolean(this.error) && !(this.error instanceof Refusal);
    this.content.classList.toggle("stale", isDisconnected);
    render(frame({ ...this, isDisconnected }), document.body);
  }

  loadExtras() {
    if (visit !== this) return;
    this.page.loadCharts?.();
    refreshProblemCounts(() => visit.draw());
  }

  async refreshLoop() {
    this.draw();
    while (visit === this) {
      /** @type {Promise<void>} */
      const woken = new Promise((wake) => (this.wake = wake));
      let delayMs = RETRY_MS;
      try {
        await loadNodeNames();
        if (!document.hidden)
          [delayMs, this.loadedAt, this.error] = [await this.page.load(), Date.now(), undefined];
      } catch (error) {
        this.error = /** @type {Error} */ (error);
        if (error instanceof Refusal) delayMs *= 5;
      }
      this.draw();
      if (!this.error && !document.hidden) setTimeout(() => this.loadExtras(), EXTRAS_DELAY_MS);
      await Promise.race([Promise.all([woken, pause(LOAD_GAP_MS)]), pause(delayMs)]);
    }
  }
}

// This changes the address, so it comes before the first page.
const oidcAnswer = takeOidcAnswer();
let visit = new Visit();

addEventListener("beforeunload", (event) => {
  // A logout must not leave the form on the screen.
  if (visit.page.isDirty && visit.content.isConnected) event.preventDefault();
});

addEventListener("popstate", () => {
  if (visit.page.isDirty && !confirm("Leave this form? Your input is lost."))
    return history.pushState(null, "", visit.url);
  document.querySelector("header [aria-controls]")?.setAttribute("aria-expanded", "false");
  visit = new Visit();
  visit.refreshLoop();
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
  if (isPlain && !link?.target && link?.href.startsWith(location.origin + ROOT) && !link.download) {
    event.preventDefault();
    navigate(link.href);
  }
});

addEventListener("keydown", (event) => {
  const filter = /** @type {HTMLElement | null} */ (
    document.querySelector("main [role=search] input") ?? document.querySelector("header input")
  );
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
await initSession(oidcAnswer);
visit.refreshLoop();
watchUnconfirmed();
watchEvents(() => {
  refreshUnconfirmed();
  if (!visit.page.ignoresEvents) visit.wake();
});
