// Shows the first screen: the verdict, the counts, the fleet, the services, the faults and the events.

const HEADLINES = {
  healthy: ["ok", "Healthy"],
  degraded: ["warning", "Degraded"],
  forming: ["warning", "Forming"],
  unavailable: ["failed", "Unavailable"],
};
// Up to this many hosts, the fleet shows their names. Above the second number, its cells are small.
const MAX_TILES = 24;
const MAX_LARGE_CELLS = 300;
// Up to this many faulty hosts have their whole names. Those above the second number, for each fault, are left to the table.
const MAX_FULL_NAMES = 10;
const MAX_NAMES = 100;
const MAX_EVENTS = 60;
// The states that the line of a service counts after the passing hosts, each with its words and its class.
const SERVICE_COUNTS = [
  ["failing", "failing", "failing"],
  ["down", "down", "failing"],
  ["unknown", "unknown", null],
  ["draining", "draining", null],
  ["left", "left", null],
  ["unchecked", "without a check", null],
];

// Returns the class, the headline and the sentence of the verdict.
function verdictOf({ status, hosts, isComplete, answeredAt, outage }) {
  if (outage !== null) {
    return ["failed", outage.message, `The data below is from ${clock(answeredAt)}. ${outage.advice} This page keeps trying.`];
  }

  let summary = status.summary;
  if (status.partial_reason) summary += ` This view is partial: ${status.partial_reason}.`;
  if (!isComplete) summary += " The list of hosts may be wrong, because this agent is joining or cut off.";

  const [tone, headline] = HEADLINES[status.health];
  const faulty = hosts.filter(isFaulty).length;
  if (faulty > 0) {
    // The cluster can be healthy without some hosts, but the page must not look as if all were well.
    return [tone === "ok" ? "warning" : tone, `${headline}, with ${plural(faulty, "faulty host")}`, summary];
  }

  const cause = status.problems.find(problem => problem.degrades);
  return [tone, headline, cause ? `${summary} Problem: ${cause.message}.` : summary];
}

function showVerdict(model) {
  const [tone, headline, summary] = verdictOf(model);
  const verdict = byId("banner");
  update(verdict, [element("strong", {}, `${headline}. `), element("span", {}, prose(summary))]);
  document.title = [tone !== "ok" && headline, model.status.cluster, "chronik-agent"].filter(Boolean).join(" – ");

  if (verdict.className !== tone) {
    verdict.className = tone;
    showIcon(getComputedStyle(verdict).color);
  }
}

function showIcon(colour) {
  const canvas = element("canvas", { width: 32, height: 32 });
  const pen = canvas.getContext("2d");
  pen.fillStyle = colour;
  pen.arc(16, 16, 14, 0, 2 * Math.PI);
  pen.fill();
  byId("icon").href = canvas.toDataURL();
}

function showCounts({ hosts }, filters) {
  const button = (state, ...content) => {
    const attributes = { type: "button", "data-key": state, "data-filter": "state", "data-value": state };
    return element("button", { ...attributes, "aria-pressed": state === filters.state }, ...content);
  };
  const number = count => element("strong", {}, count.toLocaleString("en"));

  const buttons = [button("", number(hosts.length), hosts.length === 1 ? " host" : " hosts")];
  const byState = groupBy(hosts, host => host.health);
  for (const state of STATE_ORDER.filter(state => byState.has(state))) {
    buttons.push(button(state, cell(state), number(byState.get(state).length), ` ${STATES[state]}`));
  }
  update(byId("counts"), buttons);
}

function showFleet(model) {
  const zones = [...groupBy(model.hosts, locationOf)].sort(([one], [other]) => compareText(one, other));
  const parts = zones.map(([name, hosts]) => {
    const hasZones = zones.length > 1 || name !== NO_ZONE;
    return element("div", { class: "zone", "data-key": name }, hasZones && zoneHeading(name, hosts, model), zoneCells(hosts, model));
  });

  if (model.hosts.length > MAX_TILES && model.hosts.some(hasVote)) {
    parts.push(element("p", { class: "faint" }, "One cell for each host. A dot marks a voter."));
  }
  update(byId("fleet"), parts);
}

function zoneHeading(name, hosts, { status }) {
  const present = hosts.filter(host => host.health !== "left");
  const working = present.filter(host => host.health === "ok");
  let text = present.length > 0 ? `${working.length} of ${present.length} OK` : "all have left";

  // A cluster in one location obviously needs it, so that is not worth a warning.
  const isSpread = domain => domain.voters < status.voters.length;
  const domains = status.failure_domains.filter(isSpread);
  const { datacenter, zone } = hosts[0];
  const own = domains.find(domain => domain.datacenter === datacenter && domain.zone === zone);
  const whole = domains.find(domain => domain.datacenter === datacenter && domain.zone === null);
  if (own) text += `, ${own.voters_alive} of ${plural(own.voters, "voter")}`;

  // Without a quorum, no loss is survived.
  const needed = status.failures_tolerated !== null && [own, whole].find(domain => domain && !domain.survives_loss);
  return element("h3", {},
    element("button", { type: "button", class: "plain", "data-filter": "zone", "data-value": name }, name),
    element("span", { class: "faint" }, text),
    needed ? element("span", { class: "warning" }, `no quorum without ${needed === own ? "it" : datacenter}`) : null);
}

