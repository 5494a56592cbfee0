// The dialog that asks for a switchover or calls one off, and the progress of either. The token is only ever in its input field.

/** @import { Forecast, Job, Overview, Tone } from "./api.js" */
import { addressOf } from "./access.js";
import { byId, element, fill, find } from "./dom.js";
import { activeOf, isVoter, switchoverIn } from "./summary.js";
import { count, duration } from "./words.js";

const REQUEST_TIMEOUT_MS = 8000;
const RESULT_SHOWN_MS = 30_000;

/** @type {Record<string, string>} */
const FATES = {
  Cut: "will be cut",
  Recovered: "will go on through the new active",
  Drained: "will go on through the old active, and be cut after TIMEOUT",
  Awaited: "will be waited for; after TIMEOUT the role moves all the same",
};

const dialog = find("dialog", HTMLDialogElement);
const opener = find("open-switchover", HTMLButtonElement);
const confirm = find("confirm", HTMLButtonElement);
const to = find("to", HTMLSelectElement);
const strategy = find("strategy", HTMLSelectElement);
const token = find("token", HTMLInputElement);

/** @type {Overview | undefined} None while the data is old. */
let cluster;
/** @type {{job: Job, at: number} | undefined} The newest job that moves the role. */
let newest;
/** A switchover waits for calls, and so can be called off. */
let isWaiting = false;
/** What the open dialog does. It does not change under the user's hand. */
let cancels = false;
let isSending = false;
/** Numbers the forecasts, so that a late answer does not replace that for a newer choice. */
let asked = 0;

/**
 * @param {string} path
 * @param {RequestInit} [options]
 * @returns {Promise<unknown>} Rejects with a sentence for the user.
 */
async function request(path, options) {
  const response = await fetch(addressOf(path), { ...options, cache: "no-store", signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) }).catch(() => {
    throw new Error("The node did not answer.");
  });
  const body = await response.json().catch(() => undefined);
  if (response.ok && body) return body;
  throw new Error(response.status === 401 ? "The token is wrong, or a proxy has removed it." : (body?.message ?? `The answer was HTTP ${response.status}.`));
}

/**
 * What a switchover would do now, from the active.
 * @param {Record<string, string>} choices
 * @returns {Promise<Forecast | string>} A string says why there is none.
 */
export const forecastOf = (choices) =>
  request(`switchover?${new URLSearchParams(choices)}`).then(
    (forecast) => /** @type {Forecast} */ (forecast),
    (/** @type {Error} */ error) => error.message,
  );

const choices = () => Object.fromEntries([to, strategy].filter((select) => select.value).map((select) => [select.id, select.value]));

/**
 * @param {Tone} tone
 * @param {string} title
 * @param {string[]} lines
 * @param {string} [button] Without one, there is nothing to confirm.
 */
function showForecast(tone, title, lines, button) {
  byId("forecast").className = tone;
  fill("forecast", element("strong", "", title), ...lines.map((line) => element("p", "", line)));
  fill("confirm", button ?? "Switch over");
  confirm.disabled = !button;
  confirm.classList.toggle("cuts", tone === "bad");
}

/** Brings the open dialog up to date. */
export async function refreshForecast() {
  const number = ++asked;
  if (!dialog.open) return;
  if (!cluster) return showForecast("warn", "Not connected", ["Wait until the page is live again."]);
  if (cancels && !isWaiting) return showForecast("warn", "Nothing to call off", ["The switchover no longer waits."]);
  if (cancels) return showForecast("plain", "The role stays where it is", ["Only a switchover that still waits for calls can be called off."], "Call it off");
  if (!activeOf(cluster)) return showForecast("warn", "No node is active", ["Choose the node that is to take the role."], to.value ? "Promote" : undefined);
  const forecast = await forecastOf(choices());
  if (number !== asked) return;
  if (typeof forecast === "string") return showForecast("bad", "Calls may be cut", [`There is no forecast. ${forecast}`], "Switch over anyway");
  if (forecast.objection) return showForecast("warn", "Not possible now", [forecast.objection]);
  /** @type {Map<string, number>} */
  const fates = new Map();
  for (const group of forecast.calls) fates.set(group.fate, (fates.get(group.fate) ?? 0) + group.count);
  const timeout = forecast.timeoutSeconds < 120 ? count(forecast.timeoutSeconds, "second") : duration(forecast.timeoutSeconds);
  const lines = [...fates].map(([fate, calls]) => `${count(calls, "call")} ${(FATES[fate] ?? fate).replace("TIMEOUT", timeout)}.`);
  const cut = fates.get("Cut");
  const title = `From ${forecast.from} to ${forecast.to ?? "the best standby"}, with ${forecast.strategy}`;
  if (!lines.length) lines.push("No call is in progress.");
  if (forecast.mayLackData) lines.push(`The successor does not have all of the active's ${forecast.missing?.join(", ") ?? "data"}.`);
  if (forecast.lostToPrograms) lines.push(`ARI programs will lose control of ${count(forecast.lostToPrograms, "call")}.`);
  if (forecast.callsBehindSeconds) lines.push(`The successor knows the calls as they were ${forecast.callsBehindSeconds} s ago. Newer ones may end, or go on without their variables and recordings.`);
  showForecast(cut || forecast.mayLackData || forecast.lostToPrograms || forecast.callsBehindSeconds ? "bad" : "good", title, lines, cut ? `Cut ${count(cut, "call")} and switch over` : "Switch over");
}

