// The pages Watch, Space, Coordination and Load, and what all pages have in common.

import type { Locator } from 'playwright-core';
import { expect } from 'vitest';
import { audit, clippedFocusRings } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
import { fill, pod } from './data';
import { button, confirm, dialog, differences, editable, go, item, row, value, visible, visit } from './steps';

const cluster = Cluster.shared(1, ['--console=edit', '--console-name=staging', '--console-color=yellow'], fill);

test('changes are watched, filtered and held, and decoded only when they are opened', async ({ open }) => {
  const page = await open(cluster, 'watch?prefix=live/', { hasClock: true });
  const decodes: string[] = [];
  page.on('request', (request) => request.url().endsWith('/decode') && decodes.push(request.url()));
  await visible(page, 'Waiting for events');
  await cluster.put('live/a', 'first');
  await cluster.put('live/pod', pod('web'));
  await cluster.put('live/pod', pod('web', 'nginx:1.30'));
  await page.getByRole('listitem').nth(2).waitFor();
  expect(decodes).toEqual([]);
  expect(await page.locator('time').first().innerText()).toMatch(/^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d$/);
  await page.getByRole('button', { name: /live\/pod/ }).first().click();
  await visible(differences(page), /image: .* → /);
  await audit(page, 'watch');

  await button(page, 'Pause').click();
  await button(page, 'Resume').waitFor();
  await page.clock.runFor(1000);
  await cluster.put('live/b', 'while paused');
  await page.clock.runFor(1000);
  expect(await page.getByText('live/b').count()).toBe(0);
  await button(page, 'Resume').click();
  await visible(page, 'live/b');
  await page.getByLabel('Key or value contains').fill('paused');
  await page.getByText('live/a').waitFor({ state: 'detached' });
});

test('the space that prefixes take is shown level by level, with their writes', async ({ open }) => {
  const page = await open(cluster, 'space', { hasClock: true });
  await row(page, '/registry/').waitFor();
  await audit(page, 'space');
  await row(page, '/registry/').getByRole('link').click();
  const writes = async () => {
    await cluster.put('/registry/events/default/busy', 'x');
    await page.clock.fastForward(10_000);
    return Number(await row(page, '/registry/events/').getByRole('cell').last().innerText());
  };
  await expect.poll(writes, { interval: 200 }).toBeGreaterThan(0);
  // There is one namespace, so its keys are shown.
  await row(page, '/registry/pods/').getByRole('link').click();
  await row(page, '/registry/pods/default/web-39').waitFor();
});

test('the map has a color per prefix and a second level, which is read less often', async ({ open }) => {
  const sizes = { 'pods/default': 60, 'pods/kube-system': 25, 'pods/shop': 12, 'events/default': 30, 'events/shop': 14, 'secrets/shop': 20, 'configmaps/shop': 12, 'configmaps/ci': 6, 'leases/nodes': 5, 'roles/ci': 1 };
  await cluster.putAll(Object.entries(sizes).map(([name, kilobytes]) => [`map/${name}/object`, 'x'.repeat(1000 * kilobytes)]));
  await cluster.put('map/events/default/object', 'x'.repeat(10_000));
  const page = await open(cluster, 'access', { hasClock: true });
  const depths: number[] = [];
  page.on('request', (request) => request.url().endsWith('/usage') && depths.push((request.postDataJSON() as { depth?: number }).depth ?? 1));
  await visit(page, 'space?prefix=map/');
  const area = (name: string): Locator => page.getByTitle(`map/${name}: `);
  await area('pods/kube-system/').waitFor();
  const colorOf = (name: string): Promise<string> => area(name).evaluate((link) => getComputedStyle(link).backgroundColor);
  expect(new Set(await Promise.all(['pods/', 'events/', 'secrets/', 'configmaps/'].map(colorOf))).size).toBe(4);
  expect(await area('events/default/').getAttribute('title')).toMatch(/75 % history/);
  const count = (depth: number): number => depths.filter((other) => other === depth).length;
  // One slow read can delay the first level beyond the second, so only the trend is certain.
  await expect.poll(() => page.clock.fastForward(10_000).then(() => count(1) - count(2)), { interval: 200 }).toBeGreaterThan(2);
  await audit(page, 'space-map');
  await area('pods/kube-system/').click();
  await row(page, 'map/pods/kube-system/object').waitFor();
});

test('locks and elections show who holds them, since when, and who waits', async ({ open }) => {
  const page = await open(cluster, 'leases');
  const election = page.getByRole('region', { name: 'Locks and elections' }).getByRole('row').filter({ hasText: 'leader/scheduler' });
  const since = async () => Date.parse((await election.locator('time').getAttribute('datetime')) ?? '');
  await election.filter({ hasText: /east, address 127\.0\.0\.1\s*lease 3e9\d.* s\s*since.*min\s*2$/ }).waitFor();
  await row(page, /locks\/backup.*address 127\.0\.0\.1\s*lease 3ea.*min\s*1$/).waitFor();
  const first = await since();
  await audit(page, 'leases');
  await button(row(page, /^3e9/), 'Revoke').click();
  await visible(dialog(page), 'This deletes 1 key.');
  await audit(page, 'dialog-revoke');
  const revoked = Date.now();
  await confirm(page, 'Revoke');
  await election.filter({ hasText: /west, address/ }).waitFor();
  // The next one has held it since then, not since it asked.
  expect([first < revoked, (await since()) >= revoked]).toEqual([true, true]);
});

