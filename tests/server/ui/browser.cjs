// Drives Chromium for test_browser.py. Reads a JSON command from stdin and writes a JSON report to stdout.
const { chromium } = require("playwright-core");
const { AxeBuilder } = require("@axe-core/playwright");

const FLAGS = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update --disable-sync";
const WIDTHS = { 390: 844, 1440: 900 };
// Color scheme and width are independent, so two combinations cover both.
const DISPLAYS = [
  [390, 844, "dark"],
  [1440, 900, "light"],
];

/** Open a browser context that reports console errors, page errors and dialogs. */
async function open(browser, options, contextOptions = {}) {
  const context = await browser.newContext({ baseURL: options.base, ...contextOptions });
  context.on("page", (page) => watch(page, options));
  return { context, page: await context.newPage() };
}

function watch(page, options) {
  page.setDefaultTimeout(60000);
  page.on("console", (message) => {
    // The tests request some error pages on purpose.
    const expected = /status of (401|403|404|409|422)/.test(message.text());
    if (["error", "warning"].includes(message.type()) && !expected) options.reportError(`${page.url()}: ${message.text()}`);
  });
  page.on("pageerror", (error) => options.reportError(`${page.url()}: ${error.message}`));
  page.on("dialog", (dialog) => {
    options.reportError(`${page.url()}: a dialog says ${dialog.message()}`);
    dialog.dismiss();
  });
}

/** Visit every path, using several tabs in parallel. */
async function inTabs(context, count, paths, visit) {
  const left = [...paths];
  const tab = async () => {
    const page = await context.newPage();
    while (left.length) await visit(page, left.shift());
    await page.close();
  };
  await Promise.all(Array.from({ length: count }, tab));
}

/** Runs in the page: list elements that overflow or are too narrow to read. */
function findLayoutProblems() {
  const problems = [];
  const beyond = document.documentElement.scrollWidth - innerWidth;
  if (beyond > 0) problems.push(`${beyond} px beyond the window`);
  const rows = new Set([...document.querySelectorAll(".sections a")].map((link) => link.offsetTop));
  if (rows.size > 1) problems.push(`the navigation takes ${rows.size} rows`);
  const widths = new Set([...document.querySelectorAll(".tile:not(.inbox)")].map((tile) => Math.round(tile.clientWidth / 2)));
  if (Math.max(...widths) - Math.min(...widths) > 1) problems.push("the tiles differ in width");
  for (const name of innerWidth >= 1280 ? document.querySelectorAll("bdi.untrusted:not(.snippet *)") : []) {
    for (const word of name.textContent.matchAll(/\w{2,40}/g)) {
      const range = new Range();
      range.setStart(name.firstChild, word.index);
      range.setEnd(name.firstChild, word.index + word[0].length);
      if (range.getClientRects().length > 1) problems.push(`${word[0]} breaks in the middle`);
    }
  }
  for (const box of document.querySelectorAll(".panel, .card, .tile, .axis-card")) {
    const over = box.scrollWidth - box.clientWidth;
    if (over > 0) problems.push(`${over} px beyond a ${box.className}: ${box.textContent.trim().slice(0, 40)}`);
  }
  for (const cell of document.querySelectorAll("td, .saved pre")) {
    const narrow = cell.offsetParent && cell.textContent.trim().length > 40 && cell.clientWidth < 110;
    if (narrow) problems.push(`${cell.clientWidth} px for ${cell.textContent.trim().slice(0, 40)}`);
  }
  return problems;
}

async function signIn(page, token) {
  await page.goto("ui/sign-in"); // relative, because the base may have a prefix
  await page.fill("#token", token);
  await page.click("main button");
  await page.waitForURL("**/ui/");
}

