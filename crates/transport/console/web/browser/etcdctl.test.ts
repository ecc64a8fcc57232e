// The console through `etcdctl console`: with mutual TLS and users, beside etcd members, and on plain etcd.

import { randomBytes } from 'node:crypto';
import type { Page, Route } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { base64, Cluster, RETCD } from './cluster';
import { fill } from './data';
import { button, confirm, differences, go, insist, item, row, value, visible, visit } from './steps';

const ETCD = process.env['ETCD_REAL'] && `${process.env['ETCD_REAL']}/etcd`;
if (process.env['CI'] && !ETCD) throw new Error('these tests need ETCD_REAL, a directory with etcd');
const NEEDS_RETCD = 'This view needs a retcd member.';

const tile = (page: Page, name: string) => page.getByRole('group', { name, exact: true });
const region = (page: Page, name: string) => page.getByRole('region', { name, exact: true });

/** Until the test ends, writes by transactions as Kubernetes does, and reads, at every member. */
function keepBusy(cluster: Cluster, token: string): void {
  const key = base64('/registry/leases/kube-node-lease/node-1');
  const timer = setInterval(() => {
    const member = Math.floor(Math.random() * cluster.members.length);
    for (const [path, body] of [['kv/txn', { success: [{ request_put: { key, value: base64('renewed') } }] }], ['kv/range', { key }]] as const) {
      cluster.call(path, body, token, member).catch(() => undefined);
    }
  }, 100);
  onTestFinished(() => clearInterval(timer));
}

/** Starts a cluster with mutual TLS, data and users. */
async function startWithUsers(programs: string[], flags: string[] = []): Promise<Cluster> {
  const cluster = await Cluster.start(programs.length, flags, { programs, hasTls: true });
  await fill(cluster);
  await cluster.addUsers();
  await cluster.call('auth/enable');
  keepBusy(cluster, await cluster.tokenOf('root'));
  return cluster;
}