test('charts have a choice of range and curve, labelled axes, and values under the pointer', async ({ open }) => {
  const page = await open(cluster, 'load');
  const chart = page.getByRole('figure').filter({ hasText: 'Database and memory' });
  await chart.getByRole('img', { name: /^Database and memory: m1 [\d.]+ [kM]B$/ }).waitFor();
  const size = await chart.getByRole('img').getAttribute('aria-label');
  await button(chart, 'Memory').click();
  await expect.poll(() => chart.getByRole('img').getAttribute('aria-label')).not.toBe(size);
  expect(await chart.locator('.value-tick').count()).toBeGreaterThan(2);
  await button(page, '7d').click();
  await expect.poll(() => chart.locator('.time-tick').first().innerText()).toMatch(/^\d\d-\d\d$/);
  await button(page, '5m').click();
  await expect.poll(() => chart.locator('.time-tick').first().innerText()).toMatch(/^\d\d:\d\d$/);
  await chart.getByRole('img').hover();
  await visible(chart.locator('.tooltip'), /^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d/);
  await page.mouse.move(0, 0);
  await chart.getByRole('img').press('ArrowLeft');
  await visible(chart.locator('.tooltip'), /\d MB/);
  await audit(page, 'load');
});

test('Page Down scrolls right after a page was opened', async ({ open }) => {
  await cluster.put('app/lines', 'line\n'.repeat(200));
  const page = await open(cluster);
  await go(page, 'Load');
  await visible(page, 'Backend commits');
  await page.keyboard.press('PageDown');
  await expect.poll(() => page.evaluate(() => scrollY)).toBeGreaterThan(100);
  await visit(page, 'keys?key=app/lines');
  await value(page).waitFor();
  await page.keyboard.press('PageDown');
  await expect.poll(() => page.getByRole('region', { name: 'Key', exact: true }).evaluate((pane) => pane.scrollTop)).toBeGreaterThan(500);
});

test.for([1280, 390])('no focus ring is cut off at %i pixels', async (width, { open }) => {
  const page = await open(cluster, '', { width });
  await editable(page);
  const places = { cluster: 'Add a member', load: 'Backend commits', clients: 'Slow requests', 'keys?find=limits': '1 key', keys: 'config/', 'keys?key=app/limits': 'clients:', watch: 'Waiting for events', space: 'config/', leases: 'Revoke', access: 'no limits' };
  for (const [place, text] of Object.entries(places)) {
    await visit(page, place);
    await visible(page, text);
    expect(await clippedFocusRings(page), place).toEqual([]);
  }
});

test('the first page loads only its own files, and another that cannot be loaded says so', async ({ open }) => {
  const page = await open(cluster);
  await visible(page, '1 of 1 voting member answers');
  const loaded = await page.evaluate(() => performance.getEntriesByType('resource').map(({ name }) => name.split('/console/')[1]));
  expect(loaded.filter(Boolean).sort()).toEqual(['console.css', 'console.js']);
  await page.route('**/space.js', (route) => route.abort(), { times: 1 });
  await go(page, 'Space');
  await visible(page, 'This page cannot be shown.');
  await button(page, 'Reload').click();
  await row(page, '/registry/').waitFor();
});

test('destructive actions in rows appear on hover, on focus and on touch screens, and move nothing', async ({ open }) => {
  // A window with a clock is not reused, so the touch screen ends with this test.
  const page = await open(cluster, 'keys', { hasClock: true });
  const opacity = (control: Locator): Promise<string> => control.evaluate((element) => getComputedStyle(element).opacity);
  const expectShownOnHover = async (line: Locator, control: Locator): Promise<void> => {
    expect(await opacity(control)).toBe('0');
    const boxes = [await line.boundingBox(), await control.boundingBox()];
    await line.hover();
    expect(await opacity(control)).toBe('1');
    expect([await line.boundingBox(), await control.boundingBox()]).toEqual(boxes);
    await page.mouse.move(0, 0);
    expect(await opacity(control)).toBe('0');
  };
  const remove = button(page, 'Delete prefix app/');
  await expectShownOnHover(item(page, /^app\//), remove);
  await page.getByRole('searchbox').press('ArrowDown');
  await page.keyboard.press('ArrowDown');
  await expect.poll(() => opacity(remove)).toBe('1');
  expect(await opacity(button(page, 'Delete prefix config/'))).toBe('0');

  await go(page, 'Coordination');
  await row(page, 'locks/backup').locator('time').waitFor();
  const lease = row(page, /^3ea/);
  await expectShownOnHover(lease, button(lease, 'Revoke'));
  await lease.getByRole('link').last().press('Tab');
  expect(await opacity(page.locator('button.danger:focus'))).toBe('1');

  const session = await page.context().newCDPSession(page);
  await session.send('Emulation.setTouchEmulationEnabled', { enabled: true });
  await expect.poll(() => opacity(button(row(page, /^3eb/), 'Revoke'))).toBe('1');
  await visit(page, 'keys');
  expect(await opacity(remove)).toBe('1');
});

test('a lease ID stays on one line beside long keys', async ({ open }) => {
  const id = '694d9b7a1c3e5f07';
  const ID = BigInt(`0x${id}`).toString();
  await cluster.call('lease/grant', { ID, TTL: '3600' });
  for (const name of ['a', 'b', 'c']) await cluster.put(`/registry/events/kube-system/kube-controller-manager-control-plane-${name}.18a4c2f09b7d3e61`, 'x', ID);
  const page = await open(cluster, 'leases');
  const lines = await page.getByRole('rowheader', { name: id }).evaluate((cell) => {
    const range = document.createRange();
    range.selectNodeContents(cell);
    return range.getClientRects().length;
  });
  expect(lines).toBe(1);
  await audit(page, 'leases-long-keys');
});
