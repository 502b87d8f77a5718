// Helpers for the browser tests: Chromium, `pintle dashboard`, and commands against the local cluster that the
// environment names (PINTLE, KUBECTL, KUBECONFIG, CLUSTER).
//
// Invariant: `within` stops every process that was started here.

import { execFileSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

const { PINTLE, KUBECTL, CLUSTER } = process.env;
const children = [];

export const inRepository = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
const run = (program, words, input) => execFileSync(program, words, { input, encoding: "utf8", stdio: "pipe", maxBuffer: 1 << 28 }).trim();
export const kubectl = (...words) => run(KUBECTL, words);
export const pintle = (...words) => run(PINTLE, [...words, "--name", CLUSTER]);
export const create = (...items) => run(KUBECTL, ["create", "-f", "-"], JSON.stringify({ apiVersion: "v1", kind: "List", items }));
export const status = () => JSON.parse(pintle("cluster", "status", "-o", "json"));
export const sleep = (milliseconds) => new Promise((resolve) => setTimeout(resolve, milliseconds));

/** Polls until `check` returns a truthy value, and returns it. */
export async function until(what, check, seconds = 60) {
  for (const end = Date.now() + 1000 * seconds; ; await sleep(200)) {
    const found = await check();
    if (found) return found;
    if (Date.now() > end) throw new Error(`${what}: not within ${seconds} s`);
  }
}

/** Starts `pintle dashboard`. `address()` returns the next URL that it prints. */
export function dashboard(...words) {
  const child = spawn(PINTLE, ["dashboard", "--no-open", ...words], { stdio: ["ignore", "pipe", "inherit"] });
  children.push(child);
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  return { child, address: async () => (await lines.next()).value };
}

/** Calls `work` with a browser. */
export async function within(work) {
  const args = ["--disable-gpu", "--disable-quic", "--no-proxy-server"];
  const browser = await chromium.launch({ executablePath: run("sh", ["-c", "command -v chromium"]), args });
  try {
    await work(browser);
  } finally {
    children.forEach((child) => child.kill());
    await browser.close();
  }
}

/**
 * Loads `address` in `tab`. Chromium aborts the connections that it is opening whenever a network interface changes, and
 * every pod on this machine adds one, so a load with that error is repeated.
 */
export async function load(tab, address) {
  const NETWORK_CHANGED = "net::ERR_NETWORK_CHANGED";
  let isAborted;
  tab.on("requestfailed", (request) => (isAborted ||= request.failure().errorText === NETWORK_CHANGED));
  await until(`${new URL(address).origin} loads`, async () => {
    isAborted = false;
    try {
      // Going to the same URL again would only change the fragment.
      await (tab.url().startsWith("http") ? tab.reload() : tab.goto(address));
    } catch (error) {
      // The error page of the last attempt can arrive during this one.
      const isInterrupted = error.message.includes('interrupted by another navigation to "chrome-error:');
      if (!isInterrupted && !error.message.includes(NETWORK_CHANGED)) throw error;
      return false;
    }
    return !isAborted;
  });
}

export const deployment = (name, replicas, container) => ({
  apiVersion: "apps/v1",
  kind: "Deployment",
  metadata: { name },
  spec: {
    replicas,
    selector: { matchLabels: { app: name } },
    template: { metadata: { labels: { app: name } }, spec: { terminationGracePeriodSeconds: 1, containers: [{ name: "c", image: "pintle.local/busybox:1", ...container }] } },
  },
});
