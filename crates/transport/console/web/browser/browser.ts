// Chromium, as it is installed, and its windows.

import { execSync } from 'node:child_process';
import { readFile } from 'node:fs/promises';
import { type Browser, chromium, type Page, type Route } from 'playwright-core';
import { test as base, expect } from 'vitest';
import type { Cluster } from './cluster';

/** Another name of 127.0.0.1. Unlike that, it is no secure context for the browser. */
export const PLAIN_HOST = 'console.test';
/** A name of 127.0.0.1 that no member knows. */
export const OTHER_HOST = 'other.test';

interface Options {
  /** The position of the member that is asked. */
  member?: number;
  host?: string;
  width?: number;
  /** Whether the test moves the clock of the page. */
  hasClock?: boolean;
}

/** Opens a place of the console, such as `keys?key=a`, or a whole URL, in a window of its own. */
type Open = (cluster: Cluster | string, place?: string, options?: Options) => Promise<Page>;

/** Windows that earlier tests have left empty. Opening one takes longer than most tests. */
const spare: Page[] = [];
/** What the scripts of pages have failed with. */
const errors: string[] = [];

export const test = base.extend<{ browser: Browser; open: Open }>({
  browser: [
    // eslint-disable-next-line no-empty-pattern -- Vitest reads from the pattern which fixtures are needed.
    async ({}, use) => {
      const browser = await launch();
      await use(browser);
      await browser.close();
    },
    { scope: 'worker' },
  ],
  open: async ({ browser }, use) => {
    const opened: { page: Page; hasClock: boolean }[] = [];
    await use(async (cluster, place = '', { member = 0, host = '127.0.0.1', width = 1280, hasClock = false } = {}) => {
      const page = spare.pop() ?? (await newWindow(browser));
      opened.push({ page, hasClock });
      if (hasClock) await page.clock.install();
      await page.setViewportSize({ width, height: 800 });
      await page.goto(typeof cluster === 'string' ? cluster : `${cluster.members[member]?.url.replace('127.0.0.1', host)}/console/#/${place}`);
      return page;
    });
    // A clock cannot be taken out again.
    for (const { page, hasClock } of opened) await (hasClock ? page.context().close() : putAside(page));
    expect(errors.splice(0)).toEqual([]);
  },
});

export function launch(): Promise<Browser> {
  const executablePath = process.env['CHROMIUM'] ?? execSync('command -v chromium || command -v google-chrome').toString().trim();
  const args = ['--disable-quic', '--disable-background-networking', '--disable-smooth-scrolling', '--no-proxy-server', `--host-resolver-rules=MAP ${PLAIN_HOST} 127.0.0.1,MAP ${OTHER_HOST} 127.0.0.1`];
  // A page that has not come over the network counts as a public one, which may not call localhost.
  if (process.env['NEW_FILES']) args.push('--disable-features=LocalNetworkAccessChecks');
  return chromium.launch({ executablePath, args });
}

async function newWindow(browser: Browser): Promise<Page> {
  const context = await browser.newContext({ colorScheme: 'light', locale: 'en-US' });
  context.setDefaultTimeout(30_000);
  if (process.env['NEW_FILES']) await context.route(/\/console\//, useNewFile);
  const page = await context.newPage();
  page.on('pageerror', (error) => errors.push(String(error)));
  page.on('console', (message) => {
    if (message.type() === 'error' && !message.text().includes('Failed to load resource')) errors.push(message.text());
  });
  return page;
}

async function putAside(page: Page): Promise<void> {
  page.removeAllListeners('request');
  await page.evaluate(() => sessionStorage.clear());
  await page.goto('about:blank');
  await page.mouse.move(0, 0);
  spare.push(page);
}

/** With `NEW_FILES=1` the files come from `dist`, for a member that was built before them. Headers and settings are the member's. */
async function useNewFile(route: Route): Promise<void> {
  if (route.request().method() !== 'GET') return route.continue();
  const url = new URL(route.request().url().replace(PLAIN_HOST, '127.0.0.1'));
  const name = url.pathname.split('/').at(-1) || 'index.html';
  const path = new URL(`../../dist/${name}`, import.meta.url).pathname;
  if (name !== 'index.html') return route.fulfill({ path });
  const response = await fetch(url);
  const own = await response.text();
  // The policy allows only the server's own inline script.
  const inline = /<script>.*?<\/script>/s.exec(own)?.[0] ?? '';
  const body = (await readFile(path, 'utf8')).replace('<title>', (title) => inline + title).replace(/(<meta name="\w+") content="[^"]*"/g, (tag, start) => own.match(`${start} content="[^"]*"`)?.[0] ?? tag);
  await route.fulfill({ body, contentType: 'text/html', headers: { 'content-security-policy': response.headers.get('content-security-policy') ?? '' } });
}
