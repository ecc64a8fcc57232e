// The pages when the member has no leader, lacks retcd's calls or drops a stream. The tests intercept its answers.

import type { Page, Route } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { base64, Cluster } from './cluster';
import { fill } from './data';
import { button, confirm, dialog, item, row, value, visible, visit } from './steps';

const cluster = Cluster.shared(1, ['--console=edit'], fill);

/** Handles a call of the gateway until the test ends. Later tests reuse the window. */
async function intercept(page: Page, path: string, handle: (route: Route) => Promise<void>): Promise<void> {
  onTestFinished(() => page.unrouteAll({ behavior: 'ignoreErrors' }));
  await page.route(`**/v3/${path}`, handle);
}

test('without a leader every control that changes something is disabled', async ({ open }) => {
  await cluster.put('app/gone', 'x');
  await cluster.delete('app/gone');
  const page = await open(cluster, 'keys?key=app/motd');
  let hasLeader = true;
  await intercept(page, 'maintenance/status', async (route) => {
    const status = await cluster.call('maintenance/status');
    await route.fulfill({ json: hasLeader ? status : { ...status, leader: undefined } });
  });
  const writes: string[] = [];
  page.on('request', (request) => request.url().endsWith('/kv/txn') && writes.push(request.url()));
  const expectDisabled = async (...names: string[]): Promise<void> => {
    for (const name of names) await expect.poll(() => button(page, name).first().isDisabled(), { message: name }).toBe(true);
  };

  // An editor and a dialog that are already open.
  await button(page, 'Edit').click();
  await button(page, 'New').click();
  await dialog(page).getByLabel('Key').fill('app/later');
  hasLeader = false;
  await visible(dialog(page), 'Changes need a leader.');
  await expectDisabled('Create');
  await dialog(page).getByLabel('Key').press('Enter');
  await audit(page, 'dialog-no-leader');
  await button(dialog(page), 'Cancel').click();
  await expectDisabled('Save');
  await page.getByRole('textbox', { name: 'Value' }).press('Control+Enter');
  await button(page, 'Cancel').click();

  await expectDisabled('New', 'Edit', 'Delete', 'Delete prefix app/');
  await item(page, /^config\//).getByText('config/').click();
  await page.keyboard.press('Delete');
  await item(page, /^service-0\//).waitFor();
  expect(await dialog(page).count()).toBe(0);
  await visit(page, 'keys?key=app/gone');
  await expectDisabled('Restore');
  await page.getByRole('tab', { name: 'History' }).click();
  await row(page, 'created').waitFor();
  await expectDisabled('Restore');
  await visit(page, 'leases');
  await expectDisabled('Revoke');
  expect(writes).toEqual([]);

  hasLeader = true;
  await visit(page, 'keys?key=app/gone');
  await button(page, 'Restore').click();
  await confirm(page, 'Restore');
  expect(await cluster.get('app/gone')).toBe('x');
});

test('views that etcd cannot serve show a note instead of an error, and the rest works', async ({ open }) => {
  const page = await open(cluster, 'watch');
  await intercept(page, 'inspection/*', async (route) => {
    const name = route.request().url().split('/').at(-1) ?? '';
    const body = route.request().postDataJSON() as { only_deleted?: boolean };
    if (['usage', 'limits'].includes(name) || body.only_deleted) return route.fulfill({ status: 501, json: { code: 12, message: 'unknown service' } });
    return route.fulfill({ json: { ...(await cluster.call(`inspection/${name}`, body)), stamps: undefined } });
  });
  const places = { space: 'Space', access: 'There are no users.', 'keys?deleted=only': 'Select a key.' };
  for (const [place, text] of Object.entries(places)) {
    await visit(page, place);
    await visible(page.getByRole('main'), text);
    await visible(page, 'This view needs a retcd member.');
    expect(await page.getByRole('alert').count(), place).toBe(0);
    await audit(page, `etcd-${place.split('?')[0]}`);
  }
  await page.getByLabel('Only deleted keys').click();
  await item(page, /^config\//).waitFor();
  await page.getByRole('searchbox').fill('limits');
  await page.getByRole('link', { name: 'app/limits' }).click();
  await visible(value(page), 'clients:');
  await page.getByRole('tab', { name: 'History' }).click();
  await row(page, 'created').waitFor();
  expect(await page.getByText('unknown').count()).toBe(0);
});

/** Answers the page's watches with these streams, each of which then ends, and later ones with the member. Returns their start revisions. */
async function breakWatches(page: Page, streams: object[][]): Promise<number[]> {
  const starts: number[] = [];
  await intercept(page, 'watch', (route) => {
    const lines = streams[starts.length];
    starts.push(Number((route.request().postDataJSON() as { create_request: { start_revision: string } }).create_request.start_revision));
    return lines ? route.fulfill({ body: lines.map((line) => `${JSON.stringify(line)}\n`).join('') }) : route.continue();
  });
  return starts;
}

const currentRevision = async (): Promise<number> => Number((await cluster.call<{ header: { revision: string } }>('maintenance/status')).header.revision);
const created = (revision: number): object => ({ result: { header: { revision: String(revision) }, created: true } });
const watchedKeys = (page: Page): Promise<string[]> => page.locator('.events .key').allInnerTexts();

test('a watch resumes after its last event, however often its stream breaks', async ({ open }) => {
  const first = await currentRevision();
  for (const name of ['a', 'b', 'c']) await cluster.put(`resumed/${name}`, 'x');
  const page = await open(cluster, 'access');
  const event = { kv: { key: base64('resumed/a'), mod_revision: String(first + 1) } };
  const starts = await breakWatches(page, [
    [created(first)],
    // These two break while they catch up, when their headers are ahead of their events.
    [created(first + 3), { error: { code: 14, message: 'connection reset' } }],
    [created(first + 3), { result: { header: { revision: String(first + 3) }, events: [event] } }],
  ]);
  await visit(page, 'watch?prefix=resumed/');
  await visible(page, 'resumed/c');
  await cluster.put('resumed/d', 'x');
  await expect.poll(() => watchedKeys(page)).toEqual(['resumed/d', 'resumed/c', 'resumed/b', 'resumed/a']);
  expect(starts).toEqual([0, first + 1, first + 1, first + 2]);
  expect(await page.getByRole('alert').count()).toBe(0);
});

test('a watch that a compaction has overtaken says so, and continues', async ({ open }) => {
  const first = await currentRevision();
  for (const name of ['a', 'b', 'c']) await cluster.put(`overtaken/${name}`, 'x');
  await cluster.call('kv/compaction', { revision: first + 2 });
  const page = await open(cluster, 'access');
  await breakWatches(page, [[created(first)]]);
  await visit(page, 'watch?prefix=overtaken/');
  await visible(page, `Events before revision ${first + 2} may be missing`);
  await expect.poll(() => watchedKeys(page)).toEqual(['overtaken/c', 'overtaken/b']);
  expect(await page.getByRole('alert').count()).toBe(0);
});
