// What an overview means: the headline, and the problems with their remedies. Pure.

/** @import { ClusterNode, Overview, Problem, Sample, Tone } from "./api.js" */
import { causeOf, count, duration, list } from "./words.js";

/** @type {Record<string, string>} What to do about a standby that is not ready, by its detail. */
const NOT_READY = {
  Starting: "Asterisk is booting. If that lasts, read its log.",
  AsteriskDown: "Asterisk does not run. That is usual for some seconds after the node was active; if it lasts, read the sidecar's log.",
  Quarantined: "The node has just started, and waits until it may vote.",
  Copying: "The node is receiving the active's data.",
  Suspended: "It has lost its majority. Its Asterisk stands still, and goes on with its calls if the votes come back in time.",
  Alone: "It does not hear the nodes whose votes it would need. Check UDP port 6940.",
  Draining: "It still carries calls from its time as the active.",
  Leaving: "The node is shutting down.",
};

/** @type {Record<string, string>} What to do about a default sensor that fails. */
const SENSORS = {
  AmiPing: "AMI does not answer; read Asterisk's log",
  Channels: "Asterisk does not list its channels; read its log",
  SipOptions: "Asterisk is overloaded or answers no SIP; read its log",
  Registrations: "a trunk is not registered; see pjsip show registrations",
  Trunks: "a trunk does not answer; see pjsip show contacts",
  TaskProcessors: "a queue is overfull or stalled; see core show taskprocessors",
  Disk: "make room on the disk",
};

/** @param {Overview} overview */
export const activeOf = (overview) => overview.nodes.find((node) => node.state === "active");

/** @param {Overview} overview */
export const ownReport = (overview) => overview.nodes.find((node) => node.name === overview.reporter)?.report;

/** @param {ClusterNode} node */
export const isVoter = (node) => node.report?.detail === "Voter";

/**
 * Whether a node could take over. Heartbeats tell that even while the node's reports do not arrive.
 * @param {Overview} overview
 * @param {ClusterNode} node
 */
export function isReady(overview, node) {
  const heard = ownReport(overview)?.peers?.find((peer) => peer.name === node.name);
  return node.state === "standby" && heard?.ready !== false && Boolean((node.report ?? heard)?.ready);
}

/** @param {string} level */
export const healthTone = (level) => (level === "Good" ? "good" : level === "Warning" ? "warn" : "bad");

/**
 * @param {Overview} overview
 * @param {ClusterNode} node
 * @returns {Generator<[Tone, string, string]>} Tone, reason and message.
 */
function* problemsOfNode(overview, node) {
  const { report } = node;
  if (node.state === "dead") {
    yield ["bad", "Silent", `${overview.reporter} gets no heartbeats from it. Check that its machine and its sidecar run, and UDP port 6940 between them.`];
    return;
  }
  if (!report) {
    yield ["warn", "NoReport", `Its heartbeats reach ${overview.reporter}, but its reports do not. If that lasts, open TCP port 6940 between them.`];
    return;
  }
  const { problem, health, dataProblems = [] } = report;
  // A sidecar of 0.5.0 lists only the problems of its data.
  const isOther = problem && dataProblems.every((one) => one.reason !== problem.reason);
  const problems = report.problems ?? (isOther ? [problem, ...dataProblems] : dataProblems);
  for (const one of problems) yield ["warn", one.reason, one.message];
  if (health.level !== "Good") {
    const causes = health.sensors?.map((sensor) => `Sensor ${sensor}: ${SENSORS[sensor] ?? "check what it watches, as health.sensors names it"}.`);
    yield [healthTone(health.level), `Health: ${health.level}`, causes?.join(" ") ?? "The level falls once the sensors have been well for a while."];
  }
  if (!problem && node.state === "standby" && !isVoter(node) && !isReady(overview, node)) {
    yield ["warn", "StandbyNotReady", NOT_READY[report.detail] ?? "It could not take over now. If that lasts, read the sidecar's log."];
  }
  const isDead = (/** @type {string} */ link) => overview.nodes.some((peer) => peer.state === "dead" && peer.name === link.split("/")[0]);
  const down = report.links.filter((link) => link.state !== "Up" && !isDead(link.name)).map((link) => link.name);
  if (down.length) yield ["warn", "Link down", `No heartbeats arrive from ${list(down)}. Check that path, and UDP port 6940 on it.`];
}

/**
 * @param {Overview} overview
 * @returns {Problem[]} The gravest first.
 */
export function problemsOf(overview) {
  const all = overview.nodes.flatMap((node) =>
    [...problemsOfNode(overview, node)].map(([tone, reason, message]) => ({ tone, node: node.name, reason, message })),
  );
  return all.sort((one, other) => Number(other.tone === "bad") - Number(one.tone === "bad"));
}

/**
 * @param {Overview} overview
 * @param {Sample} sample
 * @returns {{tone: Tone, headline: string, verdict: string, why: string}}
 */
export function summaryOf(overview, sample) {
  const active = activeOf(overview);
  if (!active) {
    const why = "Begin with: kubectl pbx status, or pbxctl status on a server.";
    const isAlone = overview.nodes.length > 1 && overview.nodes.filter((node) => node.state !== "dead").length === 1;
    return isAlone
      ? { tone: "bad", headline: "No active node is known", verdict: `${overview.reporter} hears no other node. They are down, or serve without it.`, why }
      : { tone: "bad", headline: "No node is active", verdict: "Phones are not answered until a node takes over.", why };
  }
  const ready = overview.nodes.filter((node) => isReady(overview, node)).map((node) => node.name);
  const problems = problemsOf(overview).length;
  const detail = active.report?.role === "active" ? active.report.detail : "Serving";
  const verdict = [
    detail !== "Serving" && `It takes no new calls now (${detail}).`,
    sample.paused && `${overview.reporter} is paused for maintenance, and moves nothing by itself.`,
    ready.length ? `${list(ready)} ${ready.length === 1 ? "is" : "are"} ready to take over.` : "No standby could take over.",
    problems && `${count(problems, "problem")} below.`,
  ];
  const [move] = overview.history;
  const since = move?.to === active.name && duration((Date.parse(sample.time) - Date.parse(move.time)) / 1000);
  return {
    tone: detail !== "Serving" ? "bad" : problems || sample.paused || !ready.length ? "warn" : "good",
    headline: `${active.name} is active`,
    verdict: verdict.filter(Boolean).join(" "),
    why: since ? `Active for ${since}, since ${move.from ? causeOf(move) : "the cluster started"}.` : "",
  };
}
