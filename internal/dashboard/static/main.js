// Routes to a view, and renders it whenever the route or its data changes.
import { h, render } from "./lib/dom.js";
import { connection, sentence } from "./app/connection.js";
import { ownerColor } from "./app/owners.js";
import * as query from "./app/queries.js";
import { route } from "./app/route.js";
import * as store from "./app/store.js";
import { follow } from "./app/stream.js";
import { empty, heading } from "./app/widgets.js";
import { eventsView } from "./views/events.js";
import { banner, header } from "./views/frame.js";
import { groupsView, groupView } from "./views/groups.js";
import { leasesView, leaseView } from "./views/leases.js";
import { overviewView } from "./views/overview.js";
import { schedulesView, scheduleView } from "./views/schedules.js";
import { redeemLink, signInView } from "./views/signin.js";
import { timelineView } from "./views/timeline.js";
import { workersView, workerView } from "./views/workers.js";

/** @typedef {import("./lib/dom.js").Child} Child */

/** @type {{id: string, title: string, list: () => Child, item?: (name: string) => Child}[]} */
const views = [
  { id: "", title: "Overview", list: overviewView },
  { id: "timeline", title: "Timeline", list: timelineView },
  { id: "leases", title: "Leases", list: leasesView, item: leaseView },
  { id: "groups", title: "Groups", list: groupsView, item: groupView },
  { id: "workers", title: "Workers", list: workersView, item: workerView },
  { id: "schedules", title: "Schedules", list: schedulesView, item: scheduleView },
  { id: "events", title: "Events", list: eventsView },
];

const root = /** @type {HTMLElement} */ (document.getElementById("page"));

/** @type {AbortController | null} */
let stream = null;
let scheduled = false, navigated = false;
let previous = { url: "", scroll: 0 }, scrollTarget = 0;

/** @param {boolean} wanted */
function setStreaming(wanted) {
  if (wanted && !stream) {
    stream = new AbortController();
    follow(stream.signal, store.invalidate);
  } else if (!wanted && stream) {
    stream.abort();
    stream = null;
  }
}

/** @returns {Child} */
function page() {
  const { data: access, error } = query.access(), signedIn = access?.role === "admin" || access?.role === "read";
  setStreaming(signedIn && !document.hidden);
  if (!signedIn) {
    document.title = "miwnode";
    const waiting = error && h("div", { class: "banner disconnected" }, h("b", { role: "alert" }, "Disconnected"), " ", sentence(error.message), " Retrying.");
    return [header([], ""), h("main", null, access ? signInView(access) : waiting)];
  }
  if (query.status().error?.code === "unauthenticated") store.clear(); // the token was removed
  query.instances().data?.items.slice(0, 10).forEach(ownerColor); // live instances get distinct colors
  const [id = "", ...rest] = route().segments, name = rest.join("/"), view = views.find((v) => v.id === id), current = connection();
  const content = !view ? [heading("Not found"), empty("There is no such view.")] : name && view.item ? view.item(name) : view.list();
  const warning = banner(current);
  document.title = [current.title, name, view?.title, "miwnode"].filter(Boolean).join(" · ");
  return [
    header(views.map((v) => [v.id, v.title]), id, warning && current.state === "live" ? { ...current, state: "stale" } : current),
    h("main", { class: warning && "stale" }, warning, h("div", { key: id + "/" + name, class: "view" }, content)),
  ];
}

function update() {
  scheduled = false;
  store.track(() => render(root, page()));
  if (navigated) {
    navigated = false;
    scrollTo(0, 0);
    root.querySelector("h1")?.focus({ preventScroll: true });
  }
  if (scrollTarget && !root.querySelector("[aria-busy=true]")) {
    scrollTo(0, scrollTarget);
    scrollTarget = 0;
  }
}

function schedule() {
  if (!scheduled) requestAnimationFrame(update);
  scheduled = true;
}

await redeemLink();
store.subscribe(schedule);
history.scrollRestoration = "manual"; // the browser would scroll before the view has its data
addEventListener("hashchange", async (e) => {
  document.querySelector("dialog")?.close();
  scrollTarget = e.newURL === previous.url ? previous.scroll : 0;
  previous = { url: e.oldURL, scroll: scrollY };
  await redeemLink();
  navigated = true;
  schedule();
});
// A hidden tab makes no requests. Browsers allow only six connections to a host.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) setStreaming(false);
  schedule();
});
document.addEventListener("keydown", (e) => {
  const box = root.querySelector("input[type=search]");
  if (e.key !== "/" || !(box instanceof HTMLElement) || document.activeElement?.closest("input, select, dialog")) return;
  e.preventDefault();
  box.focus();
});
setInterval(() => document.hidden || store.poll(), 100);
setInterval(schedule, 1000); // ages advance while nothing loads
update();
