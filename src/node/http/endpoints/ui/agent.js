// Shows the sections that are about this agent: its providers, its round-trip times and its settings.

const MAX_SEEDS = 50;
const MAX_TRIP_GROUPS = 8;
// The number of members of each group between which the times are estimated.
const TRIP_SAMPLE = 30;

function showProviders({ discovery }) {
  if (!discovery) return;

  const none = element("p", { class: "faint" }, "No provider is configured (--retry-join), so this agent waits for others to contact it.");
  const providers = discovery.providers.map(provider => element("dl", {}, definitions(providerFacts(provider))));
  update(byId("providers"), providers.length > 0 ? providers : [none]);
}

function providerFacts({ spec, addrs, answered, error, failures, warnings }) {
  const seeds = addrs.slice(0, MAX_SEEDS).join(", ");
  const more = addrs.length > MAX_SEEDS ? ` and ${addrs.length - MAX_SEEDS} more` : "";

  return [
    ["Provider", element("code", {}, spec)],
    ["Error", error && `${error} (${plural(failures, "poll")} in a row)`],
    ["Warnings", warnings.join("; ")],
    ["Last success", answered ? `${age(answered)} ago` : "none yet"],
    ["Seeds", answered && (seeds + more || "none")],
  ];
}

// Estimates the times between datacenters, zones or members: the first of which there are several.
function showTrips({ members, domain }) {
  const alive = [...members.values()].filter(member => member.status === "alive" && member.coordinate);
  const groupings = [
    member => member.datacenter ?? "no datacenter",
    member => member.tags.zone ?? NO_ZONE,
    member => withoutDomain(member.name, domain),
  ];
  const groups = groupings.map(labelOf => groupBy(alive, labelOf)).find(groups => groups.size > 1);
  if (!groups) {
    update(byId("trips"), [element("p", { class: "faint" }, "There is no other member to measure.")]);
    return;
  }

  const names = [...groups.keys()].sort(compareText).slice(0, MAX_TRIP_GROUPS);
  const heading = element("tr", {}, element("td", {}), names.map(name => element("th", { scope: "col" }, name)));
  const row = from => element("tr", {},
    element("th", { scope: "row" }, from),
    names.map(to => element("td", {}, meanTrip(groups.get(from), groups.get(to)))));
  update(byId("trips"), [element("table", {}, element("thead", {}, heading), element("tbody", {}, names.map(row)))]);
}

function meanTrip(senders, receivers) {
  let sum = 0;
  let count = 0;
  for (const { coordinate: from } of senders.slice(0, TRIP_SAMPLE)) {
    for (const { coordinate: to } of receivers.slice(0, TRIP_SAMPLE)) {
      if (from === to) continue;
      const distance = Math.hypot(...from.position_s.map((position, axis) => position - to.position_s[axis]));
      sum += distance + from.height_s + to.height_s;
      count += 1;
    }
  }
  return count > 0 ? milliseconds(sum / count) : "–";
}

function showAgent({ self, info, status }) {
  if (!self || !info) return;

  const { enabled, sends, trouble } = info.encryption;
  const encryption = enabled ? [`with key ${sends}`, trouble].filter(Boolean).join("; ") : "none: any host that can reach the gossip port can join";
  const server = self.driver && [self.driver.server, self.driver.version].filter(Boolean).join(", version ");

  update(byId("agent"), definitions([
    ["Address", `${self.addr}, ${self.addr_because}`],
    ["Id", self.id],
    ["Cluster id", status.cluster_id],
    ["Server", server],
    ["Latest backup", status.backup?.latest && clock(status.backup.latest.taken)],
    ["Encryption", encryption],
    ["Version", `${info.version}, started ${clock(info.started)}`],
  ]));
}