function onChoice() {
  fill("refusal");
  showForecast("plain", "Asking the active…", []);
  void refreshForecast();
}

/** Keeps the list of standbys current, and the choice if it still is one. */
function listStandbys() {
  const names = cluster?.nodes.filter((node) => node.state === "standby" && !isVoter(node)).map((node) => node.name) ?? [];
  const listed = [...to.options].slice(1).map((option) => option.value);
  if (!cluster || (to.length && listed.join() === names.join())) return;
  const chosen = to.value;
  to.replaceChildren(new Option("The best standby", ""), ...names.map((name) => new Option(name, name, false, name === chosen)));
  if (dialog.open) onChoice();
}

function open() {
  cancels = isWaiting;
  to.value = "";
  byId("choices").hidden = cancels;
  fill("dialog-title", cancels ? "Call off the switchover" : "Switch over");
  dialog.showModal();
  onChoice();
}

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  if (isSending) return;
  const bearer = token.value.trim();
  // `fetch` refuses other characters in a header, with the same error as for a lost connection.
  if (!/^[ -~]+$/.test(bearer)) return fill("refusal", "The token has a character that no token has. Paste it again.");
  isSending = true;
  fill("refusal");
  try {
    const body = JSON.stringify(cancels ? {} : choices());
    await request(`actions/${cancels ? "cancel-switchover" : "switchover"}`, { method: "POST", headers: { Authorization: `Bearer ${bearer}` }, body });
    dialog.close();
  } catch (error) {
    fill("refusal", /** @type {Error} */ (error).message);
  } finally {
    isSending = false;
  }
}

/** @param {Job} job */
export function onJob(job) {
  const action = typeof job.action === "string" ? job.action : Object.keys(job.action)[0];
  if (["Switchover", "Promote", "Demote", "Drill"].includes(action)) newest = { job, at: Date.now() };
}

/** @param {Overview | undefined} overview None while the data is old. */
export function drawSwitchover(overview) {
  cluster = overview;
  // The end of a job may be missed without a connection.
  if (!overview) newest = undefined;
  listStandbys();
  const moving = overview && switchoverIn(overview, ["Waiting", "Moving", "Draining"]);
  const isUnderWay = Boolean(moving ?? (newest && newest.job.state !== "Finished"));
  isWaiting = moving?.state === "Waiting";
  const step = newest && Date.now() - newest.at < RESULT_SHOWN_MS ? newest.job.steps.at(-1) : undefined;
  const hasFailed = !isUnderWay && Boolean(step?.return_code);
  byId("progress").className = hasFailed ? "warn" : "plain";
  const left = moving?.callsLeft ? ` ${count(moving.callsLeft, "call")} left on ${moving.node}.` : "";
  if (isUnderWay) fill("progress", `A switchover is under way${moving ? `: ${moving.message}` : ""}.${left}`);
  else fill("progress", step && `${hasFailed ? "The switchover was not made" : "The switchover is done"}: ${step.log}.`);
  fill("open-switchover", isWaiting ? "Call off…" : "Switch over…");
  opener.disabled = !overview || (isUnderWay && !isWaiting);
}

opener.addEventListener("click", open);
byId("close").addEventListener("click", () => dialog.close());
byId("choices").addEventListener("change", onChoice);
find("form", HTMLFormElement).addEventListener("submit", submit);
byId("unencrypted").hidden = isSecureContext;
