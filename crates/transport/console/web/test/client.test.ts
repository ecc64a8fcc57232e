import { expect, onTestFinished, test, vi } from 'vitest';
import { call } from '../src/api/client';

test("the gateway's refusal of a certificate names etcdctl console", async () => {
  const text = 'CommonName of client sending a request against gateway will be ignored and not used as expected\n';
  onTestFinished(() => void vi.unstubAllGlobals());
  vi.stubGlobal('sessionStorage', { getItem: () => null });
  vi.stubGlobal('fetch', async () => new Response(text, { status: 400 }));
  await expect(call('maintenance/status')).rejects.toThrow('etcdctl console');
});
