// The pages when the member has no leader, lacks retcd's calls or drops a stream. The tests intercept its answers.

import type { Page, Route } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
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
    if (['usage', 'locks', 'limits'].includes(name) || body.only_deleted) return route.fulfill({ status: 501, json: { code: 12, message: 'unknown service' } });
    return route.fulfill({ json: { ...(await cluster.call(`inspection/${name}`, body)), stamps: undefined } });
  });
  const places = { space: 'Space', leases: '3ea', access: 'There are no users.', 'keys?deleted=only': 'Select a key.' };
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
