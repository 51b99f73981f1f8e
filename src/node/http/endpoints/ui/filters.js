// Keeps the search, the filters, the order and the open details in the URL, and applies them to the hosts.

const NO_FILTERS = { q: "", state: "", zone: "", role: "", service: "" };

const SORT_KEYS = {
  state: host => STATE_ORDER.indexOf(host.health),
  name: (_host, position) => position,
  role: host => ["leader", "voter", "learner", "server", "observer"].indexOf(host.role),
  location: locationOf,
  addr: host => host.addr ?? "",
  remarks: describe,
  since: host => -Date.parse(host.observed_since) || 0,
  version: host => host.version ?? "",
};

// `sort` names a column, after a minus sign if the order is descending. `open` has the keys of hosts and the ids of sections.
function readFilters() {
  const query = new URLSearchParams(location.search);
  const filters = { open: query.getAll("open") };
  for (const name of [...Object.keys(NO_FILTERS), "sort"]) {
    filters[name] = query.get(name) ?? "";
  }
  return filters;
}

function urlWith(changes) {
  const { open, ...others } = { ...readFilters(), ...changes };
  const filters = [...Object.entries(others), ...open.map(key => ["open", key])];
  const query = new URLSearchParams(filters.filter(([, value]) => value !== "")).toString();
  return location.pathname + (query && `?${query}`);
}

// Opening or closing details is no step in the browser's history.
function setOpen(key, isOpen) {
  const others = readFilters().open.filter(other => other !== key);
  history.replaceState(null, "", urlWith({ open: isOpen ? [...others, key] : others }));
}

const hasFilter = filters => Object.keys(NO_FILTERS).some(name => filters[name] !== "");

function orderOf({ sort }) {
  const column = sort.replace(/^-/, "");
  if (!Object.hasOwn(SORT_KEYS, column)) return { column: "state", isDescending: false };
  return { column, isDescending: sort.startsWith("-") };
}

function selectHosts(hosts, filters) {
  const words = filters.q.toLowerCase().split(/\s+/).filter(Boolean);
  const { column, isDescending } = orderOf(filters);
  const compare = (one, other) => (typeof one === "number" ? one - other : compareText(one, other));

  // The agent sends the hosts in the order of their names, which also decides between equal keys.
  return hosts
    .filter(host => passesFilters(host, filters) && containsAll(host, words))
    .map((host, position) => ({ host, key: SORT_KEYS[column](host, position) }))
    .sort((one, other) => compare(one.key, other.key) * (isDescending ? -1 : 1))
    .map(({ host }) => host);
}

function passesFilters(host, { state, zone, role, service }) {
  const hasState = state === "" || state === host.health || (state === "faulty" && isFaulty(host)) || (state === "waiting" && host.waiting);
  const hasRole = role === "" || role === host.role || (role === "voter" && hasVote(host));
  const hasZone = zone === "" || zone === locationOf(host);
  const hasService = service === "" || host.services.some(({ name }) => name === service);
  return hasState && hasRole && hasZone && hasService;
}

function containsAll(host, words) {
  if (words.length === 0) return true;

  const services = host.services.map(({ name, addr }) => `${name}=${addr}`);
  const text = [host.health, ...services, ...hostFacts(host).flatMap(([, lines]) => lines)].join(" ").toLowerCase();

  // A short word would occur in some random id.
  const isId = word => word.length >= 8 && host.id?.startsWith(word);
  return words.every(word => text.includes(word) || isId(word));
}
