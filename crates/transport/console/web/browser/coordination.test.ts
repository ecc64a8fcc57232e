// The Coordination page: services, blocked locks and queues.

import type { Locator, Page } from 'playwright-core';
import { expect } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
import { fill } from './data';
import { button, row, visible } from './steps';

const region = (page: Page, name: string): Locator => page.getByRole('region', { name, exact: true });

const cluster = Cluster.shared(1, [], async (cluster) => {
  await fill(cluster);
  await cluster.put('locks/report/694d7a1c22e0f305', '');
  await cluster.put('locks/report/3e9', '', '1001');
  await cluster.put('locks/3eb', '', '1003');
  // JSON omits the empty name of this lock.
  await cluster.put('/3eb', '', '1003');
  await cluster.put('services/web/10.0.1.1:80', '{"Addr":"10.0.1.1:80","Metadata":{"zone":"a"}}', '1001');
  await cluster.put('services/web/10.0.1.2:80', '{"Addr":"10.0.1.2:80"}');
  await cluster.put('services/db/1', '{"Addr":"10.0.2.1:5432","Metadata":{"password":"hunter2"}}', '1002');
});

test('a browser that opens the client port is led to the console', async ({ open }) => {
  const page = await open(`${cluster.members[0]?.url}/`);
  await page.getByRole('link', { name: 'Coordination' }).waitFor();
});

test('services show their instances, without secrets', async ({ open }) => {
  const page = await open(cluster, 'leases');
  await row(page, /^services\/web21$/).waitFor();
  await button(page, 'services/db').click();
  await row(region(page, 'Instances of'), /10\.0\.2\.1:5432.*\(hidden\)/).waitFor();
  await button(page, 'services/web').click();
  await row(region(page, 'Instances of'), /10\.0\.1\.1:80address 127\.0\.0\.1.*since.*min\{"zone":"a"\}/).waitFor();
  await row(region(page, 'Instances of'), /10\.0\.1\.2:80.*never/).waitFor();
  await button(page, 'locks/report').click();
  await region(page, 'Queue of').waitFor();
  await audit(page, 'coordination');
  await page.getByRole('searchbox').fill('locks/');
  await visible(page, 'There are no services with this prefix.');
});

test('a key without a lease, or of a nested lock, blocks the waiters', async ({ open }) => {
  const page = await open(cluster, 'leases');
  await row(page, /^locksblocked by locks\/backup\/3ea.*1$/).waitFor();
  await row(page, /^locks\/reportblocked by locks\/report\/694d7a1c22e0f305.*never1$/).waitFor();
  await button(page, 'locks/report').click();
  await expect.poll(() => region(page, 'Queue of').getByRole('rowheader').allInnerTexts()).toEqual(['blocks', 'waits']);
});

test('a clock that is behind gives no duration', async ({ open }) => {
  const page = await open(cluster, 'access', { hasClock: true });
  await page.clock.setSystemTime(Date.now() - 3_600_000);
  await page.getByRole('link', { name: 'Coordination' }).click();
  await row(page, /^leader\/scheduler.*the clocks differ/).waitFor();
});

test('a search that stops early says so, and a compacted time is an upper bound', async ({ open }) => {
  const own = await Cluster.start(1);
  await own.call('lease/grant', { ID: '1', TTL: '600' });
  await own.put('lock/1', '', '1');
  for (let number = 0; number < 6; number += 1) await own.put(`large/${number}`, 'x'.repeat(1 << 20));
  await own.put('web/1', '{"Addr":"a:80"}');
  await own.call('kv/compaction', { revision: '5' });
  const page = await open(own, 'leases');
  await row(page, /^lock.*≤ .*requested at/).waitFor();
  await visible(page, 'services or instances may be missing');
  expect(await page.content()).not.toContain('There are no services');
  await page.getByRole('searchbox').fill('w');
  await button(page, 'web').waitFor();
});
