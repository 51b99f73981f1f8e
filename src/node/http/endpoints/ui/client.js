// Reads the agent's API, with the token if it needs one.

const TOKEN_KEY = "chronik-agent-token";
const REQUEST_TIMEOUT_MS = 8000;

class TokenRequired extends Error {}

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
async function request(path, headers = {}) {
  const authorization = token === null ? {} : { Authorization: `Bearer ${token}` };
  const response = await fetch(`v1/${path}`, {
    headers: { ...headers, ...authorization },
    cache: "no-store",
    signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
  });

  if (response.status === 401) throw new TokenRequired();
  if (!response.ok && response.status !== 304) throw new Error(`status ${response.status}`);
  return response;
}

// Returns the same object as before if the resource has not changed.
async function getJson(path) {
  const last = responses.get(path);
  const response = await request(path, last?.etag ? { "If-None-Match": last.etag } : {});
  if (response.status === 304) return last.body;

  const body = await response.json();
  responses.set(path, { etag: response.headers.get("ETag"), body });
  return body;
}

const sleep = ms => new Promise(wake => setTimeout(wake, ms));

// Returns once the status has changed, or after `seconds`. It fails if the agent has too many such requests.
async function awaitChange(status, seconds) {
  const etag = responses.get("status")?.etag;
  const response = await request(`status?index=${status.index}&wait=${seconds}s`, etag ? { "If-None-Match": etag } : {});
  await response.arrayBuffer();
}
