// A cluster for the tests in the browser.

import { type ChildProcess, spawn } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { request as plainRequest } from 'node:http';
import { request as tlsRequest } from 'node:https';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { afterAll, beforeAll, onTestFinished } from 'vitest';
import { writeCertificates } from './certificates';

export const RETCD = process.env['ETCD'] ?? '../../../../target/release/etcd';

export const base64 = (part: string | Uint8Array) => Buffer.from(part).toString('base64');

/** Outgoing connections take their ports from 32768 up, so none takes one of these before its member listens on it. */
let nextPort = 10_000 + Math.floor(Math.random() * 20_000);

async function freePort(): Promise<number> {
  for (;;) {
    const port = (nextPort += 1);
    const server = createServer();
    const isFree = await new Promise((resolve) => server.once('error', () => resolve(false)).listen(port, '127.0.0.1', () => resolve(true)));
    await new Promise((resolve) => server.close(resolve));
    if (isFree) return port;
  }
}

interface Member {
  name: string;
  url: string;
  peerUrl: string;
  /** Flags in the place of `--initial-cluster`. */
  joining?: string[];
  process?: ChildProcess;
}

interface Options {
  /** The program of each member. */
  programs?: string[];
  /** Whether clients and peers need certificates. There are some for the users root and billing. */
  hasTls?: boolean;
}

export class Cluster {
  readonly members: Member[] = [];
  #dir = '';
  readonly #flags: string[];
  readonly #options: Options;

