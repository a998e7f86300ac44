// The frame around all pages: sign-in, navigation, search, time range and theme.

import { connect, forgetUnused, request } from "./api.js";
import { auditLog } from "./audit.js";
import { h, render } from "./dom.js";
import { clock, dateTime, duration, sentence } from "./format.js";
import bench from "./pages/bench.js";
import clients from "./pages/clients.js";
import data from "./pages/data.js";
import events from "./pages/events.js";
import files from "./pages/files.js";
import metadata from "./pages/metadata.js";
import overview from "./pages/overview.js";
import performancePage from "./pages/performance.js";
import regions from "./pages/regions.js";
import servers from "./pages/servers.js";
import { changed, go, link, range, redraw, state, toast } from "./state.js";
import { badge, clientName, contains, empty, icon, notice, options, serverWords } from "./widgets.js";

const PAGES = [
  { path: "", name: "Overview", show: overview, hasCharts: true, shape: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z" },
  { path: "servers", name: "Servers", show: servers, shape: "M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1" },
  { path: "data", name: "Data", show: data, shape: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5" },
  { path: "metadata", name: "Metadata", show: metadata, hasCharts: true, shape: "M9 3h6v5H9zM3 16h6v5H3zM15 16h6v5h-6zM12 8v4M6 16v-4h12v4" },
  { path: "regions", name: "Regions", show: regions, shape: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0h18M12 3c-5 5-5 13 0 18 5-5 5-13 0-18" },
  { path: "performance", name: "Performance", show: performancePage, hasCharts: true, shape: "M3 13h4l3-8 4 14 3-6h4" },
  { path: "files", name: "Files", show: files, needsOperator: true, shape: "M3 5h6l2 3h10v11H3z" },
  { path: "clients", name: "Clients", show: clients, shape: "M5 5h14v10H5zM2 19h20" },
  { path: "events", name: "Events", show: events, shape: "M9 6h11M9 12h11M9 18h11M4 6h.1M4 12h.1M4 18h.1" },
  { path: "bench", name: "Benchmarks", show: bench, needsOperator: true, shape: "M5 20v-7M12 20V4M19 20V9" },
];
const RANGES = [
  [60, "minute"], [300, "5 minutes"], [900, "15 minutes"], [3600, "hour"], [21600, "6 hours"],
  [86400, "day"], [604800, "week"], [2592000, "30 days"], [31536000, "year"], [63072000, "2 years"],
];
const STALE_SECONDS = 5;

const theme = () => localStorage.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
const brand = () => [h("img", { src: "/icon.svg", alt: "", width: 28, height: 28 }), "MooseNG"];
const isAllowed = (page) => (state.user.auditor ? page.path === "events" : state.user.operator || !page.needsOperator);

function switchTheme() {
  localStorage.theme = theme() === "dark" ? "light" : "dark";
  redraw();
}

async function signOut() {
  await request("DELETE", "login").catch((error) => toast(error.message));
  localStorage.removeItem("token");
  location.assign("/");
}

/** Opens the first page that knows the text. */
function search(event) {
  event.preventDefault();
  const q = event.target.elements.q.value.trim();
  const found = state.live.servers.filter((server) => contains(q, serverWords(server)));
  event.target.reset();
  if (q.startsWith("/")) go(link("/files", { path: q }));
  else if (found.length) go(found.length === 1 ? link(`/servers/${found[0].source}`) : link("/servers", { q }));
  else go(link(state.live.sessions.some((one) => contains(q, [clientName(one), one.principal])) ? "/clients" : "/events", { q }));
}

function rangeMenu() {
  const { from, to, last, name } = range();
  const pairs = RANGES.map(([seconds, text]) => [seconds, `Last ${text}`]);
  const custom = last ? `Last ${duration(last)}` : `${dateTime(from * 1000)} to ${(to - from < 86400 ? clock : dateTime)(to * 1000)}`;
  if (!pairs.some(([seconds]) => seconds === last)) pairs.unshift([name, custom]);
  const onchange = ({ target }) => go(changed({ last: target.value, from: null, to: null }));
  return [
    h("select", { "aria-label": "Time range", value: name, onchange }, options(pairs, name)),
    !last && h("a.button", { href: changed({ from: null, to: null }) }, "Back to live"),
  ];
}

function navigation(current) {
  const item = (page) => h("a", { href: link(`/${page.path}`), "aria-current": page === current && "page" }, icon(page.shape), page.name);
  const tool = (title, onclick, shape) => h("button.plain", { title, "aria-label": title, onclick }, icon(shape));
  return h("nav",
    h("a.brand", { href: link("/") }, brand()),
    h(".pages", PAGES.filter(isAllowed).map(item)),
    h(".user",
      h("small", state.user.principal),
      tool("Switch between light and dark", switchTheme, "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z"),
      tool("Sign out", signOut, "M10 4H5v16h5M10 12h10M16 8l4 4-4 4")));
}

function frame() {
  const [path, ...rest] = location.pathname.slice(1).split("/");
  const page = PAGES.find((page) => page.path === path) ?? PAGES[0];
  const age = Math.round((performance.now() - state.receivedAt) / 1000);
  const isStale = age > STALE_SECONDS;
  const level = state.live.health.level.toLowerCase();
  document.title = `${level === "healthy" ? "" : "▲ "}${page.name} · MooseNG`;
  return h(".frame",
    navigation(page),
    h("header",
      h("h1", page.name),
      h("a.verdict", { href: link("/") }, isStale ? badge("info", "Unknown") : badge(level, sentence(level)),
        state.live.servers.some((server) => server.slow_disk) && [" ", badge("warning", "Slow disk")]),
      h("form", { role: "search", onsubmit: search },
        h("input", { name: "q", "aria-label": "Search", placeholder: "Server, client or /path", autocomplete: "off" }), h("kbd", "/")),
      (page.hasCharts || (path === "servers" && rest.length > 0) || !range().last) && rangeMenu()),
    h("main.stack",
      isStale && notice("warning", `the console does not answer, so this page is ${duration(age)} old; the cluster does not depend on it`),
      state.live.health.store_error && notice("warning", state.live.health.store_error),
      h(".stack", { key: location.pathname, class: isStale && "stale" },
        isAllowed(page) ? page.show(rest.join("/")) : empty("This page shows file names, so it needs an operator's sign-in.")),
      h(".toast", { role: "status" }, state.toast)));
}

function auditorFrame() {
  document.title = "Audit log · MooseNG";
  return h(".frame", navigation(PAGES.find(isAllowed)), h("header", h("h1", "Audit log")), h("main.stack", auditLog()));
}

function welcome() {
  if (state.signedOut == null) return h("main.welcome", h("h1.brand", brand()), h("p.muted", { "aria-busy": "true" }, "Connecting…"));
  document.querySelector("dialog").close();
  return h("main.welcome",
    h("h1.brand", brand()),
    state.signedOut && notice("warning", state.signedOut),
    h("p", "To sign in, run this on a computer with a credential of the cluster, and open the link that it prints:"),
    h(".command", h("code", "mooseng token create console")));
}

async function start() {
  if (location.pathname === "/login") {
    const token = location.hash.slice(1);
    go("/", { replace: true });
    try {
      localStorage.token = (await request("POST", "login", { token })).token;
    } catch (error) {
      // A link that is opened twice leads to the sign-in of the first time.
      state.signedOut = localStorage.token ? null : error.message;
    }
  }
  if (localStorage.token) connect();
  else state.signedOut ??= "";
  redraw();
}

addEventListener("redraw", () => {
  document.documentElement.dataset.theme = theme();
  const signedIn = state.signedOut == null && (state.user?.auditor ? auditorFrame : state.live && frame);
  render(document.querySelector("#app"), (signedIn || welcome)());
  forgetUnused();
});
addEventListener("popstate", redraw);
addEventListener("storage", ({ key }) => key === "token" && location.reload());
addEventListener("click", (event) => {
  const href = event.target.closest("a")?.getAttribute("href");
  if (!href?.startsWith("/") || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if (href.split("?")[0] !== location.pathname) scrollTo(0, 0);
  go(href);
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input, select")) return;
  event.preventDefault();
  document.querySelector("[role=search] input")?.focus();
});
setInterval(() => performance.now() - state.receivedAt > 2000 && redraw(), 1000);
start();
