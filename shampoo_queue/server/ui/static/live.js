// Progressive enhancement: refreshes live panels, updates timers and filters the catalogue. Pages work without it.

const POLL_MS = 2000;

const panels = [...document.querySelectorAll("[data-live]")];
const renderedHtml = new Map();
const clockOffsetMs = Date.parse(document.body.dataset.now) - Date.now() || 0; // server time minus browser time
let etag = null;

/** Fetch this page's live panels, and say so if any of them is not up to date. */
async function refresh() {
  const url = new URL(location.href);
  url.searchParams.set("part", "live");
  const notes = document.querySelector("[data-notes-after]");
  if (notes) url.searchParams.set("notes_after", notes.dataset.notesAfter);
  let fresh = true;
  let paused = false;
  try {
    const headers = etag ? { "If-None-Match": etag } : {};
    const response = await fetch(url, { headers, redirect: "error", signal: AbortSignal.timeout(5 * POLL_MS) });
    if (response.status === 200) {
      // Drop the ETag if a panel was skipped, so that the next poll fetches it again.
      paused = !updatePanels(await response.text());
      etag = paused ? null : response.headers.get("ETag");
    } else if (response.status === 401) {
      location.reload(); // the session has ended, so this redirects to the sign-in page
    } else {
      fresh = response.status === 304;
    }
  } catch {
    fresh = false;
  }
  for (const panel of panels) panel.classList.toggle("stale", !fresh);
  document.querySelector("[data-stale]").hidden = fresh;
  document.querySelector("[data-paused]").hidden = !paused;
}

/** Replace the panels that changed. Returns false if one was skipped because it is in use. */
function updatePanels(html) {
  const container = document.createElement("template");
  container.innerHTML = html;
  // A proxy may answer with a page of its own, such as a sign-in form.
  if (!container.content.querySelector("template[data-part]")) throw new Error("not the live panels");
  let complete = true;
  for (const fragment of container.content.children) {
    const panel = panels.find((candidate) => candidate.dataset.live === fragment.dataset.part);
    if (!panel || renderedHtml.get(panel) === fragment.innerHTML) continue;
    if (isInUse(panel)) {
      complete = false;
    } else {
      renderedHtml.set(panel, fragment.innerHTML);
      panel.innerHTML = fragment.innerHTML;
    }
  }
  updateTimers();
  return complete;
}

/** Whether replacing a panel would lose the user's focus, selection, open form, draft or place in a log. */
function isInUse(panel) {
  const selection = getSelection();
  const selecting = !selection.isCollapsed && panel.contains(selection.anchorNode);
  const drafting = [...panel.querySelectorAll("textarea")].some((box) => box.value);
  const scrolledBack = panel.querySelector(".log")?.scrollTop < -1; // 0 is the end of the log
  const editing = panel.contains(document.activeElement) || panel.querySelector("details[open] form") !== null;
  return selecting || drafting || scrolledBack || editing;
}

function formatDuration(milliseconds) {
  const seconds = Math.round(milliseconds / 1000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min ${seconds % 60} s`;
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds / 60) % 60} min`;
  return `${Math.floor(seconds / 86400)} d ${Math.floor(seconds / 3600) % 24} h`;
}

/** Count leases and delays down and ages up. */
function updateTimers() {
  const now = Date.now() + clockOffsetMs;
  for (const timer of document.querySelectorAll("time[data-counts]")) {
    const remaining = Date.parse(timer.dateTime) - now;
    if (timer.dataset.counts === "up") timer.textContent = formatDuration(Math.max(0, -remaining));
    else if (timer.dataset.counts === "until") timer.textContent = formatDuration(Math.max(0, remaining));
    else timer.textContent = remaining > 0 ? `${formatDuration(remaining)} left` : "expired";
  }
}

async function poll() {
  if (!document.hidden) await refresh();
  setTimeout(poll, POLL_MS);
}

document.querySelector("[data-no-script]").remove();
if (panels.length) setTimeout(poll, POLL_MS);
if (document.querySelector("[data-live], time[data-counts]")) setInterval(updateTimers, 1000);

const currentSection = document.querySelector(".sections [aria-current]");
if (currentSection) currentSection.parentElement.scrollLeft = currentSection.offsetLeft - innerWidth / 3;

document.querySelector("form[data-submit]")?.submit(); // the form of a sign-in link

// Remove the flash parameter, so that a reload does not repeat the message.
const pageUrl = new URL(location.href);
if (pageUrl.searchParams.has("flash")) {
  pageUrl.searchParams.delete("flash");
  history.replaceState(null, "", pageUrl);
}

const search = document.querySelector("input[data-filters]");
search?.addEventListener("input", () => {
  const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
  for (const item of document.querySelectorAll("[data-words]")) {
    item.hidden = !words.every((word) => item.dataset.words.includes(word));
  }
  const count = document.querySelectorAll("article[data-words]:not([hidden])").length;
  document.querySelector("[data-count]").textContent = `${count} ${count === 1 ? "tool" : "tools"}`;
});
