// Benchmark of `etcdctl console` on three members with mutual TLS, users and a million keys. Needs Linux and an idle host.

import { readFileSync } from 'node:fs';
import { cpus } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Page } from 'playwright-core';
import { expect, test } from 'vitest';
import { launch } from '../browser/browser';
import { Cluster } from '../browser/cluster';
import { go } from '../browser/steps';

const VISITS = 31;
const CPU_SECONDS = 60;

interface Visit {
  /** From the start of the navigation to the largest contentful paint. */
  ms: number;
  /** Transferred in the first second. */
  bytes: number;
}

test('first page and CPU cost', { timeout: 1_800_000 }, async () => {
  const cluster = await Cluster.start(3, [], { hasTls: true });
  for (let group = 0; group < 100; group += 1) {
    await cluster.putAll(Array.from({ length: 10_000 }, (_, at) => [`/registry/kind-${group}/object-${at}`, 'v'.repeat(256)]));
  }
  await cluster.addUsers();
  await cluster.call('auth/enable');
  // The members finish their background work for these writes.
  await sleep(30_000);
  const idle = await cpuPercent(cluster);
  const { nextUrl } = cluster.serveConsole('root', ['--edit']);

  const first: Visit[] = [];
  const repeated: Visit[] = [];
  while (first.length < VISITS) {
    await inNewBrowser(async (page) => {
      for (const visits of [first, repeated]) visits.push(await measureVisit(page, await nextUrl()));
    });
  }
  console.log(`first visit: ${summary(first)}\nrepeat visit: ${summary(repeated)}`);

  await inNewBrowser(async (page) => {
    await page.goto(await nextUrl());
    for (const name of ['Overview', 'Load', 'Space']) {
      await go(page, name);
      const costs = (await cpuPercent(cluster)).map((percent, at) => (percent - (idle[at] ?? 0)).toFixed(2));
      console.log(`${name}: ${costs.join(', ')} % of a core above idle`);
    }
  });
});

async function inNewBrowser(use: (page: Page) => Promise<void>): Promise<void> {
  const browser = await launch();
  await use(await browser.newPage({ viewport: { width: 1280, height: 800 } })).finally(() => browser.close());
}

async function measureVisit(page: Page, url: string): Promise<Visit> {
  await untilIdle();
  await page.goto(url, { waitUntil: 'commit' });
  // Polling the page would slow it down.
  await sleep(1000);
  const { text, ...visit } = await page.evaluate(() => {
    const observer = new PerformanceObserver(() => undefined);
    observer.observe({ type: 'largest-contentful-paint', buffered: true });
    const paints = observer.takeRecords() as LargestContentfulPaint[];
    const transfers = performance.getEntries().filter((entry) => entry instanceof PerformanceResourceTiming);
    return {
      // The empty frame may be painted earlier, and doctor's findings follow later.
      ms: paints.find(({ element }) => element?.closest('main') && !element.closest('.title'))?.startTime ?? Infinity,
      bytes: transfers.reduce((sum, { transferSize }) => sum + transferSize, 0),
      text: document.body.innerText,
    };
  });
  expect(text).toMatch(/1\s000\s000/);
  await page.goto('about:blank');
  return visit;
}

/** Waits for the end of the browser's own startup: until the host uses at most a tenth of a core. */
async function untilIdle(): Promise<void> {
  const busyMs = () => cpus().reduce((sum, { times }) => sum + times.user + times.sys, 0);
  for (let attempt = 0; attempt < 30; attempt += 1) {
    const before = busyMs();
    await sleep(300);
    if (busyMs() - before <= 30) return;
  }
}

function summary(visits: Visit[]): string {
  const times = visits.map(({ ms }) => Math.round(ms)).sort((a, b) => a - b);
  return `median ${times[times.length >> 1]} ms, at most ${Math.max(...visits.map(({ bytes }) => bytes))} bytes (${times.join(' ')})`;
}

/** The CPU usage of each member. A clock tick is 1 % of a second. */
async function cpuPercent({ members }: Cluster): Promise<number[]> {
  const ticks = () =>
    members.map(({ process }) => {
      const [user, system] = readFileSync(`/proc/${process?.pid}/stat`, 'utf8').split(' ').slice(13, 15);
      return Number(user) + Number(system);
    });
  const before = ticks();
  await sleep(CPU_SECONDS * 1000);
  return ticks().map((after, at) => (after - (before[at] ?? 0)) / CPU_SECONDS);
}
