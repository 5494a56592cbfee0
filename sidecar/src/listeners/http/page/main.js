// Follows the node's events, and decides whether what the page shows is live. Reading order: this file, summary.js, sections.js, plot.js,
// switchover.js.

/** @import { Forecast, Overview, Sample } from "./api.js" */
import { addressOf, lacksToken } from "./access.js";
import { byId, fill } from "./dom.js";
import { plotSample } from "./plot.js";
import { drawCalls, drawData, drawMoves, drawNodes, drawProblems } from "./sections.js";
import { activeOf, summaryOf } from "./summary.js";
import { drawSwitchover, forecastOf, onJob, refreshForecast } from "./switchover.js";
import { moment } from "./words.js";

/** A sample comes every second. A node that loses power closes no connection, so only silence tells. */
const SILENCE_MS = 3000;
/** For the first sample of a connection, which a proxy may take a while to open. */
const CONNECT_TIMEOUT_MS = 6000;
const RETRY_MS = 1000;
const CALLS_INTERVAL_MS = 3000;
/** A browser has only six connections to a server. So a hidden tab keeps none, and looks this often, for its title. */
const HIDDEN_INTERVAL_MS = 5000;

/** @type {{overview: Overview, sample: Sample, at: number} | undefined} The newest data, and when it came. */
let known;
let isLive = false;
let needsToken = false;
/** @type {Forecast | string} */
let calls = "Asking the active…";
/** @type {EventSource | undefined} */
let source;
let timer = 0;

function connect() {
  source?.close();
  /** @type {Overview | undefined} Of this connection: the address may lead to another node than before. */
  let overview;
  source = new EventSource(addressOf("events?details=true"));
  source.addEventListener("overview", (event) => {
    overview = /** @type {Overview} */ (JSON.parse(event.data));
    if (isLive && known) known.overview = overview;
    if (isLive) draw();
  });
  source.addEventListener("sample", (event) => {
    if (!overview) return;
    const wasLive = isLive;
    known = { overview, sample: JSON.parse(event.data), at: Date.now() };
    isLive = true;
    if (document.hidden) source?.close();
    schedule(document.hidden ? connect : disconnect, document.hidden ? HIDDEN_INTERVAL_MS : SILENCE_MS);
    plotSample(overview, known.sample);
    draw();
    if (!wasLive) void refreshCalls();
  });
  source.addEventListener("job", (event) => {
    onJob(JSON.parse(event.data));
    if (isLive) draw();
  });
  // The browser itself gives up for good after a proxy's 502.
  source.addEventListener("error", disconnect);
  schedule(disconnect, CONNECT_TIMEOUT_MS);
}

function disconnect() {
  source?.close();
  isLive = false;
  schedule(connect, RETRY_MS);
  draw();
  void refreshForecast();
  void lacksToken().then((lacks) => {
    needsToken = lacks;
    draw();
  });
}

/**
 * @param {() => void} step Replaces the step that was due.
 * @param {number} delayMs
 */
function schedule(step, delayMs) {
  clearTimeout(timer);
  timer = setTimeout(step, delayMs);
}

/** @returns {ReturnType<typeof summaryOf>} */
function summary() {
  if (known && isLive) return summaryOf(known.overview, known.sample);
  if (needsToken) {
    return { tone: "warn", headline: "Token needed", verdict: "This cluster is shown only with its read token.", why: "Open the address that `pbxctl ui` or `kubectl pbx ui` prints." };
  }
  return {
    tone: "warn",
    headline: "Not connected",
    verdict: known ? `${known.overview.reporter} does not answer. What you see is old, and the role may have moved.` : "The node does not answer.",
    why: `${known ? `Last heard ${moment(known.at)}. ` : ""}The page keeps trying; another node's page may know more.`,
  };
}

function draw() {
  const { tone, headline, verdict, why } = summary();
  document.title = `${tone === "good" ? "" : "⚠ "}${headline} · ${known?.overview.cluster ?? "pbx-ha"}`;
  document.body.classList.toggle("old", !isLive);
  byId("summary").className = `card ${tone}`;
  fill("headline", headline);
  fill("verdict", verdict);
  fill("why", why);
  byId("connection").className = isLive ? "good" : "warn";
  fill("connection", isLive ? `Live from ${known?.overview.reporter}` : "Reconnecting…");
  drawSwitchover(isLive ? known?.overview : undefined);
  if (!known) return;
  const { overview, sample } = known;
  byId("details").hidden = false;
  fill("cluster", overview.cluster);
  fill("token-command", `${overview.command} ui --token`);
  fill("version", `pbx-ha ${overview.version}`);
  drawProblems(overview);
  drawNodes(overview, isLive);
  drawData(overview, sample, isLive);
  drawMoves(overview);
  const active = activeOf(overview);
  if (!isLive || !active) drawCalls(isLive ? "No active node to ask." : "Not known without a connection.", overview);
  else drawCalls(typeof calls === "string" || calls.from === active.name ? calls : "Asking the active…", overview);
}

/** Only the active knows its calls by kind, and its forecast lists them. */
async function refreshCalls() {
  if (!isLive || !known || document.hidden || !activeOf(known.overview)) return;
  calls = await forecastOf({});
  draw();
}

/** One round at a time: a browser has only six connections to a server. */
async function poll() {
  await Promise.all([refreshCalls(), refreshForecast()]);
  setTimeout(poll, CALLS_INTERVAL_MS);
}

// Timers stand still while a device sleeps, and are slowed in a hidden tab.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  if (known && Date.now() - known.at > SILENCE_MS) isLive = false;
  connect();
  draw();
  void refreshCalls();
});
for (const [id, path] of [["json", "status"], ["metrics", "../metrics"]]) byId(id).setAttribute("href", addressOf(path));
connect();
void poll();
