// Keys, leases and locks that look like those of a real cluster.

import type { Cluster } from './cluster';

/** A field of a protobuf message that holds bytes. */
function field(number: number, content: string | Uint8Array): Uint8Array {
  const bytes = Buffer.from(content);
  const length = [];
  for (let rest = bytes.length; ; rest >>= 7) {
    length.push(rest > 0x7f ? (rest & 0x7f) | 0x80 : rest);
    if (rest <= 0x7f) break;
  }
  return Buffer.concat([Uint8Array.of((number << 3) | 2, ...length), bytes]);
}

const message = (...fields: Uint8Array[]) => Buffer.concat(fields);

/** An object as Kubernetes stores it: an envelope with its kind around its metadata and other fields. */
function object(kind: string, name: string, ...fields: Uint8Array[]): Uint8Array {
  const metadata = message(field(1, name), field(3, 'default'), field(5, `uid-of-${name}`), field(11, message(field(1, 'app'), field(2, 'web'))));
  return message(Buffer.from('k8s\0'), field(1, message(field(1, 'v1'), field(2, kind))), field(2, message(field(1, metadata), ...fields)));
}

export const pod = (name: string, image = 'nginx:1.29') => object('Pod', name, field(2, field(2, message(field(1, 'web'), field(2, image)))));

export const secret = (name: string, password: string) => object('Secret', name, field(2, message(field(1, 'password'), field(2, password))), field(3, 'Opaque'));

export async function fill(cluster: Cluster): Promise<void> {
  const puts: [string, string | Uint8Array][] = [];
  for (let number = 0; number < 40; number += 1) {
    puts.push([`/registry/pods/default/web-${number}`, pod(`web-${number}`)]);
    puts.push([`/registry/events/default/e-${number}`, 'x'.repeat(40 * number)]);
    puts.push([`config/service-${number}/replicas`, String(number)]);
  }
  puts.push(['app/motd', 'Welcome.\nNothing is planned for today.\n'], ['app/<b>bold', '<script>alert(1)</script>'], ['app/binary', Uint8Array.of(0, 255, 1, 254)]);
  await cluster.putAll(puts);
  const limits = { reads: 100, writes: 20, clients: { east: { reads: 500 } }, paths: ['/a', '/b'] };
  for (const change of [{}, { writes: 25 }, { writes: 30, paths: ['/a', '/b', '/c'] }]) await cluster.put('app/limits', JSON.stringify({ ...limits, ...change }));
  for (const [lease, name] of [['1001', 'east'], ['1002', 'west'], ['1003', 'north']] as const) {
    await cluster.call('lease/grant', { ID: lease, TTL: '600' });
    const id = Number(lease).toString(16);
    await cluster.put(`leader/scheduler/${id}`, name, lease);
    if (name !== 'east') await cluster.put(`locks/backup/${id}`, '', lease);
  }
}
