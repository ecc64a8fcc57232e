// Finding, changing, deleting and restoring keys.

import type { Locator } from 'playwright-core';
import { expect } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { Cluster } from './cluster';
import { fill } from './data';
import { button, confirm, dialog, differences, go, item, row, value, visible, visit } from './steps';

const numbered = (prefix: string, length: number) => Array.from({ length }, (_, at): [string, string] => [prefix + String(at).padStart(4, '0'), 'x']);

const cluster = Cluster.shared(1, ['--console=edit'], async () => {
  await fill(cluster);
  await cluster.putAll(numbered('many/', 1300));
});

/** Whether something can be seen without scrolling. */
const isInSight = (locator: Locator) =>
  locator.evaluate((element) => {
    const { left, top, height } = element.getBoundingClientRect();
    return element.contains(document.elementFromPoint(left + 2, top + height / 2));
  });

test('a key is created, changed without losing the change of another client, and deleted', async ({ open }) => {
  const page = await open(cluster, 'keys');
  await button(page, 'New').click();
  await dialog(page).getByLabel('Key').fill('app/new');
  await dialog(page).getByLabel('Value').fill('first');
  await audit(page, 'dialog-new-key');
  await confirm(page, 'Create');
  await page.getByRole('heading', { name: 'app/new' }).waitFor();

  await button(page, 'Edit').click();
  await page.getByRole('textbox', { name: 'Value' }).fill('mine');
  await cluster.put('app/new', 'theirs');
  await button(page, 'Save').click();
  await visible(page, 'This key has changed since you opened it.');
  await visible(page, '- theirs');
  await audit(page, 'keys-conflict');
  await button(page, 'Keep my version').click();
  await button(page, 'Save').click();
  await visible(value(page), 'mine');

  await button(page, 'Delete').click();
  await audit(page, 'dialog-delete-key');
  await confirm(page, 'Delete');
  await visible(page, 'This key was deleted at revision');
});

test('/ finds any part of a name, from any page', async ({ open }) => {
  const page = await open(cluster);
  await page.getByRole('heading', { name: 'Overview', exact: true }).waitFor();
  await page.keyboard.press('/');
  await page.locator('input[type=search]:focus').waitFor();
  await page.keyboard.type('VICE-12');
  const found = page.getByRole('list', { name: 'Search results' }).getByRole('link');
  await expect.poll(() => found.allInnerTexts()).toEqual(['config/service-12/replicas']);
  await page.keyboard.press('Enter');
  await visible(value(page), '12');

  await page.getByRole('searchbox').fill('ny/0');
  await visible(page, 'The first 100 keys');
  await button(page, 'Show more').click();
  await visible(page, 'The first 200 keys');
  await page.getByRole('searchbox').press('ArrowDown');
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'many/0001' }).waitFor();
});

test('a deleted key is found, tells who deleted it, and is restored unless it has been written again', async ({ open }) => {
  await cluster.putAll([['team/gone/key', 'one'], ['team/gone/stays', 'x']]);
  await cluster.put('team/gone/key', 'two');
  await cluster.delete('team/gone/key');
  const page = await open(cluster, 'keys');
  await page.getByRole('searchbox').fill('gone');
  await visible(page, '2 keys');
  await audit(page, 'keys-search');
  await page.getByLabel('Only deleted keys').check();
  await visible(page, /^1 key$/);
  await page.getByRole('link', { name: /key deleted/ }).click();
  await visible(page, /This key was deleted at revision \d+, on \d{4}-\d\d-\d\d \d\d:\d\d:\d\d, by address 127\.0\.0\.1/);
  await visible(value(page), 'two');
  await audit(page, 'keys-deleted');

  await button(page, 'Restore').click();
  await visible(differences(page), '+ two');
  await audit(page, 'dialog-restore');
  await cluster.put('team/gone/key', 'theirs');
  await button(dialog(page), 'Restore').click();
  await visible(dialog(page), 'The key has changed since you opened it.');
  expect(await cluster.get('team/gone/key')).toBe('theirs');
  await button(dialog(page), 'Cancel').click();
  await visible(value(page), 'theirs');

  await cluster.delete('team/gone/key');
  await page.reload();
  await page.getByRole('tab', { name: 'History' }).click();
  await row(page, /deleted.*address 127\.0\.0\.1/).first().waitFor();
  await button(page, 'Restore').last().click();
  await confirm(page, 'Restore');
  expect(await cluster.get('team/gone/key')).toBe('one');
});

