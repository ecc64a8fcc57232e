// Pages say when their data may be old, and catch up after a stall.

import type { Page } from 'playwright-core';
import { expect } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
import { button, editable, item, row, value, visible, visit } from './steps';

const cluster = Cluster.shared(1, ['--console=edit']);

/** The next request for a path takes ten minutes on the page's clock. */
async function stallNext(page: Page, path: string, outcome: 'continue' | 'abort' = 'continue'): Promise<void> {
  let isFirst = true;
  await page.route(`**/v3/${path}`, async (route) => {
    if (!isFirst) return route.continue();
    isFirst = false;
    await page.clock.fastForward(600_000);
    await route[outcome]();
  });
}

test.for([
  { outcome: 'continue', shown: 'Live data', pause: 120_000 },
  { outcome: 'abort', shown: 'does not answer', pause: 5000 },
] as const)('the Space page keeps refreshing after a stalled first request ($outcome)', async ({ outcome, shown, pause }, { open }) => {
  await cluster.put(`${outcome}/before`, 'x');
  const page = await open(cluster, 'access', { hasClock: true });
  await stallNext(page, 'inspection/usage', outcome);
  await visit(page, `space?prefix=${outcome}/`);
  await visible(page, shown);
  await cluster.put(`${outcome}/after`, 'x');
  await page.clock.fastForward(pause);
  await row(page, `${outcome}/after`).waitFor();
});

test('one stall after a quick read does not slow down the Space page', async ({ open }) => {
  await cluster.put('once/a', 'x');
  const page = await open(cluster, 'space?prefix=other/', { hasClock: true });
  await visible(page, 'There are no keys with this prefix.');
  // On a stopped clock, the first read takes no time.
  await page.clock.pauseAt(Date.now() + 60_000);
  await visit(page, 'space?prefix=once/');
  await row(page, 'once/a').waitFor();
  await stallNext(page, 'inspection/usage');
  for (const key of ['once/b', 'once/c']) {
    await cluster.put(key, 'x');
    await page.clock.fastForward(5000);
    await row(page, key).waitFor();
  }
});

test('an open key keeps its refresh interval after a stall', async ({ open }) => {
  await cluster.put('open', 'before');
  const page = await open(cluster, 'access', { hasClock: true });
  await stallNext(page, 'kv/range');
  await visit(page, 'keys?key=open');
  await visible(value(page), 'before');
  await cluster.put('open', 'after');
  await visible(value(page), 'after');
});

test('the Space page and the key tree show when they were read, and refresh on demand', async ({ open }) => {
  await cluster.put('manual/a', 'x');
  const page = await open(cluster, 'access', { hasClock: true });
  await stallNext(page, 'inspection/usage');
  for (const [place, entry] of [['space', row], ['keys', item]] as const) {
    await visit(page, `${place}?prefix=manual/`);
    await entry(page, 'a').first().waitFor();
    await visible(page, /^As of \d{4}-\d\d-\d\d \d\d:\d\d:\d\d$/);
    await cluster.put(`manual/for-${place}`, 'x');
    await button(page, 'Refresh').press('Enter');
    await entry(page, `for-${place}`).waitFor();
    await audit(page, `${place}-refreshed`);
  }
});

test('the console warns for as long as its server hangs', async ({ open }) => {
  const page = await open(cluster);
  await editable(page);
  const server = cluster.members[0]?.process;
  server?.kill('SIGSTOP');
  await visible(page, 'This member has not answered for more than 5 seconds. What you see may be old.').finally(() => server?.kill('SIGCONT'));
  await expect.poll(() => page.getByText('may be old').count()).toBe(0);
});