  /** A cluster for all tests of a file or a `describe`. */
  static shared(size: number, flags: string[], prepare?: (cluster: Cluster) => Promise<void>): Cluster {
    const cluster = new Cluster(flags);
    beforeAll(async () => {
      await cluster.#start(size);
      await prepare?.(cluster);
    });
    afterAll(() => cluster.#stop());
    return cluster;
  }

  /** A cluster for the test that is running. */
  static async start(size: number, flags: string[] = [], options: Options = {}): Promise<Cluster> {
    const cluster = new Cluster(flags, options);
    onTestFinished(() => cluster.#stop());
    await cluster.#start(size);
    return cluster;
  }

  /** Writes a file that lasts until the test ends, and returns its path. */
  static file(name: string, content: string): string {
    const dir = mkdtempSync(join(tmpdir(), 'console-'));
    onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
    writeFileSync(join(dir, name), content, { mode: 0o600 });
    return join(dir, name);
  }

  private constructor(flags: string[], options: Options = {}) {
    this.#flags = flags;
    this.#options = options;
  }

  /** Starts the members, and waits until they answer. */
  async #start(size: number): Promise<void> {
    this.#dir = mkdtempSync(join(tmpdir(), 'console-'));
    if (this.#options.hasTls) writeCertificates(this.#dir, ['root', 'billing']);
    const scheme = this.#options.hasTls ? 'https' : 'http';
    for (let number = 1; number <= size; number += 1) {
      const [client, peer] = [await freePort(), await freePort()];
      this.members.push({ name: `m${number}`, url: `${scheme}://127.0.0.1:${client}`, peerUrl: `${scheme}://127.0.0.1:${peer}` });
    }
    this.members.forEach((_, at) => this.startMember(at));
    await Promise.all(this.members.map((_, at) => this.isReady(at)));
  }

  /** Starts a machine that joins by itself, with the flag of its kind. */
  async join(name: string, flag: string): Promise<void> {
    const [url, peerUrl] = [`http://127.0.0.1:${await freePort()}`, `http://127.0.0.1:${await freePort()}`];
    const at = this.members.push({ name, url, peerUrl, joining: ['--join', this.members[0]?.peerUrl ?? '', flag] }) - 1;
    this.startMember(at);
    await this.isReady(at);
  }

  startMember(at: number): void {
    const member = this.members[at];
    if (!member) return;
    const tls = (side: string) => [`--${side}cert-file=member.crt`, `--${side}key-file=member.key`, `--${side}trusted-ca-file=ca.crt`, `--${side}client-cert-auth`];
    member.process = spawn(
      resolve(this.#options.programs?.[at] ?? RETCD),
      [
        ['--name', member.name],
        ['--data-dir', join(this.#dir, member.name)],
        ['--listen-client-urls', member.url],
        ['--advertise-client-urls', member.url],
        ['--listen-peer-urls', member.peerUrl],
        ['--initial-advertise-peer-urls', member.peerUrl],
        member.joining ?? ['--initial-cluster', this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(',')],
        ['--bcrypt-cost', '4'],
        this.#options.hasTls ? ['', 'peer-'].flatMap(tls) : [],
        this.#flags,
      ].flat(),
      { stdio: 'ignore', cwd: this.#dir },
    );
  }

  /** Runs `etcdctl console` with a certificate and the first member as its endpoint, until the test ends. */
  serveConsole(certificate: string, flags: string[] = []): { nextUrl: () => Promise<string> } {
    const tls = ['--cacert=ca.crt', `--cert=${certificate}.crt`, `--key=${certificate}.key`];
    const args = ['console', `--endpoints=${this.members[0]?.url}`, '--dial-timeout=10s', '--command-timeout=20s', ...tls, ...flags];
    const child = spawn(resolve(dirname(RETCD), 'etcdctl'), args, { cwd: this.#dir, env: {}, stdio: ['ignore', 'pipe', 'ignore'] });
    onTestFinished(() => void child.kill());
    const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    return { nextUrl: async () => String((await lines.next()).value) };
  }

  /** Returns the body of a response with status 200, and throws that of any other. */
  #request(url: string, body?: object, headers: Record<string, string> = {}): Promise<string> {
    const read = (name: string) => readFileSync(join(this.#dir, name));
    const options = { method: body ? 'POST' : 'GET', headers };
    const request = this.#options.hasTls ? tlsRequest(url, { ...options, ca: read('ca.crt'), cert: read('member.crt'), key: read('member.key') }) : plainRequest(url, options);
    return new Promise((succeed, fail) => {
      request.on('response', (response) => void text(response).then((all) => (response.statusCode === 200 ? succeed(all) : fail(new Error(all))), fail));
      request.on('error', fail).end(body && JSON.stringify(body));
    });
  }

  async isReady(at: number): Promise<void> {
    for (let attempt = 0; attempt < 600; attempt += 1) {
      if (await this.#request(`${this.members[at]?.url}/health`).catch(() => false)) return;
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
    throw new Error(`member ${at} does not start`);
  }

  /** Ends a member without warning. */
  async kill(at: number): Promise<void> {
    const child = this.members[at]?.process;
    if (!child || child.exitCode !== null || child.signalCode !== null) return;
    const ended = new Promise((resolve) => child.once('exit', resolve));
    child.kill('SIGKILL');
    await ended;
  }

  async #stop(): Promise<void> {
    await Promise.all(this.members.map((_, at) => this.kill(at)));
    rmSync(this.#dir, { recursive: true, force: true });
  }

  /** A call of the JSON gateway. */
  async call<T = Record<string, unknown>>(path: string, body: object = {}, token = '', member = 0): Promise<T> {
    const headers = { 'Content-Type': 'application/json', ...(token === '' ? {} : { Authorization: token }) };
    return JSON.parse(await this.#request(`${this.members[member]?.url}/v3/${path}`, body, headers)) as T;
  }

  async put(key: string, value: string | Uint8Array, lease = '0'): Promise<void> {
    await this.call('kv/put', { key: base64(key), value: base64(value), lease });
  }

  async putAll(puts: [string, string | Uint8Array][]): Promise<void> {
    for (let at = 0; at < puts.length; at += 128) {
      const success = puts.slice(at, at + 128).map(([key, value]) => ({ request_put: { key: base64(key), value: base64(value) } }));
      await this.call('kv/txn', { success });
    }
  }

  async get(key: string): Promise<string | undefined> {
    const { kvs: [kv] = [] } = await this.call<{ kvs?: { value?: string }[] }>('kv/range', { key: base64(key) });
    return kv && Buffer.from(kv.value ?? '', 'base64').toString();
  }

  async delete(key: string): Promise<void> {
    await this.call('kv/deleterange', { key: base64(key) });
  }

  /** Adds the users root and billing, who may read and write `app/` and read `shared/`. Authentication stays off. */
  async addUsers(): Promise<void> {
    await Promise.all(['root', 'billing'].map((name) => this.call('auth/user/add', { name, password: `${name}'s` })));
    await this.call('auth/role/add', { name: 'app' });
    await this.call('auth/role/grant', { name: 'app', perm: { permType: 'READWRITE', key: base64('app/'), range_end: base64('app0') } });
    await this.call('auth/role/grant', { name: 'app', perm: { permType: 'READ', key: base64('shared/'), range_end: base64('shared0') } });
    await this.call('auth/user/grant', { user: 'billing', role: 'app' });
    await this.call('auth/user/grant', { user: 'root', role: 'root' });
  }

  async tokenOf(name: string): Promise<string> {
    return (await this.call<{ token: string }>('auth/authenticate', { name, password: `${name}'s` })).token;
  }
}