test('the deleted key of a lock is not restored', async ({ open }) => {
  await cluster.call('lease/grant', { ID: 0x7e57, TTL: 600 });
  await cluster.call('kv/put', { key: btoa('jobs/released/7e57'), lease: 0x7e57 });
  await cluster.call('lease/revoke', { ID: 0x7e57 });
  const page = await open(cluster, 'keys');
  await page.getByRole('searchbox').fill('released');
  await page.getByRole('link', { name: /7e57 deleted/ }).click();
  await button(page, 'Restore').click();
  await visible(dialog(page), 'This key belonged to a lock or an election');
  expect(await button(dialog(page), 'Restore').isDisabled()).toBe(true);
});

test('a deleted key is restored with its lease', async ({ open }) => {
  await cluster.call('lease/grant', { ID: 0x1ead, TTL: 600 });
  await cluster.call('kv/put', { key: btoa('service/primary'), value: btoa('pg1'), lease: 0x1ead });
  await cluster.call('kv/deleterange', { key: btoa('service/primary') });
  const page = await open(cluster, 'keys');
  await page.getByRole('searchbox').fill('primary');
  await page.getByRole('link', { name: /primary deleted/ }).click();
  await button(page, 'Restore').click();
  await confirm(page, 'Restore');
  expect(await cluster.call('kv/range', { key: btoa('service/primary') })).toMatchObject({ kvs: [{ lease: String(0x1ead) }] });
});

