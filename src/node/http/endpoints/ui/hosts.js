// Shows the filters and the table of hosts.

const COLUMNS = {
  state: "State",
  name: "Name",
  role: "Role",
  location: "Zone",
  addr: "Address",
  remarks: "Details",
  since: "For",
  version: "Version",
};
// Further rows are shown on request, so that an update stays quick.
const MAX_ROWS = 250;
const PATHS = { stream: "over TCP only", others: "only through other members" };

function showFilters({ hosts }, filters) {
  const choices = values => [...new Set(values)].sort(compareText).map(value => [value, value]);

  showSelect("state", "All states", [["faulty", "Any fault"], ...Object.entries(STATES), ["waiting", "Waiting"]], filters);
  showSelect("zone", "All zones", choices(hosts.map(locationOf)), filters);
  showSelect("role", "All roles", choices(hosts.map(host => host.role)), filters);
  showSelect("service", "All services", choices(hosts.flatMap(host => host.services.map(({ name }) => name))), filters);

  if (byId("search").value !== filters.q) byId("search").value = filters.q;
  byId("clear").hidden = !hasFilter(filters);
}

// A value from the URL stays selectable even if no host has it, so that the reader sees why nothing matches.
function showSelect(name, all, choices, filters) {
  const selected = filters[name];
  const options = new Map([["", all], ...choices]);
  if (!options.has(selected)) options.set(selected, selected);

  const select = byId(`filter-${name}`);
  update(select, [...options].map(([value, label]) => element("option", { value, "data-key": value }, label)));
  if (select.value !== selected) select.value = selected;
}

function showHosts(model, filters) {
  const selected = selectHosts(model.hosts, filters);
  const isOpen = host => filters.open.includes(keyOfHost(host));
  const shown = selected.filter((host, position) => position < MAX_ROWS || model.showsAll || isOpen(host));

  const rows = shown.flatMap(host => (isOpen(host) ? [hostRow(host, true, model), detailsRow(host, model)] : [hostRow(host, false, model)]));
  update(byId("hosts").tHead, [headingRow(orderOf(filters))]);
  update(byId("hosts").tBodies[0], rows);

  const total = plural(model.hosts.length, "host");
  setText(byId("matches"), hasFilter(filters) ? `${selected.length.toLocaleString("en")} of ${total}` : total);
  byId("show-all").hidden = shown.length === selected.length;
  setText(byId("show-all"), `Show all ${plural(selected.length, "host")}`);
}

function headingRow(order) {
  const heading = ([column, title]) => {
    const isSorted = column === order.column;
    const direction = order.isDescending ? "descending" : "ascending";
    const nextOrder = isSorted && !order.isDescending ? `-${column}` : column;

    return element("th", { scope: "col", class: column, "aria-sort": isSorted ? direction : null },
      element("button", { type: "button", class: "plain", "data-sort": nextOrder }, title));
  };
  return element("tr", {}, Object.entries(COLUMNS).map(heading));
}

function hostRow(host, isOpen, { domain }) {
  const key = keyOfHost(host);
  const fault = describe(host);
  const services = host.services.map(({ name, state }) => (state === "passing" ? `${name} passing` : name));
  const remarks = fault || [...(host.waiting ? ["waiting"] : []), ...services].join(", ");
  const zone = host.zone ?? host.datacenter ?? "";

  return element("tr", { "data-key": key, "data-toggle": key },
    element("td", { class: "state" }, cell(host.health), element("span", { class: "word" }, ` ${STATES[host.health]}`)),
    element("th", { scope: "row", class: "name", title: host.name },
      element("button", { type: "button", class: "plain", "aria-expanded": isOpen }, fullName(host.name, domain))),
    element("td", { class: "role" }, host.role),
    element("td", { class: "location", title: locationOf(host) }, zone),
    element("td", { class: "addr", title: host.addr }, host.addr),
    element("td", { class: `remarks ${fault ? host.health : "faint"}`, title: remarks }, remarks),
    element("td", { class: "since" }, host.observed_since && `${host.since ? "" : "> "}${age(host.observed_since)}`),
    element("td", { class: "version" }, host.version));
}

function detailsRow(host, { members, status }) {
  const member = members.get(host.id);
  const lines = texts => texts.length > 0 && texts.map(text => element("div", {}, text));
  const problems = status.problems.filter(problem => problem.node === host.name);

  const facts = definitions([
    ...hostFacts(host).map(([label, texts]) => [label, lines(texts)]),
    ["Since", host.observed_since && `${host.since ? "" : "before "}${clock(host.observed_since)}`],
    ["Problems", problems.length > 0 && problems.map(problem => problemLines(problem, ""))],
    ["Contact", member && !host.self && describeContact(member)],
    ["Id", host.id],
  ]);
  return element("tr", { class: "details", "data-key": `details ${keyOfHost(host)}` },
    element("td", { colspan: Object.keys(COLUMNS).length }, element("dl", {}, facts)));
}

function describeContact({ last_heard_s: heard, rtt_s: roundTrip, reach }) {
  const parts = [heard === null ? "known only through other members" : `${duration(heard)} ago`];
  if (roundTrip !== null) parts.push(`round trip ${milliseconds(roundTrip)}`);
  if (PATHS[reach]) parts.push(PATHS[reach]);
  return parts.join(", ");
}
