// Keeps the page in step with the agent, and handles the reader's input.

// The page is refreshed at once after a change of the status, and otherwise after this time.
const REFRESH_SECONDS = 2;
// The least time between two refreshes grows with the fleet, because each describes every host.
const MIN_PAUSE_MS = 200;
const PAUSE_MS_PER_HOST = 2;

const SECTIONS = new Map([...document.querySelectorAll("details")].map(section => [section.id, section]));

const emptyModel = () => ({
  status: null,
  hosts: [],
  seats: [],
  isComplete: true,
  domain: "",
  notices: [],
  changes: [],
  // These are read only while a part of the page that shows them is open.
  members: new Map(),
  discovery: null,
  self: null,
  info: null,
  // The time of the last response, and why there has been none since.
  answeredAt: null,
  outage: null,
  showsAll: false,
});

let model = emptyModel();
let needsToken = false;
// Ends the wait for the next refresh.
let wake = () => {};

function show() {
  if (!model.status) return;

  const filters = readFilters();
  setText(byId("title"), model.status.cluster);
  setText(byId("about"), `as seen by ${model.status.node}`);
  showVerdict(model);
  showCounts(model, filters);
  showSeats(model);
  showFleet(model);
  showServices(model);
  showFaults(model);
  showProblems(model);
  showEvents(model);
  showFilters(model, filters);
  showHosts(model, filters);
  showProviders(model);
  if (byId("trips-section").open) showTrips(model);
  showAgent(model);
}

// Shows one of the three views: the status, the request for the token, or why there is no status.
function showFrame(connection) {
  const hasStatus = model.status !== null;
  byId("content").hidden = !hasStatus;
  byId("skip").hidden = !hasStatus;
  byId("sign-in").hidden = !needsToken;
  byId("sign-out").hidden = !hasStatus || token === null;
  byId("unreachable").hidden = hasStatus || needsToken;
  document.body.classList.toggle("outdated", model.outage !== null);
  setText(byId("connection"), connection);
}

async function load() {
  const getIf = (isShown, path) => (isShown ? getJson(path) : null);
  const { open } = readFilters();
  const needsMembers = byId("trips-section").open || open.some(key => !SECTIONS.has(key));

  // The status comes first, so that the hosts tell whether the agent had begun to leave by then.
  const status = await getJson("status", STATUS_TIMEOUT_MS);
  const [{ hosts, seats, changes, complete }, { notices }, members, discovery, self, info] = await Promise.all([
    getJson("hosts"),
    getJson("notices"),
    // The ETag of the members ignores the time of the last contact.
    needsMembers ? request("members").then(response => response.json()) : null,
    getIf(byId("discovery-section").open, "discovery"),
    getIf(byId("agent-section").open, "self"),
    getIf(byId("agent-section").open, "info"),
  ]);

  // Such an agent no longer follows the cluster.
  if (hosts.some(host => host.self && host.status === "left")) throw AGENT_LEFT;

  return {
    status,
    hosts,
    seats,
    isComplete: complete,
    domain: commonDomain(hosts),
    notices,
    changes,
    members: new Map(members?.members.map(member => [member.id, member])),
    discovery,
    self,
    info,
    answeredAt: Date.now(),
    outage: null,
  };
}

// Returns true if the agent has responded.
async function refresh() {
  const sentToken = token;
  let loaded;
  try {
    loaded = await load();
  } catch (error) {
    if (token === sentToken) showFailure(error);
    return false;
  }
  // The reader has removed the token meanwhile.
  if (token !== sentToken) return false;

  const hasSignedIn = needsToken;
  const isFirst = model.status === null;
  Object.assign(model, loaded);
  needsToken = false;
  keepingPlace(() => {
    showFrame("live");
    show();
  });
  if (hasSignedIn) byId("skip").focus();
  if (isFirst) scrollToSelection();
  return true;
}

// Brings the host that the URL has opened last into view, or else the first one that it selects.
function scrollToSelection() {
  const filters = readFilters();
  const opened = filters.open.map(rowOf).findLast(Boolean);
  const first = byId("hosts").tBodies[0].rows[0] ?? byId("matches");

  if (opened) opened.scrollIntoView();
  else if (hasFilter(filters) && first.getBoundingClientRect().bottom > innerHeight) byId("hosts-section").scrollIntoView();
}

function rowOf(key) {
  return [...byId("hosts").tBodies[0].rows].find(row => row.dataset.key === key);
}

function showFailure(error) {
  if (error instanceof TokenRequired) {
    askForToken(token === null ? "" : "The agent does not accept this token.");
    return;
  }

  // An agent that has left stays silent for that reason.
  if (error instanceof Outage) model.outage = error;
  else if (error instanceof SyntaxError) model.outage = OTHER_CONTENT;
  else if (model.outage !== AGENT_LEFT) model.outage = AGENT_SILENT;

  needsToken = false;
  setText(byId("unreachable"), `${model.outage.message}. ${model.outage.advice} This page keeps trying.`);
  keepingPlace(() => {
    showFrame("reconnecting");
    show();
  });
}