const commands = {
  /** Check accessibility and layout at several widths and in both color schemes. */
  async audit(browser, options) {
    const problems = [];
    const { context, page } = await open(browser, options, { reducedMotion: "reduce" });
    await signIn(page, options.token);
    await inTabs(context, 2, options.paths, async (page, path) => {
      await page.goto(path);
      await page.evaluate(() => document.querySelectorAll("main details").forEach((element) => (element.open = true)));
      for (const width of [390, 600, 960, 1200, 1280, 1440]) {
        await page.setViewportSize({ width, height: 900 });
        for (const problem of await page.evaluate(findLayoutProblems)) problems.push(`${path} ${width}: ${problem}`);
      }
      for (const [width, height, colorScheme] of DISPLAYS) {
        await page.setViewportSize({ width, height });
        await page.emulateMedia({ colorScheme });
        const where = `${path} ${colorScheme} ${width}`;
        // Legacy mode is faster, and sufficient for pages without frames.
        const { violations } = await new AxeBuilder({ page }).setLegacyMode(true).analyze();
        for (const { id, nodes } of violations) problems.push(`${where}: axe ${id}: ${nodes[0].html.slice(0, 160)}`);
      }
    });
    await context.close();
    return problems;
  },

  /** List the tables that are cut off at 1,280 pixels. */
  async fit(browser, options) {
    const problems = [];
    const { context, page } = await open(browser, options, { viewport: { width: 1280, height: 900 } });
    await signIn(page, options.token);
    for (const path of options.paths) {
      await page.goto(path);
      const overflows = await page.locator(".flush").evaluateAll((boxes) => boxes.map((box) => box.scrollWidth - box.clientWidth));
      for (const pixels of overflows.filter(Boolean)) problems.push(`${path}: a table is cut off by ${pixels} px`);
    }
    await context.close();
    return problems;
  },

  /** Submit forms by clicking, and return the flash messages. */
  async act(browser, options) {
    const messages = [];
    const { context, page } = await open(browser, options, { javaScriptEnabled: options.script });
    await signIn(page, options.token);
    for (const { path, open: summary, fill, click } of options.actions) {
      await page.goto(path);
      if (summary) await page.click(`summary:has-text("${summary}")`);
      for (const [field, value] of Object.entries(fill || {})) {
        const kind = await page.locator(field).evaluate((element) => element.tagName);
        await (kind === "SELECT" ? page.selectOption(field, value) : page.fill(field, value));
      }
      await page.click(`main form button:has-text("${click}")`);
      messages.push(await page.textContent("p.flash[role=status]"));
    }
    await page.click("text=Sign out");
    await page.waitForURL("**/ui/sign-in**");
    await page.goto("/ui");
    messages.push(new URL(page.url()).pathname);
    await context.close();
    return messages;
  },

  /** Check that untrusted text does not run scripts, load resources or break the layout. */
  async inert(browser, options) {
    const problems = [];
    const { context, page } = await open(browser, options);
    const own = new URL(options.base).origin;
    await signIn(page, options.token);
    await inTabs(context, 4, options.paths, async (page, path) => {
      page.on("request", (request) => {
        const { origin, pathname } = new URL(request.url());
        if (origin !== own || !/^\/(ui|tools)/.test(pathname)) problems.push(`asked for ${request.url()}`);
      });
      for (const [width, height] of Object.entries(WIDTHS)) {
        await page.setViewportSize({ width: Number(width), height });
        await page.goto(path);
        if (options.live.includes(path) && width === "390") {
          await page.waitForResponse((response) => response.url().includes("part=live"));
        }
        const state = await page.evaluate(() => ({
          pwned: "pwned" in window,
          beyond: document.documentElement.scrollWidth - innerWidth,
          scripts: document.querySelectorAll("script, img, iframe, [onerror], [style]").length,
        }));
        if (state.pwned || state.beyond > 0 || state.scripts !== 1) problems.push(`${path} ${width}: ${JSON.stringify(state)}`);
      }
    });
    await context.close();
    return problems;
  },

  /** Follow a page through a refresh, an outage, recovery and the end of its session. */
  async live(browser, options) {
    const { context, page } = await open(browser, { ...options, reportError: () => {} });
    await signIn(page, options.token);
    await page.goto(options.path);
    const left = await page.textContent("time[data-counts=down]");
    await page.waitForFunction((before) => document.querySelector("time[data-counts=down]").textContent !== before, left);
    await page.evaluate(() => (window.same = true));
    console.log(JSON.stringify("ready"));
    await page.waitForSelector(options.appears);
    const steps = [(await page.evaluate(() => window.same)) ? "fresh without a reload" : "reloaded"];
    await page.route("**/*part=live*", (route) => route.abort());
    await page.waitForSelector("[data-stale]:not([hidden])");
    steps.push("stale");
    await page.unroute("**/*part=live*");
    await page.waitForSelector("[data-stale][hidden]", { state: "attached" });
    steps.push("fresh again");
    await page.click(`summary:has-text("${options.summary}")`);
    await page.fill(options.field, "half a word");
    await page.waitForResponse((response) => response.url().includes("part=live"));
    await page.waitForResponse((response) => response.url().includes("part=live"));
    await context.clearCookies();
    await page.waitForSelector("[data-ended]");
    steps.push(await page.inputValue(options.field));
    await page.fill(options.field, "");
    await page.waitForURL("**/ui/sign-in**");
    steps.push("signed out");
    await context.close();
    return steps;
  },

  /** Watch a log and a lane's notes grow, while scrolled back in the log and with an unsent comment. */
  async follow(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    await page.goto(options.job);
    await page.evaluate(() => document.querySelector(".log").scrollBy(0, -300));
    const lane = await context.newPage();
    await lane.goto(options.lane);
    await lane.click("text=Add a note…");
    await lane.fill("#note", "half a word");
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("[data-news]");
    await page.evaluate(() => document.querySelector(".log").scrollBy(0, 300));
    await page.waitForSelector("text=new output");
    const last = (await page.textContent(".log pre")).trim().split("\n").pop();
    const bottom = (selector) => page.locator(selector).evaluate((element) => element.getBoundingClientRect().bottom);
    const atEnd = (await bottom(".log pre")) <= (await bottom(".log"));
    await lane.waitForSelector("[data-news]");
    while (!(await lane.locator(".axes .tone-pending").count())) await lane.click("[data-news] button");
    const notes = await lane.locator(".lane-note pre").allTextContents();
    const draft = await lane.inputValue("#note");
    await context.close();
    return { last, atEnd, notes, draft };
  },

  /** Use a page while the queue changes. Report whether it followed or said that it has news, and what has moved. */
  async disturb(browser, options) {
    const { context, page } = await open(browser, options, { viewport: options.viewport });
    await signIn(page, options.token);
    await page.goto(options.path);
    await page.mouse.move(0, 0);
    const target = await page.locator(options.target).first().elementHandle();
    if (options.use === "hover") await target.hover();
    if (options.use === "fold") await page.click("details[open] summary").then(() => page.mouse.move(0, 0));
    if (options.use === "scroll inside") await target.evaluate((element) => element.scrollTo(0, 500));
    if (options.use === "scroll to") await target.evaluate((element) => element.scrollIntoView());
    const measure = () => target.evaluate((element) => [element.getBoundingClientRect().y, element.scrollTop].join());
    const before = await measure();
    for (let polls = 0; polls < 2; polls++) await page.waitForResponse((response) => response.url().includes("part=live"));
    const report = { falseNews: await page.isVisible("[data-news]") };
    console.log(JSON.stringify("ready"));
    await page.locator("[data-news]:visible").or(page.locator(options.appears)).first().waitFor();
    report.news = await page.isVisible("[data-news]");
    if (options.use) report.moved = before !== (await measure());
    if (options.use === "hover") {
      await Promise.all([page.waitForEvent("load"), page.mouse.down().then(() => page.mouse.up())]);
    } else if (report.news) {
      // The first news may have only a part of the change.
      while (!(await page.locator(options.appears).count())) await page.click("[data-news] button");
    }
    await page.waitForSelector(options.appears);
    await context.close();
    return report;
  },

  /** Write comments on two tasks, decide one, and sign in again once the session has ended. Report the drafts. */
  async draft(browser, options) {
    const { context, page } = await open(browser, options, { ignoreHTTPSErrors: true });
    const click = (selector) => Promise.all([page.waitForEvent("load"), page.click(selector)]);
    const readDrafts = () => page.locator("textarea").evaluateAll((fields) => fields.map((field) => field.value));
    await signIn(page, options.token);
    await page.goto(options.path);
    await page.fill("#task-a textarea", "half a word");
    await page.fill("#task-b textarea", "add a test");
    await click("#task-b button:text-is('Request changes')");
    const report = { afterOtherForm: await readDrafts() };
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("[data-ended]");
    report.notices = await page.locator(".notice:visible").allInnerTexts();
    await click("#task-a button:text-is('Approve')");
    report.signIn = await page.innerText(".flash");
    await page.fill("#token", options.token);
    await click("main button");
    await page.goto(options.path);
    report.afterSignIn = await readDrafts();
    await click("text=Sign out");
    report.afterSignOut = await page.evaluate(() => sessionStorage.length);
    await context.close();
    return report;
  },

  /** Begin a form, and press a button once the page has news. Report the open confirmations and the visible comments. */
  async outdated(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    await page.goto(options.path);
    await (options.open ? page.click(`summary:text-is("${options.open}")`) : page.fill("textarea:visible", options.comment));
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("[data-news]");
    await page.click(`button:text-is("${options.press}")`);
    await page.waitForSelector("text=Nothing was done");
    await page.waitForLoadState();
    const report = {
      open: await page.locator("details[open]:has(form) summary").allTextContents(),
      comments: await page.locator("textarea:visible, .typed pre:visible").evaluateAll((all) => all.map((each) => each.value ?? each.innerText)),
    };
    await context.close();
    return report;
  },

  /** Hold a page still while the queue changes. Report whether its timers ran before, meanwhile and afterwards. */
  async hold(browser, options) {
    const { context, page } = await open(browser, options);
    const readTimers = async () => (await page.locator("time[data-counts]").allTextContents()).join();
    const doTimersRun = async () => {
      const before = await readTimers();
      for (let polls = 0; polls < 2; polls++) await page.waitForResponse((response) => response.url().includes("part=live"));
      return before !== (await readTimers());
    };
    await signIn(page, options.token);
    await page.goto(options.path);
    await (options.click ? page.click(options.click) : page.hover(options.hover));
    const running = [await doTimersRun()];
    console.log(JSON.stringify("ready"));
    const notice = await (await page.waitForSelector("[data-news]")).innerText();
    running.push(await doTimersRun());
    await page.click("[data-news] button");
    running.push(await doTimersRun());
    await context.close();
    return { running, notice };
  },

  /** Press a button, and wait until its confirmation gives way to somebody else's change. */
  async confirm(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    await page.goto(options.path);
    await Promise.all([page.waitForEvent("load"), page.click("main button")]);
    await page.mouse.move(0, 0);
    await page.waitForResponse((response) => response.url().includes("part=live"));
    const messages = [await page.locator(".flash").allTextContents()];
    console.log(JSON.stringify("ready"));
    await page.waitForSelector(options.appears);
    messages.push(await page.locator(".flash").allTextContents());
    await context.close();
    return messages;
  },

  /** Load a page during an outage, and wait until it has recovered. Return both headings. */
  async outage(browser, options) {
    const { context, page } = await open(browser, { ...options, reportError: () => {} });
    await signIn(page, options.token);
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("[data-stale]");
    await page.goto(options.path);
    const titles = [await page.textContent("h1")];
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("main[data-live]");
    titles.push(await page.textContent("h1"));
    await context.close();
    return titles;
  },

  /** Open a sign-in link that no longer works, and return what the page says. */
  async refused(browser, options) {
    const { context, page } = await open(browser, options);
    await page.goto(options.link);
    const report = { error: await page.innerText("#error"), cookies: await context.cookies() };
    await context.close();
    return report;
  },

  /** Click a button, and once more as the second half of a double click after the next page has loaded. */
  async clickTwice(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    await page.goto(options.path);
    await Promise.all([page.waitForEvent("load"), page.click("main button")]);
    await page.evaluate(() => addEventListener("submit", (event) => (event.preventDefault(), (window.submitted = true))));
    await page.hover("main button");
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    const submitted = await page.evaluate(() => "submitted" in window);
    await context.close();
    return submitted;
  },

  /** Through a proxy: sign in, submit a form, get an update, and see a notice whenever updates stop. */
  async proxied(browser, options) {
    const { context, page } = await open(browser, options, { ignoreHTTPSErrors: true });
    page.on("response", (response) => {
      const escaped = !response.url().startsWith(options.url);
      if (escaped || response.status() >= 400) options.reportError(`${response.status()} ${response.url()}`);
    });
    await page.goto(options.url);
    await page.fill("#token", options.token);
    await page.click("main button");
    await page.click("nav >> text=Kinds");
    await page.click("main button:has-text('Pause')");
    const steps = [await page.textContent("p.flash")];
    await page.click("nav >> text=Overview");
    await page.waitForResponse((response) => response.url().includes("part=live") && response.ok());
    steps.push(await page.locator(".notice:visible").count());
    if (options.interrupt) {
      await page.route("**/*part=live*", (route) => route.fulfill({ contentType: "text/html", body: "<h1>Sign in</h1>" }));
      await page.waitForSelector("[data-stale]");
      await page.unroute("**/*part=live*");
      await page.route("**/live.js", (route) => route.fulfill({ contentType: "text/javascript", body: "" }));
      await page.reload();
      await page.waitForSelector("[data-no-script]");
    }
    const [{ name, path, secure }] = await context.cookies();
    await page.click("text=Sign out");
    await page.waitForURL("**/ui/sign-in**");
    steps.push({ name, path, secure }, (await context.cookies()).length);
    await context.close();
    return steps;
  },

  /** Search the catalogue with and without JavaScript. */
  async search(browser, options) {
    const counts = [];
    for (const javaScriptEnabled of [true, false]) {
      const { context, page } = await open(browser, options, { javaScriptEnabled });
      await page.goto("/tools");
      await page.fill("#q", "nothing_under_review");
      if (!javaScriptEnabled) {
        await page.click("main form button");
        await page.waitForURL("**/tools?q=*");
      }
      counts.push([await page.locator("article:visible").count(), await page.textContent("[data-count]")]);
      await context.close();
    }
    return counts;
  },

  /** From a tile of the overview, find the largest cause of failures, read its traceback and act on its jobs. */
  async triage(browser, options) {
    const { context, page } = await open(browser, options, { viewport: options.viewport });
    await signIn(page, options.token);
    let clicks = 0;
    const problems = [];
    const inspect = async () => {
      problems.push(...(await page.evaluate(findLayoutProblems)));
      if (options.pictures) await page.screenshot({ path: `${options.pictures}-${clicks}.png` });
    };
    const click = async (selector) => {
      await inspect();
      clicks += 1;
      await Promise.all([page.waitForEvent("load"), page.click(selector)]);
    };
    await click(`.tile:has-text("${options.tile}")`);
    const counts = await page.locator("td[data-label=Jobs]").allTextContents();
    await click("tbody tr:first-child a");
    const traceback = await page.textContent("pre:visible");
    await click(`text=${options.link}`);
    await click(`button:text-is("${options.button}")`);
    await inspect();
    const result = await page.textContent("h1");
    await context.close();
    return { clicks, counts, traceback, result, problems };
  },

  /** Find a plan by its name, read the lines that a task adds, and approve it. */
  async approve(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    const click = (selector) => Promise.all([page.waitForEvent("load"), page.click(selector)]);
    await click('nav a:text-is("Plans")');
    await click(`main a:text-is("${options.plan}")`);
    const added = (await page.locator(".diff .added").allTextContents()).map((line) => line.trim());
    await click('.review:has(.diff) button:text-is("Approve")');
    const message = await page.textContent(".flash");
    await context.close();
    return { added, message };
  },

  /** Follow a link from another site, first without a session and then with one. Return where each leads. */
  async linked(browser, options) {
    const { context, page } = await open(browser, options);
    const link = options.base + options.path;
    await context.route("http://mail.example/", (route) => route.fulfill({ contentType: "text/html", body: `<a href="${link}">Alert</a>` }));
    const titles = [];
    for (const hasSession of [false, true]) {
      await page.goto("http://mail.example/");
      await page.click("a");
      if (!hasSession) {
        await page.waitForSelector("head:not(:has(meta[http-equiv])) + body #token");
        await page.fill("#token", options.token);
        await page.click("main button");
      }
      await page.waitForURL(link);
      titles.push(await page.textContent("h1"));
    }
    await context.close();
    return titles;
  },

  /** Open a sign-in link, and click through links and buttons by their text. Return the text of each page. */
  async walk(browser, options) {
    const { context, page } = await open(browser, options);
    await page.goto(options.link);
    await page.waitForURL("**/ui/");
    const texts = [await page.innerText("main")];
    for (const text of options.clicks) {
      await Promise.all([page.waitForEvent("load"), page.locator("main a, main button").filter({ hasText: text }).first().click()]);
      texts.push(await page.innerText("main"));
    }
    await context.close();
    return texts;
  },

  /** Go from the overview through the inbox to a waiting job, and answer true. */
  async answerFromInbox(browser, options) {
    const { context, page } = await open(browser, options, { viewport: options.viewport, reducedMotion: "reduce" });
    await signIn(page, options.token);
    const problems = [];
    const report = { problems };
    const steps = { overview: ".tile.inbox", inbox: `main a:text-is("${options.kind}"), main a:has(:text-is("${options.kind}"))`, job: "text=Answer true" };
    for (const [name, target] of Object.entries(steps)) {
      await page.screenshot({ path: `${options.pictures}-${name}.png`, fullPage: true });
      const { violations } = await new AxeBuilder({ page }).setLegacyMode(true).analyze();
      problems.push(...(await page.evaluate(findLayoutProblems)), ...violations.map(({ id }) => `${name}: axe ${id}`));
      report.text = await page.innerText("main");
      await Promise.all([page.waitForEvent("load"), page.click(target)]);
    }
    report.flash = await page.textContent(".flash");
    await context.close();
    return report;
  },

  /** Click links, buttons and summaries by their whole text. Audit each page, and return its text. */
  async tour(browser, options) {
    const { context, page } = await open(browser, options, { viewport: options.viewport, reducedMotion: "reduce" });
    await signIn(page, options.token);
    await page.goto(options.path);
    const pages = [];
    for (const text of [...options.clicks, null]) {
      await page.screenshot({ path: `${options.pictures}-${pages.length}.png`, fullPage: true });
      const { violations } = await new AxeBuilder({ page }).setLegacyMode(true).analyze();
      const problems = [...(await page.evaluate(findLayoutProblems)), ...violations.map(({ id }) => `axe ${id}`)];
      for (const problem of problems) options.reportError(`${page.url()}: ${problem}`);
      const pixelsToAnswer = await page.evaluate(() => {
        const [entry, button] = ["#latest", ".answer button"].map((each) => document.querySelector(each)?.getBoundingClientRect());
        return button?.top - entry?.bottom;
      });
      pages.push({ text: await page.innerText("main"), pixelsToAnswer });
      if (text === null) break;
      const target = page.locator("main :is(a, button, summary)").filter({ has: page.getByText(text, { exact: true }) }).or(page.locator(`main :is(a, button, summary):text-is("${text}")`)).first();
      const isSummary = await target.evaluate((element) => element.tagName === "SUMMARY");
      await Promise.all([isSummary || page.waitForEvent("load"), target.click()]);
    }
    await context.close();
    return pages;
  },

  /** Keep a waiting job's page open while the job comes to ask something else, and then answer. */
  async answerLate(browser, options) {
    const { context, page } = await open(browser, options);
    await signIn(page, options.token);
    await page.goto(options.path);
    await page.mouse.move(0, 0);
    if (options.draft) await page.fill(".answer textarea", options.draft);
    console.log(JSON.stringify("ready"));
    await page.waitForSelector("[data-news]");
    await page.waitForResponse((response) => response.url().includes("part=live") && response.status() === 304);
    const report = { held: await page.textContent("#question"), offersNews: await page.isVisible("[data-news] button") };
    await Promise.all([page.waitForEvent("load"), page.click(options.draft ? "text=Send JSON" : "text=Answer true")]);
    report.flash = await page.textContent(".flash");
    report.box = await page.inputValue(".answer textarea");
    await context.close();
    return report;
  },

  /** Take screenshots. */
  async shots(browser, options) {
    const { context, page } = await open(browser, options, { colorScheme: options.colorScheme, viewport: options.viewport });
    await signIn(page, options.token);
    for (const [file, path] of Object.entries(options.pictures)) {
      await page.goto(path);
      await page.screenshot({ path: file, fullPage: options.fullPage });
    }
    await context.close();
    return [];
  },
};

(async () => {
  const options = JSON.parse(require("fs").readFileSync(0, "utf8"));
  const errors = [];
  options.reportError = (text) => errors.push(text);
  const browser = await chromium.launch({ executablePath: options.chromium, args: FLAGS.split(" ") });
  try {
    const result = await commands[options.command](browser, options);
    console.log(JSON.stringify({ result, errors }));
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error(String(error.stack || error));
  process.exit(1);
});
