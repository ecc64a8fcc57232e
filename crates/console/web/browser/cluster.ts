// A cluster of three members for the tests in the browser.

import { type ChildProcess, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

async function freePort(): Promise<number> {
  const server = createServer();
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  const address = server.address();
  await new Promise((resolve) => server.close(resolve));
  return typeof address === 'object' && address ? address.port : 0;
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
  readonly #dir = mkdtempSync(join(tmpdir(), 'console-'));
  readonly #flags: string[];

  private constructor(flags: string[]) {
    this.#flags = flags;
  }

  /** Starts the members with further flags, and waits until they answer. */
  static async start(size: number, flags: string[] = []): Promise<Cluster> {
    const cluster = new Cluster(flags);
    for (let number = 1; number <= size; number += 1) {
      const [client, peer] = [await freePort(), await freePort()];
      cluster.members.push({ name: `m${number}`, url: `http://127.0.0.1:${client}`, peerUrl: `http://127.0.0.1:${peer}` });
    }
    cluster.members.forEach((_, at) => cluster.startMember(at));
    await Promise.all(cluster.members.map((_, at) => cluster.isReady(at)));
    return cluster;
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
        this.#flags,
      ].flat(),
      { stdio: 'ignore' },
    );
  }

  async isReady(at: number): Promise<void> {
    for (let attempt = 0; attempt < 300; attempt += 1) {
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

  async stop(): Promise<void> {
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
    const base64 = (part: string | Uint8Array) => Buffer.from(part).toString('base64');
    await this.call('kv/put', { key: base64(key), value: base64(value), lease });
  }
}
