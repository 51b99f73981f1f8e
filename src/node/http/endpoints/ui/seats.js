// Shows the seats or the server's voters, their copies of the data, and the hosts that wait for a place among them.

// Further waiting hosts are left to the table.
const MAX_WAITING = 10;

function showSeats({ status, hosts, seats, domain }) {
  const hasSeats = seats.length > 0;
  const places = hasSeats ? seats : hosts.filter(hasVote);
  const copies = status.copies?.has_data ? status.copies : null;

  byId("seats-section").hidden = places.length === 0;
  setText(byId("seats-title"), hasSeats ? "Seats" : "Voters");
  setText(byId("copies"), copies ? copiesSummary(copies) : "");

  const line = place => {
    const holder = hosts.find(host => keyOfHost(host) === keyOfHost(place));
    return seatLine(place, holder, copies, domain);
  };
  update(byId("seats"), places.map(line));
  update(byId("waiting"), waitingHosts(hosts.filter(host => host.waiting), domain));
}

function copiesSummary({ complete, checked, wanted }) {
  const state = checked < complete ? `present, ${checked} checked as complete` : "complete";
  return `Copies: ${complete} of ${wanted} ${state}`;
}

// A voter that a server lists has no `seat`, and a seat may lack a number or a holder.
function seatLine({ seat, name, health, gap }, holder, copies, domain) {
  const copy = copies && (gap ?? (copies.checked < copies.complete ? "has data" : "complete copy"));
  const words = holder ? [hostSummary(holder), holder.role === "leader" && "leader", copy] : [gap];
  const label = holder ? hostButton(holder, withoutDomain(holder.name, domain)) : element("strong", {}, name ?? "–");

  return element("li", {},
    element("span", { class: "faint whole" }, cell(health), seat !== undefined && ` Seat ${seat ?? ""}`),
    label,
    element("span", { class: health === "ok" ? "faint" : health }, words.filter(Boolean).join(", ")));
}

function waitingHosts(waiting, domain) {
  const names = waiting.slice(0, MAX_WAITING).map(host => hostButton(host, withoutDomain(host.name, domain)));
  const more = { type: "button", class: "link", "data-filter": "state", "data-value": "waiting" };

  return [
    element("span", { class: "faint" }, waiting.length > 0 ? "Waiting:" : "No host is waiting."),
    ...names,
    ...(waiting.length > MAX_WAITING ? [element("button", more, `and ${waiting.length - MAX_WAITING} more`)] : []),
  ];
}
