// Reads the agent's API, with the token if it needs one.

const TOKEN_KEY = "chronik-agent-token";
// The list of a large fleet takes its time. The status is short, so a frozen agent is noticed sooner.
const REQUEST_TIMEOUT_MS = 8000;
const STATUS_TIMEOUT_MS = 3000;

class TokenRequired extends Error {}

// The reason why the page has no current data. Its message is the headline.
class Outage extends Error {
  constructor(headline, advice) {
    super(headline);
    this.advice = advice;
  }
}

const AGENT_SILENT = new Outage("This agent is not responding", "It may be stopped or overloaded.");
const AGENT_LEFT = new Outage("This agent has left", "Start it again, or open the page of another host.");
const OTHER_CONTENT = new Outage("The response is not from the agent", "A proxy may want you to sign in again: reload the page.");

// The last response of each path, with its ETag. The browser's own cache would keep it on disk.
const responses = new Map();
let token = storedToken();

// A browser that blocks storage throws on any access. The token then lasts until a reload.
function storedToken() {
  try {
    return sessionStorage.getItem(TOKEN_KEY);
  } catch {
    return null;
  }
}

function setToken(value) {
  token = value;
  responses.clear();
  try {
    if (value === null) sessionStorage.removeItem(TOKEN_KEY);
    else sessionStorage.setItem(TOKEN_KEY, value);
  } catch {
    // See `storedToken`.
  }
}

// The path is relative, because a reverse proxy may add a prefix.
async function request(path, headers = {}, timeout = REQUEST_TIMEOUT_MS) {
  const authorization = token === null ? {} : { Authorization: `Bearer ${token}` };
  const response = await fetch(`v1/${path}`, {
    headers: { ...headers, ...authorization },
    cache: "no-store",
    signal: AbortSignal.timeout(timeout),
  });

  if (response.status === 401) throw new TokenRequired();
  if (!response.ok && response.status !== 304) throw await refusal(response);
  return response;
}

// The agent explains each of its refusals, so any other comes from a proxy.
async function refusal(response) {
  const { detail } = await response.json().catch(() => null) ?? {};
  if (typeof detail === "string") return new Outage("This agent refuses the request", `It says: ${detail}.`);

  const isGatewayError = [502, 503, 504].includes(response.status);
  const headline = isGatewayError ? AGENT_SILENT.message : "A proxy refuses the request";
  return new Outage(headline, `The proxy answers with status ${response.status}.`);
}

// Returns the same object as before if the resource has not changed.
async function getJson(path, timeout) {
  const last = responses.get(path);
  const response = await request(path, last?.etag ? { "If-None-Match": last.etag } : {}, timeout);
  if (response.status === 304) return last.body;

  const body = await response.json();
  responses.set(path, { etag: response.headers.get("ETag"), body });
  return body;
}

const sleep = ms => new Promise(wake => setTimeout(wake, ms));

// Returns once the status has changed, or after `seconds`. It fails if the agent has too many such requests.
async function awaitChange(status, seconds) {
  const etag = responses.get("status")?.etag;
  const headers = etag ? { "If-None-Match": etag } : {};
  const response = await request(`status?index=${status.index}&wait=${seconds}s`, headers, seconds * 1000 + STATUS_TIMEOUT_MS);
  await response.arrayBuffer();
}