// The cells are a picture. Keyboards and screen readers reach the same hosts through the faults and the table.
function zoneCells(hosts, { hosts: all, domain }) {
  const attributesOf = host => ({
    "data-key": keyOfHost(host),
    "data-host": keyOfHost(host),
    title: `${host.name}: ${describe(host) || "OK"}`,
  });
  const tile = host => element("span", { class: "tile", ...attributesOf(host) },
    cell(host.health),
    element("span", { class: "label" }, withoutDomain(host.name, domain)),
    hasVote(host) && element("span", { class: "faint" }, host.role));
  const plainCell = host => cell(hasVote(host) ? `${host.health} votes` : host.health, attributesOf(host));

  const hasTiles = all.length <= MAX_TILES;
  const style = ["cells", hasTiles && "tiles", all.length > MAX_LARGE_CELLS && "dense"].filter(Boolean).join(" ");
  const label = `${plural(hosts.length, "host")}, ${hosts.filter(isFaulty).length} faulty`;
  return element("div", { class: style, role: "img", "aria-label": label }, hosts.map(hasTiles ? tile : plainCell));
}

function showServices({ hosts }) {
  // A service outlives its agent for as long as `servers` lists it.
  const instancesOf = host => host.services.map(service => (host.health === "left" && !isOffered(service) ? { ...service, state: "left" } : service));
  const services = [...groupBy(hosts.flatMap(instancesOf), service => service.name)].sort(([one], [other]) => compareText(one, other));

  byId("services-section").hidden = services.length === 0;
  update(byId("services"), services.map(([name, instances]) => serviceLine(name, instances)));
}

const isOffered = ({ state }) => state === "passing" || state === "unchecked";

function serviceLine(name, all) {
  // The hosts that have left are not missed while others remain.
  const remaining = all.filter(({ state }) => state !== "left");
  const instances = remaining.length > 0 ? remaining : all;
  const count = state => instances.filter(service => service.state === state).length;
  const good = instances.filter(isOffered).length;
  const hasNoCheck = count("unchecked") > 0 && count("passing") + count("failing") === 0;

  const headline = hasNoCheck ? `${good} of ${instances.length} up, no check` : `${count("passing")} of ${instances.length} passing`;
  const parts = [element("span", { class: good === 0 ? "failing" : null }, headline)];
  for (const [state, words, tone] of SERVICE_COUNTS) {
    const isInHeadline = hasNoCheck && state === "unchecked";
    if (count(state) > 0 && !isInHeadline) parts.push(", ", element("span", { class: tone }, `${count(state)} ${words}`));
  }

  const share = Math.floor((100 * good) / instances.length);
  return element("li", { "data-key": name },
    element("button", { type: "button", class: "plain", "data-filter": "service", "data-value": name }, name),
    element("span", { class: "bar" }, element("span", { style: `width: ${share}%` })),
    element("span", {}, parts));
}

function showFaults({ hosts, domain }) {
  const faulty = hosts.filter(isFaulty).sort((one, other) => SORT_KEYS.state(one) - SORT_KEYS.state(other));
  if (faulty.length === 0) {
    update(byId("faults"), [element("p", { class: "faint" }, "None.")]);
    return;
  }

  const hasFullNames = faulty.length <= MAX_FULL_NAMES;
  const item = host => {
    const name = hasFullNames ? fullName(host.name, domain) : withoutDomain(host.name, domain);
    return element("li", { "data-key": keyOfHost(host) }, hostButton(host, name), hasVote(host) && element("strong", {}, ` (${host.role})`));
  };
  const group = ([fault, members]) => {
    const { health } = members[0];
    // The voters come first, so that they are never among the hosts that are left out.
    const named = [...members.filter(hasVote), ...members.filter(host => !hasVote(host))].slice(0, MAX_NAMES);
    const more = { type: "button", class: "link", "data-filter": "state", "data-value": health };

    return element("div", { class: "fault", "data-key": fault },
      element("h3", { class: health }, cell(health), `${plural(members.length, "host")}: ${fault}`),
      element("ul", { class: hasFullNames ? null : "many" },
        named.map(item),
        members.length > MAX_NAMES && element("li", {}, element("button", more, `and ${members.length - MAX_NAMES} more`))));
  };
  update(byId("faults"), [...groupBy(faulty, describe)].map(group));
}

function showProblems({ status, domain }) {
  byId("problems-section").hidden = status.problems.length === 0;
  update(byId("problems"), status.problems.map(problem => element("li", {}, problemLines(problem, domain))));
}

function problemLines({ degrades, message, fix, next_action: next }, domain) {
  const line = (label, text, tone = null) => element("p", {}, element("strong", { class: tone }, `${label}: `), prose(text, domain));

  const lines = [degrades ? line("Problem", message, "failed") : line("Note", message)];
  if (next) {
    const cause = next.cause ? ` (${next.cause.replaceAll("_", " ")})` : "";
    lines.push(line("Next", `the agents will ${next.action} at ${clock(next.due)}${cause}`));
  }
  if (next?.delay) lines.push(line("Delay", next.delay));
  if (fix) lines.push(line("Fix", fix));
  return lines;
}

function showEvents({ notices, changes, domain }) {
  // Only one host has a notice of a seat's move, but each has it among its changes.
  const shown = notices.filter(notice => notice.level !== "debug" && notice.cause !== "seat_moved");
  const others = changes.map(({ at, faulty, text }) => ({ number: `${at} ${text}`, at, level: faulty ? "warn" : "info", text }));
  const all = [...shown, ...others].reverse();
  const latest = all.sort((one, other) => Date.parse(other.at) - Date.parse(one.at)).slice(0, MAX_EVENTS);

  const labels = { error: ["failed", "Error: "], warn: ["warning", "Warning: "] };
  const items = latest.map(({ number, at, level, text }) => {
    const [tone, label] = labels[level] ?? [];
    return element("li", { "data-key": number },
      element("time", { class: "faint", datetime: at }, `${clock(at)} `),
      label ? element("strong", { class: tone }, label) : null,
      prose(text, domain));
  });
  update(byId("events"), items.length > 0 ? items : [element("li", { class: "faint" }, "None yet.")]);
}
