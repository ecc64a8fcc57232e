// Unsaved edits are never lost without a question.

import type { Page } from 'playwright-core';
import { expect } from 'vitest';
import { test } from './browser';
import { Cluster } from './cluster';
import { button, confirm, dialog, go, item, logIn, value, visible } from './steps';

const cluster = Cluster.shared(1, ['--console=edit'], async () => {
  await cluster.putAll([['one', 'first'], ['two', 'second']]);
  await cluster.addUsers();
  await cluster.call('auth/enable');
});

async function answer(page: Page, reply: 'accept' | 'dismiss', action: () => Promise<unknown>): Promise<void> {
  await Promise.all([page.waitForEvent('dialog').then((question) => question[reply]()), action()]);
}

async function expireLogin(page: Page): Promise<void> {
  await page.evaluate(() => sessionStorage.setItem('retcd-token', 'expired.1'));
  await button(page, 'Log in').waitFor();
  await logIn(page, 'root');
}

test('an edit survives every way of leaving it, until it is discarded', async ({ open }) => {
  const page = await open(cluster, 'keys');
  await logIn(page, 'root');
  await item(page, 'one').click();
  await button(page, 'Edit').click();
  const field = page.getByRole('textbox', { name: 'Value' });
  await field.fill('draft');
  for (const leave of [
    () => page.evaluate(() => history.back()),
    () => item(page, 'two').click(),
    () => go(page, 'Watch'),
    () => button(page, 'Log out root').click(),
    () => page.close({ runBeforeUnload: true }),
  ]) {
    await answer(page, 'dismiss', leave);
    await expect.poll(() => page.url()).toContain('key=one');
    expect(await field.inputValue()).toBe('draft');
  }
  await expireLogin(page);
  await page.getByRole('searchbox').fill('two');
  expect(await field.inputValue()).toBe('draft');
  await answer(page, 'accept', () => page.getByRole('link', { name: 'two' }).click());
  await visible(value(page), 'second');
});

test('a new key survives Escape and an expired login', async ({ open }) => {
  const page = await open(cluster, 'keys');
  await logIn(page, 'root');
  await button(page, 'New').click();
  await dialog(page).getByLabel('Key').fill('three');
  await dialog(page).getByLabel('Value').fill('third');
  await answer(page, 'dismiss', () => page.keyboard.press('Escape'));
  await dialog(page).waitFor();
  await expireLogin(page);
  await confirm(page, 'Create');
  await visible(value(page), 'third');
  await go(page, 'Watch');
  await visible(page, 'Waiting for events');
});
