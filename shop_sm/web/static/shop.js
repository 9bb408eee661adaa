// The pages work without this script. It retries forms, refreshes open orders and shows times in the local time zone.
"use strict";

const PATIENCE_MS = 30000;
const PAUSE_MS = 400;
const REFRESH_MS = 2000;
// The server keeps a success message until a request without this header has shown it.
const POLL_HEADERS = { "X-Requested-With": "fetch" };

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

function localizeTimes() {
  const options = { day: "numeric", month: "short", year: "numeric", hour: "numeric", minute: "2-digit", timeZoneName: "short" };
  for (const time of document.querySelectorAll("time")) time.textContent = new Date(time.dateTime).toLocaleString([], options);
}

const address = () => location.pathname + location.search;
let shownAddress = address();

// Return null for a response that is not one of the shop's pages, such as the error page of a proxy.
async function readPage(answer) {
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  return page.querySelector("main#main") && page.querySelector("script[src^='/static/shop.js']") ? page : null;
}

function replacePart(page, selector) {
  document.title = page.title;
  document.querySelector(selector).replaceWith(page.querySelector(selector));
  localizeTimes();
}

// Every form is idempotent, so it is safe to resend one that got no response from the shop.
// Return the resulting page, or null, and its URL if the form was redirected.
async function send(form, button) {
  const body = new URLSearchParams(new FormData(form));
  if (button && button.name) body.append(button.name, button.value);
  const until = Date.now() + PATIENCE_MS;
  let url = null;
  for (;;) {
    let page = null;
    try {
      const answer = await (url ? fetch(url) : fetch(form.action, { method: "POST", body }));
      if (answer.redirected) url = answer.url;
      page = await readPage(answer);
      if (answer.status < 500 || (page && answer.status === 500)) return { page, url };
    } catch (error) {
      // The connection failed, or the response was cut off.
    }
    if (Date.now() > until) return { page: url ? null : page, url: null };
    await pause(PAUSE_MS);
  }
}

// Show a page that fetch has loaded. Navigating to it would load it again, and could not retry.
function show(page, url) {
  if (url && url !== location.href) history.pushState(null, "", url);
  shownAddress = address();
  replacePart(page, url ? "body" : "main");
  const news = document.querySelector("[role=alert]") || document.querySelector("[role=status], h1");
  news.tabIndex = -1;
  news.focus();
  window.scrollTo(0, 0);
}

function showFailure(form) {
  document.getElementById("unreachable")?.remove();
  const note = Object.assign(document.createElement("p"), { id: "unreachable", className: "trouble", tabIndex: -1 });
  note.setAttribute("role", "alert");
  note.textContent = "We could not reach the shop. Check your connection and try again. Nothing will be done twice.";
  form.before(note);
  note.focus();
}

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (form.method !== "post") return;
  event.preventDefault();
  if (form.dataset.sent) return;
  form.dataset.sent = "yes";
  const button = event.submitter;
  const buttons = form.querySelectorAll("button");
  if (button) button.setAttribute("aria-busy", "true");
  const from = address();
  const { page, url } = await send(form, button);
  if (from !== address() && !form.isConnected) return; // the visitor has gone to another page
  if (page) show(page, url);
  else if (url) location.assign(url); // for example, to a proxy's login page
  else showFailure(form);
  delete form.dataset.sent;
  buttons.forEach((one) => one.removeAttribute("aria-busy"));
});

// The back button may restore an outdated page.
window.addEventListener("pageshow", (event) => {
  if (event.persisted) location.reload();
});

// Load the page of a history entry that show() has added. A reload would cancel a second press of the back button.
window.addEventListener("popstate", async () => {
  const wanted = address();
  if (wanted === shownAddress) return;
  const answer = await fetch(location.href).catch(() => null);
  const page = answer?.ok && (await readPage(answer).catch(() => null));
  if (wanted !== address()) return;
  if (!page) return location.reload();
  history.replaceState(null, "", answer.url);
  show(page, answer.url);
});

async function refreshOrder() {
  for (;;) {
    await pause(REFRESH_MS);
    const live = document.querySelector("[data-live]");
    if (!live || document.hidden) continue;
    try {
      const answer = await fetch(location.href, { headers: POLL_HEADERS });
      const page = await readPage(answer);
      if (!answer.ok || !page) throw new Error(answer.status);
      if (!live.isConnected) continue; // a form has replaced the page meanwhile
      const fresh = page.querySelector("[data-live]") || page.querySelector("[data-was-live]");
      if (fresh && fresh.dataset.state !== live.dataset.state && !document.querySelector("[data-sent]")) replacePart(page, "main");
      live.classList.remove("stale");
    } catch (error) {
      live.classList.add("stale");
    }
  }
}

localizeTimes();
refreshOrder();