/** Opens and audits every page. Without a retcd member, some only say that they need one. */
async function tour(page: Page, name: string, hasRetcd: boolean): Promise<void> {
  await visible(page, 'The cluster survives the loss of 1 member');
  await visible(tile(page, 'Writes'), /p99 [\d.]+ [µm]?s/);
  await visible(tile(page, 'Keys'), /^130$/);
  await visible(region(page, 'Doctor'), /\d+ checks passed/);
  await audit(page, `${name}-overview`);

  await go(page, 'Load');
  await page.getByRole('img', { name: /^Write latency: all members [\d.]+ .?s, m1 [\d.]+ .?s, m2 [\d.]+ .?s, m3 [\d.]+ .?s$/ }).waitFor();
  await audit(page, `${name}-load`);

  await go(page, 'Clients');
  await visible(page, hasRetcd ? '/registry/leases/' : NEEDS_RETCD);
  await audit(page, `${name}-clients`);

  await go(page, 'Keys');
  await item(page, /^app\//).click();
  await item(page, 'limits').click();
  await visible(value(page), 'writes');
  await visit(page, 'keys?key=/registry/pods/default/web-1');
  await visible(value(page), 'nginx:1.29');
  await audit(page, `${name}-keys`);
  await visit(page, 'keys?find=MOTD');
  await visible(page, '1 key');

  await visit(page, 'watch?prefix=/registry/leases/');
  await visible(page, 'node-1');
  await button(page, 'Pause').click();
  await audit(page, `${name}-watch`);

  await go(page, 'Space');
  await visible(page, hasRetcd ? 'config/' : NEEDS_RETCD);
  await audit(page, `${name}-space`);

  await go(page, 'Coordination');
  await row(region(page, 'Leases'), '3e9').waitFor();
  await row(page, /leader\/scheduler.*east.*lease 3e9/).waitFor();
  await button(page, 'leader/scheduler').click();
  await row(region(page, 'Queue of'), /waits.*3eb/).waitFor();
  await audit(page, `${name}-leases`);

  await go(page, 'Access');
  await row(page, 'billing').waitFor();
  await audit(page, `${name}-access`);
}

test('every page works with mutual TLS and users, and survives the loss of the only endpoint', async ({ open }) => {
  const key = Cluster.file('key', randomBytes(32).toString('hex'));
  const cluster = await startWithUsers([RETCD, RETCD, RETCD], ['--console=off', `--encryption-key-file=${key}`, `--backup-url=${key}.backup`, '--backup-key-file=none']);
  const { nextUrl } = cluster.serveConsole('root', ['--edit']);
  const url = await nextUrl();
  const page = await open(url);
  await tour(page, 'tls', true);
  expect(page.url()).not.toContain('token');

  await go(page, 'Clients');
  await row(region(page, 'Users'), 'root').waitFor();
  await row(region(page, 'Addresses'), '127.0.0.1').waitFor();
  await go(page, 'Overview');
  await visible(tile(page, 'Backup'), /^On$/);
  await visible(tile(page, 'Encryption at rest'), /^On$/);

  const stranger = await open(url);
  await visible(stranger, 'Open the newest URL');
  await audit(stranger, 'tls-used-url');
  await stranger.goto(await nextUrl());
  await visible(stranger, '3 of 3 voting members answer');

  await cluster.kill(0);
  await visible(page, 'm1 does not answer. 2 of 3 voting members answer');
  await visible(region(page, 'Verdict'), /^warning m1 /);
  await audit(page, 'tls-one-missing');
  await button(row(region(page, 'Members'), 'm2'), 'Remove').click();
  await visible(page.getByRole('dialog'), 'm2 works, while m1 is not known to.');
  await page.keyboard.press('Escape');
  await visit(page, 'keys?key=app/motd');
  await button(page, 'Delete').click();
  await insist(page, 'Delete');

  await cluster.kill(1);
  await visit(page, 'keys?key=app/limits');
  await visible(page, 'No member has a leader.');
  expect(await button(page, 'Edit').isDisabled()).toBe(true);

  await go(page, 'Overview');
  await visible(page, 'm1 and m2 – No answer. The totals also lack the past load.');
  await cluster.kill(2);
  await visible(page, 'None of the members answers');
  await audit(page, 'tls-unreachable');
});

test('a certificate shows only what its user may see, and without --edit nothing can be changed', async ({ open }) => {
  const cluster = await startWithUsers([RETCD]);
  const page = await open(await cluster.serveConsole('billing').nextUrl());
  await visible(page.getByRole('banner'), 'billing');
  await visible(page, 'etcdctl console was started without --edit');
  await go(page, 'Clients');
  await visible(page, 'Only users with the role root may see who causes the load.');
  await go(page, 'Keys');
  await item(page, 'shared/').waitFor();
  expect(await item(page, '/registry/').count()).toBe(0);
});

test('the Overview page is read while the script loads, and a slow or failed first read does not block the console', async ({ open }) => {
  const cluster = await Cluster.start(1, [], { hasTls: true });
  const page = await open('about:blank');
  // The first request for each of these names is held.
  const held = new Map<string, Route>();
  onTestFinished(() => page.unrouteAll({ behavior: 'ignoreErrors' }));
  for (const name of ['console.js', 'overview']) {
    await page.route(`**/console/${name}`, (route) => (held.has(name) ? route.fallback() : held.set(name, route)));
  }
  await page.goto(await cluster.serveConsole('root').nextUrl(), { waitUntil: 'commit' });
  await expect.poll(() => held.size).toBe(2);
  await held.get('console.js')?.fallback();
  await visible(page.getByRole('banner'), 'root');
  await expect.poll(() => page.url()).not.toContain('token');
  await held.get('overview')?.abort();
  await visible(page, '1 of 1 voting member answers');
});

test.skipIf(!ETCD)('a mixed cluster names the release of each member, and has the load of all', async ({ open }) => {
  const cluster = await startWithUsers([ETCD ?? '', RETCD, RETCD]);
  const page = await open(await cluster.serveConsole('member', ['--user=root:root\'s', '--edit']).nextUrl());
  await row(region(page, 'Members'), /m1.*etcd 3\.7\.4/).waitFor();
  await row(region(page, 'Members'), /m2.*retcd \d+\.\d+\.\d+/).waitFor();
  await tour(page, 'mixed', true);
  await go(page, 'Clients');
  await visible(page, 'The clients of m1 (etcd 3.7.4) are not counted.');
});

test.skipIf(!ETCD)('plain etcd has the pages that its API can fill', async ({ open }) => {
  const cluster = await startWithUsers(Array<string>(3).fill(ETCD ?? ''));
  const page = await open(await cluster.serveConsole('root', ['--edit']).nextUrl());
  await tour(page, 'etcd', false);

  await visit(page, 'keys?key=app/limits');
  await page.getByRole('tab', { name: 'History' }).click();
  await visible(differences(page), '25 → 30');

  await go(page, 'Overview');
  const follower = row(region(page, 'Members'), 'follower').first();
  const name = (await follower.getByRole('rowheader').innerText()).slice(0, 2);
  await button(follower, 'Make leader').click();
  await confirm(page, 'Make leader');
  await row(page, name).getByRole('cell', { name: 'leader', exact: true }).waitFor();
});

test("the header has the members' name and color", async ({ open }) => {
  const cluster = await startWithUsers([RETCD], ['--console-name=<"R&D">', '--console-color=0af']);
  const page = await open(await cluster.serveConsole('billing').nextUrl());
  await visible(page.getByRole('banner'), '<"R&D">');
  expect(await page.getByRole('banner').getAttribute('style')).toContain('#00aaff');
});

test.skipIf(!ETCD)('a deleted key at an etcd member is not called compacted', async ({ open }) => {
  const cluster = await Cluster.start(1, [], { programs: [ETCD ?? ''], hasTls: true });
  await cluster.put('gone', 'precious');
  await cluster.delete('gone');
  const page = await open(await cluster.serveConsole('root').nextUrl());
  await page.getByRole('banner').waitFor();
  await visit(page, 'keys?key=gone');
  for (const name of ['Value', 'History']) {
    await page.getByRole('tab', { name }).click();
    await visible(page, 'etcdctl get --rev');
    expect(await page.content()).not.toMatch(/compacted|no history/);
  }
});
