// What all pages share. The URL holds the page, its filters and the time range.

export const state = {
  /** The reply of `GET login`. */
  user: null,
  /** Set while there is no sign-in: why not. */
  signedOut: null,
  /** What the WebSocket has sent, and when it last did. */
  live: null,
  receivedAt: 0,
  toast: "",
};

let isScheduled = false;

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    dispatchEvent(new Event("redraw"));
  });
}

export function toast(text) {
  state.toast = text;
  setTimeout(() => state.toast === text && (state.toast = ""), 6000);
  redraw();
}

/** Seconds since 1970, by the console's clock. */
export const now = () => Math.floor(Date.parse(state.live.time) / 1000);
export const parameter = (name) => new URLSearchParams(location.search).get(name);

export function withQuery(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null && value !== ""));
  return query.size ? `${path}?${query}` : path;
}

/** The URL of a page, with the present time range. */
export const link = (path, filters) =>
  withQuery(path, { last: parameter("last"), from: parameter("from"), to: parameter("to"), ...filters });

/** The URL of this page, with some parameters changed. */
export const changed = (parameters) =>
  withQuery(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...parameters });

export function go(url, { replace = false } = {}) {
  history[replace ? "replaceState" : "pushState"](null, "", url);
  redraw();
}

/** The time that all charts show. `name` stays the same while a live range moves. */
export function range() {
  const [from, to, last] = ["from", "to", "last"].map((name) => Math.floor(parameter(name)));
  if (from > 0 && to > from && to < 2 ** 32) return { from, to, name: `${from}-${to}` };
  const seconds = last > 0 && last < now() ? last : 300;
  return { from: now() - seconds, to: now(), last: seconds, name: `${seconds}` };
}
