// The forms in which a value can be read.

import { textOf } from '../api/bytes';
import { isContainer, type Json, parseJson, prettyJson, yamlOf } from './json';
import { isYaml } from './yaml';

export interface Form {
  name: 'Text' | 'JSON' | 'YAML' | 'Hex' | 'Summary';
  text: () => string;
  /** The document, for a form that is shown as a tree. */
  json?: Json;
  /** Whether it shows the stored bytes themselves, rather than what was made of them. */
  isStored?: boolean;
  /** Whether it leaves out the managed fields of a Kubernetes object unless they are asked for, as kubectl does. */
  isLikeKubectl?: boolean;
}

export const hexForm = (value: Uint8Array): Form => ({ name: 'Hex', text: () => dump(value), isStored: true });

export const jsonForm = (json: Json): Form => ({ name: 'JSON', text: () => prettyJson(json), json });

/** The forms that need no decoding, the most telling one first. */
export function plainForms(value: Uint8Array): [Form, ...Form[]] {
  const text = textOf(value);
  if (text === undefined || text.includes('\0')) return [hexForm(value)];
  const stored: [Form, Form] = [{ name: 'Text', text: () => text, isStored: true }, hexForm(value)];
  const json = parseJson(text);
  if (json && isContainer(json)) return [jsonForm(json), { name: 'YAML', text: () => yamlOf(json) }, ...stored];
  return isYaml(text) ? [{ ...stored[0], name: 'YAML' }, ...stored] : stored;
}

const DUMP_MAX = 64 * 1024;

function dump(value: Uint8Array): string {
  const lines = [];
  for (let at = 0; at < Math.min(value.length, DUMP_MAX); at += 16) {
    const row = value.subarray(at, at + 16);
    const digits = Array.from(row, (byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const letters = Array.from(row, (byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.')).join('');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${digits.padEnd(47)}  ${letters}`);
  }
  if (value.length > DUMP_MAX) lines.push(`… ${value.length - DUMP_MAX} more bytes`);
  return lines.join('\n');
}
