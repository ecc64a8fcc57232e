// The ways in which tests find things in a page, and steps that many take.

import type { Page } from 'playwright-core';
import { expect } from 'vitest';

/** Goes to another place, as a link does. */
export const visit = (page: Page, place: string) => page.goto(page.url().replace(/#.*/, `#/${place}`));

export async function logIn(page: Page, name: string): Promise<void> {
  await page.getByLabel('User').fill(name);
  await page.getByLabel('Password').fill(`${name}'s`);
  await button(page, 'Log in').click();
  await button(page, `Log out ${name}`).waitFor();
}

export const go = (page: Page, name: string) => page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
export const row = (within: Pick<Page, 'getByRole'>, text: string | RegExp) => within.getByRole('row').filter({ hasText: text });
export const item = (page: Page, name: string | RegExp) => page.getByRole('treeitem', { name });
export const dialog = (page: Page) => page.getByRole('dialog');
export const button = (within: Pick<Page, 'getByRole'>, name: string) => within.getByRole('button', { name, exact: true });
export const value = (page: Page) => page.getByRole('region', { name: 'Value' });
export const differences = (page: Page) => page.getByRole('region', { name: 'Differences' });
export const visible = (within: Pick<Page, 'getByText'>, text: string | RegExp) => within.getByText(text).first().waitFor();

/** Waits until the Overview page knows that the user may change the cluster. */
export const editable = (page: Page) => page.getByRole('button', { name: 'Add a member', disabled: false }).waitFor();

/** Confirms the open dialog, and waits until that has succeeded. */
export async function confirm(page: Page, action: string): Promise<void> {
  await button(dialog(page), action).click();
  await dialog(page).waitFor({ state: 'detached' });
}

/** Confirms again while the cluster refuses, as it does with changes of members during an election and soon after its start. */
export async function insist(page: Page, action: string): Promise<void> {
  const attempt = async () => {
    await button(dialog(page), action).click();
    await page.locator('dialog:not(:has([role=alert]))').waitFor({ state: 'detached' });
    return dialog(page).getByRole('alert').allInnerTexts();
  };
  await expect.poll(attempt, { interval: 250 }).toEqual([]);
}