test('a prefix is deleted only after it was typed, and only as it was seen', async ({ open }) => {
  await cluster.putAll(numbered('old/', 20));
  const page = await open(cluster, 'keys');
  // Nothing is under the mouse.
  await button(page, 'Delete prefix old/').waitFor();
  await audit(page, 'keys');
  await button(page, 'Delete prefix old/').click();
  await visible(dialog(page), 'Delete 20 keys?');
  const typed = dialog(page).getByLabel('Type the prefix');
  for (const wrong of ['', 'old']) {
    await typed.fill(wrong);
    await typed.press('Enter');
    expect(await button(dialog(page), 'Delete all').isDisabled()).toBe(true);
  }
  await typed.fill('old/');
  await audit(page, 'dialog-delete-prefix');
  await cluster.put('old/late', 'x');
  await button(dialog(page), 'Delete all').click();
  await visible(dialog(page), 'Some of these keys have changed since the preview.');
  await button(dialog(page), 'Cancel').click();

  await item(page, /^old\//).getByText('old/').click();
  await page.keyboard.press('Delete');
  await visible(dialog(page), 'Delete 21 keys?');
  await typed.fill('old/');
  await confirm(page, 'Delete all');
  expect(await cluster.get('old/late')).toBeUndefined();
  await item(page, /^many\//).waitFor();
  await item(page, /^old\//).waitFor({ state: 'detached' });
});

test('JSON that no longer parses is questioned before it is saved', async ({ open }) => {
  await cluster.put('edit/json', '{"a": 1}');
  const page = await open(cluster, 'keys?key=edit/json');
  await button(page, 'Edit').click();
  await page.getByRole('textbox', { name: 'Value' }).fill('{"a": 2,}');
  await button(page, 'Save').click();
  await visible(dialog(page), 'Save invalid JSON?');
  await audit(page, 'dialog-broken-json');
  await button(dialog(page), 'Cancel').click();
  expect(await cluster.get('edit/json')).toBe('{"a": 1}');
  await button(page, 'Save').click();
  await confirm(page, 'Save anyway');
  expect(await cluster.get('edit/json')).toBe('{"a": 2,}');
});

test('invisible characters are shown as such, and an edit keeps them and the ends of lines', async ({ open }) => {
  const name = 'odd/\u202egnp.exe ';
  await cluster.put(name, '\ufeffpay\u202e 100\r\n');
  const page = await open(cluster, 'keys?prefix=odd/');
  await item(page, '\\u{202e}gnp.exe\\x20').click();
  await page.getByRole('heading', { name: 'odd/\\u{202e}gnp.exe\\x20' }).waitFor();
  await visible(value(page), 'U+FEFFpayU+202E 100');
  expect(await page.content()).not.toContain('\u202e');
  await audit(page, 'keys-invisible');
  await button(page, 'Edit').click();
  await visible(page, 'The value has invisible characters');
  await page.keyboard.press('Control+End');
  await page.keyboard.type('more\n');
  await button(page, 'Save').click();
  await visible(value(page), 'more');
  expect(await cluster.get(name)).toBe('\ufeffpay\u202e 100\r\nmore\r\n');

  await visit(page, 'space?prefix=odd/');
  await row(page, 'odd/\\u{202e}gnp.exe').waitFor();
  expect(await page.content()).not.toContain('\u202e');
});

test('a key of 3,000 characters leaves room for its value', async ({ open }) => {
  const name = `long/${'k'.repeat(2992)}end`;
  await cluster.put(name, 'the value');
  const page = await open(cluster, `keys?key=${name}`, { width: 390 });
  expect(await isInSight(value(page))).toBe(true);
  await audit(page, 'keys-long-name');
  await page.getByRole('button', { name: /^Show all 3\s000 characters/ }).click();
  await page.getByRole('heading', { name }).waitFor();
});

test('a link opens the tree at its key, also far down among many', async ({ open }) => {
  const page = await open(cluster, 'keys?key=many/1200');
  const chosen = page.getByRole('treeitem', { selected: true });
  const isShown = async (name: string) => (await chosen.innerText()).startsWith(name) && (await isInSight(chosen));
  await expect.poll(() => isShown('1200')).toBe(true);

  // The names that were skipped are read on demand, each once.
  await item(page, 'Show more').click();
  await item(page, '0500').waitFor();
  await visit(page, 'keys?key=many/0999');
  await expect.poll(() => isShown('0999')).toBe(true);
  await item(page, 'Show more').click();
  await item(page, '1000').waitFor();
  await visit(page, 'keys?key=many/1199');
  await expect.poll(() => isShown('1199')).toBe(true);
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: 'many/1200' }).waitFor();

  const narrow = await open(cluster, 'keys?key=/registry/pods/default/web-9', { width: 390 });
  await value(narrow).waitFor();
  await button(narrow, 'Back to keys').click();
  await expect.poll(() => isInSight(item(narrow, /^web-9/))).toBe(true);
});

test('the tree is moved in by keys', async ({ open }) => {
  const page = await open(cluster, 'keys?prefix=config/service-3');
  await item(page, /^0\//).waitFor();
  await page.getByRole('tree').press('ArrowRight');
  await item(page, /replicas/).waitFor();
  await page.keyboard.press('ArrowRight');
  await page.keyboard.press('Enter');
  await page.getByRole('heading', { name: /^config\/service-3.*\/replicas$/ }).waitFor();

  await visit(page, 'keys?prefix=many/');
  await item(page, '0000').waitFor();
  await page.getByRole('tree').press('PageDown');
  await expect.poll(() => isInSight(item(page, '0035'))).toBe(true);
});

test('the differences of the chosen versions are in sight, however many versions there are', async ({ open }) => {
  for (let number = 1; number <= 105; number += 1) await cluster.put('busy/counter', `count ${number}`);
  const page = await open(cluster, 'keys?key=busy/counter');
  await page.getByRole('tab', { name: 'History' }).click();
  await button(page, 'Show older versions').click();
  await row(page, 'created').getByRole('radio', { name: /^Compare from/ }).check();
  await visible(differences(page), /^- count 1\s*$/);
  expect(await isInSight(differences(page).getByText('+ count 105'))).toBe(true);
  expect(await isInSight(row(page, 'created'))).toBe(true);
});

test('a key has the same sizes on all pages, in the units of the commands, and each says what it counts', async ({ open }) => {
  await cluster.put('sized/key', 'x'.repeat(2040));
  await cluster.put('sized/small', 'x'.repeat(108));
  const page = await open(cluster, 'keys?key=sized/key');
  await visible(page, /^Value size\s*2\.0 kB$/);
  await item(page, /^small/).click();
  await visible(page, /^Value size\s*108 B$/);
  const stored = (await item(page, /^small/).locator('.count').innerText()).trim();
  await visible(page, new RegExp(`^Stored size\\s*${stored}$`));
  await visible(page, 'Keys / size');
  await go(page, 'Space');
  await row(page, 'sized/').getByRole('link').click();
  await visible(row(page, 'sized/small'), stored);
  await visible(page, 'Live data');

  await row(page, 'sized/small').getByRole('link').click();
  await item(page, `small ${stored}`).waitFor();
  await button(page, 'Edit').click();
  await page.getByRole('textbox', { name: 'Value' }).fill('x'.repeat(5000));
  await button(page, 'Save').click();
  await item(page, 'small 5.0 kB').waitFor();
});
