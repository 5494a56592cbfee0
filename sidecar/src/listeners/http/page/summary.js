// What an overview adds up to. A node's state and problems come from the sidecar, as those of `pbxctl status` do. Pure.

/** @import { ClusterNode, Overview, Problem, Sample, Tone } from "./api.js" */
import { causeOf, count, duration, list } from "./words.js";

/** @param {Overview} overview */
export const activeOf = (overview) => overview.nodes.find((node) => node.state === "active");

/** @param {Overview} overview */
export const ownReport = (overview) => overview.nodes.find((node) => node.name === overview.reporter)?.report;

/**
 * @param {Overview} overview
 * @param {string[]} states
 * @returns A node whose switchover is in one of these states, with that switchover. Any node's page knows it.
 */
export function switchoverIn(overview, states) {
  const node = overview.nodes.find(({ report }) => states.includes(report?.switchover?.state ?? ""));
  return node?.report?.switchover && { node: node.name, ...node.report.switchover };
}

/** @param {ClusterNode} node */
export const isVoter = (node) => node.report?.detail === "Voter";

/** @param {string} level */
export const healthTone = (level) => (level === "Good" ? "good" : level === "Warning" ? "warn" : "bad");

/**
 * @param {Overview} overview
 * @returns {Problem[]} The gravest first.
 */
export function problemsOf(overview) {
  const all = overview.nodes.flatMap((node) =>
    node.problems.map(({ grave, reason, message }) => ({ tone: /** @type {Tone} */ (grave ? "bad" : "warn"), node: node.name, reason, message })),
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
    const why = `Begin with: ${overview.command} status`;
    const isAlone = overview.nodes.length > 1 && overview.nodes.filter((node) => node.isHeard).length === 1;
    return isAlone
      ? { tone: "bad", headline: "No active node is known", verdict: `${overview.reporter} hears no other node. They are down, or serve without it.`, why }
      : { tone: "bad", headline: "No node is active", verdict: "Phones are not answered until a node takes over.", why };
  }
  const ready = overview.nodes.filter((node) => node.ready).map((node) => node.name);
  const problems = problemsOf(overview).length;
  const detail = active.report?.role === "active" ? active.report.detail : "Serving";
  const isOut = detail !== "Serving" || active.problems.some((problem) => problem.grave);
  const paused = overview.nodes.filter((node) => node.report?.paused).map((node) => node.name);
  const isAllPaused = overview.nodes.every((node) => node.report?.paused ?? !node.report);
  const isManual = overview.nodes.some((node) => node.report?.manual);
  const readiness = isManual ? "could take over, but only when asked: the mode is Manual." : `${ready.length === 1 ? "is" : "are"} ready to take over.`;
  const verdict = [
    isOut && `It takes no new calls now${detail === "Serving" ? "" : ` (${detail})`}.`,
    paused.length && `Failovers are paused for maintenance${isAllPaused ? "" : ` on ${list(paused)}`}.`,
    ready.length ? !isAllPaused && `${list(ready)} ${readiness}` : "No standby could take over.",
    problems && `${count(problems, "problem")} below.`,
  ];
  const [move] = overview.history;
  const since = move?.to === active.name && duration((Date.parse(sample.time) - Date.parse(move.time)) / 1000);
  return {
    tone: isOut ? "bad" : problems || paused.length || isManual || !ready.length ? "warn" : "good",
    headline: `${active.name} is active`,
    verdict: verdict.filter(Boolean).join(" "),
    why: since ? `Active for ${since}, since ${move.from ? causeOf(move) : "the cluster started"}.` : "",
  };
}
