// Progressive enhancement: refreshes the page, updates timers and filters the catalogue. Pages work without it.
//
// A page refreshes as a whole. While that would disturb the user, it stays as it is and says that it has news.
// Its timers run only while it is known to be current. Otherwise a lease that has been renewed would seem to expire.

const POLL_MS = 2000;
const MESSAGE_MS = 6000; // how long the confirmation of a form stays at least
const TIMEOUT_MS = 60000;
const REST_PER_WAIT = 10; // a page that is slow to build is fetched less often, which spares the server

const main = document.querySelector("main");
const staleNotice = document.querySelector("[data-stale]");
const newsNotice = document.querySelector("[data-news]");
const endedNotice = document.querySelector("[data-ended]");
const clockOffsetMs = Date.parse(document.body.dataset.now) - Date.now() || 0; // server time minus browser time
let shown = readContent(main);
let news = null; // a newer `main` that is not shown yet
let etag = null;
let fetchedAt = readClock(); // the time of the latest answer
let shownAt = fetchedAt; // the latest time at which what is shown was true
let isCurrent = Boolean(main.dataset.live);

function readClock() {
  return Date.now() + clockOffsetMs;
}

/** Return an element's HTML without the text of its timers, which tick by themselves, and a form's confirmation. */
function readContent(element) {
  const copy = element.cloneNode(true);
  copy.querySelector("[data-passing]")?.replaceChildren();
  return copy.innerHTML.replace(/(<time [^>]*data-counts[^>]*>)[^<]*/g, "$1");
}

/** Fetch the page again, and keep it as `news` if it differs from what is shown. */
async function fetchNews() {
  const headers = etag ? { "If-None-Match": etag } : {};
  const response = await fetch(main.dataset.live, { headers, redirect: "error", signal: AbortSignal.timeout(TIMEOUT_MS) });
  endedNotice.hidden = response.status !== 401;
  if (response.status === 401 && listDrafts().length === 0) endedNotice.querySelector("a").click();
  if (response.status === 304 || response.status === 401) return;
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  // A proxy may answer with a page of its own, such as a sign-in form. Our 404 is news: the entry has been deleted.
  const isAnswer = response.status === 404 || (response.ok && response.headers.has("ETag"));
  if (!isAnswer || !page.querySelector("main#main")) throw new Error("not our page");
  etag = response.headers.get("ETag");
  news = page.querySelector("main");
  if (readContent(news) === shown) news = null;
}

function listDrafts() {
  return [...main.querySelectorAll("textarea, input[id]")].filter((field) => field.value !== field.defaultValue);
}

/** Whether the user is reviewing, filling in a form, selecting, reading inside a box or pointing at a button. */
function isBusy() {
  const isScrolled = (box) => Math.abs(box.scrollTop) > 1 || box.scrollLeft > 1; // 0 is the end of a log
  return (
    main.querySelector("[data-hold], details[open] form, :focus-visible, :is(form[method], .button, summary):hover") ||
    listDrafts().length > 0 ||
    getSelection().type === "Range" ||
    [...main.querySelectorAll(".payload, .flush, .scroll")].some(isScrolled)
  );
}

/** Whether the user has a place on the page, and the news would add, remove or reorder items. New figures are welcome. */
function wouldLosePlace() {
  const hasPlace = scrollY > 0 || main.querySelector(":is(a, tr, li, .payload):hover, :focus");
  const identify = (item) => item.getAttribute("href") ?? item.tagName;
  const outline = (root) => [...root.querySelectorAll("section, details, tr, li, a")].map(identify).join();
  return hasPlace && outline(main) !== outline(news);
}

/** Make a node like its newer version. What has not changed stays in place, and so keeps its state. */
function patch(node, newer) {
  if (node.isEqualNode(newer)) return;
  if (!node.tagName || node.tagName !== newer.tagName || node.id !== newer.id) return node.replaceWith(newer);
  for (const name of new Set([...node.getAttributeNames(), ...newer.getAttributeNames()])) {
    if (name === "open") continue; // the user decides which details are open
    if (newer.hasAttribute(name)) node.setAttribute(name, newer.getAttribute(name));
    else node.removeAttribute(name);
  }
  const children = [...node.childNodes];
  const newerChildren = [...newer.childNodes];
  if (children.length === newerChildren.length) children.forEach((child, index) => patch(child, newerChildren[index]));
  else node.replaceChildren(...newerChildren);
}

