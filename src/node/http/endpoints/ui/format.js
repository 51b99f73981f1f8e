// Puts the API's values into words.

// The values of a host's `health`, most serious first.
const STATES = {
  failed: "Failed",
  failing: "Failing",
  warning: "Warning",
  draining: "Draining",
  ok: "OK",
  left: "Left",
};
const STATE_ORDER = Object.keys(STATES);
const SERVICE_STATES = { passing: "passing", failing: "failing", unchecked: "no check", draining: "draining", down: "down with its server", unknown: "unknown without its agent" };
const NO_ZONE = "no zone";

const compareText = new Intl.Collator("en", { numeric: true }).compare;
const plural = (count, word) => `${count.toLocaleString("en")} ${word}${count === 1 ? "" : "s"}`;
const isFaulty = host => ["failed", "failing", "warning"].includes(host.health);
const hasVote = host => host.role === "leader" || host.role === "voter";
const keyOfHost = host => host.id ?? host.name;
const locationOf = host => [host.datacenter, host.zone].filter(Boolean).join(" / ") || NO_ZONE;

// Returns the column STATUS of `chronik-agent members`.
const hostSummary = host => [host.status ?? "not seen", ...host.remarks, ...(host.waiting ? ["waiting"] : [])].join(", ");

// Says what is unusual about a host, in the same words.
function describe(host) {
  const status = host.status === "alive" ? [] : [host.status ?? "not seen"];
  return [...status, ...host.remarks].join(", ");
}

const describeService = ({ name, addr, state, failure }) => `${name} at ${addr}: ${SERVICE_STATES[state]}${failure ? ` (${failure})` : ""}`;

// Returns the labels and the lines of a host's details that do not change with time. The search reads the same lines.
function hostFacts(host) {
  return [
    ["Name", [host.self ? `${host.name} (this agent)` : host.name]],
    ["Status", [hostSummary(host)]],
    ["Role", [host.role]],
    ["Zone", [locationOf(host)]],
    ["Address", [host.addr]],
    ["Instance", [host.instance]],
    ["Services", host.services.map(describeService)],
    ["Tags", Object.entries(host.tags).map(([key, value]) => `${key}=${value}`)],
    ["Version", [host.version]],
  ].map(([label, lines]) => [label, lines.filter(Boolean)]);
}

// Returns a button that opens the host's details.
function hostButton(host, label) {
  return element("button", { type: "button", class: "plain", "data-host": keyOfHost(host), title: host.name }, label);
}

function cell(health, attributes = {}) {
  return element("span", { class: `cell ${health}`, ...attributes });
}

// Returns the domain that most names end in, such as ".eu-west-1.compute.internal", or "" if there is none.
function commonDomain(hosts) {
  const domains = groupBy(hosts, host => host.name.match(/\.[a-z].*/i)?.[0] ?? "");
  for (const [domain, members] of domains) {
    if (members.length > hosts.length / 2) return domain;
  }
  return "";
}

function withoutDomain(name, domain) {
  return name.endsWith(domain) ? name.slice(0, name.length - domain.length) : name;
}

// Returns the whole name, in which the common domain is fainter.
function fullName(name, domain) {
  const short = withoutDomain(name, domain);
  return [short, short !== name && element("span", { class: "faint domain" }, domain)];
}

function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

function duration(seconds) {
  if (seconds < 90) return `${Math.max(0, Math.round(seconds))} s`;
  if (seconds < 90 * 60) return `${Math.round(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

const age = time => duration((Date.now() - Date.parse(time)) / 1000);
const milliseconds = seconds => `${(seconds * 1000).toFixed(seconds < 0.01 ? 2 : 0)} ms`;

function clock(time) {
  const date = new Date(time);
  const isToday = date.toDateString() === new Date().toDateString();
  const options = { hourCycle: "h23" };
  return isToday ? date.toLocaleTimeString([], options) : date.toLocaleString([], options);
}

// Formats a message, whose commands are quoted with backticks. Outside them, `domain` is left out of the names.
function prose(text, domain = "") {
  return text.split("`").map((part, position) => {
    const isCommand = position % 2 === 1;
    return isCommand ? element("code", {}, wholeWords(part)) : element("span", {}, wholeWords(part.replaceAll(domain, "")));
  });
}

function wholeWords(text) {
  return text.split(/( )/).map(word => (word.includes("-") ? element("span", { class: "whole" }, word) : word));
}
