// Calls of the JSON gateway of the server of this page: a member, or `etcdctl console`.

import { isEtcdctl } from '../settings';
import type { Reply, WatchReply } from './messages';
import { session } from './session';

const TOKEN = 'retcd-token';
const USER = 'retcd-user';

/** An answer that is an error. `code` is that of gRPC. */
export class Refused extends Error {
  readonly code: number;

  constructor(message: string, code: number) {
    super(message);
    this.code = code;
  }

  /** The request needs a login. */
  get needsLogin(): boolean {
    return this.code === 16 || /user name is empty|invalid auth token/.test(this.message);
  }

  get isForbidden(): boolean {
    // A watch is refused in an answer, which has no code.
    return this.code === 7 || this.message.endsWith('etcdserver: permission denied');
  }

  /** The same request may succeed later. */
  get isUnavailable(): boolean {
    return this.code === 14;
  }

  get needsLeader(): boolean {
    return this.message === 'etcdserver: no leader';
  }

  get needsSpace(): boolean {
    return this.message.includes('database space exceeded');
  }
}

let onLoginNeeded: (refused: Refused) => void = () => undefined;

/** Sets what to do when a call is refused for want of a login. */
export function whenLoginNeeded(action: (refused: Refused) => void): void {
  onLoginNeeded = action;
}

export function user(): string | undefined {
  return (isEtcdctl ? session()?.user : sessionStorage.getItem(USER)) ?? undefined;
}

export async function logIn(name: string, password: string): Promise<void> {
  const reply = await call<Reply & { token?: string }>('auth/authenticate', { name, password });
  sessionStorage.setItem(TOKEN, reply.token ?? '');
  sessionStorage.setItem(USER, name);
}

/** Forgets the login, and all that is kept with it. */
export function logOut(): void {
  for (const name of Object.keys(sessionStorage)) if (name.startsWith('retcd-')) sessionStorage.removeItem(name);
}

/** Calls that a member answers from what it has itself. */
const LOCAL = /^(inspection\/|watch$|maintenance\/(status|defragment)$)/;

function send(path: string, body: object, signal?: AbortSignal, metadata: Record<string, string> = {}): Promise<Response> {
  // Without a leader the others would wait until they time out, and take up the few connections that a browser opens.
  const needsLeader = !LOCAL.test(path) && !('serializable' in body);
  return post(`../v3/${path}`, body, signal, { ...metadata, ...(needsLeader && { 'Grpc-Metadata-Hasleader': 'true' }) });
}

async function post(url: string, body: object, signal: AbortSignal | undefined, metadata: Record<string, string>): Promise<Response> {
  const headers: Record<string, string> = { ...metadata, 'Content-Type': 'application/json' };
  const token = isEtcdctl ? session()?.session : sessionStorage.getItem(TOKEN);
  if (token) headers['Authorization'] = token;
  const init: RequestInit = { method: 'POST', headers, body: JSON.stringify(body) };
  if (signal) init.signal = signal;
  let response;
  try {
    response = await fetch(url, init);
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Refused(isEtcdctl ? 'etcdctl console does not answer. Start it again, and open the URL that it prints.' : 'This member does not answer.', 14);
  }
  if (!response.ok) throw refusal(await response.text(), response.status);
  return response;
}

const NO_GATEWAY = 'This member answers no requests of pages: it was started with --enable-grpc-gateway=false.';
const NAMED_CERTIFICATE = `A member's console cannot log in with a certificate. Run "etcdctl console" with this certificate, and open the URL that it prints.`;

function refusal(text: string, status: number): Refused {
  if (text.startsWith('CommonName of client')) return new Refused(NAMED_CERTIFICATE, 2);
  let refused = new Refused(status === 404 ? NO_GATEWAY : text.trim() || `The member answers with status ${status}.`, 2);
  try {
    const { message, error, code } = JSON.parse(text) as { message?: string; error?: string; code?: number };
    refused = new Refused(message ?? error ?? text, code ?? 2);
  } catch {
    // Not every error is JSON.
  }
  if (refused.needsLogin) {
    logOut();
    onLoginNeeded(refused);
  }
  return refused;
}

/** Calls a method once. */
export async function call<T extends Reply>(path: string, body: object = {}, signal?: AbortSignal): Promise<T> {
  const response = await send(path, body, signal);
  return (await response.json()) as T;
}

/** Like `call`, but returns undefined as soon as the response is longer than `lengthMax`. */
export async function callBounded<T extends Reply>(path: string, body: object, lengthMax: number, signal?: AbortSignal): Promise<T | undefined> {
  const reader = (await send(path, body, signal)).body?.pipeThrough(new TextDecoderStream()).getReader();
  let text = '';
  while (reader && text.length <= lengthMax) {
    const { done, value } = await reader.read();
    if (done) return JSON.parse(text) as T;
    text += value;
  }
  await reader?.cancel();
  return undefined;
}

/** Calls a method at one member. A member's own console reaches only that member. */
export async function callMember(id: string, path: string): Promise<void> {
  await send(path, {}, undefined, { 'Grpc-Metadata-Console-Member': id });
}

/** Calls a function of `etcdctl console` itself. */
export async function callEtcdctl<T>(name: string, body: object, signal?: AbortSignal): Promise<T> {
  return (await (await post(name, body, signal, {})).json()) as T;
}

/** Watches until `signal` is triggered, or the member ends it. */
export async function watch(
  request: object,
  signal: AbortSignal,
  take: (reply: WatchReply) => void,
): Promise<void> {
  const response = await send('watch', { create_request: request }, signal);
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  while (reader) {
    const { done, value } = await reader.read();
    if (done) return;
    // A long line comes in many pieces, and is searched only once.
    const [end = '', ...others] = value.split('\n');
    const lines = [rest + end, ...others];
    rest = lines.pop() ?? '';
    for (const line of lines.filter((text) => text !== '')) {
      const { result, error } = JSON.parse(line) as { result?: WatchReply; error?: { message?: string; code?: number } };
      if (error) throw refusal(JSON.stringify(error), 200);
      if (result) take(result);
    }
  }
}
