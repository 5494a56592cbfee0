// The round trips from the reporting node to its peers, since the page was opened.

/** @import { Overview, Sample } from "./api.js" */
import { element, fill } from "./dom.js";
import { ownReport } from "./summary.js";

const MINUTE_MS = 60_000;
const KEPT_MS = 5 * MINUTE_MS;
/** Points further apart are not joined: the link or the page was down between them. */
const GAP_MS = 2500;
/** The number of colours in page.css. Further lines repeat them, dashed. */
const COLOURS = 4;

/** @type {Map<string, {at: number, ms: number}[]>} By link. */
const series = new Map();
let measuredBy = "";

/**
 * @param {Overview} overview
 * @param {Sample} sample
 */
export function plotSample(overview, sample) {
  if (measuredBy !== overview.reporter) series.clear();
  measuredBy = overview.reporter;
  const now = Date.parse(sample.time);
  const links = ownReport(overview)?.links ?? [];
  const lines = links.map(({ name, state }, index) => {
    const points = (series.get(name) ?? []).filter((point) => point.at > now - KEPT_MS && point.at < now);
    // A link that is down keeps its last measurement.
    const ms = state === "Up" ? sample.linkTimes.find((link) => link.name === name)?.roundTripMs : undefined;
    if (ms !== undefined) points.push({ at: now, ms });
    series.set(name, points);
    const latest = ms === undefined ? (state === "Up" ? "not measured" : "down") : `${ms.toFixed(2)} ms`;
    return { name, points, latest, style: `series-${index % COLOURS}${index < COLOURS ? "" : " dashed"}` };
  });
  const all = lines.flatMap((line) => line.points);
  const minutes = Math.max(1, ...all.map((point) => Math.ceil((now - point.at) / MINUTE_MS)));
  const top = roundUp(Math.max(0.1, ...all.map((point) => point.ms)));
  const paths = lines.map(({ points, style }) => {
    const steps = points.map(({ at, ms }, index) => {
      const place = `${(100 - (100 * (now - at)) / (minutes * MINUTE_MS)).toFixed(2)} ${(100 - (100 * ms) / top).toFixed(2)}`;
      return index && at - points[index - 1].at < GAP_MS ? `L${place}` : `M${place}h0`;
    });
    return element("path", { class: style, d: steps.join("") });
  });
  const grid = element("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" });
  const plot = element(
    "div",
    // The legend has the same in words.
    { class: "plot", "aria-hidden": "true" },
    axis("axis-y", [`${top} ms`, `${top / 2}`, "0"]),
    element("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, grid, ...paths),
    axis("axis-x", [`${minutes} min ago`, "now"]),
  );
  const legend = lines.map(({ name, style, latest }) => element("li", style, `${measuredBy} to ${name} `, element("span", "muted", latest)));
  fill("plot", plot, element("ul", "legend", ...legend));
}

/**
 * @param {string} style
 * @param {string[]} labels
 */
const axis = (style, labels) => element("div", style, ...labels.map((label) => element("span", "", label)));

/** @param {number} value To the next 1, 2 or 5 times a power of ten. */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return Number((([1, 2, 5].find((step) => step * power >= value) ?? 10) * power).toPrecision(1));
}
