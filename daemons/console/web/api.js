// The REST API and the WebSocket. The bearer token is in local storage, which other ports of the host cannot read.

import { redraw, state, withQuery } from "./state.js";

const RECONNECT_MS = 2000;
const RETRY_SECONDS = 5;
const cache = new Map();

export async function send(method, path, body) {
  const headers = { authorization: `Bearer ${localStorage.token}`, "content-type": "application/json" };
  const options = { method, headers, body: body instanceof Blob ? body : JSON.stringify(body) };
  const response = await fetch(`/api/v1/${path}`, options).catch(() => {
    throw new Error("the console does not answer");
  });
  if (response.ok) return response;
  const text = await response.text();
  const line = response.headers.get("content-type")?.includes("json") ? JSON.parse(text).error.message : text;
  if (response.status === 401) state.signedOut = line;
  redraw();
  throw new Error(line);
}

export const request = async (...all) => (await send(...all)).json();
export const get = (path, parameters) => request("GET", withQuery(path, parameters));

/**
 * Returns `{ value, error }` at once, and redraws when they change. `fetchValue` gets the previous value. It runs again
 * every so many `seconds`, for as long as the page asks for `key`.
 */
export function load(key, seconds, fetchValue) {
  const entry = cache.get(key) ?? { dueAt: 0 };
  cache.set(key, entry);
  entry.isUsed = true;
  if (!entry.isLoading && performance.now() >= entry.dueAt) {
    Object.assign(entry, { isLoading: true, dueAt: Infinity });
    const finish = (result, pause) => {
      Object.assign(entry, result, { isLoading: false, dueAt: Math.min(entry.dueAt, performance.now() + pause * 900) });
      redraw();
    };
    fetchValue(entry.value).then(
      (value) => finish({ value, error: null }, seconds),
      (error) => finish({ error: error.message }, RETRY_SECONDS),
    );
  }
  return entry;
}

export const resource = (path, parameters, seconds = Infinity) =>
  load(withQuery(path, parameters), seconds, () => get(path, parameters));

export const reloadAll = () => cache.forEach((entry) => (entry.dueAt = 0));

/** Forgets what no page has asked for since the last call. */
export const forgetUnused = () => cache.forEach((entry, key) => (entry.isUsed ? (entry.isUsed = false) : cache.delete(key)));

export async function connect() {
  const retry = () => state.signedOut == null && setTimeout(connect, RECONNECT_MS);
  try {
    state.user = await get("login");
  } catch {
    return retry();
  }
  // An auditor does not see the state of the cluster.
  if (state.user.auditor) return redraw();
  const socket = new WebSocket(`${location.origin.replace("http", "ws")}/api/v1/live`, ["mooseng", localStorage.token]);
  socket.onclose = retry;
  socket.onmessage = ({ data }) => {
    state.live = { ...state.live, ...JSON.parse(data) };
    state.receivedAt = performance.now();
    redraw();
  };
}
