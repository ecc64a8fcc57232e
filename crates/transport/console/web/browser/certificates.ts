// A CA and certificates for a cluster with mutual TLS, made by `openssl`.

import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';

const NEW_KEY = ['-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes'];

/** Writes `ca.crt`, and `NAME.crt` and `NAME.key` for each name. That of `member` has no common name, so the JSON gateway accepts it. */
export function writeCertificates(dir: string, users: string[]): void {
  const openssl = (...args: string[]) => execFileSync('openssl', args, { cwd: dir, stdio: 'pipe' });
  openssl('req', '-x509', ...NEW_KEY, '-days', '365', '-subj', '/CN=ca', '-keyout', 'ca.key', '-out', 'ca.crt');
  writeFileSync(join(dir, 'extensions'), 'extendedKeyUsage=serverAuth,clientAuth\nsubjectAltName=IP:127.0.0.1\n');
  for (const name of ['member', ...users]) {
    openssl('req', '-new', ...NEW_KEY, '-subj', name === 'member' ? '/O=cluster' : `/CN=${name}`, '-keyout', `${name}.key`, '-out', 'request');
    openssl('x509', '-req', '-in', 'request', '-CA', 'ca.crt', '-CAkey', 'ca.key', '-CAcreateserial', '-days', '365', '-extfile', 'extensions', '-out', `${name}.crt`);
  }
}