function showNews() {
  const drafts = listDrafts().map((field) => [field.id, field.value]);
  shown = readContent(news);
  patch(main, news);
  for (const [id, value] of drafts) {
    const field = document.getElementById(id);
    field.value = value;
    field.closest("details")?.setAttribute("open", "");
  }
  news = null;
  shownAt = fetchedAt;
  isCurrent = staleNotice.hidden && endedNotice.hidden;
  newsNotice.hidden = true;
  updateTimers();
}

/** Offer to show the news, unless a draft would be left without its field. */
function offerNews() {
  newsNotice.hidden = !news || !staleNotice.hidden || !endedNotice.hidden;
  newsNotice.querySelector("button").hidden = !news || listDrafts().some(({ id }) => !news.ownerDocument.getElementById(id));
}

async function poll() {
  const startedAt = performance.now();
  if (document.hidden) {
    isCurrent = false;
  } else {
    staleNotice.hidden = await fetchNews().then(() => true, () => false);
    if (!staleNotice.hidden) endedNotice.hidden = true;
    const isAnswered = staleNotice.hidden && endedNotice.hidden;
    if (isAnswered) fetchedAt = readClock();
    isCurrent = isAnswered && !news;
    if (isCurrent) shownAt = fetchedAt;
    if (news && !isBusy() && !wouldLosePlace()) showNews();
    offerNews();
    updateTimers();
  }
  const restMs = staleNotice.hidden ? REST_PER_WAIT * (performance.now() - startedAt) : 0;
  if (main.dataset.live) setTimeout(poll, Math.min(Math.max(POLL_MS, restMs), TIMEOUT_MS));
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
  const now = isCurrent ? readClock() : shownAt;
  const asOf = new Date(shownAt).toISOString().slice(11, 19);
  for (const time of document.querySelectorAll("[data-as-of]")) if (time.textContent !== asOf) time.textContent = asOf;
  for (const timer of document.querySelectorAll("time[data-counts]")) {
    const remaining = Date.parse(timer.dateTime) - now;
    if (timer.dataset.counts === "up") timer.textContent = formatDuration(Math.max(0, -remaining));
    else if (timer.dataset.counts === "until") timer.textContent = formatDuration(Math.max(0, remaining));
    else timer.textContent = remaining > 0 ? `${formatDuration(remaining)} left` : "expired";
  }
}

if (main.dataset.live) {
  document.querySelector("[data-no-script]").remove();
  newsNotice.querySelector("button").addEventListener("click", showNews);
  main.addEventListener("input", offerNews);
  setTimeout(poll, main.querySelector("[data-passing] *") ? MESSAGE_MS : POLL_MS);
  setInterval(updateTimers, 1000);
}

/** Load the page of an outage again, once the server has something else to say. */
async function awaitRecovery() {
  const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => null);
  if (response && response.status !== 429 && response.status < 500) location.reload();
  else setTimeout(awaitRecovery, POLL_MS);
}
if (main.querySelector("[data-retry]")) setTimeout(awaitRecovery, POLL_MS);

// The tab keeps each comment until the server has answered its form. So a comment outlasts another form, and a sign-in.
function buildDraftKey(form) {
  return `draft ${document.body.dataset.user} ${form.getAttribute("action")}`;
}
if (document.body.dataset.user) {
  if (main.querySelector(".outcome")) sessionStorage.removeItem(sessionStorage.getItem("sent"));
  sessionStorage.removeItem("sent");
  for (const field of main.querySelectorAll("textarea")) {
    const draft = sessionStorage.getItem(buildDraftKey(field.form));
    if (!draft) continue;
    field.value = draft;
    field.closest("details")?.setAttribute("open", "");
  }
  main.addEventListener("input", ({ target }) => {
    if (target.matches("textarea")) sessionStorage.setItem(buildDraftKey(target.form), target.value);
  });
  main.addEventListener("submit", ({ target }) => target.querySelector("textarea") && sessionStorage.setItem("sent", buildDraftKey(target)));
  document.querySelector(".account form").addEventListener("submit", () => sessionStorage.clear());
}

// The next page may load between the two halves of a double click, with another button in the same place.
document.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.closest("form[method] button")) event.preventDefault();
});

const currentSection = document.querySelector(".sections [aria-current]");
if (currentSection) currentSection.parentElement.scrollLeft = currentSection.offsetLeft - innerWidth / 3;

document.querySelector("form[data-submit]")?.submit(); // the form of a sign-in link

// Remove the flash parameter, so that a reload does not repeat the message. It stays if it keeps what was typed.
const pageUrl = new URL(location.href);
if (document.querySelector("[data-once]")) {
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
