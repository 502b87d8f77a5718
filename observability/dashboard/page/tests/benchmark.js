// Measures each view's load time in a large cluster, and the server's memory. `make bench-page` runs it with the number
// of pods.

import { readFileSync } from "node:fs";
import { create, dashboard, deployment, kubectl, sleep, status, until, within } from "./browser.js";

const [PODS, EACH, ROUNDS] = [Number(process.argv[2]), 100, 7];
const count = (number) => number.toLocaleString("en");

function row(title, times, unit = "ms") {
  times.sort((one, other) => one - other);
  console.log(`${title.padEnd(46)} ${times[times.length >> 1].toFixed(0).padStart(7)} ${times.at(-1).toFixed(0).padStart(7)} ${unit}`);
}

/** Runs in the browser. Returns the milliseconds from `begin` until a frame with `text` is drawn. */
const drawn = ([text, begin]) =>
  new Promise((resolve) => {
    const look = () => (document.body?.textContent.includes(text) ? requestAnimationFrame(() => resolve(performance.now() - begin)) : requestAnimationFrame(look));
    look();
  });

console.error(`starting ${PODS} pods`);
const resources = { requests: { cpu: "10m", memory: "16Mi" } };
create(...Array.from({ length: PODS / EACH }, (_, at) => deployment(`app${at}`, EACH, { command: ["sleep", "9999"], resources })));
const overview = () => JSON.parse(kubectl("get", "--raw", "/pintle/v1/overview"));
await until("all pods are ready", async () => (await sleep(3000), console.error(`  ${overview().pods.ready} ready`), overview().pods.ready === PODS), 1200);
await sleep(15_000);
const nodes = overview().nodes.total;
const memory = () => (1024 * Number(/VmRSS:\s*(\d+)/.exec(readFileSync(`/proc/${status().servers[0].pid}/status`, "utf8"))[1])) / 1e6;
const before = memory();
let most = before;

await within(async (browser) => {
  console.log(`${nodes} simulated nodes, ${count(PODS)} pods, one server`);
  console.log(`${"".padEnd(46)}  median longest`);
  const relay = dashboard();
  let page;
  const first = [];
  for (let round = 0; round < ROUNDS; round++) {
    await page?.close();
    page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
    await page.goto(await relay.address(), { waitUntil: "commit" });
    first.push(await page.evaluate(drawn, [`${count(PODS)} of ${count(PODS)} ready`, 0]));
  }
  row("first view, with the login and an empty cache", first);
  const timed = async (act, text) => {
    const begin = await page.evaluate(act.work, act.with);
    const took = await page.evaluate(drawn, [text, begin]);
    most = Math.max(most, memory());
    return took;
  };
  const follow = (hash) => ({ work: (hash) => ((location.hash = hash), performance.now()), with: hash });
  const views = [
    ["all pods", "objects?kind=pods", `${count(PODS)} objects`],
    ["nodes", "nodes", `${nodes} nodes`],
    ["a Deployment", "object?kind=deployments.apps&namespace=default&name=app7", "All its pods are ready"],
    ["servers", "members", "Entries behind"],
    ["keys of the store", "keys", "pods/"],
    ["timeline", "timeline", "Older"],
  ];
  const times = views.map(() => []);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [at, [, route, text]] of views.entries()) times[at].push(await timed(follow(`#/${route}`), text));
  }
  views.forEach(([title], at) => row(title, times[at]));
  await timed(follow("#/objects?kind=pods"), views[0][2]);
  const type = (label, text) => ({
    work: ([label, text]) => {
      const field = document.querySelector(`[aria-label^="${label}"]`);
      field.value = text;
      field.dispatchEvent(new Event("input"));
      return performance.now();
    },
    with: [label, text],
  });
  for (const [title, label, text] of [["filter pods by name", "Name", (at) => `app${at}-`], ["filter pods by label", "Labels", (at) => `app=app${at}`]]) {
    const took = [];
    for (let round = 1; round <= ROUNDS; round++) {
      took.push(await timed(type(label, text(round)), `${EACH} objects`));
      await timed(type(label, ""), views[0][2]);
    }
    row(title, took);
  }
  const frames = await page.evaluate(async () => {
    const [rows, gaps] = [document.querySelector("[role=region]"), []];
    for (let last = performance.now(); gaps.length < 600; ) {
      rows.scrollBy(0, 50);
      const now = await new Promise(requestAnimationFrame);
      gaps.push(now - last);
      last = now;
    }
    return gaps.slice(1);
  });
  row("between two frames while pods scroll", frames);
  if (process.env.SHOTS) await page.screenshot({ path: `${process.env.SHOTS}/large.png` });
  console.log(`memory of the server: ${before.toFixed(0)} MB before, at most ${Math.max(most, memory()).toFixed(0)} MB meanwhile`);
});
