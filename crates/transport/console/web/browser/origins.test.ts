// Which pages reach a member: its own, also behind a TLS proxy, and none of another origin.

import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer, request, type RequestListener, type Server } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { expect, onTestFinished } from 'vitest';
import { OTHER_HOST, test } from './browser';
import { writeCertificates } from './certificates';
import { base64, Cluster } from './cluster';
import { value, visible, visit } from './steps';

async function listen(server: Server): Promise<number> {
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  onTestFinished(() => void server.close().closeAllConnections());
  return (server.address() as AddressInfo).port;
}

/** Starts a proxy that ends TLS, and returns its origin. */
async function tlsProxy(target: string, keepsHost: boolean): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), 'console-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  writeCertificates(dir, []);
  const { host, origin } = new URL(target);
  const forward: RequestListener = (incoming, outgoing) => {
    const options = { method: incoming.method, headers: { ...incoming.headers, ...(keepsHost ? {} : { host }) } };
    const upstream = request(origin + incoming.url, options, (response) => response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers)));
    incoming.pipe(upstream.on('error', () => outgoing.destroy()));
  };
  const [cert, key] = ['member.crt', 'member.key'].map((name) => readFileSync(join(dir, name)));
  return `https://${OTHER_HOST}:${await listen(createTlsServer({ cert, key }, forward))}`;
}

/** A window that accepts the proxy's certificate, and may log refused requests. */
async function newPage(browser: Browser, url: string): Promise<Page> {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  onTestFinished(() => context.close());
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

/** Tries to read, watch and delete the key `secret` from a page. Returns what the page has learned. */
function tryAll(page: Page, url: string): Promise<string[]> {
  return page.evaluate(
    async ([url, key]) => {
      const post = { method: 'POST', body: JSON.stringify({ key }) };
      const read = await fetch(`${url}/v3/kv/range`, post).then((response) => response.ok, () => false);
      const socket = new WebSocket(`${url.replace('http', 'ws')}/v3/watch`);
      const watched = await new Promise((resolve) => ['open', 'error'].forEach((name) => socket.addEventListener(name, () => resolve(name === 'open'))));
      await fetch(`${url}/v3/kv/deleterange`, { ...post, mode: 'no-cors' }).catch(() => undefined);
      return [read ? ['read'] : [], watched ? ['watched'] : []].flat();
    },
    [url, base64('secret')] as const,
  );
}

test('a page of another origin gets nothing, unless --cors names it', async ({ browser }) => {
  const port = await listen(createServer((_, response) => response.setHeader('Content-Type', 'text/html').end('<title>site</title>')));
  const cluster = await Cluster.start(1, [`--cors=http://localhost:${port}`]);
  const url = cluster.members[0]?.url ?? '';
  await cluster.put('secret', 'hunter2');
  for (const host of [OTHER_HOST, '127.0.0.1']) expect(await tryAll(await newPage(browser, `http://${host}:${port}`), url)).toEqual([]);
  // After DNS rebinding, a page has the member's port under the name of its own site.
  const rebound = url.replace('127.0.0.1', OTHER_HOST);
  expect(await tryAll(await newPage(browser, `${rebound}/version`), rebound)).toEqual([]);
  expect(await cluster.get('secret')).toBe('hunter2');
  await visible(await newPage(browser, `${rebound}/console/`), 'unless --cors names them');

  expect(await tryAll(await newPage(browser, `http://localhost:${port}`), url)).toEqual(['read', 'watched']);
  expect(await cluster.get('secret')).toBeUndefined();
});

test("a member's console works by default, also behind a TLS proxy", async ({ browser }) => {
  const cluster = await Cluster.start(1);
  const url = cluster.members[0]?.url ?? '';
  await cluster.put('color', 'red');
  for (const origin of [url, await tlsProxy(url, true), await tlsProxy(url, false)]) {
    await visible(value(await newPage(browser, `${origin}/console/#/keys?key=color`)), 'red');
  }
});

test('etcdctl console works behind a TLS proxy', async ({ browser }) => {
  const cluster = await Cluster.start(1, [], { hasTls: true });
  await cluster.put('color', 'red');
  const { nextUrl } = cluster.serveConsole('root');
  for (const keepsHost of [true, false]) {
    const url = await nextUrl();
    const page = await newPage(browser, url.replace(new URL(url).origin, await tlsProxy(url, keepsHost)));
    await page.getByRole('navigation', { name: 'Pages' }).waitFor();
    await visit(page, 'keys?key=color');
    await visible(value(page), 'red');
  }
});
