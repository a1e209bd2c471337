// Requests to the node: queries, streams of responses, and methods of the JSON gateway.
//
// The token is stored for this tab only and sent in a header, never in a URL. There are no cookies, so other sites cannot make the browser
// send it.

import { ApiError } from "./errors.js";

const TOKEN = "raftkv.token";
/** Longer than a member waits for a quorum. It also ends a request that waits for one of the browser's connections. */
const REQUEST_MS = 10_000;
/** The slowest link on which a value is transferred in time: 80 kbit/s. */
const BYTES_PER_MS = 10;

let loginRequired = () => {};

/** Called when the token is no longer valid. */
export function onLoginRequired(callback) {
  loginRequired = callback;
}

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (text) => sessionStorage.setItem(TOKEN, text),
  forget: () => sessionStorage.removeItem(TOKEN),
};

/** With this header, a member without a leader rejects a request at once. */
export const REQUIRE_LEADER = { "Grpc-Metadata-Hasleader": "true" };

function headers(more = {}) {
  const known = token.get();
  return known ? { Authorization: known, ...more } : more;
}

async function checked(response) {
  if (response.ok) return response;
  let data = {};
  try {
    data = await response.json();
  } catch {
    // No JSON: the response is that of a proxy. With 5xx it has not reached the node, so the caller tries again.
    if (response.status >= 500) throw new Error(`${response.status} ${response.statusText}`);
  }
  const error = new ApiError(data.code ?? 2, data.message ?? `${response.status} ${response.statusText}`);
  if (error.needsLogin) loginRequired(error);
  throw error;
}

function queryString(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => value !== "" && value !== null && value !== undefined);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

/** Sends a query of the dashboard. `signal` null: it has no time limit. */
export async function query(name, parameters = {}, more = {}, signal = AbortSignal.timeout(REQUEST_MS)) {
  const response = await checked(await fetch(`api/${name}${queryString(parameters)}`, { headers: headers(more), signal, cache: "no-store" }));
  return response.json();
}

/** `path`: such as "/v3/kv/range". The URL is relative to the page, because a proxy may serve the node below a path of its own. */
async function post(path, request, more, signal) {
  const all = headers({ "Content-Type": "application/json", "X-Raftkv-Dashboard": "1", ...more });
  return checked(await fetch(`..${path}`, { method: "POST", headers: all, body: JSON.stringify(request), signal }));
}

/** Calls a method of the JSON gateway. `responseBytes`: the expected size of a large response. */
export async function call(path, request, more = {}, responseBytes = 0) {
  const transferMs = Math.ceil((JSON.stringify(request).length + responseBytes) / BYTES_PER_MS);
  const response = await post(path, request, more, AbortSignal.timeout(REQUEST_MS + transferMs));
  return response.json();
}

const SILENCE_MS = 5000;

/** Forgets the token, here and on the member. Returns whether the member has ended the session, or null if it does not respond. */
export async function endSession() {
  const ending = post("/ui/api/sign-out", {}, {}, AbortSignal.timeout(SILENCE_MS));
  token.forget();
  try {
    return (await (await ending).json()).ended;
  } catch (error) {
    return error.needsLogin ? true : null;
  }
}

const ATTEMPTS = 3;

/** As `call`, for writes: repeated if the connection fails, with an id so that it is applied at most once. */
export async function write(path, request) {
  const id = Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await call(path, request, { "raftkv-request-id": `${id}-1`, ...REQUIRE_LEADER });
    } catch (error) {
      if (error instanceof ApiError && attempt > 1) throw Object.assign(error, { rejected: false }); // an earlier attempt may have been applied
      if (error instanceof ApiError || error.name === "TimeoutError" || attempt === ATTEMPTS) throw error;
      await new Promise((resume) => setTimeout(resume, 300 * attempt));
    }
  }
}

async function* chunks(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return;
      yield value;
    }
  } finally {
    reader.cancel().catch(() => {});
  }
}

/** Splits a stream of text at a separator. */
async function* pieces(response, separator) {
  let rest = "";
  for await (const chunk of chunks(response)) {
    const parts = (rest + chunk).split(separator);
    rest = parts.pop();
    yield* parts.filter(Boolean);
  }
}

/** Calls a streaming method of the gateway. Yields an object for each line until `signal` is aborted. */
export async function* stream(path, request, signal) {
  const response = await post(path, request, {}, signal);
  for await (const line of pieces(response, "\n")) {
    const data = JSON.parse(line);
    if (data.error) throw new ApiError(data.error.grpc_code, data.error.message);
    yield data.result;
  }
}

/**
 * Subscribes to a query (raftkv.server.ui.live) and reconnects until the returned function is called.
 *
 * on.response(response), on.nodeStatus(nodeStatus), on.lost(error or null) before each new attempt, on.error(error) if it gives up.
 */
export function subscribe(topic, parameters, on) {
  let stopped = false;
  let delay = 0;
  let attempt = new AbortController();

  async function connect() {
    attempt = new AbortController();
    let watchdog = setTimeout(() => attempt.abort(), SILENCE_MS);
    try {
      const path = `api/live${queryString({ topic, ...parameters })}`;
      const response = await checked(await fetch(path, { headers: headers(), signal: attempt.signal, cache: "no-store" }));
      for await (const event of pieces(response, "\n\n")) {
        if (stopped) return;
        clearTimeout(watchdog);
        watchdog = setTimeout(() => attempt.abort(), SILENCE_MS);
        delay = 0;
        dispatch(event);
      }
    } finally {
      clearTimeout(watchdog);
    }
  }

  function dispatch(event) {
    const [first, second] = event.split("\n");
    const name = first.slice("event: ".length);
    const data = JSON.parse(second.slice("data: ".length));
    if (name === "node_status") on.nodeStatus(data);
    else if (name === topic) on.response(data);
    else if (name === "error") throw new ApiError(data.code, data.message);
  }

  async function run() {
    while (!stopped) {
      const error = await connect().then(() => null, (failure) => failure);
      if (stopped) return;
      if (error instanceof ApiError && !error.temporary) return error.needsLogin ? loginRequired(error) : on.error(error);
      on.lost(error);
      delay = Math.min(delay ? delay * 2 : 500, 5000);
      await new Promise((resume) => setTimeout(resume, delay));
    }
  }

  run();
  return () => {
    stopped = true;
    attempt.abort();
  };
}
