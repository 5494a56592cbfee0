// Numbers, times and the status's identifiers in plain words. An identifier of a later release is shown as it is.

/** @import { Move } from "./api.js" */

/** @type {Record<string, string>} */
const CAUSES = {
  Startup: "no node was active",
  AsteriskExited: "Asterisk ended on NODE",
  AsteriskHung: "Asterisk hung on NODE",
  HealthFailed: "NODE was unhealthy",
  NodeSilent: "NODE fell silent",
  QuorumLost: "NODE lost its majority of votes",
  GuardExpired: "the kernel ended Asterisk on NODE at its deadline",
  SidecarRestarted: "the sidecar of NODE restarted",
  Contention: "two nodes served, and NODE stepped down",
  TrafficFailed: "NODE could not route the traffic to itself",
  PodDeleted: "NODE was told to shut down",
  Switchover: "NODE handed over on request",
  Drill: "NODE handed over in a drill",
  Preferred: "the preferred node took the role back from NODE",
};

/** @param {Move} move */
export function causeOf(move) {
  const cause = (CAUSES[move.cause] ?? move.cause).replace("NODE", () => move.from ?? "the active");
  const { signal, exitCode, startError } = move.exit ?? {};
  const how = signal ?? startError ?? (exitCode === undefined ? "" : `exit code ${exitCode}`);
  return how ? `${cause} (${how})` : cause;
}

/**
 * @param {number} number
 * @param {string} noun
 */
export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** @param {string[]} names */
export const list = (names) => new Intl.ListFormat("en").format(names);

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return "less than a minute";
  if (seconds < 3600) return count(Math.floor(seconds / 60), "minute");
  if (seconds < 2 * 86400) return count(Math.floor(seconds / 3600), "hour");
  return count(Math.floor(seconds / 86400), "day");
}

const MOMENT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** @param {string | number} time In the browser's zone. */
export const moment = (time) => MOMENT.format(new Date(time));