// Also removes everything that an earlier token has shown.
function askForToken(error) {
  setToken(null);
  model = emptyModel();
  needsToken = true;

  const filled = "#banner, #counts, #copies, #seats, #waiting, #fleet, #services, #faults, #problems, #events, select, tbody, #providers, #trips, #agent, #about";
  for (const part of document.querySelectorAll(filled)) part.replaceChildren();
  document.title = "chronik-agent";
  setText(byId("title"), "chronik-agent");

  setText(byId("token-error"), error);
  byId("plain-warning").hidden = isSecureContext;
  showFrame("not signed in");
  byId("token").focus();
}

function submitToken(event) {
  event.preventDefault();
  const entered = byId("token").value.trim();
  byId("token").value = "";

  // Any other character cannot be sent in a header.
  if (!/^[\x21-\x7e]+$/.test(entered)) {
    setText(byId("token-error"), "This is not a token, which has only ASCII characters and no spaces.");
    return;
  }
  setText(byId("token-error"), "");
  setToken(entered);
  wake();
}

async function keepRefreshing() {
  for (;;) {
    const woken = new Promise(resolve => { wake = resolve; });
    if (needsToken && token === null) {
      await woken;
      continue;
    }

    const isLive = await refresh();
    // A background tab does not wait on the agent, because all tabs share the browser's six connections to it.
    const change = isLive && !document.hidden ? awaitChange(model.status, REFRESH_SECONDS).catch(handleFailedWait) : pause();
    const leastPause = sleep(MIN_PAUSE_MS + PAUSE_MS_PER_HOST * model.hosts.length);
    await Promise.race([woken, Promise.all([change, leastPause])]);
  }
}

const pause = () => sleep(REFRESH_SECONDS * 1000);

// Any other failure shows in the next refresh, if it lasts.
function handleFailedWait(error) {
  if (error.name === "TimeoutError" && model.status !== null) showFailure(error);
  return pause();
}

// Each choice is a step in the browser's history.
function applyFilters(changes) {
  history.pushState(null, "", urlWith(changes));
  show();
}

function search() {
  const url = urlWith({ q: byId("search").value });
  const isNewSearch = readFilters().q === "";
  if (isNewSearch) history.pushState(null, "", url);
  else history.replaceState(null, "", url);
  show();
}

function toggleHost(key) {
  setOpen(key, !readFilters().open.includes(key));
  show();
  wake();
}

// Opens a host's row, and removes the filters if they hide it.
function revealHost(key) {
  const isSelected = selectHosts(model.hosts, readFilters()).some(host => keyOfHost(host) === key);
  if (!isSelected) applyFilters(NO_FILTERS);
  setOpen(key, true);
  show();
  wake();

  const row = rowOf(key);
  row.scrollIntoView();
  row.querySelector("button").focus({ preventScroll: true });
}

function openSections() {
  const { open } = readFilters();
  for (const [id, section] of SECTIONS) section.open = open.includes(id);
}

function handleClick({ target }) {
  const control = target.closest("[data-host], [data-toggle], [data-filter], [data-sort]");
  if (!control) return;

  const { host, toggle, filter, value, sort } = control.dataset;
  if (host !== undefined) {
    revealHost(host);
  } else if (toggle !== undefined) {
    // A reader who selects an address in order to copy it does not want the row to open.
    if (target.closest("button") || getSelection().isCollapsed) toggleHost(toggle);
  } else if (sort !== undefined) {
    applyFilters({ sort });
  } else {
    applyFilters({ ...NO_FILTERS, [filter]: value });
    byId("hosts-section").scrollIntoView();
    byId(`filter-${filter}`).focus({ preventScroll: true });
  }
}

function focusSearch(event) {
  event.preventDefault();
  byId("hosts-section").scrollIntoView();
  byId("search").focus({ preventScroll: true });
}

function handleKey(event) {
  const isTyping = event.target.matches("input, select");
  if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey && model.status) focusSearch(event);
}

document.addEventListener("click", handleClick);
document.addEventListener("keydown", handleKey);
document.addEventListener("visibilitychange", () => wake());
addEventListener("popstate", () => {
  openSections();
  show();
  wake();
});

byId("sign-in").addEventListener("submit", submitToken);
byId("sign-out").addEventListener("click", () => askForToken(""));
byId("skip").addEventListener("click", focusSearch);
byId("search").addEventListener("input", search);
byId("clear").addEventListener("click", () => {
  applyFilters(NO_FILTERS);
  byId("search").focus();
});
byId("show-all").addEventListener("click", () => {
  model.showsAll = true;
  show();
});
for (const name of ["state", "zone", "role", "service"]) {
  byId(`filter-${name}`).addEventListener("change", event => applyFilters({ [name]: event.target.value }));
}
for (const [id, section] of SECTIONS) {
  section.addEventListener("toggle", () => {
    setOpen(id, section.open);
    wake();
  });
}

openSections();
keepRefreshing();
