// The pages work without this script. It retries forms, refreshes open orders and shows times in the local time zone.
"use strict";

const PATIENCE_MS = 30000;
const PAUSE_MS = 400;
const REFRESH_MS = 2000;
// The server keeps a success message until a request without this header has shown it.
const HEADERS = { "X-Requested-With": "fetch" };

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

function localizeTimes() {
  const options = { day: "numeric", month: "short", year: "numeric", hour: "numeric", minute: "2-digit", timeZoneName: "short" };
  for (const time of document.querySelectorAll("time")) time.textContent = new Date(time.dateTime).toLocaleString([], options);
}

function replaceMain(page) {
  document.title = page.title;
  document.querySelector("main").replaceWith(page.querySelector("main"));
  localizeTimes();
}

// Every form is idempotent, so it is safe to resend one that got no response.
async function send(form, button) {
  const fields = new URLSearchParams(new FormData(form));
  if (button && button.name) fields.append(button.name, button.value);
  const until = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      const answer = await fetch(form.action, { method: "POST", body: fields, headers: HEADERS });
      if (answer.status !== 503 && answer.status !== 504) return answer;
      if (Date.now() > until) return answer;
    } catch (error) {
      if (Date.now() > until) throw error;
    }
    await pause(PAUSE_MS);
  }
}

function show(html) {
  replaceMain(new DOMParser().parseFromString(html, "text/html"));
  const trouble = document.querySelector("[role=alert]");
  if (trouble) trouble.focus();
  window.scrollTo(0, 0);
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
  try {
    const answer = await send(form, button);
    if (answer.redirected) {
      location.assign(answer.url);
      return;
    }
    show(await answer.text());
  } catch (error) {
    const note = document.createElement("p");
    note.className = "trouble";
    note.setAttribute("role", "alert");
    note.textContent = "We could not reach the shop. Check your connection and try again. Nothing will be done twice.";
    form.prepend(note);
  }
  delete form.dataset.sent;
  buttons.forEach((one) => one.removeAttribute("aria-busy"));
});

// The back button may restore an outdated page.
window.addEventListener("pageshow", (event) => {
  if (event.persisted) location.reload();
});

async function refreshOrder() {
  for (;;) {
    await pause(REFRESH_MS);
    const live = document.querySelector("[data-live]");
    if (!live || document.hidden) continue;
    try {
      const answer = await fetch(location.href, { headers: HEADERS });
      if (!answer.ok) throw new Error(answer.status);
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const fresh = page.querySelector("[data-live]") || page.querySelector("[data-was-live]");
      if (fresh && fresh.dataset.state !== live.dataset.state && !document.querySelector("[data-sent]")) replaceMain(page);
      live.classList.remove("stale");
    } catch (error) {
      live.classList.add("stale");
    }
  }
}

localizeTimes();
refreshOrder();
