// What people do in the console, in a real browser against a real cluster.

import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { openBrowser, openPage } from './browser';
import { Cluster } from './cluster';
import { fill } from './data';

const DESK = { width: 1280, theme: 'light' } as const;
const PHONE = { width: 390, theme: 'dark' } as const;

let browser: Browser;
beforeAll(async () => {
  browser = await openBrowser();
});
afterAll(() => browser.close());

const errors: string[] = [];
afterEach(() => expect(errors.splice(0)).toEqual([]));

async function openCluster(cluster: Cluster, look: typeof DESK | typeof PHONE = DESK, at = 0): Promise<Page> {
  return openPage(browser, cluster.members[at]?.url ?? '', look, errors);
}

const go = (page: Page, name: string) => page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
const row = (page: Page, text: string | RegExp) => page.getByRole('row').filter({ hasText: text });
const item = (page: Page, name: string | RegExp) => page.getByRole('treeitem', { name });
const dialog = (page: Page) => page.getByRole('dialog');
const visible = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();

describe('a cluster of three', () => {
  let cluster: Cluster;
  beforeAll(async () => {
    cluster = await Cluster.start(3, ['--console=edit']);
    await fill(cluster);
  });
  afterAll(() => cluster.stop());

  test('keys are found, read in their forms, changed and deleted', async () => {
    const page = await openCluster(cluster);
    await go(page, 'Keys');
    await item(page, /^app\//).click();
    await item(page, 'limits').click();
    await visible(page, 'clients:');
    await page.getByRole('button', { name: 'YAML' }).click();
    await visible(page, /clients:\s+east:\s+reads: 500/);
    await page.getByRole('button', { name: 'Hex' }).click();
    await visible(page, '000000  7b 22');

    // Text of users stays text.
    await item(page, '<b>bold').click();
    await visible(page, '<script>alert(1)</script>');

    await page.keyboard.press('/');
    await page.keyboard.type('/registry/pods/default/web-12');
    await item(page, '/registry/pods/default/web-12').or(item(page, /^\s*(\(the key itself\)|web-12)/)).first().click();
    await visible(page, 'v1 Pod');
    await visible(page, 'uid-of-web-12');

    await page.getByRole('button', { name: 'New' }).click();
    await dialog(page).getByLabel('Key').fill('app/new');
    await dialog(page).getByLabel('Value').fill('first');
    await dialog(page).getByRole('button', { name: 'Create' }).click();
    await page.getByRole('heading', { name: 'app/new' }).waitFor();

    // Another client writes first: its change is not lost.
    await page.getByRole('button', { name: 'Edit' }).click();
    await page.getByRole('textbox', { name: 'Value' }).fill('mine');
    await cluster.put('app/new', 'theirs');
    await page.getByRole('button', { name: 'Save' }).click();
    await visible(page, 'This key has changed in the meantime.');
    await visible(page, '- theirs');
    await page.getByRole('button', { name: 'Go on with mine' }).click();
    await page.getByRole('button', { name: 'Save' }).click();
    await page.getByRole('region', { name: 'Value' }).getByText('mine').waitFor();

    await page.getByRole('button', { name: 'Delete', exact: true }).last().click();
    await dialog(page).getByRole('button', { name: 'Delete' }).click();
    await visible(page, 'This key was deleted at revision');
  });

  test('the tree is moved in by keys', async () => {
    const page = await openCluster(cluster);
    await page.goto(`${cluster.members[0]?.url}/console/#/keys?prefix=config/service-3`);
    const tree = page.getByRole('tree');
    await item(page, /0\//).first().waitFor();
    await tree.focus();
    await page.keyboard.press('Home');
    await page.keyboard.press('ArrowRight');
    await item(page, /replicas/).first().waitFor();
    await page.keyboard.press('ArrowRight');
    await page.keyboard.press('Enter');
    await page.getByRole('heading', { name: /^config\/service-3.*\/replicas$/ }).waitFor();
  });

  test('all keys below a prefix are deleted after a look at them', async () => {
    await cluster.put('old/1', 'x');
    await cluster.put('old/2', 'x');
    const page = await openCluster(cluster);
    await go(page, 'Keys');
    await item(page, /old\//).hover();
    await page.getByRole('button', { name: 'Delete all below old/' }).click();
    await dialog(page).getByText('old/2').waitFor();
    await cluster.put('old/3', 'late');
    await dialog(page).getByRole('button', { name: 'Delete all' }).click();
    await dialog(page).getByText('Some of these keys have changed meanwhile.').waitFor();
    await dialog(page).getByRole('button', { name: 'Cancel' }).click();
    await item(page, /old\//).hover();
    await page.getByRole('button', { name: 'Delete all below old/' }).click();
    await dialog(page).getByText('Delete 3 keys?').waitFor();
    await dialog(page).getByRole('button', { name: 'Delete all' }).click();
    await item(page, /old\//).waitFor({ state: 'detached' });
  });

  test('versions are compared and put back', async () => {
    const page = await openCluster(cluster);
    await page.goto(`${cluster.members[0]?.url}/console/#/keys?key=app/limits`);
    await page.getByRole('tab', { name: 'History' }).click();
    const differences = page.getByLabel('Differences');
    await differences.getByText('+   "writes": 30').waitFor();
    await page.getByRole('radio', { name: /^Compare from/ }).last().check();
    await differences.getByText('-   "writes": 20').waitFor();
    await page.getByRole('button', { name: 'Put this one back' }).last().click();
    await dialog(page).getByRole('button', { name: 'Put back' }).click();
    await page.getByRole('row').nth(4).waitFor();
    await page.getByRole('tab', { name: 'Value' }).click();
    await page.getByRole('region', { name: 'Value' }).getByText('20').waitFor();
  });

  test('a deleted key is found by its name, with who deleted it and when', async () => {
    await cluster.put('gone/key', 'value');
    await cluster.call('kv/deleterange', { key: btoa('gone/key') });
    const page = await openCluster(cluster, DESK, 1);
    await go(page, 'Keys');
    await page.getByRole('searchbox').fill('gone/key');
    await page.getByRole('searchbox').press('Enter');
    await visible(page, /This key was deleted at revision \d+, on .*\d{4}.*, by address 127\.0\.0\.1/);
    await page.getByRole('tab', { name: 'History' }).click();
    const time = await row(page, /deleted.*address 127\.0\.0\.1/).locator('time').getAttribute('datetime');
    expect(Math.abs(Date.now() - Date.parse(time ?? ''))).toBeLessThan(300_000);
  });

  test('limits are shown with their use', async () => {
    await cluster.call('operations/set-limit', { limit: { prefix: btoa('builds/'), allowed: { keys: 4 } } });
    await cluster.put('builds/1', 'value');
    const page = await openCluster(cluster);
    await go(page, 'Access');
    await row(page, /prefix builds\/.*1 of 4 keys/).waitFor();
  });

  test('changes are watched, filtered and held', async () => {
    const page = await openCluster(cluster);
    await page.goto(`${cluster.members[0]?.url}/console/#/watch?prefix=live/`);
    await visible(page, 'Nothing has changed');
    const write = setInterval(() => void cluster.put('live/a', String(Date.now())), 50);
    try {
      await page.getByRole('listitem').filter({ hasText: 'live/a' }).first().waitFor();
    } finally {
      clearInterval(write);
    }
    await page.getByRole('button', { name: 'Pause' }).click();
    await cluster.put('live/b', 'while paused');
    await new Promise((resolve) => setTimeout(resolve, 500));
    expect(await page.getByText('live/b').count()).toBe(0);
    await page.getByRole('button', { name: 'Go on' }).click();
    await visible(page, 'live/b');
    await page.getByLabel('Key or value contains').fill('paused');
    await page.getByText('live/a').first().waitFor({ state: 'detached' });
  });

  test('the space that prefixes take is shown, level by level', async () => {
    const page = await openCluster(cluster);
    await go(page, 'Space');
    await row(page, '/registry/').getByRole('link').click();
    await row(page, '/registry/events/').waitFor();
    const write = setInterval(() => void cluster.put('/registry/events/default/busy', 'x'), 20);
    try {
      await row(page, '/registry/events/').filter({ hasText: /[1-9]\d$/ }).waitFor({ timeout: 15_000 });
    } finally {
      clearInterval(write);
    }
    // There is one namespace, so its keys are shown.
    await row(page, '/registry/pods/').getByRole('link').click();
    await row(page, '/registry/pods/default/web-39').waitFor();
  });

  test('leases, locks and elections show who has them and who waits', async () => {
    const page = await openCluster(cluster, PHONE);
    await go(page, 'Leases');
    await row(page, 'leader/scheduler').filter({ hasText: /lease 3e9 east.*2: 3ea, 3eb/ }).first().waitFor();
    await row(page, 'locks/backup').filter({ hasText: /lease 3ea.*1: 3eb/ }).first().waitFor();
    await row(page, /^3e9/).getByRole('button', { name: 'Revoke' }).click();
    await dialog(page).getByText('This deletes 1 key.').waitFor();
    await dialog(page).getByRole('button', { name: 'Revoke' }).click();
    await row(page, 'leader/scheduler').filter({ hasText: /lease 3ea west/ }).first().waitFor();
  });

  test('the load is plotted since the start', async () => {
    const page = await openCluster(cluster);
    await go(page, 'Load');
    await page.getByRole('img', { name: /^Requests: puts/ }).waitFor({ timeout: 20_000 });
    expect(await page.getByRole('img').count()).toBe(10);
  });

  test('the leadership moves, a member dies and is replaced', async () => {
    const page = await openCluster(cluster, DESK, 1);
    await visible(page, '3 of 3 voting members answer');
    const other = page.getByRole('row').filter({ hasText: 'follower' }).first();
    const name = (await other.getByRole('rowheader').innerText()).split(/\s/)[0] ?? '';
    await other.getByRole('button', { name: 'Make leader' }).click();
    await dialog(page).getByRole('button', { name: 'Make leader' }).click();
    await row(page, name).filter({ hasText: 'leader' }).first().waitFor();

    await cluster.kill(2);
    await visible(page, '2 of 3 voting members answer');
    await row(page, 'm3').getByText('no answer').waitFor();
    await row(page, 'm3').getByRole('button', { name: 'Remove' }).click();
    await dialog(page).getByRole('button', { name: 'Remove' }).click();
    await visible(page, '2 of 2 voting members answer');
    await page.getByRole('button', { name: 'Add a member' }).click();
    await dialog(page).getByLabel('Peer URLs of the new member').fill('http://127.0.0.1:1');
    await dialog(page).getByRole('button', { name: 'Add', exact: true }).click();
    await row(page, 'no answer').first().waitFor();
  });
});

describe('a cluster with authentication', () => {
  let cluster: Cluster;
  beforeAll(async () => {
    cluster = await Cluster.start(1, ['--console=edit']);
    await cluster.put('app/color', 'red');
    await cluster.put('secret/key', 'hidden');
    await cluster.put('admin/key', 'hidden');
    const base64 = (text: string) => Buffer.from(text).toString('base64');
    for (const name of ['root', 'billing']) await cluster.call('auth/user/add', { name, password: `${name}'s` });
    await cluster.call('auth/role/add', { name: 'app' });
    const perm = { permType: 'READWRITE', key: base64('app/'), range_end: base64('app0') };
    await cluster.call('auth/role/grant', { name: 'app', perm });
    await cluster.call('auth/user/grant', { user: 'billing', role: 'app' });
    await cluster.call('auth/user/grant', { user: 'root', role: 'root' });
    await cluster.call('auth/enable');
  });
  afterAll(() => cluster.stop());

  const logIn = async (page: Page, name: string) => {
    await page.getByLabel('User').fill(name);
    await page.getByLabel('Password').fill(`${name}'s`);
    await page.getByRole('button', { name: 'Log in' }).click();
    await page.getByRole('button', { name: `Log out ${name}` }).waitFor();
  };

  test('a user sees and changes what the role allows, and nothing else', async () => {
    const page = await openCluster(cluster);
    const requests: { path: string; body: object }[] = [];
    page.on('request', (request) => {
      const path = request.url().split('/v3/')[1];
      if (path) requests.push({ path, body: request.postDataJSON() as object });
    });
    await logIn(page, 'billing');
    await go(page, 'Keys');
    await item(page, 'color').click();
    await page.getByRole('region', { name: 'Value' }).getByText('red').waitFor();
    expect(await page.getByText('secret').count()).toBe(0);
    await page.goto(`${cluster.members[0]?.url}/console/#/keys?key=secret/key`);
    await visible(page, 'You have no permission for this.');
    for (const name of ['Space', 'Leases', 'Access', 'Load', 'Cluster']) {
      await go(page, name);
      await page.getByRole('heading', { level: 1, name }).waitFor();
      await page.waitForTimeout(300);
      expect(await page.getByText('hidden').count()).toBe(0);
    }

    // The same requests by hand: with billing's token none tells of other keys, and without one none is answered.
    const { token } = await cluster.call<{ token: string }>('auth/authenticate', { name: 'billing', password: "billing's" });
    const secret = Buffer.from('secret/key').toString('base64');
    const open = ['auth/authenticate', 'auth/status'];
    for (const { path, body } of requests.filter((request) => request.path !== 'watch')) {
      const text = JSON.stringify(await cluster.call(path, body, token).catch((error: Error) => error.message));
      expect(text, path).not.toContain(secret.slice(0, 8));
      if (!open.includes(path)) await expect(cluster.call(path, body), path).rejects.toThrow(/user name is empty|permission/);
    }
    const elsewhere = { prefix: Buffer.from('app/').toString('base64'), after: Buffer.from('a').toString('base64') };
    const names = await cluster.call<{ children: { name: string }[] }>('inspection/children', elsewhere, token);
    expect(names.children.map(({ name }) => Buffer.from(name, 'base64').toString())).toEqual(['app/color']);
    const changes = [
      ['kv/put', { key: secret, value: secret }],
      ['kv/deleterange', { key: secret }],
      ['inspection/history', { key: secret }],
      ['inspection/children', {}],
      ['inspection/usage', {}],
      ['inspection/locks', {}],
      ['operations/transfer-leadership', { targetID: '1' }],
    ] as const;
    for (const [path, body] of changes) await expect(cluster.call(path, body, token), path).rejects.toThrow('permission denied');
  });

  test('the administrator learns why something is refused', async () => {
    const page = await openCluster(cluster, PHONE);
    await logIn(page, 'root');
    await go(page, 'Access');
    await page.getByLabel('Key').fill('secret/key');
    await visible(page, 'no role of billing (app) may read this key');
    await page.getByLabel('Key').fill('app/x');
    await visible(page, 'the role app may read and write all that begins with app/');
  });
});

test('observers and arbiters are named, and can neither be promoted nor lead', async () => {
  const cluster = await Cluster.start(1, ['--console=edit']);
  try {
    await cluster.join('far', '--observer');
    await cluster.join('third', '--arbiter');
    const page = await openCluster(cluster);
    for (const kind of ['observer', 'arbiter']) {
      await row(page, kind).waitFor();
      expect(await row(page, kind).getByRole('button').allInnerTexts()).toEqual(['Remove']);
    }
  } finally {
    await cluster.stop();
  }
});

test('without --console=edit nothing can be changed', async () => {
  const cluster = await Cluster.start(1);
  try {
    await cluster.put('k', 'v');
    const page = await openCluster(cluster);
    await visible(page, 'read only');
    await page.goto(`${cluster.members[0]?.url}/console/#/keys?key=k`);
    await page.getByRole('region', { name: 'Value' }).getByText('v').waitFor();
    const buttons = await page.getByRole('button').allInnerTexts();
    expect(buttons.filter((text) => /edit|delete|new/i.test(text))).toEqual([]);
  } finally {
    await cluster.stop();
  }
});
