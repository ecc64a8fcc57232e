// A cluster for the tests in the browser.

import { type ChildProcess, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, onTestFinished } from 'vitest';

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

export class Cluster {
  readonly members: Member[] = [];
  #dir = '';
  readonly #flags: string[];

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
  static async start(size: number, flags: string[] = []): Promise<Cluster> {
    const cluster = new Cluster(flags);
    onTestFinished(() => cluster.#stop());
    await cluster.#start(size);
    return cluster;
  }

  private constructor(flags: string[]) {
    this.#flags = flags;
  }

  /** Starts the members, and waits until they answer. */
  async #start(size: number): Promise<void> {
    this.#dir = mkdtempSync(join(tmpdir(), 'console-'));
    for (let number = 1; number <= size; number += 1) {
      const [client, peer] = [await freePort(), await freePort()];
      this.members.push({ name: `m${number}`, url: `http://127.0.0.1:${client}`, peerUrl: `http://127.0.0.1:${peer}` });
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
    const program = process.env['ETCD'] ?? '../../../target/release/etcd';
    member.process = spawn(
      program,
      [
        ['--name', member.name],
        ['--data-dir', join(this.#dir, member.name)],
        ['--listen-client-urls', member.url],
        ['--advertise-client-urls', member.url],
        ['--listen-peer-urls', member.peerUrl],
        ['--initial-advertise-peer-urls', member.peerUrl],
        member.joining ?? ['--initial-cluster', this.members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join(',')],
        ['--bcrypt-cost', '4'],
        this.#flags,
      ].flat(),
      { stdio: 'ignore' },
    );
  }

  async isReady(at: number): Promise<void> {
    for (let attempt = 0; attempt < 600; attempt += 1) {
      const answer = await fetch(`${this.members[at]?.url}/health`).catch(() => undefined);
      if (answer?.ok) return;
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
  async call<T = Record<string, unknown>>(path: string, body: object = {}, token = ''): Promise<T> {
    const headers = { 'Content-Type': 'application/json', ...(token === '' ? {} : { Authorization: token }) };
    const request = { method: 'POST', headers, body: JSON.stringify(body) };
    const answer = await fetch(`${this.members[0]?.url}/v3/${path}`, request);
    const text = await answer.text();
    if (!answer.ok) throw new Error(text);
    return JSON.parse(text) as T;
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
