// Takes the pictures of the console that the README and the manual show.

import { setTimeout as sleep } from 'node:timers/promises';
import type { Page } from 'playwright-core';
import { test } from '../browser/browser';
import { base64, Cluster, RETCD } from '../browser/cluster';
import { fill } from '../browser/data';
import { differences, visible } from '../browser/steps';

/** Long enough for the charts to show a curve. */
const LOAD_MS = 120_000;

async function save(page: Page, name: string, height: number): Promise<void> {
  await page.setViewportSize({ width: 1280, height });
  await page.mouse.move(0, height - 1);
  await page.screenshot({ path: new URL(`../../../../../docs/operate/${name}.png`, import.meta.url).pathname });
}

/** Writes and reads at one member, at a slowly changing rate, until the signal. */
async function load(cluster: Cluster, token: string, member: number, stop: AbortSignal): Promise<void> {
  for (let number = 0; !stop.aborted; number += 1) {
    const key = base64(`app/jobs/${number % 500}`);
    await cluster.call('kv/put', { key, value: base64('x'.repeat(1000)) }, token, member);
    for (let read = 0; read < 3; read += 1) await cluster.call('kv/range', { key }, token, member);
    await sleep(30 + 15 * Math.sin(Date.now() / 15_000));
  }
}

test('the overview of a mixed cluster', { timeout: 3 * LOAD_MS }, async ({ open }) => {
  const etcd = process.env['ETCD_REAL'];
  if (!etcd) throw new Error('set ETCD_REAL to a directory with etcd; interop/programs.sh provides it');
  const cluster = await Cluster.start(3, ['--auto-compaction-retention=1h'], { programs: [`${etcd}/etcd`, RETCD, RETCD], hasTls: true });
  await fill(cluster);
  await cluster.addUsers();
  await cluster.call('auth/enable');
  const token = await cluster.tokenOf('root');
  const page = await open(await cluster.serveConsole('root').nextUrl());
  const stop = new AbortController();
  const clients = Promise.all(cluster.members.map((_, member) => load(cluster, token, member, stop.signal)));
  await Promise.race([clients, sleep(LOAD_MS)]);
  await visible(page, /\d+ checks passed/);
  await save(page, 'console-overview', 800);
  stop.abort();
  await clients;
});

test('the history of a key', async ({ open }) => {
  const cluster = await Cluster.start(1, ['--console=edit']);
  await fill(cluster);
  const page = await open(cluster, 'keys?key=app/limits');
  await page.getByRole('tab', { name: 'History' }).click();
  await visible(differences(page), 'writes: 25');
  await save(page, 'console-keys', 500);
});
