// Draws problems, nodes, calls, data and moves.

/** @import { ClusterNode, Forecast, Move, Overview, Sample, Tone } from "./api.js" */
import { byId, element, fill, terms } from "./dom.js";
import { healthTone, isVoter, problemsOf, switchoverIn } from "./summary.js";
import { causeOf, count, moment } from "./words.js";

/** @type {Record<string, string>} */
const KINDS_OF_DATA = { registrations: "Registrations", astdb: "AstDB", voicemail: "Voicemail", files: "Files" };

const MAX_NAME = 12;

/** @type {Record<string, [Tone, string]>} */
const COPY_LEVELS = {
  Current: ["good", "Current"],
  CatchingUp: ["warn", "Catching up"],
  Behind: ["bad", "Behind"],
  NotCopied: ["plain", "Not copied"],
};

/**
 * @param {Tone} tone
 * @param {string} text
 */
const mark = (tone, text) => element("span", `mark ${tone}`, text);

/** @param {Overview} overview */
export function drawProblems(overview) {
  const items = problemsOf(overview).map(({ tone, node, reason, message }) =>
    element("li", "", element("h3", "", mark(tone, reason), " ", element("span", "muted", node)), element("p", "", message)),
  );
  byId("problem-section").hidden = !items.length;
  fill("problems", ...items);
}

/**
 * @param {ClusterNode} node
 * @returns {[Tone, string]}
 */
function roleOf(node) {
  if (node.state === "dead") return ["bad", node.isHeard ? "Dead" : "Silent"];
  if (node.state === "active") return ["good", "Active"];
  if (isVoter(node)) return ["plain", "Voter"];
  return node.ready ? ["plain", "Standby"] : ["warn", "Not ready"];
}

/**
 * @param {Overview} overview
 * @param {boolean} isLive
 */
export function drawNodes(overview, isLive) {
  const cards = overview.nodes.map((node) => {
    const [tone, role] = roleOf(node);
    const badge = element("span", `badge ${tone}`, isLive ? role : `Was ${role.toLowerCase()}`);
    const report = isLive ? node.report : undefined;
    const withAsterisk = isVoter(node) ? undefined : report;
    const { state, version } = withAsterisk?.asterisk ?? {};
    const level = withAsterisk?.health.level;
    // Without a running Asterisk its sensors are not read, and so cannot fail.
    const isUnmeasured = level === "Good" && state !== "Running";
    const facts = terms([
      ["State", report && (report.role === "active") === (node.state === "active") ? report.detail : "Unknown"],
      ["Health", isUnmeasured ? "Not measured" : level && mark(healthTone(level), level)],
      ["Asterisk", state === "Running" ? (version ?? state) : state],
      ["Address", node.address],
    ]);
    return element("li", isLive ? `card ${node.state}` : "card", element("h3", "", node.name, " ", badge), facts);
  });
  fill("nodes", ...cards);
}

/**
 * @param {Forecast | string} calls The active's answer, or why there is none.
 * @param {Overview} overview
 */
export function drawCalls(calls, overview) {
  if (typeof calls === "string") {
    fill("calls", element("p", "figure muted", "–"), element("p", "muted", calls));
    return;
  }
  /** @type {Map<string, number>} */
  const kinds = new Map();
  for (const group of calls.calls) kinds.set(group.kind, (kinds.get(group.kind) ?? 0) + group.count);
  const total = calls.calls.reduce((sum, group) => sum + group.count, 0);
  const drain = switchoverIn(overview, ["Draining"]);
  const { registered, unregistered, unreachable } = calls.trunks ?? {};
  const trunks = [registered && `${registered} registered`, unregistered && `${unregistered} not registered`, unreachable && `${unreachable} unreachable`];
  /** @type {[string, string][]} */
  const ofKinds = [...kinds].map(([kind, number]) => [kind, number.toLocaleString("en")]);
  fill(
    "calls",
    element("p", "figure", (total + (drain?.callsLeft ?? 0)).toLocaleString("en")),
    element("p", "muted", drain?.callsLeft ? `${total} on ${calls.from}, and ${drain.callsLeft} left on ${drain.node}` : `on ${calls.from}`),
    terms([
      ...ofKinds,
      ["Phones", calls.phones !== undefined && `${calls.phones.toLocaleString("en")} registered`],
      ["Trunks", trunks.filter(Boolean).join(", ")],
    ]),
  );
}

/**
 * @param {ClusterNode} node
 * @param {string} kind
 */
function copyOf(node, kind) {
  const problem = node.report?.dataProblems?.find((one) => one.name === kind);
  if (problem) return mark("warn", problem.reason);
  if (node.state === "active") return element("span", "muted", "Source");
  const level = node.report?.copies?.find((copy) => copy.name === kind)?.level ?? "Unknown";
  return level in COPY_LEVELS ? mark(...COPY_LEVELS[level]) : element("span", "muted", level);
}

/**
 * @param {Overview} overview
 * @param {Sample} sample
 * @param {boolean} isLive
 */
export function drawData(overview, sample, isLive) {
  const nodes = overview.nodes.filter((node) => !isVoter(node));
  const hasItems = nodes.some((node) => node.name === overview.reporter);
  const kinds = Object.entries(KINDS_OF_DATA);
  const head = kinds.map(([kind, title]) => {
    const items = hasItems && element("span", { class: "items", title: `Items on ${overview.reporter}` }, sample.items[kind].toLocaleString("en"));
    return element("th", { scope: "col" }, title, " ", items);
  });
  head.unshift(element("th", { scope: "col" }, "Node"));
  // A row for each node, since nodes may be many, and their names long. They differ in their ends.
  const rows = nodes.map((node) => {
    const short = node.name.length > MAX_NAME ? `…${node.name.slice(1 - MAX_NAME)}` : node.name;
    const cells = kinds.map(([kind]) => element("td", "", isLive ? copyOf(node, kind) : element("span", "muted", "Unknown")));
    return element("tr", "", element("th", { scope: "row", title: node.name }, short), ...cells);
  });
  fill("data", element("table", "", element("thead", "", element("tr", "", ...head)), element("tbody", "", ...rows)));
}

/** @param {Move} move */
function moveItem(move) {
  const title = move.from ? `${move.planned ? "Switchover" : "Failover"} to ${move.to}` : `Start on ${move.to}`;
  const facts = [
    move.from && `${(move.detectionMs + move.promotionMs + (move.trafficMs ?? 0)).toLocaleString("en")} ms`,
    move.callsRecovered && `${count(move.callsRecovered, "call")} recovered`,
    move.callsLost && `${count(move.callsLost, "call")} lost`,
    move.callOutcomes?.unansweredLost && `${count(move.callOutcomes.unansweredLost, "unanswered call")} lost`,
    move.callOutcomes?.oneWay && `${count(move.callOutcomes.oneWay, "phone")} not heard`,
  ];
  return element(
    "li",
    move.planned ? "plain" : "warn",
    element("h3", "", title, " ", element("time", { class: "muted", datetime: move.time }, moment(move.time))),
    element("p", "muted", [causeOf(move), ...facts].filter(Boolean).join(" · ")),
    move.exit?.log && element("details", "", element("summary", "muted", "Asterisk's last warnings"), element("pre", "", move.exit.log.join("\n"))),
  );
}

/** @param {Overview} overview */
export function drawMoves({ history, counts }) {
  fill("counts", `${count(counts.failovers, "failover")}, ${count(counts.switchovers, "switchover")}`);
  fill("moves", ...history.map(moveItem));
}
