// Reading, comparing and copying values, and the secrets among them.

import { readFile } from 'node:fs/promises';
import { gzipSync } from 'node:zlib';
import type { Page } from 'playwright-core';
import { expect } from 'vitest';
import { audit } from './audit';
import { PLAIN_HOST, test } from './browser';
import { base64, Cluster } from './cluster';
import { fill, pod, secret } from './data';
import { button, dialog, differences, item, value, visible, visit } from './steps';

const cluster = Cluster.shared(1, ['--console=edit', `--host-whitelist=127.0.0.1,${PLAIN_HOST}`], fill);

test('a value is read in its forms, and text of users stays text', async ({ open }) => {
  const page = await open(cluster, 'keys');
  await item(page, /^app\//).click();
  await item(page, 'limits').click();
  await visible(page, 'clients:');
  await audit(page, 'keys-json');
  await button(page, 'YAML').click();
  await visible(page, /clients:\s+east:\s+reads: 500/);
  await button(page, 'Hex').click();
  await visible(page, '000000  7b 22');
  await item(page, '<b>bold').click();
  await visible(page, '<script>alert(1)</script>');
});

test('YAML has syntax colors, keeps its text and marks invisible characters', async ({ open }) => {
  const text = '# Settings\nname: <b>web\u202e</b>\r\nreplicas: 3\npaused: false\nscript: |\n  echo: 1\n';
  await cluster.put('app/yaml', text);
  const page = await open(cluster, 'keys?key=app/yaml');
  expect(await value(page).textContent()).toBe(text.replace('\u202e', 'U+202E'));
  expect(await value(page).locator('.string .escape').innerText()).toBe('U+202E');
  const colorOf = (token: string): Promise<string> => value(page).getByText(token, { exact: true }).evaluate((span) => getComputedStyle(span).color);
  expect(new Set(await Promise.all(['replicas', '3', 'false', 'echo: 1'].map(colorOf))).size).toBe(4);
  await audit(page, 'keys-yaml');
});

test.for(['value', '\u200b'.repeat(20)])('a megabyte of YAML is shown whole, with a bounded number of elements (%#)', async (scalar, { open }) => {
  const line = `key: ${scalar}\n`;
  const text = line.repeat(1_000_000 / Buffer.byteLength(line));
  await cluster.put('large/yaml', text);
  const page = await open(cluster, 'keys?key=large/yaml');
  expect((await value(page).textContent()) === text.replaceAll('\u200b', 'U+200B')).toBe(true);
  expect(await value(page).evaluate((pre) => pre.querySelectorAll('*').length)).toBeLessThanOrEqual(11_000);
});

test('versions of JSON are compared by field or by line', async ({ open }) => {
  const page = await open(cluster, 'keys?key=app/limits');
  await page.getByRole('tab', { name: 'History' }).click();
  await visible(differences(page), '~ writes: 25 → 30');
  await audit(page, 'keys-history');
  await button(page, 'By line').click();
  await page.getByRole('radio', { name: /^Compare from/ }).last().check();
  await visible(differences(page), '-   "writes": 20');
});

test('objects of Kubernetes read as with kubectl, and differ by field', async ({ open }) => {
  await cluster.put('/registry/pods/default/web-1', pod('web-1', 'nginx:1.30'));
  const page = await open(cluster, 'keys?key=/registry/pods/default/web-1');
  await visible(page, 'Pod default/web-1');
  await visible(value(page), /kind: Pod.*resourceVersion: "\d+".*containers:\s+- image: nginx:1\.30/s);
  await visible(value(page).locator('.string'), 'nginx:1.30');
  await audit(page, 'keys-pod');
  await page.getByRole('tab', { name: 'History' }).click();
  await visible(differences(page), /~ spec\.containers.*image: "?nginx:1\.29"? → "?nginx:1\.30/);

  const metadata = { name: 'shop', uid: '1', managedFields: [{ manager: 'kubectl' }] };
  await cluster.put('/registry/example.com/sites/shop', JSON.stringify({ apiVersion: 'example.com/v1', kind: 'Site', metadata, spec: { replicas: 3 } }));
  await visit(page, 'keys?key=/registry/example.com/sites/shop');
  await visible(page, 'Site shop');
  expect(await page.getByRole('button', { pressed: true }).innerText()).toBe('JSON');
  await button(page, 'YAML').click();
  await visible(value(page), 'kind: Site');
  expect(await value(page).innerText()).not.toContain('kubectl');
  await page.getByLabel('Managed fields').check();
  await visible(value(page), 'manager: kubectl');
});

test('compressed values are read, encrypted ones say by what, and damaged ones are shown as bytes', async ({ open }) => {
  await cluster.putAll([
    ['packed', gzipSync('{"inside": true}')],
    ['/registry/secrets/default/sealed', Buffer.concat([Buffer.from('k8s:enc:aescbc:v1:key1:'), Buffer.alloc(32, 0xfe)])],
    ['manifest', gzipSync(`kind: Secret\nstringData: {password: hunter2}`)],
    ['/registry/pods/default/token-cleaner', pod('token-cleaner')],
    ['damaged', pod('web').subarray(0, 30)],
  ]);
  const page = await open(cluster, 'keys?key=packed');
  await visible(value(page), 'inside');
  await visible(page, 'compressed with gzip');
  await visit(page, 'keys?key=/registry/secrets/default/sealed');
  await visible(value(page), /encrypted by aescbc/);
  await visit(page, 'keys?key=damaged');
  await visible(value(page), '000000  6b 38 73 00');

  // What a value holds decides whether it is a secret.
  await visit(page, 'keys?key=manifest');
  await visible(page, 'Hidden because');
  await visit(page, 'keys?key=/registry/pods/default/token-cleaner');
  await visible(value(page), 'name: token-cleaner');
});

/** Fails if the page has a part of `hunter2…` as text, base64 or hexadecimal. */
async function expectNoSecret(page: Page): Promise<void> {
  expect(await page.content()).not.toMatch(new RegExp(`hunter|${base64('hunter')}|68 75 6e|74 65 72 32`));
}

const jsonSecret = (password: string) => JSON.stringify({ apiVersion: 'v1', kind: 'Secret', metadata: { name: 'db', uid: '1' }, data: { password: base64(password) } });

test.for([
  ['a Secret of Kubernetes', 'vault/protobuf', (password: string) => secret('db', password)],
  ['a Secret in JSON', 'vault/json', jsonSecret],
  ['a field of JSON', 'vault/field', (password: string) => JSON.stringify({ db: { password }, age: password.slice(-3) })],
  ['a field of YAML', 'vault/yaml', (password: string) => `db:\n  password: |\n    ${password}\n`],
  ['a compressed field', 'vault/gzip', (password: string) => gzipSync(JSON.stringify({ password }))],
  ['a URL in a Kubernetes object', 'vault/pod', (password: string) => pod('web', `https://me:${password}@registry`)],
  ['a password', 'vault/db-password', (password: string) => password],
] as const)('%s is hidden everywhere until it is asked for', async ([, key, valueOf], { open }) => {
  const page = await open(cluster, `watch?prefix=${key}`);
  const concealed = page.getByText(/\(hidden\)|Hidden because/);
  await visible(page, 'Waiting for events');
  await cluster.put(key, valueOf('hunter2-old'));
  await cluster.put(key, valueOf('hunter2-new'));
  await page.getByRole('listitem').nth(1).waitFor();
  await page.getByRole('listitem').first().getByRole('button').click();
  await button(page, 'Show secret').waitFor();
  await expectNoSecret(page);

  await visit(page, `keys?key=${key}`);
  const forms = page.getByRole('group', { name: 'Format' }).getByRole('button');
  await forms.first().waitFor();
  if (/protobuf|password/.test(key)) await audit(page, `keys-secret-${key.slice(6)}`);
  for (const form of await forms.all()) {
    await form.click();
    await concealed.first().waitFor();
    await expectNoSecret(page);
  }
  await page.getByRole('tab', { name: 'History' }).click();
  await button(page, 'Restore').waitFor();
  await button(page, 'Show secret').waitFor();
  await button(page, 'Restore').click();
  await button(dialog(page), 'Show secret').waitFor();
  await expectNoSecret(page);
  await button(dialog(page), 'Cancel').click();

  await button(page, 'Show secret').click();
  await visible(differences(page), new RegExp(`hunter2-new|${base64('hunter2-new')}`));
  await visit(page, 'keys?key=app/motd');
  await visible(value(page), 'Welcome');
  await visit(page, `keys?key=${key}`);
  await button(page, 'Show secret').waitFor();
  await expectNoSecret(page);
});

test.for(['127.0.0.1', PLAIN_HOST])('Copy on http://%s copies what is stored, and says so', async (host, { open }) => {
  const stored = `\ufeff{ "id":12345678901234567890,\r\n\t"host": "${host}" }\n`;
  await cluster.put('copied', stored);
  const page = await open(cluster, 'keys?key=copied', { host });
  expect(await page.evaluate(() => isSecureContext)).toBe(host !== PLAIN_HOST);
  await button(page, 'Copy').click();
  await visible(page, `Copied the stored value, ${Buffer.byteLength(stored)} B.`);
  await page.evaluate(() => addEventListener('paste', (event) => (document.body.dataset['pasted'] = event.clipboardData?.getData('text/plain'))));
  await page.getByRole('searchbox').press('Control+V');
  await expect.poll(() => page.locator('body').getAttribute('data-pasted')).toBe(stored);
});

test('bytes that the clipboard cannot carry are downloaded', async ({ open }) => {
  const page = await open(cluster, 'keys?key=app/binary', { host: PLAIN_HOST });
  const [file] = await Promise.all([page.waitForEvent('download'), button(page, 'Download').click()]);
  expect([...(await readFile(await file.path()))]).toEqual([0, 255, 1, 254]);
  expect(await button(page, 'Copy').count()).toBe(0);
});

test('deep keys and large values take a bounded number of elements', async ({ open }) => {
  const nested = (item: string) => `[${Array<string>(60).fill(item).join()}]`;
  await cluster.put(`deep/${'/'.repeat(50_000)}`, '');
  await cluster.put('large/wide', nested(nested(nested('0'))));
  await cluster.put('large/lines', 'a\n'.repeat(110_000));
  for (const [place, text] of [
    ['keys?prefix=deep/', 'Keys / size'],
    ['space?prefix=deep/', 'Live data'],
    ['keys?key=large/wide', '[ 60 ]'],
    ['keys?key=large/lines', 'to see the rest'],
  ] as const) {
    const page = await open(cluster, place);
    await page.getByText(text).first().waitFor();
    expect(await page.locator('*').count()).toBeLessThan(20_000);
  }
});
