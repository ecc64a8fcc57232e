// What a value shows at a glance, without asking the member.

import { type Base64, keyText, toBytes } from '../api/bytes';
import { size } from '../parts/text';
import { parseJson } from './json';
import { hasSecretField, isSecretName, maskSecrets, mayHaveSecretField } from './secret-fields';

/** The first bytes of what only the member can read, with what to call it until then. */
const ENVELOPES = [
  ['k8s\0', 'Kubernetes object'],
  ['\xd9\xd9\xf7', 'CBOR'],
  ['k8s:enc:', 'encrypted'],
  ['\x1f\x8b', 'gzip'],
  ['\x28\xb5\x2f\xfd', 'zstd'],
] as const;

export function envelopeOf(value: Base64): (typeof ENVELOPES)[number][1] | undefined {
  const start = atob(value.slice(0, 12));
  return ENVELOPES.find(([magic]) => start.startsWith(magic))?.[1];
}

/** The kind of a Kubernetes Secret in protobuf and CBOR, and in JSON and YAML. */
const SECRET_KINDS = ['\x12\x06Secret', 'kindfSecret', 'kindFSecret'];
const SECRET_TEXT = /"kind"\s*:\s*"Secret"|^[ -]*kind: ["']?Secret["']?\s*$/m;

/** Whether the name of the key says that it holds a secret, or the value is a Secret of Kubernetes. */
export function isSecret(key: Base64, value: Base64): boolean {
  if (isSecretName(keyText(key))) return true;
  const letters = atob(value);
  return envelopeOf(value) ? SECRET_KINDS.some((kind) => letters.includes(kind)) : SECRET_TEXT.test(letters);
}

/** Whether a value that needs no decoding is a secret, or has one in a field. */
export function holdsSecret(key: Base64, value: Base64): boolean {
  if (isSecret(key, value)) return true;
  const text = atob(value);
  if (!mayHaveSecretField(text)) return false;
  const json = parseJson(text);
  return json ? maskSecrets(json) !== undefined : hasSecretField(text);
}

/** The beginning of a value in one line, unless it holds a secret. */
export function summary(key: Base64, value: Base64, length = 200): string {
  if (value === '') return '';
  const envelope = envelopeOf(value);
  if (envelope) return `(${envelope}, ${size(atob(value).length)})`;
  if (holdsSecret(key, value)) return '(hidden)';
  const start = toBytes(value.slice(0, 4 * length));
  // As a stream, so that a character that is cut at the end is no error.
  const text = new TextDecoder('utf-8', { ignoreBOM: true }).decode(start, { stream: true });
  if (text.includes('\0') || text.includes('\ufffd')) {
    return Array.from(start.subarray(0, length / 4), (byte) => byte.toString(16).padStart(2, '0')).join(' ');
  }
  return [...text.replace(/[ \t\r\n]+/g, ' ')].slice(0, length).join('');
}
