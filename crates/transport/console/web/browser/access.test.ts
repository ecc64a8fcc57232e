// Permissions: trying them, and what a user with few of them sees.

import { describe, expect } from 'vitest';
import { audit } from './audit';
import { test } from './browser';
import { base64, Cluster } from './cluster';
import { button, go, item, logIn, row, value, visible, visit } from './steps';

test('permissions are tried before authentication is switched on', async ({ open }) => {
  const cluster = await Cluster.start(1);
  await cluster.addUsers();
  await cluster.call('auth/user/add', { name: 'guest\u202e', password: 'x' });
  await cluster.call('operations/set-limit', { limit: { prefix: base64('builds/'), allowed: { keys: 4 } } });
  await cluster.put('builds/1', 'value');
  const page = await open(cluster, 'access');
  await visible(page, 'Authentication is disabled');
  await visible(page, 'Without a role, guest\\u{202e} will have no access.');
  await page.getByLabel('Key').fill('shared/x');
  await visible(page, 'Would be allowed: the role app may read the prefix shared/');
  await page.getByLabel('Action').selectOption('writes');
  await visible(page, 'Would be denied: the role app may only read the prefix shared/');
  await page.getByLabel('Range').selectOption('prefix');
  await page.getByLabel('Key').fill('app');
  await visible(page, 'Would be denied: no role of billing (app) may write all of these keys');
  await row(page, /prefix builds\/.*1 of 4 keys/).waitFor();
  await audit(page, 'access');
});

describe('with authentication', () => {
  const cluster = Cluster.shared(1, ['--console=edit'], async () => {
    await cluster.putAll([['app/color', 'red'], ['shared/color', 'blue'], ['vault/color', 'invisible']]);
    await cluster.addUsers();
    await cluster.call('auth/enable');
  });

  test('a user sees and is offered what the role allows, and nothing else', async ({ open }) => {
    const page = await open(cluster);
    const requests = new Map<string, { path: string; body: object }>();
    page.on('request', (request) => {
      const path = request.url().split('/v3/')[1];
      if (path) requests.set(path + request.postData(), { path, body: request.postDataJSON() as object });
    });
    await button(page, 'Log in').waitFor();
    await visible(page, 'Log in with an etcd user.');
    await audit(page, 'login');
    await logIn(page, 'billing');
    await visible(page, 'Only users with the role root may change the cluster.');
    expect(await button(page, 'Add a member').count()).toBe(0);

    await visit(page, 'keys?key=app/color');
    await visible(value(page), 'red');
    await button(page, 'Edit').waitFor();
    await item(page, 'color').waitFor();
    expect(await page.getByRole('button', { name: /^Delete prefix/ }).count()).toBe(1);
    await page.getByRole('searchbox').fill('color');
    const found = page.getByRole('list', { name: 'Search results' }).getByRole('link');
    await expect.poll(() => found.allInnerTexts()).toEqual(['app/color', 'shared/color']);
    await page.getByRole('searchbox').fill('RED/co');
    await expect.poll(() => found.allInnerTexts()).toEqual(['shared/color']);
    await found.click();
    await visible(page, 'Your roles do not allow changing this key.');
    expect(await button(page, 'Edit').count()).toBe(0);
    await visit(page, 'keys?key=vault/color');
    await visible(page, 'Permission denied.');
    const pages = { Watch: 'You may read shared/', Space: 'You may read app/', Coordination: 'There are no locks or elections that you may read', Access: 'read the prefix shared/', Load: 'Backend commits' };
    for (const [name, text] of Object.entries(pages)) {
      await go(page, name);
      await visible(page, text);
      expect(await page.content()).not.toMatch(/vault|invisible/);
    }

    await go(page, 'Access');
    await visible(page, 'Only users with the role root see all limits.');
    expect(await page.content()).not.toContain('There are no limits');

    // The same requests by hand: with billing's token none tells of other keys, and without one none is answered.
    const token = await cluster.tokenOf('billing');
    const other = base64('vault/color');
    for (const { path, body } of [...requests.values()].filter((request) => request.path !== 'watch')) {
      const text = JSON.stringify(await cluster.call(path, body, token).catch((error: Error) => error.message));
      expect(text, path).not.toContain(other.slice(0, 8));
      if (!['auth/authenticate', 'auth/status'].includes(path)) await expect(cluster.call(path, body), path).rejects.toThrow(/user name is empty|permission/);
    }
    const names = await cluster.call<{ children: { name: string }[] }>('inspection/children', { prefix: base64('app/'), after: base64('a') }, token);
    expect(names.children.map(({ name }) => atob(name))).toEqual(['app/color']);
    const refused = [
      ['kv/put', { key: other, value: other }],
      ['kv/deleterange', { key: other }],
      ['inspection/history', { key: other }],
      ['inspection/children', {}],
      ['inspection/search', {}],
      ['inspection/usage', {}],
      ['inspection/locks', {}],
      ['operations/transfer-leadership', { targetID: '1' }],
    ] as const;
    for (const [path, body] of refused) await expect(cluster.call(path, body, token), path).rejects.toThrow('permission denied');
  });

  test('the administrator learns why something is refused', async ({ open }) => {
    const page = await open(cluster, 'access', { width: 390 });
    await logIn(page, 'root');
    await page.getByLabel('Key').fill('vault/color');
    await visible(page, 'Denied: no role of billing (app) may read this key');
    await page.getByLabel('Key').fill('app/x');
    await visible(page, 'Allowed: the role app may read and write the prefix app/');
  });

  test('a lock is held by a user', async ({ open }) => {
    const token = await cluster.tokenOf('billing');
    await cluster.call('lease/grant', { ID: '7', TTL: '600' }, token);
    await cluster.call('lock/lock', { name: base64('app/lock'), lease: '7' }, token);
    const page = await open(cluster, 'leases');
    await logIn(page, 'billing');
    await row(page, /app\/lock.*user billing/).waitFor();
  });
});
